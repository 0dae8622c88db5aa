//! The dependencies of each background job, and how long its due work may wait. A job that is not listed depends on everything,
//! and has no pause of its own.

use std::ops::RangeInclusive;
use std::time::Duration;

use norn_clients::check::OUTAGE;

use super::history::{SLACK, Work};
use crate::faults::Fault;
use crate::faults::FaultKind::{Copies, ObjectCorruption, StoreFalseMiss, StoreFull};
use crate::faults::fail_points::{LATE_COMMIT, LATE_SWAP, OF_MIRRORS};
use crate::tape::Tape;
use crate::world::tier::times::Times;
use crate::world::{BrokerHost, FaultLog, Scope};

/// A job's step may take as long as this number of requests.
const REQUESTS: u32 = 2;
/// The requests to the store in one round of a tier, one after the other.
const STORE_REQUESTS: u32 = 40;
/// A call or a pause that began during a fault may outlast it by this time. The slack covers the rest of the usual timeout of 5 s.
const RETRIED_WITHIN: Duration = Duration::from_secs(3);
/// A mirror's timeout for the requests that read its source's metadata.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a leader waits for a good moment to hand over, and before it asks an offline replica again.
const LEADER_PAUSE: Duration = Duration::from_secs(5);
/// The delay that a throttle or a small key map may add to one step.
const THROTTLED_STEP: Duration = Duration::from_secs(15);

/// A dependency of a job, besides its own node.
#[derive(Clone, Copy, PartialEq)]
enum Need {
    Cleaner,
    Metadata,
    /// The partition's ISR, and the link to its leader.
    Leader,
    Replicas,
    Store,
    Source,
    /// Records without corruption: those of its partition, or else all.
    ValidRecords,
    Anything,
}

/// The dependencies and the time limit of one job.
pub struct Policy {
    needs: &'static [Need],
    pub bound: Duration,
}

impl Policy {
    pub fn new(work: &Work, tape: &Tape, hosts: &[BrokerHost]) -> Self {
        use Need::{Anything, Cleaner, Leader, Metadata, Replicas, Source, Store, ValidRecords};
        const TIER: &[Need] = &[Store, Metadata, Leader, ValidRecords];
        const MIRROR: &[Need] = &[Source, Store, Anything, ValidRecords];

        let host = &hosts[work.host];
        let step = tape.world.latency_max() * REQUESTS;
        let store_latency_ms = tape.world.store.as_ref().map_or(0, |store| store.latency_ms);
        let tier_round =
            || Times::new(host).lease_interval + Duration::from_millis(store_latency_ms) * STORE_REQUESTS;
        let none = Duration::ZERO;
        let (needs, pause): (&[Need], Duration) = match work.job {
            "controller ticks"
            | "free space checks"
            | "group commit timers"
            | "health checks"
            | "heartbeats"
            | "journal checkpoints"
            | "key reloads"
            | "metadata snapshots"
            | "partition timers"
            | "quorum ticks"
            | "retention rounds"
            | "segment removal"
            | "share lock expiry"
            | "snapshot tasks" => (&[], none),
            "retention" => (&[ValidRecords], host.duration("log.retention.check.interval.ms", 300_000)),
            "cleaner rounds" => (&[Cleaner], cleaner_pass(host, step)),
            "rolling of internal topics" => (&[Cleaner, ValidRecords], cleaner_pass(host, step)),
            "cleaning" => (
                &[Cleaner, ValidRecords],
                host.duration("log.cleaner.backoff.ms", 15_000) + cleaner_pass(host, step),
            ),

            "metadata replication" | "unfencing" | "closing of logs" | "tier starts" => (&[Metadata], none),
            "opening of logs" | "logs that are being renamed" | "removals and reports" => (&[Metadata], step),
            "coordinator starts" | "coordinator loads and timers" => {
                (&[Metadata, Replicas, ValidRecords], none)
            }
            "commits" | "follower high watermarks" | "follower log starts" | "leader starts" => {
                (&[Leader, ValidRecords], none)
            }
            "replication" => (&[Leader, Metadata, ValidRecords], step),
            "return to the ISR" => (&[Leader, Metadata, ValidRecords], LEADER_PAUSE),
            "completion of moves" => (&[Replicas, Metadata, ValidRecords], LEADER_PAUSE),
            "preferred elections" => (&[Anything, ValidRecords], imbalance_interval(hosts) + LEADER_PAUSE),
            "leader balance rounds" | "node changes" => (&[Anything], 2 * LEADER_PAUSE),
            "repair" => (&[Replicas, Cleaner], LEADER_PAUSE + cleaner_pass(host, step)),

            "local retention rounds"
            | "tier copier rounds"
            | "tier purge rounds"
            | "tier retention rounds"
            | "store checks"
            | "store reports"
            | "local retention"
            | "tier retention"
            | "trimmed manifests" => (TIER, tier_round()),
            "store deletions" => (TIER, 2 * tier_round()),
            "uploads" => (TIER, host.duration("remote.log.copy.interval.ms", 900_000) + tier_round()),
            "group snapshots" => (&[Store, Anything, ValidRecords], tier_round()),

            "mirror copier ticks" => (&[], none),
            "mirror rounds" | "mirror starts" | "mirrored partitions" => (MIRROR, mirror_round(host, step)),
            "mirrored records" | "mirrored log starts" => {
                let is_throttled = tape.mirror.as_ref().is_some_and(|mirror| mirror.rate.is_some());
                let pause = if is_throttled { THROTTLED_STEP } else { mirror_round(host, step) };
                // A new log start also waits for the followers, and for the store.
                const FETCH: &[Need] = &[Source, Leader, Metadata, ValidRecords];
                (if work.job == "mirrored records" { FETCH } else { MIRROR }, pause)
            }
            _ => (&[Anything, Store, ValidRecords], none),
        };
        Self { needs, bound: SLACK + step + pause }
    }

    /// Returns the delay of this work that is tolerated because of faults in `span`.
    pub fn tolerated_delay(&self, work: &Work, log: &FaultLog, span: RangeInclusive<Duration>) -> Duration {
        let (mut from, to) = span.into_inner();
        if self.needs.contains(&Need::Source) && may_await_lost_response(log, from, to) {
            return OUTAGE;
        }
        if self.needs.iter().any(|need| ![Need::Cleaner, Need::ValidRecords].contains(need)) {
            from = from.saturating_sub(RETRIED_WITHIN);
        }

        let is_held_up =
            log.active(from, to).any(|fault| self.needs.iter().any(|need| need.is_held_up_by(fault)));
        if is_held_up || (self.needs.contains(&Need::ValidRecords) && may_meet_corruption(work, log)) {
            return OUTAGE;
        }

        let scopes = self.needs.iter().flat_map(|need| need.scopes(work)).chain([Scope::Node(work.host)]);
        let delay = scopes.map(|scope| log.disruptions.delay(&scope, from..=to)).max().unwrap_or_default();
        delay.saturating_mul(REQUESTS)
    }
}

impl Need {
    fn scopes(self, work: &Work) -> Vec<Scope> {
        match self {
            Self::Cleaner | Self::ValidRecords => vec![],
            Self::Metadata => vec![Scope::Metadata],
            Self::Leader => {
                let remote = work.leader.filter(|(leader, _)| *leader != work.host);
                let link = remote.map(|(leader, _)| Scope::Peers(leader, work.host));
                work.partition.map(Scope::Partition).into_iter().chain(link).collect()
            }
            Self::Replicas => work.partition.map(Scope::Replicas).into_iter().collect(),
            Self::Store => vec![Scope::Store(work.host)],
            Self::Source => vec![Scope::Source],
            Self::Anything => vec![Scope::Anything],
        }
    }

    /// Returns whether the fault blocks this dependency. Some faults delay no client, and so count as no disruption, but still
    /// stop background work.
    fn is_held_up_by(self, fault: &Fault) -> bool {
        match (self, fault) {
            (Self::Cleaner, Fault::FailPoint { point, .. }) => point == LATE_SWAP,
            (Self::Source, Fault::FailPoint { point, .. }) => {
                OF_MIRRORS.iter().any(|late| late.name == point)
            }
            (Self::Store, Fault::FailPoint { point, .. }) => point == LATE_COMMIT.name,
            (Self::Store, _) => [Copies, ObjectCorruption, StoreFalseMiss, StoreFull].contains(&fault.kind()),
            _ => false,
        }
    }
}

/// A source that loses power resets no connection, so only the timeout ends a request that it has already received.
fn may_await_lost_response(log: &FaultLog, from: Duration, to: Duration) -> bool {
    let Some(source) = &log.source else { return false };
    let source = source.lock();
    let affected = from.saturating_sub(SOURCE_TIMEOUT)..=to;
    let mut losses = source.periods.iter().filter(|period| matches!(period.fault, Fault::PowerLoss { .. }));
    losses.any(|period| affected.contains(period.span.start()))
}

fn may_meet_corruption(work: &Work, log: &FaultLog) -> bool {
    let Some(id) = work.partition else { return !log.corrupted.is_empty() };
    log.newest.image().topic(id.topic).is_some_and(|topic| log.has_flipped(&topic.name, id.index.0))
}

/// A pass syncs each segment that it writes.
fn cleaner_pass(host: &BrokerHost, step: Duration) -> Duration {
    let limits = ["log.cleaner.io.max.bytes.per.second", "log.cleaner.dedupe.buffer.size"];
    let is_limited = limits.iter().any(|name| host.setting(name).is_some());
    2 * step + if is_limited { THROTTLED_STEP } else { Duration::ZERO }
}

/// A round sends many requests to both clusters.
fn mirror_round(host: &BrokerHost, step: Duration) -> Duration {
    2 * (host.duration("mirror.sync.interval.ms", 30_000) + step)
}

fn imbalance_interval(hosts: &[BrokerHost]) -> Duration {
    let seconds =
        hosts.iter().map(|host| host.largest_setting("leader.imbalance.check.interval.seconds", 10));
    Duration::from_secs(seconds.max().unwrap_or_default())
}
