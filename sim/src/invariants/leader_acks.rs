//! Checks the guarantees of `acks=1` in a cluster.
//!
//! - `leader-acked`: a new leader lacks an acknowledged record only if an earlier leader crashed, froze, was isolated, or had
//!   writes that hung or failed, or after an unclean election. A *handover* is any other leader change: a shutdown, a preferred
//!   election, a reassignment, or replacing a leader whose disk is slow or full or that cannot reach the object store. After a
//!   handover no loss is tolerated. A preferred election requires the leader to drain its writes, even if no record is at risk.
//! - `isolated-leader`: a replaced leader that cannot reach any other broker stops acknowledging when its session expires.

mod causes;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use norn_core::metadata::{Image, Partition};
use norn_core::replica::{EpochEnd, ReplicaState};
use norn_node::observation::ReplicaObservation;
use norn_protocol::types::{LeaderEpoch, NodeId, Offset};

pub(super) use self::causes::QuorumMoment;
use self::causes::{Change, Transition};
use super::{Checked, Process, ensure};
use crate::faults::{Direction, Fault, FaultKind};
use crate::world::FaultLog;

/// How long a broker may take to notice that its connections are silent, however short its session is.
const SILENCE_NOTICED_WITHIN: Duration = Duration::from_secs(5);
/// How long a broker may take to tell its partitions that it is isolated.
const REACTS_WITHIN: Duration = Duration::from_secs(1);

/// The world at the moment of an observation.
pub(super) struct Moment<'a> {
    pub now: Duration,
    pub fault_log: &'a FaultLog,
    pub brokers: usize,
    /// `broker.session.timeout.ms` of the observed broker.
    pub session: &'a dyn Fn() -> Duration,
}

/// The acknowledgements and leaders of one partition.
#[derive(Default)]
pub(super) struct LeaderAckCheck {
    /// The partition's state in the newest image.
    assignment: Option<Arc<Partition>>,
    /// Why each epoch began. An epoch has no entry if it ended before any node published an image of it.
    transitions: BTreeMap<LeaderEpoch, Transition>,
    /// Since when each eligible leader replica is outside the ISR.
    left_isr_at: BTreeMap<NodeId, Duration>,
    /// The epochs whose leaders have asked to be replaced, each with whether all of its requests were planned.
    resigned: BTreeMap<LeaderEpoch, bool>,
    /// Whether a leader has confirmed a drain, or there was no leader to ask. The flag stays set, because an election may arrive
    /// late.
    may_elect: bool,
    /// The epoch that began with a preferred election before a drain was confirmed.
    undrained: Option<LeaderEpoch>,
    /// The last record that the leader of each epoch began with.
    inherited: BTreeMap<LeaderEpoch, EpochEnd>,
    /// The newest epoch in which each node has led, and its high watermark.
    leaders: BTreeMap<NodeId, (LeaderEpoch, Offset)>,
    uncommitted: Vec<Ack>,
    /// When each process was first seen to serve producers.
    serving_since: BTreeMap<Process, Duration>,
}

#[derive(Clone, Copy)]
struct Ack {
    node: NodeId,
    epoch: LeaderEpoch,
    first: Offset,
    at: Duration,
}

impl Ack {
    /// Whether a later leader that begins with this log lacks the batch.
    fn is_lost(&self, last: EpochEnd) -> bool {
        self.first >= last.end || (last.epoch != LeaderEpoch::NONE && last.epoch < self.epoch)
    }
}

impl LeaderAckCheck {
    /// Records the partition's state in the newest image.
    pub fn assign(&mut self, assignment: Option<Arc<Partition>>, image: &Image, quorum: QuorumMoment) {
        let former = std::mem::replace(&mut self.assignment, assignment.clone());
        let Some((former, next)) = former.zip(assignment) else { return };
        self.may_elect |= former.leader.is_none();
        self.note_changes(&former, &next, image, quorum);

        self.left_isr_at.retain(|node, _| next.elr.contains(node));
        for node in &next.elr {
            self.left_isr_at.entry(*node).or_insert(quorum.at);
        }
    }

    fn note_changes(&mut self, former: &Partition, next: &Partition, image: &Image, quorum: QuorumMoment) {
        let epochs = next.leader_epoch.0 - former.leader_epoch.0;
        // One image may show both that the last member of the ISR is gone, and who follows it.
        let gone = former.leader.filter(|leader| former.isr.len() == 1 && !image.serves(former, *leader));
        if let (2, Some(leader)) = (epochs, gone) {
            let vacant = LeaderEpoch(former.leader_epoch.0 + 1);
            self.transitions.insert(vacant, Transition { change: Change::Vacancy(leader), quorum });
            let change = self.classify_return(next);
            self.transitions.insert(next.leader_epoch, Transition { change, quorum });
        }
        if epochs != 1 {
            return;
        }
        let change = self.classify(former, next, image);
        self.transitions.insert(next.leader_epoch, Transition { change, quorum });

        let Some(leader) = former.leader else { return };
        let changes_only_leader = former.isr == next.isr
            && former.replicas == next.replicas
            && next.partition_epoch.0 == former.partition_epoch.0 + 1;
        let is_leaving = !image.reaches_store(leader) || !former.target().contains(&leader);
        let is_preferred = change == Change::Handover && next.leader == Some(next.replicas[0]);
        if is_preferred && changes_only_leader && !is_leaving && !self.may_elect {
            self.undrained = Some(next.leader_epoch);
        }
    }

    /// Returns why the epoch of `next` has followed that of `former`.
    fn classify(&self, former: &Partition, next: &Partition, image: &Image) -> Change {
        let Some(leader) = former.leader else { return self.classify_return(next) };
        let is_planned = self.resigned.get(&former.leader_epoch).copied();
        let is_from_isr = next.leader.is_some_and(|successor| former.isr.contains(&successor));
        let is_replaced = is_from_isr && next.leader != former.leader;
        let is_stopping = image.broker(leader).is_some_and(|broker| broker.shutting_down);
        if is_replaced && is_stopping && image.serves(former, leader) && is_planned != Some(false) {
            return Change::Shutdown(leader);
        }
        // A leader that fails or resigns leaves the ISR.
        let is_elected = next.leader == Some(next.replicas[0]) || !image.reaches_store(leader);
        if is_replaced && is_elected && next.isr.contains(&leader) {
            return Change::Handover;
        }

        if !image.serves(former, leader) {
            if is_from_isr { Change::Failover(leader) } else { Change::Vacancy(leader) }
        } else if is_replaced && is_planned == Some(true) {
            Change::Handover
        } else {
            Change::Resignation(leader)
        }
    }

    /// Returns why a partition without a leader has got that of `next`.
    fn classify_return(&self, next: &Partition) -> Change {
        if next.last_unclean_epoch == next.leader_epoch {
            return Change::Unclean;
        }
        let left_isr_at = next.leader.and_then(|leader| self.left_isr_at.get(&leader).copied());
        Change::Return { left_isr_at }
    }

    pub fn note_drain(&mut self) {
        self.may_elect = true;
    }

    pub fn observe(
        &mut self,
        process: Process,
        observation: &ReplicaObservation,
        moment: &Moment<'_>,
    ) -> Checked {
        match observation {
            ReplicaObservation::State(state) => self.leads(process.node, state, moment),
            ReplicaObservation::AcknowledgedByLeader(first) => self.acknowledged(process, *first, moment),
            ReplicaObservation::Resigned { epoch, is_planned } => {
                *self.resigned.entry(*epoch).or_insert(true) &= *is_planned;
                Ok(())
            }
            // A leader that a reassignment removes asks for an ISR without itself.
            ReplicaObservation::IsrRequested { isr, .. }
                if isr.iter().all(|(node, _)| *node != process.node) =>
            {
                if let Some((epoch, _)) = self.leaders.get(&process.node) {
                    self.resigned.entry(*epoch).or_insert(true);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn leads(&mut self, node: NodeId, state: &ReplicaState, moment: &Moment<'_>) -> Checked {
        let Some(epoch) = state.leads_in else { return Ok(()) };
        self.leaders.insert(node, (epoch, state.high_watermark));
        let mut checked = Ok(());
        if let Entry::Vacant(inherited) = self.inherited.entry(epoch) {
            inherited.insert(state.last);
            let lost = self.uncommitted.extract_if(.., |ack| ack.epoch < epoch && ack.is_lost(state.last));
            // The fewest faults can explain the loss of the newest batch.
            if let Some(newest) = lost.last() {
                checked = self.check_loss(&newest, epoch, moment);
            }
        }
        self.uncommitted.retain(|ack| ack.epoch > epoch || ack.first >= state.high_watermark);
        checked?;
        ensure(self.undrained != Some(epoch), "leader-acked", || {
            format!(
                "node {node} was elected as preferred leader in epoch {epoch}, but no previous leader \
                 confirmed that it had drained its writes"
            )
        })
    }

    fn acknowledged(&mut self, process: Process, first: Offset, moment: &Moment<'_>) -> Checked {
        let node = process.node;
        let Some((epoch, high_watermark)) = self.leaders.get(&node).copied() else { return Ok(()) };
        let ack = Ack { node, epoch, first, at: moment.now };
        let serving_since = *self.serving_since.entry(process).or_insert(moment.now);
        if first < high_watermark {
            return Ok(());
        }
        let lacking = self.inherited.range(LeaderEpoch(epoch.0 + 1)..).find(|(_, last)| ack.is_lost(**last));
        let Some((later, _)) = lacking else {
            self.uncommitted.push(ack);
            return Ok(());
        };
        let loss = self.check_loss(&ack, *later, moment);
        let isolation = self.check_isolation(&ack, serving_since, moment);
        loss.and(isolation)
    }

    /// Checks that a fault explains why the leader of the `later` epoch lacks the batch.
    fn check_loss(&self, ack: &Ack, later: LeaderEpoch, moment: &Moment<'_>) -> Checked {
        let transitions =
            || (ack.epoch.0 + 1..=later.0).map(|epoch| self.transitions.get(&LeaderEpoch(epoch)));
        let is_explained = transitions().any(|transition| match transition {
            Some(transition) => transition.explains_loss(ack, moment),
            None => causes::may_explain_loss(ack, moment),
        });
        ensure(is_explained, "leader-acked", || {
            let changes: Vec<Change> = transitions().flatten().map(|transition| transition.change).collect();
            format!(
                "node {} acknowledged offset {} with acks=1 in epoch {}, but the leader of epoch {later} \
                 does not have that record, and no fault explains a loss in these leader changes: {changes:?}",
                ack.node, ack.first, ack.epoch
            )
        })
    }

    /// Checks a batch that was acknowledged after another leader had begun.
    fn check_isolation(&self, ack: &Ack, serving_since: Duration, moment: &Moment<'_>) -> Checked {
        // A leader cannot expect an unclean election that an operator requests.
        let is_clean = self.assignment.as_ref().is_some_and(|known| known.last_unclean_epoch <= ack.epoch);
        if !is_clean {
            return Ok(());
        }

        let Some(since) = isolated_since(ack.node, moment) else { return Ok(()) };
        let isolated_for = moment.now - since.max(serving_since);
        let allowed = (moment.session)().max(SILENCE_NOTICED_WITHIN) + REACTS_WITHIN;
        // A process that was suspended finds requests and expired timers at the same moment.
        let was_suspended =
            moment.fault_log.was_active(&[FaultKind::Pause, FaultKind::AtProbe], since, moment.now);
        ensure(isolated_for <= allowed || was_suspended, "isolated-leader", || {
            format!(
                "node {} acknowledged offset {} in the stale leader epoch {}, after being isolated from \
                 all brokers for {isolated_for:?}",
                ack.node, ack.first, ack.epoch
            )
        })
    }
}

/// Since when all links between the node and the other brokers are interrupted, if they are.
fn isolated_since(node: NodeId, moment: &Moment<'_>) -> Option<Duration> {
    let own = node.0 as usize - 1;
    let interrupted_since = |peer: usize| {
        let active = moment.fault_log.periods.iter().filter(|period| period.span.contains(&moment.now));
        let cuts = active.filter(|period| {
            matches!(period.fault, Fault::PeerCut { broker, other, cut: Direction::Both, .. }
                if [(own, peer), (peer, own)].contains(&(broker, other)))
        });
        cuts.map(|period| *period.span.start()).min()
    };
    let mut peers = (0..moment.brokers).filter(|peer| *peer != own);
    peers.try_fold(Duration::ZERO, |since, peer| Some(since.max(interrupted_since(peer)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::tests::{assignment, leader, process};
    use crate::world::FaultPeriod;

    fn partition(leader: i32, epoch: i32, isr: &[i32]) -> Option<Arc<Partition>> {
        Some(Arc::new(Partition { leader: Some(NodeId(leader)), ..assignment(epoch, &[2, 1], isr) }))
    }

    fn leads(epoch: i32, end: i64) -> ReplicaObservation {
        let last = EpochEnd { epoch: LeaderEpoch(0), end: Offset(end) };
        ReplicaObservation::State(ReplicaState { leads_in: Some(LeaderEpoch(epoch)), last, ..leader(end, 0) })
    }

    /// Node 1 acknowledges offset 4. Node 2 takes over with this ISR and log end, and then node 1 acknowledges offset 5 at `late_s`.
    fn failed(fault: Option<Fault>, isr: &[i32], end: i64, late_s: Option<u64>) -> Option<String> {
        let period = |fault| FaultPeriod { fault, span: Duration::ZERO..=Duration::MAX };
        let mut fault_log = FaultLog::default();
        fault_log.periods.extend(fault.into_iter().map(period));
        let mut check = LeaderAckCheck::default();
        check.assign(partition(1, 0, &[1, 2]), &Image::default(), QuorumMoment::default());
        check.note_drain();
        check.assign(partition(2, 1, isr), &Image::default(), QuorumMoment::default());
        let ack = |offset| ReplicaObservation::AcknowledgedByLeader(Offset(offset));
        let steps = [(1, leads(0, 0), 0), (1, ack(4), 0), (2, leads(1, end), 1)];
        steps.into_iter().chain(late_s.map(|at| (1, ack(5), at))).find_map(|(node, observation, seconds)| {
            let now = Duration::from_secs(seconds);
            let session = &|| Duration::from_secs(9);
            let moment = Moment { now, fault_log: &fault_log, brokers: 2, session };
            check.observe(process(node), &observation, &moment).err().map(|finding| finding.checker)
        })
    }

    #[test]
    fn only_a_failover_with_a_fault_may_lose_a_record() {
        let kill = Fault::Restart { broker: 0 };
        let stop = Fault::GracefulStop { broker: 0, down_ms: 1 };
        let lost = Some("leader-acked".to_owned());
        assert_eq!(failed(None, &[2], 5, None), None);
        assert_eq!(failed(None, &[2], 4, None), lost);
        assert_eq!(failed(Some(stop), &[2], 4, None), lost);
        assert_eq!(failed(Some(kill.clone()), &[2], 4, Some(2)), None);
        assert_eq!(failed(Some(kill.clone()), &[1, 2], 4, None), lost);
        assert_eq!(failed(Some(kill), &[1, 2], 5, Some(2)), lost);
    }

    #[test]
    fn a_preferred_election_needs_a_drain() {
        for may_elect in [false, true] {
            let mut check = LeaderAckCheck { may_elect, ..LeaderAckCheck::default() };
            let former = partition(1, 0, &[1, 2]).unwrap();
            let mut next = Arc::unwrap_or_clone(partition(2, 1, &[1, 2]).unwrap());
            next.partition_epoch.0 = former.partition_epoch.0 + 1;
            check.assign(Some(former), &Image::default(), QuorumMoment::default());
            check.assign(Some(Arc::new(next)), &Image::default(), QuorumMoment::default());
            assert_eq!(check.undrained.is_none(), may_elect);
        }
    }

    #[test]
    fn an_isolated_leader_may_acknowledge_for_one_session() {
        let cut = || Some(Fault::PeerCut { broker: 1, other: 0, cut: Direction::Both, for_ms: 20_000 });
        assert_eq!(failed(cut(), &[2], 5, Some(10)), None);
        assert_eq!(failed(cut(), &[2], 5, Some(11)), Some("isolated-leader".to_owned()));
    }
}
