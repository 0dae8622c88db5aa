//! Generates the faults of a tape. Independent faults rarely occur in the order that a bug needs. A seed therefore picks a
//! *subject* (a partition and a node) and a short sequence of faults around it, and repeats that sequence with new timings. Any
//! kind of step may follow any other, for any subject.
//!
//! A seed has one to four sequences of two to five steps. A step hits the subject's node, a leader, a
//! follower, the controller, a rack, or several nodes. It lasts up to 1.5 s, or in a third of the cases until
//! a timeout has noticed it. The next step begins at once, during this step, or after it.
//!
//! `Weather` selects how the sequences are scheduled. `Delays` are too brief to cause a timeout, so any
//! timeout reveals tasks that wait for each other. A `Storm` finds bugs that need overlapping faults, and
//! `Showers` find recoveries that take too long.

use std::ops::Range;

use norn_env::sim::Stream;

use super::schedule::{QUIET_MS, lasts_ms};
use super::subject::Subject;
use super::{Tape, Timed};
use crate::faults::FaultKind::{self, *};
use crate::faults::{Direction, Fault, Role};

/// A weight, and some kinds of steps. A kind that is listed twice is twice as likely.
type Class = (u64, &'static [FaultKind]);

/// The classes of steps. The weights are high for classes that few subjects or worlds permit.
#[rustfmt::skip]
const CLASSES: [Class; 11] = [
    (18, &[Kill, Kill, Kill, Restart, GracefulStop, Reconfigure, PowerLoss, PowerLoss, PowerLoss, Pause, AddressChange]),
    (13, &[DiskSlow, DiskSlow, DiskStall, LogStall, WriteStall, DiskError, DiskFull]),
    (20, &[
        PeerCut, PeerCut, PeerCut, PeerCut, PeerCut, PeerCut, PeerCut, PeerSlow, PeerSlow, PeerReset, PeerLoss,
        PeerMisresolved, PeerThrottle, SlowResolver, DeadAddress,
    ]),
    (8, &[LinkSlow, LinkLoss, LinkCut, LinkReset, ClientCrash, ClientCrash, ClientPause, AcceptError]),
    (26, &[
        BitFlip, BitFlip, BitFlip, SegmentLoss, SegmentLoss, SegmentLoss, FileCorruption, LogCorruption,
        LogCorruption, MetadataCorruption, DiskReplace, DiskRestore, DiskRestore, BadStart,
    ]),
    (15, &[AtProbe, AtProbe, AtProbe, FailPoint, FailPoint, FailPoint, FailPoint, AtUnsynced]),
    (2, &[ClockJump, ClockDrift]),
    (11, &[Reassign, Reassign, Reassign, Balance, Throttle, Blunder, Blunder]),
    (20, &[Configure, Configure, Trim, Recreate]),
    (8, &[UncleanElection, UncleanElection, UncleanElection, LostMajority, LostMajority, Copies, Copies]),
    (45, &[TlsRotation, TlsExpiry, TlsFileCorruption, TlsStall, TlsUnknownPeer]),
];
/// The additional classes of a world with an object store. The faults of the first class delay no local work, so they also suit
/// worlds that only have delays. The second class blocks an upload or changes its partition's leader. The third is for tiered
/// subjects.
#[rustfmt::skip]
const OF_TIERS: [Class; 3] = [
    (45, &[StoreSlow, StoreStall, StoreError, StoreError, StoreCorruption, StoreLatePut]),
    (45, &[GracefulStop, GracefulStop, DiskStall, DiskStall, WriteStall, WriteStall, PeerSlow, Pause]),
    (45, &[
        SwitchTier, SwitchTier, SwitchTier, Trim, Trim, Recreate, Recreate, Reassign, AtProbe, AtProbe,
        UncleanElection, LostMajority,
    ]),
];
/// The fault kinds of a world whose faults only cause delays. A wait cycle turns such a delay into a full timeout.
const DELAYS: [Class; 1] =
    [(1, &[DiskSlow, DiskStall, LogStall, WriteStall, PeerSlow, LinkSlow, FailPoint, FailPoint, FailPoint])];
/// The fault kinds that leave work half done, so that a crash during them tests its recovery.
#[rustfmt::skip]
const INTERRUPTED: &[FaultKind] = &[
    StoreSlow, StoreLatePut, PeerCut, PeerSlow, DiskSlow, DiskStall, WriteStall, LogStall, DiskFull,
    GracefulStop, FailPoint, Pause,
];
/// Most faults are brief, because the checks are relaxed during an outage.
const BRIEF_MS_MAX: u64 = 1_500;
/// The approximate time that a cluster takes to recover. A quiet period follows, in which the whole cluster is checked strictly.
pub(super) const RECOVERS_MS: u64 = 1_500;
/// A storm has one independent fault for this much of the chaos phase. Every second one waits for a probe.
const STORM_EVERY_MS: u64 = 2_000;
/// A storm's sequences and faults begin after this share of their drawn delays, so that they overlap.
const STORM_DELAY_PERCENT: u64 = 40;

/// The intensity of a seed's faults.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Weather {
    /// The faults only delay.
    Delays,
    /// The cluster is undisturbed for most of the time, so that a slow recovery is detected.
    Showers,
    /// Sequences overlap each other and independent faults, for about a third of the time.
    Storm,
}

/// The nodes that a step affects.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Target {
    /// The subject's node, in each step and repetition.
    Node,
    Leader,
    Follower,
    Controller,
    /// All but the leader.
    Others,
    /// All at once, or those of the node's rack.
    All,
    InTurn,
}

/// When the next step begins.
#[derive(Clone, Copy, PartialEq)]
enum Next {
    AtOnce,
    During,
    After,
}

struct Step {
    kind: FaultKind,
    target: Target,
    /// How many times in a row the fault is injected, like a link that flaps.
    times: u64,
    /// Whether the fault lasts until a timeout has detected it.
    outlasts: bool,
    next: Next,
}

/// Whether a step can be of this kind.
pub(super) fn is_step(kind: FaultKind) -> bool {
    CLASSES.iter().chain(&OF_TIERS).any(|(_, kinds)| kinds.contains(&kind))
}

fn draw_kind(rng: &Stream, tape: &Tape, subject: &Subject) -> FaultKind {
    let classes: &[_] = if subject.only_delays { &DELAYS } else { &CLASSES };
    let of_tiers: &[_] = match tape.world.store {
        None => &[],
        Some(_) if subject.only_delays => &[(1, OF_TIERS[0].1)],
        Some(_) if subject.is_tiered(tape) => &OF_TIERS,
        Some(_) => &OF_TIERS[..2],
    };
    let lots: Vec<_> = classes
        .iter()
        .chain(of_tiers)
        .flat_map(|(weight, kinds)| (0..*weight).map(move |_| *kinds))
        .collect();
    loop {
        let kinds: Vec<_> = rng
            .pick(&lots)
            .iter()
            .filter(|kind| tape.world.permits(**kind) && subject.permits(**kind, tape))
            .collect();
        if !kinds.is_empty() {
            return **rng.pick(&kinds);
        }
    }
}

impl Step {
    fn draw(rng: &Stream, tape: &Tape, subject: &Subject) -> Self {
        Self::for_kind(draw_kind(rng, tape, subject), rng, tape, subject)
    }

    fn for_kind(kind: FaultKind, rng: &Stream, tape: &Tape, subject: &Subject) -> Self {
        use {Next::*, Target::*};
        let is_single = kind.is_change() || [AtProbe, AtUnsynced, Copies, TlsRotation].contains(&kind);
        let target = match kind {
            FaultKind::ClientCrash | FaultKind::ClientPause if rng.chance(0.7) => Node,
            _ if is_single || tape.world.brokers.len() == 1 => Node,
            // Any node may reach the fail point.
            FaultKind::FailPoint => All,
            _ if kind.is_of_store() => *rng.pick(&[All, All, Leader]),
            _ => *rng.pick(&[
                Node, Node, Node, Leader, Leader, Leader, Follower, Follower, Controller, Others, All, InTurn,
            ]),
        };
        let times = if !is_single && rng.chance(0.1) { rng.range(2..6) } else { 1 };
        let next = *rng.pick(&[AtOnce, AtOnce, During, During, During, During, After, After]);
        Self { kind, target, times, outlasts: !subject.only_delays && rng.chance(0.35), next }
    }

    /// Two to five steps.
    fn sequence(rng: &Stream, tape: &Tape, subject: &Subject) -> Vec<Self> {
        let count = rng.range(2..5) as usize;
        let mut steps = vec![];
        while steps.len() < count {
            let step = Self::draw(rng, tape, subject);
            // Damage spreads when a replica catches up.
            if [BitFlip, SegmentLoss].contains(&step.kind) && rng.chance(0.6) {
                let kind = *rng.pick(&[Kill, GracefulStop, Pause]);
                steps.push(Self {
                    kind,
                    target: Target::Follower,
                    times: 1,
                    outlasts: true,
                    next: Next::During,
                });
            }
            steps.extend(step.with_any_crash(rng, subject));
        }
        steps
    }

    /// Returns this step. If it leaves work half done, a crash interrupts it in half of the cases.
    fn with_any_crash(self, rng: &Stream, subject: &Subject) -> Vec<Self> {
        if subject.only_delays || !INTERRUPTED.contains(&self.kind) || rng.chance(0.5) {
            return vec![self];
        }

        let next = if self.kind == GracefulStop { Next::AtOnce } else { Next::During };
        // After a kill, the page cache still uses the space that recovery needs.
        let kind = if self.kind == DiskFull { Kill } else { *rng.pick(&[Kill, PowerLoss, PowerLoss]) };
        let other = *rng.pick(&[Target::Leader, Target::Controller, Target::All]);
        let target = if rng.chance(0.6) && self.kind != FailPoint { self.target } else { other };
        vec![Self { next, ..self }, Self { kind, target, times: 1, outlasts: false, next: Next::After }]
    }

    /// Returns how long one injection lasts.
    fn lasts_ms(&self, rng: &Stream, tape: &Tape) -> u64 {
        let setting = |name: &str, default_ms| {
            tape.world.brokers[0].config.get(name).and_then(|ms| ms.parse().ok()).unwrap_or(default_ms)
        };
        let session_ms = setting("broker.session.timeout.ms", 2_000);
        let lag_ms = setting("replica.lag.time.max.ms", 2_000);
        let timeout_ms = match self.kind {
            _ if self.times > 1 || self.target == Target::InTurn => return rng.range(50..700),
            FaultKind::FailPoint => rng.range(500..3_000),
            // These faults relax so few checks that they need not be brief.
            kind if kind.is_of_store() || kind == SwitchTier => rng.range(200..4_000),
            _ if !self.outlasts => return lasts_ms(rng) % BRIEF_MS_MAX + 20,
            // The timeout of a session in a group, a transaction or a lock.
            kind if kind.is_of_clients() => rng.range(2_000..8_000),
            kind if kind.is_disk_stall() || kind == TlsStall => {
                *rng.pick(&[setting("log.dir.stall.timeout.ms", 0), lag_ms])
            }
            _ => *rng.pick(&[session_ms, session_ms, lag_ms, rng.range(3_000..6_000)]),
        };
        (timeout_ms + rng.range(300..1_000)).min(tape.world.phases.chaos_ms / 2)
    }

    /// Adds the faults of one injection that begins at `at_ms`, and returns its end time.
    fn inject(&self, rng: &Stream, tape: &mut Tape, subject: &Subject, mut at_ms: u64, for_ms: u64) -> u64 {
        let count = tape.world.brokers.len();
        let log = subject.log();
        let rack = |broker: usize| tape.world.brokers[broker].config.get("broker.rack");
        let (brokers, role) = match self.target {
            Target::Node => (vec![subject.node], None),
            Target::Leader => (vec![0], Some(Role::Leader(log))),
            Target::Follower => (vec![0], Some(Role::Follower(log))),
            Target::Controller => (vec![0], Some(Role::Controller)),
            Target::Others => ((1..count).collect::<Vec<_>>(), Some(Role::Leader(log))),
            Target::All if rng.chance(0.5) => {
                ((0..count).filter(|broker| rack(*broker) == rack(subject.node)).collect(), None)
            }
            Target::All | Target::InTurn => ((0..count).collect::<Vec<_>>(), None),
        };
        let fail_point = subject.fail_point(rng);
        let isolates = brokers.len() == 1 && rng.chance(0.6);
        let mut end_ms = at_ms;
        for broker in brokers {
            let fault = match self.kind {
                FaultKind::FailPoint => subject.fault_at(fail_point, rng, tape, broker, for_ms),
                kind => subject.fault(kind, rng, tape, broker, for_ms),
            };
            let faults = match fault {
                Fault::PeerCut { .. } if isolates => {
                    let others = (0..count).filter(|other| *other != broker);
                    others
                        .map(|other| Fault::PeerCut { broker, other, cut: Direction::Both, for_ms })
                        .collect()
                }
                fault => vec![fault],
            };
            end_ms = end_ms.max(at_ms + faults[0].lasts_ms());
            tape.faults.extend(faults.into_iter().map(|fault| Timed { at_ms, role: role.clone(), fault }));
            if self.target == Target::InTurn {
                at_ms += rng.range(30..1_200) + if rng.chance(0.5) { end_ms - at_ms } else { 0 };
            }
        }
        end_ms
    }
}

/// Adds one repetition of the steps, and returns its end.
fn play(rng: &Stream, tape: &mut Tape, subject: &Subject, steps: &[Step], mut at_ms: u64) -> u64 {
    let mut last_ms = at_ms;
    for step in steps {
        let mut began_ms = at_ms;
        let mut end_ms = at_ms;
        for _ in 0..step.times {
            let for_ms = step.lasts_ms(rng, tape);
            began_ms = at_ms;
            end_ms = step.inject(rng, tape, subject, at_ms, for_ms);
            at_ms = end_ms + rng.range(50..700);
        }
        last_ms = last_ms.max(end_ms);
        at_ms = match step.next {
            Next::AtOnce => began_ms + rng.below(60),
            Next::During => rng.range(began_ms..end_ms + 1),
            Next::After => at_ms - 50,
        };
    }
    last_ms
}

/// Adds one step of this kind at a random time, if the world permits it.
pub(super) fn add_step(rng: &Stream, tape: &mut Tape, kind: FaultKind) {
    let end_ms = tape.world.phases.chaos_ms - QUIET_MS;
    let subject = Subject::draw_unlimited(rng, tape);
    if tape.world.permits(kind) && subject.permits(kind, tape) {
        let step = Step::for_kind(kind, rng, tape, &subject);
        play(rng, tape, &subject, &[step], rng.below(end_ms));
        tape.faults.retain(|timed| timed.at_ms < end_ms);
        tape.faults.sort_by_key(|timed| timed.at_ms);
    }
}

/// Adds one step of this kind at `at_ms`. It is injected once, and may affect several nodes.
pub(super) fn add_step_at(rng: &Stream, tape: &mut Tape, subject: &Subject, kind: FaultKind, at_ms: u64) {
    let step = Step { times: 1, ..Step::for_kind(kind, rng, tape, subject) };
    play(rng, tape, subject, &[step], at_ms);
}

/// Adds one injection of this kind at `at_ms`, and returns its end time. Only an object store fault may affect several nodes.
pub(super) fn inject_once(
    rng: &Stream,
    tape: &mut Tape,
    subject: &Subject,
    kind: FaultKind,
    at_ms: u64,
) -> u64 {
    let mut step = Step { times: 1, ..Step::for_kind(kind, rng, tape, subject) };
    if matches!(step.target, Target::Others | Target::All | Target::InTurn) && !kind.is_of_store() {
        step.target = Target::Node;
    }
    // Replicas compare their disks only over some time.
    step.outlasts |= kind == DiskSlow;
    // Sequences rarely fill a disk, and a node needs space to recover from a crash.
    let steps = if kind == DiskFull { step.with_any_crash(rng, subject) } else { vec![step] };
    play(rng, tape, subject, &steps, at_ms);
    tape.faults.last().map_or(at_ms, |timed| timed.span_ms().end)
}

/// Adds the sequences of a seed.
pub(super) fn draw(rng: &Stream, tape: &mut Tape, weather: Weather) {
    draw_from(rng, tape, weather, 0);
}

/// Adds sequences that begin after `from_ms`, or else in the middle of the chaos phase. Returns the time that they span.
pub(super) fn draw_from(rng: &Stream, tape: &mut Tape, weather: Weather, from_ms: u64) -> Range<u64> {
    let end_ms = tape.world.phases.chaos_ms - QUIET_MS;
    let only_delays = weather == Weather::Delays;
    let mut sequences = vec![];
    for _ in 0..rng.range(1..3) + end_ms / 25_000 {
        let subject = Subject::draw(rng, tape, only_delays);
        subject.prepare(rng, tape);
        sequences.push((Step::sequence(rng, tape, &subject), subject));
    }

    let first_ms = from_ms.min(end_ms / 2) + rng.below(2_000);
    let last_ms = if weather == Weather::Storm { end_ms.min(first_ms + end_ms * 2 / 3) } else { end_ms };
    let percent = if weather == Weather::Storm { STORM_DELAY_PERCENT } else { 100 };
    let hastened = |at_ms: u64| first_ms + (at_ms - first_ms) * percent / 100;
    let mut at_ms = first_ms;
    let mut ended_ms = first_ms;
    let mut busy_ms = 0;
    for (steps, subject) in sequences.iter().cycle() {
        let began_ms = hastened(at_ms);
        let took_ms = play(rng, tape, subject, steps, began_ms) - began_ms;
        ended_ms = ended_ms.max(began_ms + took_ms);
        busy_ms += took_ms + RECOVERS_MS;
        let pause_ms = match weather {
            Weather::Delays => rng.range(200..2_000),
            Weather::Showers => rng.range(200..2_000) + RECOVERS_MS,
            Weather::Storm => rng.range(100..700),
        };
        at_ms += took_ms + pause_ms;
        if at_ms >= last_ms || (weather == Weather::Showers && 4 * busy_ms > end_ms) {
            break;
        }
    }
    let storm_faults = if weather == Weather::Storm { end_ms / STORM_EVERY_MS } else { 0 };
    for count in 0..storm_faults {
        let subject = Subject::draw_unlimited(rng, tape);
        let step = Step { times: 1, outlasts: false, ..Step::draw(rng, tape, &subject) };
        let step = if count % 2 == 0 { Step { kind: AtProbe, target: Target::Node, ..step } } else { step };
        play(rng, tape, &subject, &[step], hastened(rng.range(first_ms..last_ms)));
    }
    tape.faults.retain(|timed| timed.at_ms < end_ms);
    tape.faults.sort_by_key(|timed| timed.at_ms);
    first_ms..ended_ms.min(end_ms)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_class_of_steps_follows_each_other_one_and_meets_each_feature() {
        let class = |timed: &Timed| CLASSES.iter().position(|(_, kinds)| kinds.contains(&timed.fault.kind()));
        let mut pairs = BTreeSet::new();
        let mut met = BTreeSet::new();
        for tape @ Tape { clients, world, .. } in &(0..3_000).map(Tape::draw).collect::<Vec<_>>() {
            pairs.extend(tape.faults.array_windows().filter_map(|[one, next]| class(one).zip(class(next))));
            let has = [
                clients.transactions.is_some(),
                !clients.share_groups().is_empty(),
                clients.is_compacted("k0"),
                world.is_changing(),
            ];
            let features = (0..has.len()).filter(|feature| has[*feature]);
            met.extend(
                features.flat_map(|feature| {
                    tape.faults.iter().filter_map(class).map(move |class| (feature, class))
                }),
            );
        }
        assert_eq!((pairs.len(), met.len()), (CLASSES.len().pow(2), 4 * CLASSES.len()));
    }
}
