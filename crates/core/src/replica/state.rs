//! The state of a replica and its one `step`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset};

use super::bounds::Bounds;
use super::disk_space::Headroom;
use super::disk_speed::DiskSpeed;
use super::follower::{Followed, Follower, PendingOpen, response_to_open};
use super::leader::Leader;
use super::log::Log;
use super::message::{Acks, Action, Event, OpenedLog, Settings};
use super::offline::Offline;
use super::peer::{Body, Message};
use super::shared::Shared;
use super::status::{ReplicaState, Replication};
use super::successors::{Handovers, Service};
use crate::metadata::Partition;

/// One partition's replica on this node. Owned by the partition's task, beside the log.
///
/// Invariant: log start ≤ high watermark ≤ log end. The high watermark falls only with a truncation that reports the lost
/// records.
#[derive(Clone, Debug)]
pub struct Replica {
    pub(super) shared: Shared,
    pub(super) role: Role,
}

#[derive(Clone, Debug)]
pub(super) enum Role {
    Leader(Box<Leader>),
    /// Another node leads, or none, or this node leads as soon as the write in progress ends.
    Follower(Follower),
    Offline(Offline),
}

impl Replica {
    /// The replica of a log that was just opened.
    pub fn new(node: NodeId, settings: Settings, log: OpenedLog) -> Replica {
        let shared = Shared {
            node,
            settings,
            log: Log::new(log),
            partition: None,
            connections: BTreeMap::new(),
            pending_open: None,
            last_request: 0,
            disk: DiskSpeed::default(),
            headroom: Headroom::Enough,
            busy_since: None,
            dir_hung_since: None,
            is_repairing: false,
            handovers: Handovers::default(),
            high_watermark_delay: Duration::ZERO,
        };
        Replica { shared, role: Role::Follower(Follower::default()) }
    }

    /// The offsets that bound reads, for the task to publish.
    pub fn bounds(&self) -> Bounds {
        let log = &self.shared.log;
        Bounds { start: log.start, high_watermark: log.high_watermark, end: log.end }
    }

    /// The replica's current state.
    pub fn state(&self) -> ReplicaState {
        let Shared { log, partition, settings, .. } = &self.shared;
        ReplicaState {
            partition_epoch: partition.as_ref().map(|partition| partition.partition_epoch),
            leads_in: self.leads_in(),
            last: log.last(),
            flushed: log.flushed,
            high_watermark: log.high_watermark,
            flush_mode: settings.flush_mode,
            may_have_more: self.is_writing() || matches!(self.role, Role::Offline(_)),
            is_repairing: self.shared.is_repairing,
        }
    }

    pub(super) fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Follower(_) | Role::Offline(_) => None,
        }
    }

    /// The partition in the newest image that the replica has applied.
    pub fn partition(&self) -> Option<&Partition> {
        self.shared.partition.as_deref()
    }

    /// Whether the task has to flush what it writes.
    pub fn needs_syncs(&self) -> bool {
        self.shared.needs_syncs()
    }

    /// Returns whether this replica leads and no request waits for that follower, so that its replication may be throttled.
    pub fn is_catching_up(&self, follower: NodeId, now: Instant) -> bool {
        self.leader().is_some_and(|leader| leader.successors(&self.shared).is_far(follower, now))
    }

    /// Where the epoch started, if this replica leads.
    pub fn epoch_start(&self) -> Option<Offset> {
        self.leader().map(|leader| leader.epoch_start)
    }

    /// The epoch in which this replica leads.
    pub fn leads_in(&self) -> Option<LeaderEpoch> {
        self.leader().map(Leader::epoch)
    }

    /// How the partition is replicated, if this replica leads.
    pub fn replication(&self) -> Option<Replication> {
        let leader = self.leader()?;
        let partition = self.shared.partition.as_ref()?;
        let lag = |is_new| leader.lag(&self.shared.log, |node| partition.is_new_replica(node) == is_new);
        Some(Replication {
            epoch: leader.epoch(),
            replicas: partition.replication_factor(),
            in_sync: partition.isr.len(),
            has_min_isr: self.shared.has_min_isr(),
            lag: lag(false),
            move_lag: partition.reassignment.as_ref().map(|_| lag(true)),
            is_unclean: partition.last_unclean_epoch == leader.epoch(),
        })
    }

    /// The leader, once this follower's log is a prefix of the leader's and has deleted the records that the leader has deleted.
    pub fn followed(&self) -> Option<Followed> {
        let Role::Follower(follower) = &self.role else { return None };
        follower.followed.filter(|leader| self.shared.log.start >= leader.log_start)
    }

    /// The highest log start of any follower, if this replica leads. The records before it were deleted on purpose.
    pub fn followers_log_start(&self) -> Option<Offset> {
        self.leader()?.followers_log_start()
    }

    /// Where the epochs of the log's records begin.
    #[cfg(test)]
    pub(super) fn epochs(&self) -> Vec<super::EpochStart> {
        self.shared.log.epochs.for_records(self.shared.log.end)
    }

    /// The flushed offset that this replica counts for a follower, if it leads.
    #[cfg(test)]
    pub(super) fn flushed_on(&self, follower: NodeId) -> Option<Offset> {
        self.leader()?.flushed_on(follower)
    }

    /// Whether a write or a truncation is in progress. Until it ends, the task starts no other and hands over no Append.
    pub fn is_writing(&self) -> bool {
        self.shared.log.write.is_some()
    }

    /// The number of pending acks.
    pub fn waiting(&self) -> usize {
        self.leader().map_or(0, Leader::pending)
    }

    /// The number of followers that are not connected, or have not acknowledged all that they were sent. 0 unless this replica leads.
    pub fn busy_followers(&self) -> usize {
        self.leader().map_or(0, Leader::busy_followers)
    }

    /// The first offset that a follower in the ISR may still have to be sent. `None` unless this replica leads, and has an open
    /// or opening replication session with one.
    pub fn unsent(&self) -> Option<Offset> {
        self.leader()?.unsent(&self.shared)
    }

    /// Describes what the pending acks wait for: each in-sync replica with its flushed offset. Empty unless this replica leads.
    pub fn describe_pending(&self) -> String {
        self.leader().map(|leader| leader.describe_pending(&self.shared)).unwrap_or_default()
    }

    /// The followers whose acknowledgements the high watermark waits for. Empty unless this replica leads.
    pub fn awaited_followers(&self) -> Vec<NodeId> {
        self.leader().map(|leader| leader.awaited_followers(&self.shared)).unwrap_or_default()
    }

    /// The followers that lack records, with their flushed offsets. Empty unless this replica leads.
    pub fn followers_behind(&self) -> impl Iterator<Item = (NodeId, Option<Offset>)> + Clone {
        let all = self.leader().into_iter().flat_map(Leader::flushed_offsets);
        all.filter(|(_, flushed)| *flushed < Some(self.shared.log.end))
    }

    /// Whether each replica that may lead next has all records that this one has acknowledged.
    pub fn is_drained(&self) -> bool {
        self.leader().is_none_or(|leader| leader.successors(&self.shared).are_drained())
    }

    /// Whether a shutdown may ask the controller to move this partition.
    pub fn can_shut_down(&self) -> bool {
        self.leader().is_none_or(|leader| leader.successors(&self.shared).allow_shutdown())
    }

    /// Whether a handover needs this follower outside the ISR, because it lacks acknowledged records.
    pub fn is_excluded_by_handover(&self, follower: NodeId) -> bool {
        self.leader().is_some_and(|leader| leader.successors(&self.shared).excludes(follower))
    }

    /// Whether this replica leads and is drained, and the preferred one is another member of the ISR. A preferred replica with
    /// less headroom does not count, since it would hand the partition back.
    pub fn awaits_preferred(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let successors = leader.successors(&self.shared);
        successors.has_preferred() && !successors.is_preferred_fuller() && successors.are_drained()
    }

    /// Returns the service that this replica gives clients while its node has no controller. The `ended` nodes appear to have
    /// stopped.
    pub fn isolated_service(&self, permits_unclean_election: bool, ended: &BTreeSet<NodeId>) -> Service {
        let Some(leader) = self.leader() else { return Service::Full };
        leader.successors(&self.shared).service(leader.is_superseded, permits_unclean_election, ended)
    }

    /// Returns the followers whose replication sessions a tick at `now` reopens, each with roughly the time for which it has been
    /// silent.
    pub fn silent_followers(&self, now: Instant) -> Vec<(NodeId, Duration)> {
        self.leader().map(|leader| leader.silent_followers(now)).unwrap_or_default()
    }

    /// When [`Event::Tick`] is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.role {
            Role::Leader(leader) => leader.next_deadline(&self.shared),
            Role::Follower(follower) => follower.next_deadline(&self.shared),
            Role::Offline(_) => None,
        }
    }

    /// Whether records may be appended for a request with these `acks`. Asked before anything else is done with the request.
    pub fn admit(&self, acks: Acks) -> Result<(), ErrorCode> {
        match &self.role {
            Role::Leader(_) if acks == Acks::All && !self.shared.has_min_isr() => {
                Err(ErrorCode::NotEnoughReplicas)
            }
            Role::Leader(_) => Ok(()),
            Role::Follower(_) | Role::Offline(_) => Err(self.not_leading()),
        }
    }

    fn link_delayed(&mut self, node: NodeId, delay: Duration, now: Instant) {
        if let Role::Leader(leader) = &mut self.role {
            leader.link_delayed(node, delay, now);
        }
    }

    fn not_leading(&self) -> ErrorCode {
        match self.role {
            Role::Offline(_) => ErrorCode::KafkaStorageError,
            Role::Leader(_) | Role::Follower(_) => ErrorCode::NotLeaderOrFollower,
        }
    }

    /// Handles an event, and appends the resulting actions to `actions`. No other public method changes a replica.
    pub fn step(&mut self, event: Event, now: Instant, actions: &mut Vec<Action>) {
        let before = self.before_step(&event);
        let earlier_actions = actions.len();

        match event {
            Event::Assigned(partition) => self.assigned(partition, now, actions),
            Event::ElectedWithTier { partition, tier } => {
                self.yield_to_tier(&partition, &tier, now, actions);
                self.assigned(partition, now, actions);
            }
            Event::Configured(settings) => self.shared.settings = settings,
            Event::WriteStarted => self.shared.log.write_started(vec![], now),
            Event::Appended { end } => self.appended(end, now, actions),
            Event::Truncated => self.shared.log.write = None,
            Event::FlushStarted => self.shared.log.flush_started(now),
            Event::Flushed { end } => self.flushed(end, now, actions),
            Event::StorageFailed => self.take_offline(ErrorCode::KafkaStorageError, actions),
            Event::OperationStarted => self.shared.busy_since = Some(now),
            Event::OperationEnded => self.operation_ended(now),
            Event::DirectoryHung(is_hung) => self.directory_hung(is_hung, now),
            Event::ReadFailed => self.read_failed(now),
            Event::ReadHangs => self.read_hangs(now),
            Event::ReplicationStalled { follower } => self.replication_stalled(follower, now),
            Event::HeadroomMeasured(headroom) => self.shared.headroom = headroom,
            Event::DiscardStarted { start } => self.shared.log.discard_started(start),
            Event::LogStartMoved { start } => self.log_start_moved(start, actions),
            Event::Repairing(is_repairing) => self.shared.is_repairing = is_repairing,
            Event::RepairFailed { from } => self.repair_failed(from),
            Event::Cleaned { offset, sparse_end } => self.shared.log.set_cleaned(offset, sparse_end),
            Event::Connected { node, broker_epoch } => self.connected(node, broker_epoch, now, actions),
            Event::Disconnected { node } => {
                self.shared.connections.remove(&node);
                if let Role::Leader(leader) = &mut self.role {
                    leader.disconnected(node, self.shared.log.end, now);
                }
            }
            Event::LinkDelayed { node, delay } => self.link_delayed(node, delay, now),
            Event::Received { from, message } => self.receive(from, message, now, actions),
            Event::HandOver(handover) => self.shared.handovers.begin(handover),
            Event::Tick => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.tick(&self.shared, now, actions);
                }
            }
            Event::Await { slot, acks, first, last, deadline } => {
                let not_leading = self.not_leading();
                match &mut self.role {
                    Role::Leader(leader) => {
                        let is_in_log = first <= last && last < self.shared.log.end;
                        assert!(is_in_log, "the offsets that a request waits for must be in the log");
                        leader.await_records(slot, acks, first, last, deadline, actions)
                    }
                    _ => actions.push(Action::Respond { slot, result: Err(not_leading) }),
                }
            }
            Event::AwaitLogStart { slot, start, deadline } => {
                let not_leading = self.not_leading();
                match &mut self.role {
                    Role::Leader(leader) => leader.await_log_start(slot, start, deadline),
                    _ => actions.push(Action::Respond { slot, result: Err(not_leading) }),
                }
            }
            Event::AlterPartitionAnswered { request, outcome } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.alter_partition_answered(request, outcome, now);
                }
            }
            Event::ResignationAnswered { epoch, outcome } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.resignation_answered(epoch, outcome, now);
                }
            }
        }

        self.advance(now, actions);
        self.assert_step(before, now, &actions[earlier_actions..]);
    }

    fn connected(
        &mut self,
        node: NodeId,
        broker_epoch: BrokerEpoch,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        self.shared.connections.insert(node, broker_epoch);
        if let Role::Leader(leader) = &mut self.role {
            leader.connected(node, broker_epoch, now, actions);
        }
    }

    fn repair_failed(&mut self, from: Offset) {
        if let Role::Follower(follower) = &mut self.role {
            follower.copies_from = Some(from);
        }
    }

    fn assigned(&mut self, partition: Arc<Partition>, now: Instant, actions: &mut Vec<Action>) {
        let known = self.shared.partition.as_deref();
        let is_outdated = known.is_some_and(|known| {
            partition.leader_epoch < known.leader_epoch || partition.partition_epoch <= known.partition_epoch
        });
        if is_outdated {
            // Ignore a partition state that is older than the current one (KAFKA-13790).
            return;
        }

        let is_same_epoch = known.is_some_and(|known| known.leader_epoch == partition.leader_epoch);
        self.shared.partition = Some(partition.clone());
        match &mut self.role {
            Role::Offline(offline) => offline.follow_image(&self.shared, &partition, actions),
            Role::Leader(leader) if is_same_epoch => {
                leader.follow_image(&self.shared, &partition, now, actions)
            }
            Role::Follower(_) if is_same_epoch => {}
            Role::Leader(_) | Role::Follower(_) => {
                // A replication session belongs to one leader epoch, even if the same node leads in the next.
                let former = std::mem::replace(&mut self.role, Role::Follower(Follower::default()));
                if let Role::Leader(leader) = former {
                    leader.end(ErrorCode::NotLeaderOrFollower, actions);
                }
            }
        }
    }

    fn appended(&mut self, end: Offset, now: Instant, actions: &mut Vec<Action>) {
        if matches!(self.role, Role::Offline(_)) {
            // A flush failed during this write, so the replica has already abandoned both operations.
            return;
        }

        let Shared { log, disk, settings, .. } = &mut self.shared;
        if let Some(write) = &log.write {
            disk.written(now - write.began, settings, now, actions);
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.before_append(self.shared.log.end, now);
        }
        self.shared.log.written(end);
        if let Role::Follower(follower) = &mut self.role {
            follower.appended(&mut self.shared, actions);
        }
    }

    fn flushed(&mut self, end: Offset, now: Instant, actions: &mut Vec<Action>) {
        let Shared { log, disk, settings, .. } = &mut self.shared;
        if let Some(began) = log.oldest_flush() {
            disk.flushed(now - began, settings, now, actions);
        }
        log.flushed(end);
    }

    fn log_start_moved(&mut self, start: Offset, actions: &mut Vec<Action>) {
        self.shared.log.next_start = None;
        if start > self.shared.log.end {
            // The records were deleted while the leader had this log truncated to an earlier offset. That truncation follows.
            return;
        }
        self.shared.raise_high_watermark(start, actions);
        self.shared.log.delete_before(start);
    }

    /// Ends the replica's role after its log failed. Records that are written but not flushed may or may not survive, so this
    /// epoch never uses their offsets again.
    fn take_offline(&mut self, code: ErrorCode, actions: &mut Vec<Action>) {
        self.shared.log.write = None;
        self.shared.log.next_start = None;
        let mut offline = Offline::default();
        match std::mem::replace(&mut self.role, Role::Follower(Follower::default())) {
            Role::Leader(leader) => leader.end(code, actions),
            Role::Follower(follower) => follower.end(actions),
            Role::Offline(former) => offline = former,
        }
        if let Some(partition) = &self.shared.partition {
            offline.follow_image(&self.shared, partition, actions);
        }
        self.role = Role::Offline(offline);
    }

    fn receive(&mut self, from: NodeId, message: Message, now: Instant, actions: &mut Vec<Action>) {
        if let Role::Offline(offline) = &self.role {
            offline.receive(from, &message, actions);
            return;
        }
        if let Body::Open { partition_epoch } = message.body {
            if let Role::Leader(leader) = &mut self.role {
                leader.is_superseded |= message.id.leader_epoch > leader.epoch();
            }
            let open = PendingOpen { leader: from, id: message.id, partition_epoch };
            let response = response_to_open(&open, self.shared.partition.as_deref(), self.shared.node);
            if matches!(response, None | Some(Body::NotYet)) {
                self.shared.pending_open = Some(open);
            }
            if let Some(body) = response {
                actions.push(Action::Send { to: from, message: Message { id: message.id, body } });
            }
            return;
        }
        match &mut self.role {
            Role::Leader(leader) => leader.receive(from, message, &self.shared, now, actions),
            Role::Follower(follower) => {
                if let Err(reason) = follower.receive(from, message, &mut self.shared, now, actions) {
                    actions.push(Action::TakeOffline(reason));
                    self.take_offline(ErrorCode::KafkaStorageError, actions);
                }
            }
            Role::Offline(_) => {}
        }
    }

    /// Does everything that the current state allows. Runs after each event.
    pub(super) fn advance(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.shared.handovers.expire(now);
        let is_free = matches!(self.role, Role::Follower(_)) && !self.is_writing();
        if is_free {
            let partition = self.shared.partition.as_ref();
            if let Some(partition) = partition.filter(|known| known.leader == Some(self.shared.node)).cloned()
            {
                let leader = Leader::start(&mut self.shared, &partition, now, actions);
                self.role = Role::Leader(Box::new(leader));
            }
        }

        match &mut self.role {
            Role::Leader(leader) => leader.advance(&mut self.shared, now, actions),
            Role::Follower(follower) => follower.advance(&mut self.shared, now, actions),
            Role::Offline(_) => {}
        }
    }
}
