//! Decides whether the faults of a world explain a record that a leader change has lost.
//!
//! A fault counts only for the leader that was replaced: it has crashed, frozen or failed to write, or it was isolated. A leader is
//! also isolated while the metadata quorum does not work, since it can then neither shrink its ISR nor announce its shutdown.

use std::collections::BTreeSet;
use std::time::Duration;

use norn_protocol::types::NodeId;

use super::{Ack, Moment, SILENCE_NOTICED_WITHIN};
use crate::faults::FaultKind::{self, *};
use crate::faults::{Fault, Unclean};
use crate::world::FaultPeriod;

/// How long a shutdown waits for followers that make no progress.
const DRAINS_FOR: Duration = Duration::from_secs(10);
/// The faults of processes whose effect ends once the cluster has recovered. Others may leave damage that shows much later.
const OUTAGES: [FaultKind; 6] = [Kill, Restart, PowerLoss, Remount, GracefulStop, Reconfigure];
/// The faults that delay the requests to a running node, in addition to those of its disks and of its links to other nodes.
const DELAYS: [FaultKind; 6] = [Pause, AcceptError, AddressChange, DeadAddress, SlowResolver, TlsExpiry];

/// The cause of a new leader epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    Handover,
    /// This leader shuts down, and is replaced by a member of its ISR.
    Shutdown(NodeId),
    /// This leader is replaced without a handover, although the controller counts it as alive.
    Resignation(NodeId),
    /// The controller has found this leader or its data directory gone, and elects a member of the ISR.
    Failover(NodeId),
    /// Like a failover, but the ISR has no successor.
    Vacancy(NodeId),
    /// A partition without a leader gets one. An eligible leader replica has left the ISR at this time.
    Return {
        left_isr_at: Option<Duration>,
    },
    Unclean,
}

/// The metadata quorum at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::invariants) struct QuorumMoment {
    pub at: Duration,
    /// The newest leader, and when it was elected.
    pub controller: Option<(NodeId, Duration)>,
}

/// A leader change, and the quorum that has committed it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transition {
    pub change: Change,
    pub quorum: QuorumMoment,
}

impl Transition {
    /// Whether this leader change may lose the batch.
    pub fn explains_loss(&self, ack: &Ack, moment: &Moment<'_>) -> bool {
        // A leader may go on acknowledging after it was replaced.
        let faults = Faults { moment, since: ack.at.min(self.quorum.at) };
        let has_new_controller = self.quorum.controller.is_some_and(|(_, elected_at)| {
            elected_at + SILENCE_NOTICED_WITHIN >= faults.since && faults.have_any(ack.node)
        });
        let has_failed_or_is_isolated = |leader| {
            faults.have_hit(leader)
                || has_new_controller
                || faults.disturb_quorum(&self.quorum, leader, |_| true)
        };

        match self.change {
            Change::Handover => false,
            Change::Unclean => true,
            Change::Shutdown(leader) => {
                moment.now - ack.at >= DRAINS_FOR && has_failed_or_is_isolated(leader)
            }
            Change::Resignation(leader) => {
                faults.begun().any(|period| may_stop_writes(&period.fault, leader))
            }
            Change::Failover(leader) => has_failed_or_is_isolated(leader),
            // A new controller awaits the leader. Only one that stays in office, and misses the shutdown, may take it for a crash.
            Change::Vacancy(leader) => {
                let keeps_running = |fault: &Fault| !OUTAGES.contains(&fault.kind());
                faults.have_hit(leader) || faults.disturb_quorum(&self.quorum, leader, keeps_running)
            }
            // A replica that was in the ISR at the acknowledgement counts as a successor in a failover.
            Change::Return { left_isr_at } => {
                let was_in_sync = left_isr_at.is_some_and(|left_at| ack.at <= left_at);
                (was_in_sync && has_new_controller) || moment.fault_log.unclean != Unclean::Never
            }
        }
    }
}

/// Whether a leader change that no observed image shows may lose the batch.
pub(super) fn may_explain_loss(ack: &Ack, moment: &Moment<'_>) -> bool {
    Faults { moment, since: ack.at }.have_any(ack.node)
}

/// The faults that may have had an effect since some time.
struct Faults<'a> {
    moment: &'a Moment<'a>,
    since: Duration,
}

impl Faults<'_> {
    fn begun(&self) -> impl Iterator<Item = &FaultPeriod> {
        self.moment.fault_log.periods.iter().filter(|period| *period.span.start() <= self.moment.now)
    }

    fn is_recent(&self, period: &FaultPeriod) -> bool {
        let end = *period.span.end();
        let recovered_at = self.moment.fault_log.aftermath.recovered_from(end).max(end);
        recovered_at.saturating_add(SILENCE_NOTICED_WITHIN) >= self.since
    }

    fn have_any(&self, leader: NodeId) -> bool {
        self.begun().any(|period| may_lose_records(&period.fault, leader))
    }

    /// Whether a fault has affected the leader's process, its disks or its links to other nodes.
    fn have_hit(&self, leader: NodeId) -> bool {
        self.begun().any(|period| {
            let fault = &period.fault;
            let kind = fault.kind();
            let is_delay = DELAYS.contains(&kind) || kind.delays_disk() || kind.is_of_peers();
            let is_transient = is_delay || OUTAGES.contains(&kind);
            let is_on_leader = nodes_of(fault).contains(&leader) || is_on_all(fault);
            is_on_leader && may_lose_records(fault, leader) && (!is_transient || self.is_recent(period))
        })
    }

    /// Whether the faults that `counts` selects have affected the controller, or left it no majority of healthy voters.
    fn disturb_quorum(&self, quorum: &QuorumMoment, leader: NodeId, counts: impl Fn(&Fault) -> bool) -> bool {
        let mut disturbed = BTreeSet::new();
        for period in
            self.begun().filter(|period| *period.span.start() <= quorum.at && self.is_recent(period))
        {
            if may_lose_records(&period.fault, leader) && counts(&period.fault) {
                disturbed.extend(nodes_of(&period.fault));
            }
        }

        let voters = self.moment.fault_log.newest.voters();
        let disturbed_voters = voters.intersection(&disturbed).count();
        let lacks_majority = disturbed_voters > 0 && 2 * disturbed_voters >= voters.len();
        lacks_majority || quorum.controller.is_some_and(|(controller, _)| disturbed.contains(&controller))
    }
}

/// The node of a fault, or both ends of its link.
fn nodes_of(fault: &Fault) -> Vec<NodeId> {
    let indexes = ["broker", "other"].into_iter().filter_map(|field| fault.number(field));
    indexes.map(|index| NodeId(index as i32 + 1)).collect()
}

fn is_on_all(fault: &Fault) -> bool {
    matches!(fault, Fault::LostMajority { .. })
}

/// Returns whether the fault may force this node to lose leadership, or keep a successor behind. The node's own clean shutdown
/// does neither.
fn may_lose_records(fault: &Fault, leader: NodeId) -> bool {
    match fault {
        Fault::GracefulStop { broker, .. } | Fault::Reconfigure { broker, .. } => {
            *broker as i32 + 1 != leader.0
        }
        _ if fault.needs_store() => false,
        _ if fault.kind().is_change() || fault.kind().is_of_tls() => fault.affected_client().is_some(),
        Fault::ClockJump { .. } | Fault::ClockDrift { .. } => false,
        _ => !fault.kind().is_of_clients(),
    }
}

/// Returns whether the fault may make writes hang or fail on this node, or damage its log.
fn may_stop_writes(fault: &Fault, node: NodeId) -> bool {
    let is_on_node = fault.broker().is_none_or(|broker| broker as i32 + 1 == node.0);
    let is_of_network = fault.kind().is_of_peers();
    is_on_all(fault) || (is_on_node && !is_of_network && may_lose_records(fault, node))
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{LeaderEpoch, Offset};

    use super::*;
    use crate::world::FaultLog;

    const LEADER: NodeId = NodeId(1);

    /// Returns whether this change at 60 s may lose a record that node 1 acknowledged at 30 s. Node 3 is the controller.
    fn is_tolerated(change: Change, fault: Fault, elected_s: u64) -> bool {
        let mut fault_log = FaultLog::default();
        fault_log.periods.push(FaultPeriod { fault, span: Duration::ZERO..=Duration::MAX });
        let now = Duration::from_secs(60);
        let moment = Moment { now, fault_log: &fault_log, brokers: 3, session: &|| Duration::from_secs(9) };
        let ack = Ack { node: LEADER, epoch: LeaderEpoch(0), first: Offset(4), at: Duration::from_secs(30) };
        let quorum = QuorumMoment { at: now, controller: Some((NodeId(3), Duration::from_secs(elected_s))) };
        Transition { change, quorum }.explains_loss(&ack, &moment)
    }

    fn stall(broker: usize) -> Fault {
        Fault::DiskStall { broker, dir: None, for_ms: 20_000 }
    }

    fn stop(broker: usize) -> Fault {
        Fault::GracefulStop { broker, down_ms: 1 }
    }

    #[test]
    fn a_running_leader_may_lose_a_record_only_if_its_own_writes_stop() {
        let resignation = Change::Resignation(LEADER);
        assert!(is_tolerated(resignation, stall(0), 0));
        assert!(!is_tolerated(resignation, stall(1), 0));
        assert!(!is_tolerated(resignation, Fault::PeerReset { broker: 0, other: 1 }, 0));
        assert!(!is_tolerated(Change::Handover, stall(0), 0));
    }

    #[test]
    fn a_fault_of_a_follower_explains_no_loss_while_the_quorum_works() {
        for change in [Change::Shutdown(LEADER), Change::Failover(LEADER)] {
            assert!(!is_tolerated(change, stall(1), 0));
            assert!(!is_tolerated(change, stop(0), 50));
            assert!(is_tolerated(change, stall(0), 0));
            assert!(is_tolerated(change, stall(2), 0));
            assert!(is_tolerated(change, stop(1), 50));
        }
    }

    #[test]
    fn a_restart_of_the_quorum_does_not_explain_records_that_a_leader_acknowledged_alone() {
        let left_at = |seconds| Change::Return { left_isr_at: Some(Duration::from_secs(seconds)) };
        assert!(!is_tolerated(Change::Vacancy(LEADER), stop(2), 50));
        assert!(!is_tolerated(left_at(20), stop(2), 50));
        assert!(is_tolerated(left_at(55), stop(2), 50));
        assert!(is_tolerated(Change::Vacancy(LEADER), Fault::Restart { broker: 0 }, 0));
    }
}
