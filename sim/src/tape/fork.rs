//! A run that equals that of its seed up to some time, and then goes another way. The simulator cannot copy a world, but a replay
//! reaches the same moment.

use std::fmt;
use std::str::FromStr;

use norn_env::sim::Stream;
use serde::{Deserialize, Serialize};

use super::schedule::{self, CALM_MS};
use super::{Reseed, Tape, Timed};
use crate::probes;

/// The time for which each fault of a fork waits for its probe. The next one begins then.
const STRIKE_EVERY_MS: u64 = 4_000;
/// The longest effect of such a fault, so that the broker is back before the next.
const STRIKE_LASTS_MS_MAX: u64 = 2_000;

/// A change of a tape. As text it is `MS/SALT` or `MS/SALT/PROBE`, with dashes between the words of the probe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Fork {
    pub reseed: Reseed,
    /// From the reseed on, faults strike the broker that hits this probe.
    pub aim: Option<String>,
}

impl Fork {
    /// Changes `tape`, but nothing that happens in it before the reseed.
    pub fn apply(&self, tape: &mut Tape) {
        tape.reseeds.push(self.reseed);
        let Some(probe) = &self.aim else { return };
        let rng = Stream::detached(tape.seed, &format!("tape/fork/{self}"));
        let (world, first_ms) =
            (&tape.world, self.reseed.at_ms.saturating_sub(tape.world.phases.chaos().start));
        for at_ms in
            (first_ms..world.phases.chaos_ms.saturating_sub(CALM_MS)).step_by(STRIKE_EVERY_MS as usize)
        {
            let for_ms = rng.range(50..STRIKE_LASTS_MS_MAX);
            let fault = schedule::at_probe(probe.clone(), STRIKE_EVERY_MS, &rng, &world.brokers[0], for_ms);
            tape.faults.push(Timed { at_ms, fault });
        }
        tape.faults.sort_by_key(|timed| timed.at_ms);
    }
}

/// The name of a probe as one word for a shell.
fn dashed(probe: &str) -> String {
    Vec::from_iter(probe.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()))
        .join("-")
}

impl fmt::Display for Fork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.reseed.at_ms, self.reseed.salt)?;
        self.aim.as_ref().map_or(Ok(()), |probe| write!(f, "/{}", dashed(probe)))
    }
}

impl FromStr for Fork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.splitn(3, '/');
        let mut number = || parts.next()?.parse().ok();
        let (at_ms, salt) = number().zip(number()).ok_or("expected MS/SALT or MS/SALT/PROBE")?;
        let probe = |name: &str| {
            let known = probes::names().find(|probe| dashed(probe) == dashed(name));
            known
                .map(str::to_owned)
                .ok_or(format!("no probe is called {name}: the summary of a sweep lists all"))
        };
        Ok(Self { reseed: Reseed { at_ms, salt }, aim: parts.next().map(probe).transpose()? })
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
        for aim in probes::names().map(|name| Some(name.to_owned())).chain([None]) {
            let fork = Fork { reseed: Reseed { at_ms: 12_500, salt: 7 }, aim };
            assert!(fork.to_string().chars().all(|c| c.is_ascii_alphanumeric() || "/-".contains(c)));
            assert_eq!(fork.to_string().parse(), Ok(fork));
        }
        for wrong in ["", "12", "12/x", "12/7/no-such-probe"] {
            assert!(wrong.parse::<Fork>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_aimed_fork_adds_faults_only_from_its_time_on() {
        let (seed, mut forked) = (Tape::draw(1), Tape::draw(1));
        let at_ms = seed.world.phases.chaos().start + 30_000;
        Fork { reseed: Reseed { at_ms, salt: 1 }, aim: Some("ISR shrinks".to_owned()) }.apply(&mut forked);
        let added = Vec::from_iter(forked.faults.iter().filter(|timed| !seed.faults.contains(timed)));
        assert_eq!(added[0].at_ms, 30_000);
        assert_eq!(forked.faults.len(), seed.faults.len() + added.len());
        assert_eq!(forked.contradictions(), [""; 0]);
    }
}
