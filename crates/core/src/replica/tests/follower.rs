//! What a follower truncates, and when it refuses to.

use super::*;
use crate::replica::{EpochStart, OfflineReason};

/// A follower of node 2 in epoch 4, whose records from 6 on are of epoch 2, after the leader said that it has none of them.
fn diverged(flush_mode: FlushMode, high_watermark: i64, last_unclean_epoch: i32) -> Vec<Action> {
    diverged_from(0, &[(1, 0), (2, 6)], flush_mode, high_watermark, last_unclean_epoch)
}

/// The same with a log that has this start and these epochs.
fn diverged_from(
    start: i64,
    epochs: &[(i32, i64)],
    flush_mode: FlushMode,
    high_watermark: i64,
    last_unclean_epoch: i32,
) -> Vec<Action> {
    let epoch =
        |(epoch, start): &(i32, i64)| EpochStart { epoch: LeaderEpoch(*epoch), start: Offset(*start) };
    let log = OpenedLog {
        start: Offset(start),
        end: Offset(10),
        high_watermark: Offset(high_watermark),
        epochs: epochs.iter().map(epoch).collect(),
    };
    let mut node = Node::new(sync(), 0);
    node.replica = Replica::new(ME, settings(flush_mode, 1), log);

    let Event::Assigned(partition) = partition(Some(2), 4, 9, &[1, 2], &[1, 2]) else { unreachable!() };
    let last_unclean_epoch = LeaderEpoch(last_unclean_epoch);
    node.step(Event::Assigned(Arc::new(Partition { last_unclean_epoch, ..(*partition).clone() })));
    let id = OpenId { leader_epoch: LeaderEpoch(4), attempt: 1 };
    diverges_at(&mut node, id, 8)
}

#[test]
fn records_of_epochs_that_the_leader_lacks_are_truncated() {
    let truncate = Action::Truncate { end: Offset(6), high_watermark: Offset(5), lost: 0 };
    assert_eq!(diverged(FlushMode::Sync, 5, -1), [truncate]);
}

#[test]
fn a_log_whose_committed_records_the_leader_lacks_goes_offline() {
    let reason = OfflineReason::CommittedRecordsMissing {
        leader_epoch: LeaderEpoch(4),
        end: Offset(6),
        high_watermark: Offset(8),
    };
    assert_eq!(diverged(FlushMode::Sync, 8, 1), [Action::TakeOffline(reason)]);
}

#[test]
fn a_log_that_has_lost_records_is_truncated_below_its_high_watermark_unless_it_may_lead() {
    let id = OpenId { leader_epoch: LeaderEpoch(4), attempt: 1 };
    let actions = |isr: &[i32]| diverges_at(&mut incomplete(isr), id, 8);
    assert_eq!(actions(&[2]), [Action::Truncate { end: Offset(8), high_watermark: Offset(8), lost: 0 }]);
    assert!(matches!(actions(&[1, 2])[..], [Action::TakeOffline(_)]));
}

#[test]
fn an_unclean_election_since_or_async_explains_lost_records() {
    let truncate = Action::Truncate { end: Offset(6), high_watermark: Offset(6), lost: 2 };
    assert_eq!(diverged(FlushMode::Sync, 8, 3), std::slice::from_ref(&truncate));
    assert_eq!(diverged(FlushMode::Async, 8, -1), [truncate]);
}

#[test]
fn nothing_remains_of_a_log_that_starts_after_what_the_leader_has() {
    let restart = Action::Restart { start: Offset(8), lost: 1 };
    assert_eq!(diverged_from(9, &[(1, 9)], FlushMode::Async, 9, -1), std::slice::from_ref(&restart));
    let without_common_epoch = diverged_from(9, &[(2, 9)], FlushMode::Async, 9, -1);
    assert_eq!(without_common_epoch, [restart]);
}

#[test]
fn the_leader_learns_once_that_the_disk_of_a_follower_does_not_respond() {
    let mut node = Node::new(sync(), 0);
    node.step(partition(Some(2), 4, 9, &[1, 2], &[1, 2]));
    let id = OpenId { leader_epoch: LeaderEpoch(4), attempt: 1 };
    let open = Message { id, body: Body::Open { partition_epoch: PartitionEpoch(9) } };
    node.step(Event::Received { from: NodeId(2), message: open });
    assert_eq!(node.replica.next_deadline(), None);
    node.step(Event::FlushStarted);

    let due = node.replica.next_deadline();
    assert_eq!(due, Some(node.now + sync().write_time_max));
    let mut tick = |now| {
        let mut actions = vec![];
        node.replica.step(Event::Tick, now, &mut actions);
        (actions, node.replica.next_deadline())
    };
    let message = Message { id, body: Body::Stalled };
    assert_eq!(tick(due.unwrap()), (vec![Action::Send { to: NodeId(2), message }], None));
    assert_eq!(tick(due.unwrap()), (vec![], None));
}

#[test]
fn only_the_leader_of_the_epoch_gets_an_exchange() {
    let mut node = Node::new(sync(), 0);
    node.step(partition(Some(2), 4, 9, &[1, 2, 3], &[1, 2, 3]));
    let id = OpenId { leader_epoch: LeaderEpoch(4), attempt: 1 };
    let mut is_ready_for = |from| {
        let message = Message { id, body: Body::Open { partition_epoch: PartitionEpoch(9) } };
        let mut actions = vec![];
        node.replica.step(Event::Received { from: NodeId(from), message }, node.now, &mut actions);
        actions.iter().any(|action| {
            matches!(action, Action::Send { message: Message { body: Body::Ready { .. }, .. }, .. })
        })
    };
    assert_eq!([is_ready_for(3), is_ready_for(2)], [false, true]);
}

/// A follower whose log starts at 9 and ends at 10, in epoch 4 of node 2.
fn late_start() -> (Node, OpenId) {
    let log = OpenedLog {
        start: Offset(9),
        end: Offset(10),
        high_watermark: Offset(9),
        epochs: vec![EpochStart { epoch: LeaderEpoch(1), start: Offset(9) }],
    };
    let mut node = Node::new(sync(), 0);
    node.replica = Replica::new(ME, settings(FlushMode::Async, 1), log);
    node.step(partition(Some(2), 4, 9, &[1, 2], &[1, 2]));
    (node, OpenId { leader_epoch: LeaderEpoch(4), attempt: 1 })
}

fn diverges_at(node: &mut Node, id: OpenId, end: i64) -> Vec<Action> {
    let common = EpochEnd { epoch: LeaderEpoch(1), end: Offset(end) };
    let said = [Body::Open { partition_epoch: PartitionEpoch(9) }, Body::Diverged { common }];
    said.into_iter()
        .flat_map(|body| node.step(Event::Received { from: NodeId(2), message: Message { id, body } }))
        .collect()
}

#[test]
fn a_flush_that_ends_after_the_log_began_anew_covers_nothing_of_it() {
    let (mut node, id) = late_start();
    node.step(Event::FlushStarted);
    assert_eq!(diverges_at(&mut node, id, 5), [Action::Restart { start: Offset(5), lost: 4 }]);
    node.step(Event::Flushed { end: Offset(10) });
    node.step(Event::Truncated);
    assert_eq!(node.replica.bounds().end, Offset(5));
}

#[test]
fn a_deletion_that_ends_after_the_leader_had_its_records_truncated_changes_nothing() {
    let (mut node, id) = late_start();
    assert_eq!(diverges_at(&mut node, id, 9).len(), 1);
    node.step(Event::LogStartMoved { start: Offset(10) });
    assert_eq!((node.replica.bounds().start, node.replica.bounds().end), (Offset(9), Offset(9)));
}

/// Whether a leader with the offsets 0 to 11 makes follower 2 begin anew, which has an empty log at offset 9.
fn empty_log_begins_anew(isr: &[i32], last_unclean_epoch: i32, has_acknowledged: bool) -> bool {
    empty_log_begins_anew_with(sync(), isr, last_unclean_epoch, has_acknowledged)
}

fn empty_log_begins_anew_with(
    settings: Settings,
    isr: &[i32],
    last_unclean_epoch: i32,
    has_acknowledged: bool,
) -> bool {
    let mut node = Node::new(settings, 0);
    let Event::Assigned(partition) = partition(Some(1), 5, 0, isr, &[1, 2]) else { unreachable!() };
    let last_unclean_epoch = LeaderEpoch(last_unclean_epoch);
    node.step(Event::Assigned(Arc::new(Partition { last_unclean_epoch, ..(*partition).clone() })));
    node.append(12);
    node.flush(12);
    if has_acknowledged {
        node.acked(2, 5, 9);
    }

    let from = NodeId(2);
    node.step(Event::Connected { node: from, broker_epoch: BrokerEpoch(7) });
    let body = Body::Ready { last: EpochEnd { epoch: LeaderEpoch::NONE, end: Offset(9) } };
    let id = node.opened[&from];
    let mut actions = vec![];
    node.replica.step(Event::Received { from, message: Message { id, body } }, node.now, &mut actions);
    let body = Body::Diverged { common: EpochEnd { epoch: LeaderEpoch::NONE, end: Offset(0) } };
    actions.contains(&Action::Send { to: from, message: Message { id, body } })
}

#[test]
fn an_empty_log_begins_anew_if_an_unclean_leader_may_have_reused_its_offsets() {
    assert!(empty_log_begins_anew(&[1], 5, false));
    assert!(!empty_log_begins_anew(&[1], -1, false), "without an unclean election");
    assert!(!empty_log_begins_anew(&[1, 2], 5, false), "as a member of the ISR");
    assert!(!empty_log_begins_anew(&[1], 5, true), "after its acknowledgement");
}

#[test]
fn an_empty_log_begins_anew_if_a_loss_of_power_may_have_reused_its_offsets() {
    assert!(empty_log_begins_anew_with(settings(FlushMode::Async, 1), &[1], -1, false));
    assert!(!empty_log_begins_anew_with(settings(FlushMode::Async, 1), &[1, 2], -1, false));
}

#[test]
fn a_shorter_log_diverges_if_the_leader_lacks_its_last_epoch() {
    let diverges = |last_epoch| {
        let epochs = vec![EpochStart { epoch: LeaderEpoch(1), start: Offset(0) }];
        let log = OpenedLog { start: Offset(0), end: Offset(10), high_watermark: Offset(0), epochs };
        let mut node = Node::new(sync(), 0);
        node.replica = Replica::new(ME, sync(), log);
        node.step(partition(Some(1), 5, 0, &[1, 2], &[1, 2]));

        let from = NodeId(2);
        node.step(Event::Connected { node: from, broker_epoch: BrokerEpoch(7) });
        let body = Body::Ready { last: EpochEnd { epoch: LeaderEpoch(last_epoch), end: Offset(8) } };
        let message = Message { id: node.opened[&from], body };
        let common = EpochEnd { epoch: LeaderEpoch(1), end: Offset(10) };
        sent_for(&mut node, Event::Received { from, message }).contains(&Body::Diverged { common })
    };
    assert_eq!([diverges(1), diverges(2)], [false, true]);
}

/// A follower of leader 2 with the records 0 to 9, which it repairs.
fn incomplete(isr: &[i32]) -> Node {
    let epochs = vec![EpochStart { epoch: LeaderEpoch(1), start: Offset(0) }];
    let log = OpenedLog { start: Offset(0), end: Offset(10), high_watermark: Offset(10), epochs };
    let mut node = Node::new(sync(), 0);
    node.replica = Replica::new(ME, sync(), log);
    node.step(Event::Repairing(true));
    node.step(partition(Some(2), 4, 9, isr, &[1, 2]));
    node
}

/// Such a follower, and what it sends for the leader's first Append.
fn repairing(isr: &[i32]) -> (Node, Vec<Body>) {
    let mut node = incomplete(isr);
    let prev = EpochEnd { epoch: LeaderEpoch(1), end: Offset(10) };
    let append = Append { high_watermark: Offset(10), ..append_after(prev, Offset(10)) };
    let id = OpenId { leader_epoch: LeaderEpoch(4), attempt: 1 };
    let received = |body| Event::Received { from: NodeId(2), message: Message { id, body } };
    node.step(received(Body::Open { partition_epoch: PartitionEpoch(9) }));
    assert_eq!(node.replica.followed(), None);

    let sent = sent_for(&mut node, received(Body::Append(append)));
    assert_eq!(node.replica.followed().map(|followed| followed.leader), Some(NodeId(2)));
    (node, sent)
}

fn sent_for(node: &mut Node, event: Event) -> Vec<Body> {
    let mut actions = vec![];
    node.replica.step(event, node.now, &mut actions);
    let sent = |action| if let Action::Send { message, .. } = action { Some(message.body) } else { None };
    actions.into_iter().filter_map(sent).collect()
}

#[test]
fn a_follower_acknowledges_nothing_until_it_is_repaired() {
    let (mut node, sent) = repairing(&[2]);
    assert!(matches!(sent[..], [Body::Ack { flushed: Offset(0), .. }]), "{sent:?}");
    let sent = sent_for(&mut node, Event::Repairing(false));
    assert!(matches!(sent[..], [Body::Ack { flushed: Offset(10), .. }]), "{sent:?}");
}

#[test]
fn records_that_cannot_be_repaired_are_copied_again_unless_the_replica_is_electable() {
    let failed = |isr, from| repairing(isr).0.step(Event::RepairFailed { from: Offset(from) });
    assert_eq!(failed(&[2], 4), [Action::Truncate { end: Offset(4), high_watermark: Offset(4), lost: 0 }]);
    assert_eq!(failed(&[2], 0), [Action::Restart { start: Offset(0), lost: 0 }]);
    assert_eq!(failed(&[1, 2], 4), []);
}

#[test]
fn records_are_taken_only_with_epochs_that_rise_up_to_the_leaders() {
    let is_taken = |epochs: &[i32]| {
        let mut node = Node::new(sync(), 0);
        node.step(partition(Some(2), 4, 9, &[2], &[1, 2]));
        let id = OpenId { leader_epoch: LeaderEpoch(4), attempt: 1 };
        let mut tell = |body| node.step(Event::Received { from: NodeId(2), message: Message { id, body } });
        tell(Body::Open { partition_epoch: PartitionEpoch(9) });
        let start = |(at, epoch): (i64, &i32)| EpochStart { epoch: LeaderEpoch(*epoch), start: Offset(at) };
        let prev = EpochEnd { epoch: LeaderEpoch::NONE, end: Offset(0) };
        let epochs = (0..).zip(epochs).map(start).collect();
        let append = Append { epochs, ..append_after(prev, Offset(10)) };
        tell(Body::Append(append)).contains(&Action::AppendReceived)
    };
    assert!(is_taken(&[0, 3, 4]));
    assert!(!is_taken(&[0, 64]) && !is_taken(&[0, 2, 0]) && !is_taken(&[i32::MIN]));
}

#[test]
fn a_follower_whose_writes_outlast_each_session_still_acknowledges_them() {
    let mut node = Node::new(sync(), 0);
    node.step(partition(Some(2), 4, 9, &[1, 2], &[1, 2]));
    let received = |attempt, body| {
        let id = OpenId { leader_epoch: LeaderEpoch(4), attempt };
        Event::Received { from: NodeId(2), message: Message { id, body } }
    };
    let open = || Body::Open { partition_epoch: PartitionEpoch(9) };
    let append =
        |prev: EpochEnd, epochs| Body::Append(Append { epochs, ..append_after(prev, prev.end.plus(10)) });

    node.step(received(1, open()));
    let empty = EpochEnd { epoch: LeaderEpoch::NONE, end: Offset(0) };
    let epochs = vec![EpochStart { epoch: LeaderEpoch(4), start: Offset(0) }];
    assert_eq!(sent_for(&mut node, received(1, append(empty, epochs))), []);

    // The leader retries twice before the write ends.
    node.step(received(2, open()));
    node.step(received(3, open()));
    node.step(Event::Appended { end: Offset(10) });
    node.flush(10);

    let last = EpochEnd { epoch: LeaderEpoch(4), end: Offset(10) };
    let sent = sent_for(&mut node, received(3, append(last, vec![])));
    assert!(matches!(sent[..], [Body::Ack { flushed: Offset(10), .. }]), "{sent:?}");
}
