//! Adds single faults to a tape, in addition to its sequences. Sequences choose among dozens of kinds, so each kind is rare, and
//! many of their steps target a node that is already down. A seed therefore also enables a few kinds and fail points, and injects
//! each once.

use std::ops::Range;

use norn_env::sim::Stream;

use super::sequence::{self, RECOVERS_MS, Weather};
use super::subject::Subject;
use super::{Tape, Timed, cluster_restart, holds, is_dense};
use crate::faults::FaultKind::{self, *};
use crate::faults::effect::LATE_POINTS;
use crate::faults::fail_points::{
    FAIL_POINTS, FailPoint, LATE_COMMIT, NO_HIGH_WATERMARK, OF_MIRRORS, OF_TRANSACTIONS, RESIGNS,
};
use crate::faults::{Fault, ProbeFault};
use crate::probes::KNOWN;

/// The probability that a seed enables a kind or a fail point that has no odds of its own, also a new one.
const ENABLED: f64 = 0.025;
/// The probability that a dense world enables a fail point, or a failed sync after a probe.
const ENABLED_IF_DENSE: f64 = 0.3;
/// The probability that a broad world enables a failed sync after a probe.
const SYNC_ERROR_ENABLED: f64 = 0.05;
/// The probability that a world enables a [`cluster_restart`].
const RESTART_ENABLED: f64 = 0.5;
/// These kinds destroy data only in a healthy cluster. They come first, so that the sequences overlap their repair.
const FIRST: [FaultKind; 3] = [DiskRestore, DiskReplace, MetadataCorruption];
/// These kinds need a node that serves, and the files that it has written in some time.
const LAST: [FaultKind; 3] = [FileCorruption, BadStart, PartialCopy];
/// No sequence has these kinds, which are variants of its steps.
const VARIANTS: [FaultKind; 2] = [Remount, Drain];
/// These kinds change the same key files, so each waits for the one before it.
const OF_KEYS: [FaultKind; 3] = [TlsFileCorruption, TlsExpiry, TlsRotation];
/// These kinds disturb no client, so they also suit a world whose faults only delay.
const HARMLESS: [FaultKind; 4] = [TlsFileCorruption, TlsRotation, TlsStall, TlsUnknownPeer];
/// The number of subjects that an injection tries until it finds one that permits it.
const SUBJECTS_TRIED: usize = 8;
/// How long a fail point waits for the sequences to lead a broker to it.
const ARMED_MS: Range<u64> = 3_000..9_000;
/// How long a frequently passed fail point is armed. Its triggers follow each other, and leave no time for strict checks.
const BUSY_ARMED_MS: u64 = 2_000;
const BUSY_POINTS: [&str; 3] = ["coordinator has a short timeout", RESIGNS, NO_HIGH_WATERMARK];
/// The name suffixes of the probes that are followed by a write and its fsync.
const BEFORE_SYNC: [&str; 2] = ["before it is durable", "before its record"];
/// The longest stall timeout that the clients' burst at the start of a fault outlasts.
const SHORT_STALL_TIMEOUT_MS: u64 = 1_000;

/// The probability that a world which permits a kind enables it. It is high where few worlds do, or few runs reach it.
fn odds(kind: FaultKind, tape: &Tape) -> f64 {
    match kind {
        FaultKind::TlsExpiry | FaultKind::TlsRotation | FaultKind::TlsStall => 0.7,
        FaultKind::TlsFileCorruption | FaultKind::TlsUnknownPeer => 0.5,
        FaultKind::SwitchTier | FaultKind::DiskRestore => 0.25,
        FaultKind::Recreate if tape.world.store.is_some() => 0.25,
        FaultKind::DiskSlow if compares_disks_soon(tape) => 0.25,
        FaultKind::FileCorruption => 0.18,
        FaultKind::PartialCopy | FaultKind::DiskFull => 0.1,
        // Only unsynced records depend on the page cache.
        FaultKind::Remount if tape.clients.topics.iter().any(|topic| !topic.sync) => 0.3,
        FaultKind::Remount => 0.08,
        FaultKind::BadStart if tape.world.brokers[0].dir_count() > 1 => 0.08,
        FaultKind::PeerReset | FaultKind::Drain => 0.12,
        FaultKind::DiskReplace
        | FaultKind::MetadataCorruption
        | FaultKind::LostMajority
        | FaultKind::DiskSlow => 0.07,
        FaultKind::LogCorruption | FaultKind::SegmentLoss | FaultKind::PeerMisresolved => 0.06,
        FaultKind::Blunder | FaultKind::AcceptError | FaultKind::LinkLoss => 0.05,
        FaultKind::ClientPause
        | FaultKind::Copies
        | FaultKind::PeerThrottle
        | FaultKind::SlowResolver
        | FaultKind::AddressChange => 0.04,
        // Each fail point has odds of its own. An unclean election is common, and costs its world a replica.
        FaultKind::FailPoint | FaultKind::UncleanElection => 0.0,
        _ if kind.is_of_store() => 0.14,
        _ => ENABLED,
    }
}

/// As [`odds`], for the fail point with this name.
fn fail_point_odds(name: &str) -> f64 {
    match name {
        "mirror append is late" | "mirror round is late" => 0.5,
        "verification is late" | "tier commit is late" => 0.33,
        "snapshot is lost" => 0.2,
        "order to truncate is late" => 0.12,
        "AlterPartition is lost" | "marker is late" => 0.05,
        _ => ENABLED,
    }
}

/// Whether replicas can notice a slow disk during a short fault. They compare their disks over the time of the stall timeout.
fn compares_disks_soon(tape: &Tape) -> bool {
    let brokers = &tape.world.brokers;
    let timeout_ms = brokers[0].config.get("log.dir.stall.timeout.ms").and_then(|ms| ms.parse::<u64>().ok());
    brokers.len() > 2 && timeout_ms.is_some_and(|ms| ms <= SHORT_STALL_TIMEOUT_MS)
}

/// The random stream of a kind or a fail point, if the seed enables it. A new kind leaves the choice of the others as it is.
fn enabled(name: &str, odds: f64, tape: &Tape) -> Option<Stream> {
    let rng = Stream::detached(tape.seed, &format!("tape/strikes/{name}"));
    rng.chance(if is_dense(tape.seed) { ENABLED_IF_DENSE } else { odds }).then_some(rng)
}

/// Adds the sequences of a seed, which `rng` draws, and the single faults before, among and after them.
pub(super) fn draw(rng: &Stream, tape: &mut Tape, weather: Weather) {
    let restarted_ms = restart_cluster(tape, weather).unwrap_or(0);
    let opened_ms = inject_in_turn(tape, weather, &FIRST, restarted_ms);
    let burst_ms = sequence::draw_from(rng, tape, weather, opened_ms);

    // A fault that begins in the first half of the sequences mostly ends with them.
    let early_ms = burst_ms.start..(burst_ms.start + burst_ms.end).div_ceil(2);
    let placed = [&FIRST[..], &LAST[..], &OF_KEYS[..]].concat();
    for kind in FaultKind::ALL.iter().copied().filter(|kind| sequence::is_step(*kind)).chain(VARIANTS) {
        if !placed.contains(&kind) {
            inject(tape, weather, kind, early_ms.clone());
        }
    }
    if weather != Weather::Delays
        && let Some(rng) = holds::enabled(tape)
    {
        holds::add(&rng, tape, early_ms);
    }
    inject_in_turn(tape, weather, &OF_KEYS, 0);
    inject_in_turn(tape, weather, &LAST, burst_ms.end + RECOVERS_MS);
    arm_fail_points(tape, weather, &burst_ms);
    arm_sync_errors(tape, weather, burst_ms.start);
    tape.faults.sort_by_key(|timed| timed.at_ms);
}

/// Adds a restart of the whole cluster, if the seed enables it, and returns its end. It comes first, because any other fault of a
/// leader would explain a lost record.
fn restart_cluster(tape: &mut Tape, weather: Weather) -> Option<u64> {
    if weather == Weather::Delays || tape.world.brokers.len() == 1 || tape.world.is_source() {
        return None;
    }
    let rng = enabled("cluster restart", RESTART_ENABLED, tape)?;
    Some(cluster_restart::add(&rng, tape))
}

/// Arms the enabled fail points and failed syncs of a dense world, from the start of this span.
pub(super) fn arm(tape: &mut Tape, span_ms: Range<u64>) {
    arm_fail_points(tape, Weather::Storm, &span_ms);
    arm_sync_errors(tape, Weather::Storm, span_ms.start);
}

/// Adds a fault of each enabled kind after the end of the one before it, and returns the end of the last.
fn inject_in_turn(tape: &mut Tape, weather: Weather, kinds: &[FaultKind], mut at_ms: u64) -> u64 {
    for kind in kinds.iter().copied() {
        at_ms = inject(tape, weather, kind, at_ms + 100..at_ms + 500).unwrap_or(at_ms);
    }
    at_ms
}

/// Adds a fault that begins within `span_ms`, if its kind is permitted and enabled. Returns its end.
fn inject(tape: &mut Tape, weather: Weather, kind: FaultKind, span_ms: Range<u64>) -> Option<u64> {
    let suits_weather = weather != Weather::Delays || HARMLESS.contains(&kind);
    if !suits_weather || !tape.world.permits(kind) {
        return None;
    }

    let rng = enabled(kind.name(), odds(kind, tape), tape)?;
    let subject = (0..SUBJECTS_TRIED)
        .map(|_| Subject::draw_unlimited(&rng, tape))
        .find(|subject| subject.permits(kind, tape))?;
    Some(sequence::inject_once(&rng, tape, &subject, kind, rng.range(span_ms)))
}

/// Arms the enabled fail points on all nodes during the sequences. Most lie on paths that only another fault opens.
fn arm_fail_points(tape: &mut Tape, weather: Weather, burst_ms: &Range<u64>) {
    if !tape.world.permits(FaultKind::FailPoint) {
        return;
    }

    let only_delays = weather == Weather::Delays;
    let for_ms = (burst_ms.end - burst_ms.start + RECOVERS_MS).clamp(ARMED_MS.start, ARMED_MS.end);
    let families: [(&[FailPoint], bool); 4] = [
        (&FAIL_POINTS, true),
        (&OF_TRANSACTIONS, tape.clients.transactions.is_some()),
        (&OF_MIRRORS, tape.mirror.is_some()),
        (&[LATE_COMMIT], tape.world.store.is_some()),
    ];
    let present = families.into_iter().filter(|(_, is_present)| *is_present).flat_map(|(points, _)| points);
    for point in present.filter(|point| !only_delays || LATE_POINTS.contains(&point.name)) {
        let Some(rng) = enabled(point.name, fail_point_odds(point.name), tape) else { continue };
        let subject = Subject::draw(&rng, tape, only_delays);
        let for_ms = if BUSY_POINTS.contains(&point.name) { BUSY_ARMED_MS } else { for_ms };
        for broker in 0..tape.world.brokers.len() {
            let fault = subject.fault_at(point.name, &rng, tape, broker, for_ms);
            tape.faults.push(Timed::new(burst_ms.start, fault));
        }
    }
}

/// Fails the fsync that follows an enabled probe. The next process then recovers a complete write that is not durable. A fault at
/// a random time hardly ever causes that in a rarely written file.
fn arm_sync_errors(tape: &mut Tape, weather: Weather, at_ms: u64) {
    if weather == Weather::Delays || tape.world.is_source() {
        return;
    }

    for name in KNOWN.iter().filter(|name| BEFORE_SYNC.iter().any(|end| name.ends_with(*end))) {
        let Some(rng) = enabled(name, SYNC_ERROR_ENABLED, tape) else { continue };
        let probe = name.to_string();
        let for_ms = rng.range(100..500);
        let fault =
            Fault::AtProbe { probe, within_ms: 6_000, after_us: 0, strike: ProbeFault::SyncError, for_ms };
        tape.faults.push(Timed::new(at_ms, fault));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(seed: u64, weather: Weather) -> Vec<FaultKind> {
        let mut tape = Tape::draw(seed).without_faults();
        draw(&Stream::detached(seed, "sequences"), &mut tape, weather);
        tape.faults.iter().map(|timed| timed.fault.kind()).collect()
    }

    #[test]
    fn an_enabled_kind_is_injected_unless_the_faults_of_its_world_only_delay() {
        for kind in [DiskRestore, PeerReset, FileCorruption, TlsExpiry] {
            let has_kind = |tape: &Tape| {
                tape.world.permits(kind) && enabled(kind.name(), odds(kind, tape), tape).is_some()
            };
            for tape in (0..).map(Tape::draw).filter(has_kind).take(3) {
                assert!(kinds(tape.seed, Weather::Showers).contains(&kind), "{kind} in seed {}", tape.seed);
                assert!(!kinds(tape.seed, Weather::Delays).contains(&kind), "{kind} in seed {}", tape.seed);
            }
        }
    }
}
