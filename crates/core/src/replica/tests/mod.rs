//! What a leader promises to producers.

mod cleaning;
mod follower;
mod full_disk;
mod gathering;
mod handover;
mod hanging_disk;
mod model;
mod moves;
mod reads;
mod resignation;
mod slow_disk;
mod slow_link;
mod tier;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset};

use super::{
    Acks, Action, AlterOutcome, Append, Body, DiskReport, EpochEnd, Event, LeaderCleaned, LogStatus, Message,
    OpenId, OpenedLog, Replica, Settings, Slot,
};
use crate::metadata::{FlushMode, KNOWN_MEMBER, Partition, PartitionEpoch};

const ME: NodeId = NodeId(1);

fn settings(flush_mode: FlushMode, min_insync_replicas: usize) -> Settings {
    Settings::new(flush_mode, min_insync_replicas)
}

fn sync() -> Settings {
    settings(FlushMode::Sync, 1)
}

fn partition(leader: Option<i32>, epoch: i32, partition_epoch: i32, isr: &[i32], replicas: &[i32]) -> Event {
    Event::Assigned(Arc::new(Partition {
        directories: vec![uuid::Uuid::nil(); replicas.len()],
        replicas: replicas.iter().copied().map(NodeId).collect(),
        isr: isr.iter().copied().map(NodeId).collect(),
        leader: leader.map(NodeId),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(partition_epoch),
        elr: BTreeSet::new(),
        last_unclean_epoch: LeaderEpoch::NONE,
        reassignment: None,
    }))
}

/// A replica with a clock, and followers that have nothing when their connection opens.
struct Node {
    replica: Replica,
    start: Instant,
    now: Instant,
    /// The newest Open to each follower.
    opened: BTreeMap<NodeId, OpenId>,
    /// How far each follower was sent records.
    sent: BTreeMap<NodeId, Offset>,
    /// The followers that the leader asked to add to the ISR.
    joiners: Vec<(NodeId, BrokerEpoch)>,
}

impl Node {
    fn new(settings: Settings, end: i64) -> Node {
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let start = Instant::now();
        let log =
            OpenedLog { start: Offset(0), end: Offset(end), high_watermark: Offset(0), epochs: Vec::new() };
        Node {
            replica: Replica::new(ME, settings, log),
            start,
            now: start,
            opened: BTreeMap::new(),
            sent: BTreeMap::new(),
            joiners: Vec::new(),
        }
    }

    fn leading(settings: Settings, isr: &[i32], replicas: &[i32]) -> Node {
        let mut node = Node::new(settings, 0);
        let actions = node.step(partition(Some(1), 5, 0, isr, replicas));
        assert_eq!(actions[0], Action::StartEpoch { epoch: LeaderEpoch(5), start: Offset(0) });
        node
    }

    /// What is to be done here. What goes to followers is noted, and changes of the ISR are rejected.
    fn step(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        self.replica.step(event, self.now, &mut actions);
        let mut local = Vec::new();
        for action in actions {
            match action {
                Action::Send { to, message } => match message.body {
                    Body::Open { .. } => {
                        self.opened.insert(to, message.id);
                    }
                    Body::Append(append) => {
                        self.sent.insert(to, append.end);
                    }
                    _ => {}
                },
                Action::AlterPartition { request, isr, .. } => {
                    self.joiners.extend(isr.into_iter().filter(|(_, epoch)| *epoch != KNOWN_MEMBER));
                    let outcome = AlterOutcome::Rejected;
                    local.extend(self.step(Event::AlterPartitionAnswered { request, outcome }));
                }
                other => local.push(other),
            }
        }
        local
    }

    /// A follower says in `epoch` that its log is durable up to `end`.
    fn acked(&mut self, node: i32, epoch: i32, end: i64) -> Vec<Action> {
        let from = NodeId(node);
        let mut actions = Vec::new();
        if self.replica.leads_in().is_some() && !self.opened.contains_key(&from) {
            actions = self.step(Event::Connected { node: from, broker_epoch: BrokerEpoch(7) });
        }

        let attempt = self.opened.get(&from).map_or(0, |id| id.attempt);
        let id = OpenId { leader_epoch: LeaderEpoch(epoch), attempt };
        let log_start = self.replica.bounds().start;
        let last = EpochEnd { epoch: LeaderEpoch::NONE, end: log_start };
        let mut say = |node: &mut Node, body| {
            actions.extend(node.step(Event::Received { from, message: Message { id, body } }));
        };
        say(self, Body::Ready { last });

        // Each acknowledgement may have more records sent.
        for _ in 0..3 {
            let flushed = self.sent.get(&from).map_or(log_start, |sent| Offset(end).min(*sent));
            say(self, Body::Ack { flushed, log_start, cleaned: Offset::ZERO, disk: DiskReport::default() });
        }
        actions
    }

    fn at(&self, ms: u64) -> Instant {
        self.start + Duration::from_millis(ms)
    }

    fn wait(&mut self, slot: u64, acks: Acks, first: i64, last: i64) -> Vec<Action> {
        let deadline = self.at(1_000);
        self.step(Event::Await { slot: Slot(slot), acks, first: Offset(first), last: Offset(last), deadline })
    }

    fn append(&mut self, end: i64) -> Vec<Action> {
        assert_eq!(self.step(Event::WriteStarted), []);
        self.step(Event::Appended { end: Offset(end) })
    }

    fn flush(&mut self, end: i64) -> Vec<Action> {
        assert_eq!(self.step(Event::FlushStarted), []);
        self.step(Event::Flushed { end: Offset(end) })
    }
}

/// The records from `prev` to `end`, which begin no epoch. The leader has neither committed nor cleaned any.
fn append_after(prev: EpochEnd, end: Offset) -> Append {
    Append {
        prev,
        end,
        epochs: vec![],
        high_watermark: Offset(0),
        log_start: Offset(0),
        cleaned: LeaderCleaned::NONE,
        others_disk_time: None,
    }
}

fn ok(slot: u64, base: i64) -> Action {
    Action::Respond { slot: Slot(slot), result: Ok(Offset(base)) }
}

fn refused(slot: u64, code: ErrorCode) -> Action {
    Action::Respond { slot: Slot(slot), result: Err(code) }
}

fn hw(offset: i64) -> Action {
    Action::AdvanceHighWatermark(Offset(offset))
}

#[test]
fn on_a_single_node_both_kinds_of_acks_wait_for_the_sync() {
    let mut node = Node::leading(sync(), &[1], &[1]);
    assert_eq!(node.append(10), []);
    assert_eq!(node.wait(1, Acks::Leader, 0, 4), []);
    assert_eq!(node.wait(2, Acks::All, 5, 9), []);
    assert_eq!(node.wait(3, Acks::None, 5, 9), [ok(3, 5)]);
    assert_eq!(node.flush(5), [hw(5), ok(1, 0)]);
    assert_eq!(node.flush(10), [hw(10), ok(2, 5)]);
    assert_eq!(node.replica.waiting(), 0);
}

#[test]
fn a_duplicate_takes_its_place_beside_the_original() {
    let mut node = Node::leading(sync(), &[1], &[1]);
    node.append(5);
    assert_eq!(node.wait(1, Acks::All, 0, 4), []);
    assert_eq!(node.wait(2, Acks::All, 0, 4), [], "the original still waits");
    assert_eq!(node.flush(5), [hw(5), ok(1, 0), ok(2, 0)]);
    assert_eq!(node.wait(3, Acks::All, 0, 4), [ok(3, 0)], "the original is committed");
}

#[test]
fn without_syncs_what_is_written_is_enough() {
    let mut node = Node::leading(settings(FlushMode::Async, 1), &[1], &[1]);
    assert_eq!(node.append(5), [hw(5)]);
    assert_eq!(node.wait(1, Acks::All, 0, 4), [ok(1, 0)]);
    node.step(Event::Configured(sync()));
    node.append(7);
    assert_eq!(node.wait(2, Acks::Leader, 5, 6), [], "from now on a sync is needed");
    assert_eq!(node.flush(7), [hw(7), ok(2, 5)]);
}

#[test]
fn what_recovery_kept_is_committed_on_the_only_replica() {
    let mut node = Node::new(sync(), 42);
    let actions = node.step(partition(Some(1), 7, 3, &[1], &[1]));
    assert_eq!(actions, [Action::StartEpoch { epoch: LeaderEpoch(7), start: Offset(42) }, hw(42)]);
    assert_eq!(node.replica.epoch_start(), Some(Offset(42)));
    assert_eq!(node.replica.leads_in(), Some(LeaderEpoch(7)));
}

#[test]
fn the_high_watermark_is_the_lowest_flushed_offset_in_sync() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2, 3]);
    node.append(10);
    assert_eq!(node.wait(1, Acks::Leader, 0, 9), []);
    assert_eq!(node.wait(2, Acks::All, 0, 9), []);
    assert_eq!(node.flush(10), [ok(1, 0)], "node 2 was not heard");
    assert_eq!(node.acked(3, 5, 10), [], "node 3 is not in sync");
    assert_eq!(node.acked(2, 4, 10), [], "said in another epoch");
    assert_eq!(node.acked(2, 5, 6), [hw(6)]);
    // Once node 2 is out of the ISR, node 1 alone decides (KAFKA-13091).
    node.now = node.at(400);
    assert_eq!(node.step(partition(Some(1), 5, 1, &[1], &[1, 2, 3])), [hw(10), ok(2, 0)]);
}

/// Committed records may lie above a new leader's high watermark (KAFKA-7128).
#[test]
fn a_follower_joins_once_it_has_all_that_the_epoch_began_with() {
    let mut node = Node::new(sync(), 10);
    node.step(partition(Some(1), 5, 0, &[1, 2], &[1, 2, 3]));
    node.acked(3, 5, 9);
    assert_eq!(node.joiners, []);
    node.acked(3, 5, 10);
    assert_eq!(node.joiners[0], (NodeId(3), BrokerEpoch(7)));
}

/// Under a steady load each acknowledgement would come after further records are committed.
#[test]
fn the_high_watermark_waits_a_moment_for_a_follower_that_keeps_up() {
    let mut node = Node::leading(sync(), &[1], &[1, 2]);
    node.acked(2, 5, 0);
    let write = |node: &mut Node, ms, end| {
        node.now = node.at(ms);
        node.append(end);
        node.flush(end)
    };
    assert_eq!(
        write(&mut node, 600, 10),
        [hw(10)],
        "the controller has just refused it, so nothing waits for it"
    );
    assert_eq!(write(&mut node, 1_050, 20), [hw(20)]);
    assert_eq!(node.acked(2, 5, 10), []);
    node.joiners.clear();
    assert_eq!(write(&mut node, 1_110, 30), []);
    assert_eq!(node.acked(2, 5, 30), [hw(30)]);
    assert_eq!(node.joiners[0], (NodeId(2), BrokerEpoch(7)));
    assert_eq!(write(&mut node, 1_600, 40), [hw(40)]);
    assert_eq!(write(&mut node, 1_620, 50), []);
    assert_eq!(node.replica.next_deadline(), Some(node.at(1_800)));
    node.now = node.at(1_800);
    assert_eq!(node.step(Event::Tick), [hw(50)], "it has stopped to acknowledge");
}

#[test]
fn a_member_leaves_the_isr_though_the_controller_refuses_a_joiner() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2, 3]);
    node.acked(2, 5, 0);
    node.acked(3, 5, 0);
    assert_eq!(node.joiners[0], (NodeId(3), BrokerEpoch(7)));
    node.joiners.clear();
    node.append(3);
    node.now = node.at(600);
    let from = NodeId(2);
    let id = node.opened[&NodeId(2)];
    node.step(Event::Received { from, message: Message { id, body: Body::Stalled } });
    assert_eq!(node.joiners, []);
}

#[test]
fn the_lag_of_an_idle_follower_begins_when_its_connection_ends() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.acked(2, 5, 0);
    node.now = node.at(3_600_000);
    let mut actions = vec![];
    node.replica.step(Event::Disconnected { node: NodeId(2) }, node.now, &mut actions);
    assert_eq!(actions, []);
}

#[test]
fn what_a_follower_had_says_nothing_about_its_next_incarnation() {
    let mut node = Node::new(sync(), 10);
    node.step(partition(Some(1), 5, 0, &[1, 2], &[1, 2, 3]));
    node.acked(3, 5, 10);
    node.joiners.clear();
    node.now = node.at(1_000);
    node.step(Event::Connected { node: NodeId(3), broker_epoch: BrokerEpoch(8) });
    node.step(Event::Tick);
    assert_eq!(node.joiners, [], "its disk may be another");
    node.acked(3, 5, 10);
    assert_eq!(node.joiners[0], (NodeId(3), BrokerEpoch(8)));
}

#[test]
fn with_too_few_in_sync_nothing_is_committed_and_producers_learn_it() {
    let mut node = Node::leading(settings(FlushMode::Sync, 2), &[1, 2], &[1, 2]);
    node.append(10);
    node.wait(1, Acks::All, 0, 9);
    assert_eq!(
        node.step(partition(Some(1), 5, 1, &[1], &[1, 2])),
        [refused(1, ErrorCode::NotEnoughReplicasAfterAppend)]
    );
    assert_eq!(node.replica.admit(Acks::All), Err(ErrorCode::NotEnoughReplicas));
    assert_eq!(node.replica.admit(Acks::Leader), Ok(()));
    assert_eq!(node.flush(10), [], "the high watermark stands still (KAFKA-15583)");
}

#[test]
fn more_than_all_replicas_are_never_required() {
    let mut node = Node::leading(settings(FlushMode::Sync, 2), &[1], &[1]);
    assert_eq!(node.replica.admit(Acks::All), Ok(()));
    node.append(1);
    assert_eq!(node.flush(1), [hw(1)]);
}

#[test]
fn a_deadline_ends_the_wait_and_nothing_else() {
    let mut node = Node::leading(sync(), &[1], &[1]);
    node.append(5);
    node.wait(1, Acks::All, 0, 4);
    assert_eq!(node.replica.next_deadline(), Some(node.at(1_000)));
    node.now = node.at(999);
    assert_eq!(node.step(Event::Tick), []);
    node.now = node.at(1_000);
    assert_eq!(node.step(Event::Tick), [refused(1, ErrorCode::RequestTimedOut)]);
    assert_eq!(node.replica.next_deadline(), None);
    assert_eq!(node.flush(5), [hw(5)]);
}

#[test]
fn another_epoch_responds_to_all_pending_requests() {
    let mut node = Node::leading(sync(), &[1], &[1]);
    node.append(5);
    node.wait(1, Acks::All, 0, 4);
    node.wait(2, Acks::Leader, 0, 4);
    let lost = [2, 1].map(|slot| refused(slot, ErrorCode::NotLeaderOrFollower));
    assert_eq!(node.step(partition(None, 6, 1, &[1], &[1])), lost);
    assert_eq!(node.replica.admit(Acks::Leader), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(node.wait(3, Acks::All, 0, 4), [refused(3, ErrorCode::NotLeaderOrFollower)]);
    let again = node.step(partition(Some(1), 7, 2, &[1], &[1]));
    assert_eq!(again, [Action::StartEpoch { epoch: LeaderEpoch(7), start: Offset(5) }]);
}

#[test]
fn an_older_state_of_the_image_is_ignored() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.step(partition(Some(1), 5, 4, &[1, 2], &[1, 2]));
    node.append(5);
    node.flush(5);
    assert_eq!(node.step(partition(Some(1), 5, 3, &[1], &[1, 2])), []);
    assert_eq!(node.step(partition(Some(2), 4, 9, &[1], &[1, 2])), []);
    assert_eq!(node.replica.leads_in(), Some(LeaderEpoch(5)));
    assert_eq!(node.replica.bounds().high_watermark, Offset(0));
}

#[test]
fn a_failed_flush_resigns_from_the_epoch_for_good() {
    let mut node = Node::leading(sync(), &[1], &[1]);
    node.append(5);
    node.wait(1, Acks::All, 0, 4);
    let resign = |epoch| Action::Resign { epoch: LeaderEpoch(epoch), log: LogStatus::Offline };
    assert_eq!(node.step(Event::StorageFailed), [refused(1, ErrorCode::KafkaStorageError), resign(5)]);
    assert_eq!(node.replica.admit(Acks::None), Err(ErrorCode::KafkaStorageError));
    assert_eq!(node.replica.leads_in(), None);
    assert_eq!(node.step(partition(None, 6, 1, &[1], &[1])), []);
    assert_eq!(node.step(partition(Some(1), 7, 2, &[1], &[1])), [resign(7)]);
}

#[test]
fn what_was_in_progress_when_the_log_failed_may_still_end() {
    let mut node = Node::leading(sync(), &[1], &[1]);
    node.append(5);
    for event in [Event::FlushStarted, Event::FlushStarted, Event::WriteStarted] {
        assert_eq!(node.step(event), []);
    }
    node.step(Event::StorageFailed);
    assert_eq!(node.step(Event::Appended { end: Offset(9) }), []);
    assert_eq!(node.step(Event::Flushed { end: Offset(5) }), []);
    assert_eq!(node.replica.bounds().high_watermark, Offset(0));
}

#[test]
fn deleted_records_carry_the_high_watermark_along() {
    let mut node = Node::new(sync(), 10);
    assert_eq!(node.step(Event::LogStartMoved { start: Offset(6) }), [hw(6)]);
    assert_eq!(node.step(Event::LogStartMoved { start: Offset(4) }), []);
    assert_eq!(node.replica.bounds().start, Offset(6));
}

#[test]
fn an_exchange_is_opened_again_if_the_next_records_are_deleted() {
    let mut node = Node::leading(sync(), &[1], &[1, 2]);
    node.acked(2, 5, 0);
    for end in 1..=20 {
        node.append(end);
        node.flush(end);
    }
    let follower = NodeId(2);
    let opened = node.opened[&follower];
    let sent = node.sent[&follower];
    assert!(sent < Offset(20), "only so many records are sent without an acknowledgement");
    node.step(Event::LogStartMoved { start: Offset(20) });
    assert_eq!((node.opened[&follower].attempt, node.sent[&follower]), (opened.attempt + 1, sent));
}

#[test]
fn a_follower_leaves_the_isr_when_it_reports_that_its_disk_does_not_respond() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.acked(2, 5, 0);
    node.append(3);
    node.flush(3);
    let from = NodeId(2);
    let id = node.opened[&NodeId(2)];
    let message = Message { id, body: Body::Stalled };
    let mut actions = vec![];
    node.replica.step(Event::Received { from, message }, node.now, &mut actions);
    let alone = [(ME, KNOWN_MEMBER)];
    assert!(matches!(&actions[..], [Action::AlterPartition { isr, .. }] if isr[..] == alone), "{actions:?}");
}

#[test]
fn a_leader_names_the_members_of_the_isr_that_hold_up_the_high_watermark() {
    let mut node = Node::leading(sync(), &[1, 2, 3], &[1, 2, 3, 4]);
    node.append(10);
    node.flush(10);
    assert_eq!(node.replica.awaited_followers(), [NodeId(2), NodeId(3)]);
    node.acked(2, 5, 10);
    node.acked(3, 5, 5);
    assert_eq!(node.replica.awaited_followers(), [NodeId(3)]);
}
