//! A fork is a run that equals its seed's run up to some time, and then makes different random choices. The simulator cannot copy
//! a world, but a replay reaches the same moment.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use norn_env::sim::Stream;
use serde::{Deserialize, Serialize};

use super::schedule::{self, QUIET_MS};
use super::subject::Subject;
use super::{Reseed, Tape, Timed, focus};
use crate::faults::{Fault, FaultKind};
use crate::probes;

/// The time for which each fault of a fork waits for its probe. The next one begins then.
const INJECT_EVERY_MS: u64 = 4_000;
/// The longest effect of such a fault, so that the broker is back before the next.
const INJECT_LASTS_MS_MAX: u64 = 2_000;

/// The mean time between two faults of the kinds that a fork adds.
const MORE_EVERY_MS: u64 = 1_200;
/// The word for a light load in the text of a fork.
const LIGHT: &str = "light";
/// The longest pause of a client under a light load. Seeds draw the same for a quarter of all clients, and less for the others.
const LIGHT_THINK_MS: u64 = 400;

/// A change to a tape. Its text form is `MS/SALT`, `MS/SALT/PROBE` with dashes between the words of the probe, or
/// `MS/SALT/KIND+KIND` with fault kinds. If MS is 0, the list may also contain a focus and `light`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Fork {
    pub reseed: Reseed,
    pub aim: Option<Aim>,
}

/// The faults that a fork adds from its reseed on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aim {
    /// Faults are injected into the broker that hits this probe.
    Probe(String),
    More(More),
}

/// Additional faults of some kinds, as far as the world permits them. A focus and a light load apply from the start of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct More {
    /// The name of a focus, which stands for its kinds.
    pub focus: Option<&'static str>,
    /// The kinds of which faults are added.
    pub kinds: Vec<FaultKind>,
    /// Whether the clients send fewer requests, which makes a run cheaper.
    pub is_light: bool,
}

impl More {
    fn apply(&self, rng: &Stream, tape: &mut Tape, span_ms: Range<u64>) {
        let focus = self.focus.and_then(focus::named).filter(|focus| focus.suits(&tape.world));
        tape.focus = focus.map(|focus| focus.name.to_owned());
        let kinds = focus.iter().flat_map(|focus| focus.kinds).chain(&self.kinds).copied();
        add_kinds(rng, tape, span_ms, &kinds.collect::<Vec<_>>());
        if self.kinds.contains(&FaultKind::UncleanElection)
            && tape.reseeds.iter().all(|reseed| reseed.at_ms == 0)
        {
            tape.fit_unclean_elections(rng);
        }
        tape.fit_journals();
        if self.is_light {
            for client in &mut tape.clients.clients {
                client.think_ms = client.think_ms.max(LIGHT_THINK_MS);
            }
        }
    }
}

impl Fork {
    /// Changes `tape`, but nothing that happens in it before the reseed.
    pub fn apply(&self, tape: &mut Tape) {
        tape.reseeds.push(self.reseed);
        let rng = Stream::detached(tape.seed, &format!("tape/fork/{self}"));
        let phases = &tape.world.phases;
        let span_ms =
            self.reseed.at_ms.saturating_sub(phases.chaos().start)..phases.chaos_ms.saturating_sub(QUIET_MS);
        match &self.aim {
            None => {}
            Some(Aim::Probe(probe)) => add_injections(&rng, tape, span_ms, probe),
            Some(Aim::More(more)) => more.apply(&rng, tape, span_ms),
        }
        tape.faults.sort_by_key(|timed| timed.at_ms);

        // The pauses between bursts were drawn for the former faults.
        if self.aim.is_some() {
            for client in &mut tape.clients.clients {
                client.idle_ms.retain(|ms| ms.start < self.reseed.at_ms);
            }
        }
    }
}

fn add_injections(rng: &Stream, tape: &mut Tape, span_ms: Range<u64>, probe: &str) {
    for at_ms in span_ms.step_by(INJECT_EVERY_MS as usize) {
        let for_ms = rng.range(50..INJECT_LASTS_MS_MAX);
        let fault =
            schedule::at_probe(probe.to_owned(), INJECT_EVERY_MS, rng, &tape.world.brokers[0], for_ms);
        tape.faults.push(Timed::new(at_ms, fault));
    }
}

fn add_kinds(rng: &Stream, tape: &mut Tape, span_ms: Range<u64>, kinds: &[FaultKind]) {
    let kinds: Vec<_> = kinds.iter().copied().filter(|kind| tape.world.permits(*kind)).collect();
    let mut jumped_ms = vec![0; tape.world.brokers.len()];
    let mut at_ms = span_ms.start + rng.below(MORE_EVERY_MS);
    while at_ms < span_ms.end && !kinds.is_empty() {
        let broker = rng.below(tape.world.brokers.len() as u64) as usize;
        let for_ms = schedule::lasts_ms(rng);
        let kind = *rng.pick(&kinds);
        let subject = Subject::draw_unlimited(rng, tape);
        if !subject.permits(kind, tape) {
            at_ms += rng.below(MORE_EVERY_MS / 4);
            continue;
        }

        let mut fault = subject.fault(kind, rng, tape, broker, for_ms);
        // Each second jump undoes the one before. Many would add up to an hour, and a broker then rightly refuses the clients' timestamps.
        if let Fault::ClockJump { broker, by_ms } = &mut fault {
            if jumped_ms[*broker] != 0 {
                *by_ms = -jumped_ms[*broker];
            }
            jumped_ms[*broker] += *by_ms;
        }
        tape.faults.push(Timed::new(at_ms, fault));
        at_ms += rng.below(2 * MORE_EVERY_MS);
    }
}

/// The name of a probe as one word for a shell.
fn dashed(probe: &str) -> String {
    probe
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join("-")
}

impl fmt::Display for Fork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.reseed.at_ms, self.reseed.salt)?;
        match &self.aim {
            None => Ok(()),
            Some(Aim::Probe(probe)) => write!(f, "/{}", dashed(probe)),
            Some(Aim::More(More { focus, kinds, is_light })) => {
                let kinds = kinds.iter().map(|kind| kind.name());
                let words = focus.iter().copied().chain(kinds).chain(is_light.then_some(LIGHT));
                write!(f, "/{}", words.collect::<Vec<_>>().join("+"))
            }
        }
    }
}

impl FromStr for Fork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.splitn(3, '/');
        let mut number = || parts.next()?.parse().ok();
        let (at_ms, salt) =
            number().zip(number()).ok_or("expected MS/SALT, MS/SALT/PROBE or MS/SALT/KIND+KIND")?;
        let aim = parts.next().map(str::parse).transpose()?;
        if at_ms > 0 && matches!(&aim, Some(Aim::More(more)) if more.is_light || more.focus.is_some()) {
            return Err(format!(
                "a focus or `{LIGHT}` applies from the start of a run: use the time 0 instead of {at_ms}"
            ));
        }
        Ok(Self { reseed: Reseed { at_ms, salt }, aim })
    }
}

impl FromStr for Aim {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(probe) = probes::names().find(|probe| dashed(probe) == dashed(text)) {
            return Ok(Self::Probe(probe.to_owned()));
        }
        let mut more = More::default();
        for word in text.split('+') {
            match (word.parse().ok(), focus::named(word)) {
                (Some(kind), _) => more.kinds.push(kind),
                (None, Some(focus)) if more.focus.is_none() => more.focus = Some(focus.name),
                (None, Some(_)) => {
                    return Err(format!("a fork can have only one focus, but {word} is a second one"));
                }
                (None, None) if word == LIGHT => more.is_light = true,
                (None, None) => {
                    return Err(format!(
                        "unknown probe, focus or fault kind {word}: a sweep's summary lists the probes \
                         and fault kinds"
                    ));
                }
            }
        }
        Ok(Self::More(more))
    }
}

impl TryFrom<String> for Fork {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Fork> for String {
    fn from(fork: Fork) -> Self {
        fork.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_at_any_probe_reads_back_from_its_text() {
        for aim in probes::names().map(|name| Some(Aim::Probe(name.to_owned()))).chain([None]) {
            let fork = Fork { reseed: Reseed { at_ms: 12_500, salt: 7 }, aim };
            assert!(fork.to_string().chars().all(|c| c.is_ascii_alphanumeric() || "/-".contains(c)));
            assert_eq!(fork.to_string().parse(), Ok(fork));
        }
        for wrong in [
            "",
            "12",
            "12/x",
            "12/7/no-such-probe",
            "0/7/kill+",
            "12/7/kill+light",
            "12/7/new-disk",
            "0/7/new-disk+full-disk",
        ] {
            assert!(wrong.parse::<Fork>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_aimed_fork_adds_faults_only_from_its_time_on() {
        let seed = Tape::large(1);
        let mut forked = Tape::large(1);
        let at_ms = seed.world.phases.chaos().start + 30_000;
        Fork { reseed: Reseed { at_ms, salt: 1 }, aim: Some(Aim::Probe("ISR shrinks".to_owned())) }
            .apply(&mut forked);
        let added: Vec<_> = forked.faults.iter().filter(|timed| !seed.faults.contains(timed)).collect();
        assert_eq!(added[0].at_ms, 30_000);
        assert_eq!(forked.faults.len(), seed.faults.len() + added.len());
        assert_eq!(forked.contradictions(), [""; 0]);
    }

    fn forked(seed: u64, fork: &str) -> Tape {
        let mut tape = Tape::large(seed);
        fork.parse::<Fork>().unwrap().apply(&mut tape);
        tape
    }

    #[test]
    fn a_fork_with_any_kind_or_focus_reads_back_from_its_text() {
        let kinds = FaultKind::ALL.iter().map(|kind| More { kinds: vec![*kind], ..More::default() });
        let foci = focus::ALL.iter().map(|focus| More { focus: Some(focus.name), ..More::default() });
        let all =
            More { focus: Some("new-disk"), kinds: vec![FaultKind::Kill, FaultKind::Pause], is_light: true };
        for aim in kinds.chain(foci).chain([all]).map(|more| Some(Aim::More(more))) {
            let fork = Fork { reseed: Reseed { at_ms: 0, salt: 7 }, aim };
            assert_eq!(fork.to_string().parse(), Ok(fork));
        }
    }

    #[test]
    fn a_fork_adds_the_kinds_that_the_world_permits() {
        for seed in 1..20 {
            let own = Tape::large(seed);
            let tape = forked(seed, "30000/1/disk-full+peer-cut");
            let added: Vec<_> = tape.faults.iter().filter(|timed| !own.faults.contains(timed)).collect();
            assert_eq!(tape.faults.len(), own.faults.len() + added.len());
            assert!(added[0].at_ms + own.world.phases.chaos().start >= 30_000);
            let has = |kind| added.iter().any(|timed| timed.fault.kind() == kind);
            assert_eq!(
                [has(FaultKind::DiskFull), has(FaultKind::PeerCut)],
                [true, own.world.brokers.len() > 1]
            );
            assert_eq!(tape.contradictions(), [""; 0]);
        }
    }

    #[test]
    fn a_fork_gives_its_focus_to_each_world_that_permits_it() {
        for (seed, focus) in (1..20).flat_map(|seed| focus::ALL.iter().map(move |focus| (seed, focus))) {
            let tape = forked(seed, &format!("0/1/{}", focus.name));
            assert_eq!(tape.focus.as_deref() == Some(focus.name), focus.suits(&tape.world));
            assert_eq!(tape.faults != Tape::large(seed).faults, focus.suits(&tape.world));
            assert_eq!(tape.contradictions(), [""; 0]);
        }
    }

    #[test]
    fn the_clock_jumps_of_a_fork_do_not_add_up() {
        for seed in 1..20 {
            let own = Tape::large(seed).faults;
            let mut jumped_ms = vec![0; Tape::large(seed).world.brokers.len()];
            for timed in forked(seed, "0/1/clock-jump").faults.iter().filter(|timed| !own.contains(timed)) {
                let Fault::ClockJump { broker, by_ms } = timed.fault else { panic!("{timed:?}") };
                jumped_ms[broker] += by_ms;
                assert!(jumped_ms[broker].abs() <= 600_000, "seed {seed}");
            }
        }
    }

    #[test]
    fn only_a_light_fork_slows_the_clients_down() {
        let busiest = |fork| forked(5, fork).clients.clients.iter().map(|client| client.think_ms).min();
        assert!(busiest("0/1/kill") < Some(LIGHT_THINK_MS));
        assert_eq!(busiest("0/1/kill+light"), Some(LIGHT_THINK_MS));
    }

    #[test]
    fn a_fork_does_not_shorten_the_journal_of_a_broker_with_idle_partitions() {
        let shortens = |seed: u64| {
            serde_json::to_string(&forked(seed, "0/1/reconfigure").faults)
                .unwrap()
                .contains("journal.file.bytes")
        };
        let (idle, others): (Vec<u64>, Vec<u64>) =
            (1..500).partition(|seed| Tape::large(*seed).clients.idle_partitions > 0);
        assert!(!idle.is_empty() && !idle.into_iter().any(shortens) && others.into_iter().any(shortens));
    }
}
