//! Decides how long work may stall before a fault must explain the stall. This module performs no I/O.
//!
//! A retry after a legal race is short, and so is a timeout that an impatient client sets. The rule therefore does not count
//! stalls. It compares the whole wait with the time that the world's disks, network and faults can take. A source location
//! without a row gets that bound.

use std::time::Duration;

use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_env::stall::Kind;

use super::corruption::Reader;

/// The shortest timeout of a connection between nodes.
const LINK_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// How long a connection may have been broken when its node notices.
const NOTICED_WITHIN: Duration = Duration::from_secs(4);
/// Older attempts do not count. Otherwise one fault would justify an endless retry loop.
const ATTEMPTS_WITHIN: Duration = Duration::from_secs(8);

/// The resources whose disruptions can explain a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// The resources that the stall report names.
    Reported,
    /// The resources that the stall report names, and the replicas of this topic.
    ReportedAndTopic(&'static str),
    Node,
    Metadata,
    Store,
    Cluster,
    Anything,
}

/// How the limits for a source location differ from the default.
#[derive(Clone, Copy)]
enum Clause {
    /// The wait does not depend on the brokers.
    Exempt,
    /// The wait may last until just before its deadline.
    MayLast,
    /// The work takes this number of milliseconds by design.
    Takes(u64),
    /// The fault may precede the reported wait by this number of milliseconds.
    CausedWithin(u64),
    /// The work waits at corrupt records, long after the bit has flipped.
    ReadsRecords(Reader),
    Only(Needs),
}

/// Each row applies to the work with that name, or to all sites whose paths contain the text.
const SITES: &[(&str, Clause)] = &[
    // These timers are the simulated disks, network and stores.
    ("env/src/sim/", Clause::Exempt),
    // Clients may leave their responses unread, and so keep the memory that others wait for.
    ("broker/src/server/replies.rs", Clause::Exempt),
    ("broker/src/server/writer.rs", Clause::Exempt),
    ("broker/src/server/connection.rs", Clause::Exempt),
    ("broker/src/server/requests.rs", Clause::MayLast),
    ("node/src/budgets/", Clause::MayLast),
    // The provider of tokens has outages of its own.
    ("config/src/security/oauth/", Clause::Exempt),
    // The repair of corrupt records that no replica has is retried for as long as they exist.
    ("partition/src/partition/repair/mod.rs", Clause::Exempt),
    // A JoinGroup waits for the other members.
    ("coordinators/src/coordinator/handle.rs", Clause::MayLast),
    // An idle connection waits for the next ping, and a mirror's Fetch for records.
    ("node/src/peers/connection.rs", Clause::MayLast),
    ("client/src/", Clause::MayLast),
    // These waits span any number of steps, each of which has its own deadline.
    ("mirror/src/control/", Clause::MayLast),
    ("broker/src/nodes/commands.rs", Clause::MayLast),
    ("tier/src/admin/", Clause::MayLast),
    ("node/src/rpc/calls.rs", Clause::MayLast),
    // The owner of a store is confirmed by periodic listings.
    ("tier/src/owner/", Clause::MayLast),
    // A new leader waits for the lease of its predecessor.
    ("broker/src/api/common/share/", Clause::Takes(300)),
    // A change of the quorum is refused only after its members have had the time to confirm.
    ("node/src/peers/context.rs", Clause::MayLast),
    ("/norn.Quorum/ChangeMembers", Clause::MayLast),
    // The world's latency leaves the object store out, and a read takes several requests.
    ("/objects/", Clause::Takes(500)),
    ("/objects/", Clause::Only(Needs::Store)),
    ("partition/src/remote/", Clause::Takes(1_000)),
    // These loops learn of a race only by a failure, and their first pauses are long.
    ("change the ISR", Clause::Takes(500)),
    ("broker/src/nodes/supervisor.rs", Clause::Takes(1_000)),
    ("use the remote storage", Clause::Takes(3_000)),
    ("copy a partition", Clause::Takes(6_000)),
    // An upload skips corrupt records only after 15 s without a repair, and a mirror never does.
    ("use the remote storage", Clause::ReadsRecords(Reader::Tier)),
    ("copy a partition", Clause::ReadsRecords(Reader::Mirror)),
    // A backoff begins with the end of the first attempt.
    ("env/src/backoff.rs", Clause::CausedWithin(4_000)),
    // A follower's randomised timeout is up to twice the timeout that it reports.
    ("keep the quorum's leader", Clause::CausedWithin(2_000)),
    ("quorum/src/", Clause::Only(Needs::Metadata)),
    ("node/src/controller/request.rs", Clause::Only(Needs::Metadata)),
    // A call needs the called node and the metadata. The handlers of these calls also wait for further nodes, a store or a source.
    ("/norn.Broker/ShareState", Clause::Only(Needs::ReportedAndTopic(SHARE_STATE_TOPIC))),
    ("/norn.Broker/AwaitLeaders", Clause::Only(Needs::Cluster)),
    ("/norn.Broker/DrainLeaders", Clause::Only(Needs::Cluster)),
    ("/norn.Broker/FlushTiers", Clause::Exempt),
    ("/norn.Broker/ProbeStore", Clause::Only(Needs::Cluster)),
    ("/norn.Broker/RestoreOffsets", Clause::Only(Needs::Cluster)),
    ("/norn.Broker/Transactions", Clause::Only(Needs::Cluster)),
    ("/norn.Quorum/ChangeMembers", Clause::Only(Needs::Cluster)),
    ("/norn.Broker/Mirror", Clause::Only(Needs::Anything)),
    // Storage waits only for its own node.
    ("log/src/", Clause::Only(Needs::Node)),
    ("partition/src/data_dirs/", Clause::Only(Needs::Node)),
];

/// The limits against which one stall is checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub needs: Needs,
    /// How long before the wait a disruption may have caused it.
    pub causes_within: Duration,
    /// The work as a reader, if corrupt records may hold it up.
    pub reader: Option<Reader>,
    /// The number of response times that the work may take.
    steps: u32,
    by_design: Duration,
}

impl Terms {
    /// Returns the limits for the work with this name in this file. `None` if such a wait is always legal.
    pub fn for_site(file: &str, name: &str, kind: Kind) -> Option<Terms> {
        let mut terms = Terms {
            needs: if kind == Kind::MissedWakeup { Needs::Node } else { Needs::Reported },
            causes_within: if kind == Kind::Reconnected { NOTICED_WITHIN } else { Duration::ZERO },
            reader: None,
            // Work that has lost a race waits for the winner first, and then takes its own time.
            steps: if matches!(kind, Kind::Completed | Kind::Paused) { 2 } else { 1 },
            by_design: Duration::ZERO,
        };
        for (_, clause) in SITES.iter().filter(|(site, _)| name == *site || file.contains(*site)) {
            match *clause {
                Clause::Exempt => return None,
                Clause::MayLast if kind == Kind::Completed => return None,
                Clause::MayLast => {}
                Clause::Takes(ms) => terms.by_design += Duration::from_millis(ms),
                Clause::CausedWithin(ms) => terms.causes_within = Duration::from_millis(ms),
                Clause::ReadsRecords(reader) => terms.reader = Some(reader),
                Clause::Only(needs) => terms.needs = needs,
            }
        }
        Some(terms)
    }

    /// The longest legal wait in a world with this `latency`, to which faults add the delay `tolerated`.
    pub fn bound(&self, latency: Duration, tolerated: Duration) -> Duration {
        latency.saturating_add(tolerated).saturating_mul(self.steps).saturating_add(self.by_design)
    }
}

/// The part of a wait that counts: the last attempt, and the recent ones before it.
pub(super) fn recent_wait(waited: Duration, last_attempt: Duration) -> Duration {
    waited.min(last_attempt + ATTEMPTS_WITHIN)
}

pub(super) fn is_violation(kind: Kind, waited: Duration, bound: Duration) -> bool {
    match kind {
        Kind::LostWakeup => true,
        Kind::Reconnected => bound < LINK_TIMEOUT_MIN,
        _ => bound < waited,
    }
}

#[cfg(test)]
mod tests {
    use norn_clients::check::OUTAGE;

    use super::*;

    const NEW: &str = "crates/broker/src/new_feature.rs";
    const QUIET: Duration = Duration::ZERO;
    const SECOND: Duration = Duration::from_secs(1);

    fn fires(file: &str, kind: Kind, waited: Duration, tolerated: Duration) -> bool {
        Terms::for_site(file, "", kind)
            .is_some_and(|terms| is_violation(kind, waited, terms.bound(SECOND / 5, tolerated)))
    }

    #[test]
    fn a_masked_stall_at_an_unknown_site_needs_a_fault_that_is_long_enough() {
        for kind in [Kind::Expired, Kind::Completed, Kind::Paused, Kind::MissedWakeup, Kind::Reconnected] {
            assert!(fires(NEW, kind, SECOND, QUIET));
            assert!(fires(NEW, kind, SECOND, SECOND / 10));
            assert!(!fires(NEW, kind, SECOND, SECOND));
            assert!(!fires(NEW, kind, SECOND, OUTAGE));
        }
    }

    #[test]
    fn a_short_retry_needs_no_fault() {
        assert!(!fires(NEW, Kind::Paused, SECOND / 4, QUIET));
    }

    #[test]
    fn no_fault_explains_a_lost_wakeup() {
        assert!(fires(NEW, Kind::LostWakeup, Duration::ZERO, OUTAGE));
    }

    #[test]
    fn a_wait_that_may_last_must_still_not_expire() {
        let file = "crates/coordinators/src/coordinator/handle.rs";
        assert!(!fires(file, Kind::Completed, SECOND, QUIET));
        assert!(fires(file, Kind::Expired, SECOND, QUIET));
    }

    #[test]
    fn old_attempts_do_not_count_but_a_long_one_does() {
        assert_eq!(recent_wait(60 * SECOND, SECOND), SECOND + ATTEMPTS_WITHIN);
        assert_eq!(recent_wait(60 * SECOND, 60 * SECOND), 60 * SECOND);
    }
}
