//! What replicas do while their partition moves.

use super::*;

/// The partition in epoch 5 under `leader`, on its way from `original` to `target`.
fn moving(leader: i32, isr: &[i32], original: &[i32], target: &[i32]) -> Event {
    let Event::Assigned(before) = partition(Some(leader), 5, 0, isr, original) else { unreachable!() };
    let target: Vec<NodeId> = target.iter().copied().map(NodeId).collect();
    let next = before.moving_to(&target, |_| uuid::Uuid::nil());
    Event::Assigned(Arc::new(before.succeeded_by(next)))
}

/// The ISR that the leader asks for at this time, if any.
fn requested(node: &mut Node, ms: u64) -> Option<Vec<i32>> {
    let mut actions = vec![];
    node.now = node.at(ms);
    node.replica.step(Event::Tick, node.now, &mut actions);
    actions.into_iter().find_map(|action| match action {
        Action::AlterPartition { isr, .. } => Some(isr.iter().map(|(node, _)| node.0).collect()),
        _ => None,
    })
}

/// Node 1 has to leave the partition to node 2, which lacks 10 records that it has acknowledged.
fn departing() -> Node {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.append(10);
    node.wait(1, Acks::Leader, 0, 9);
    assert_eq!(node.flush(10), [ok(1, 0)]);
    node.step(moving(1, &[1, 2], &[1, 2], &[2]));
    node
}

#[test]
fn a_leader_that_is_moved_away_asks_to_go_once_its_successor_has_all_that_it_acknowledged() {
    let mut node = departing();
    assert_eq!(requested(&mut node, 0), None);
    node.acked(2, 5, 10);
    // The first request was rejected, and the leader still acknowledges only what its successor has.
    node.append(20);
    node.wait(2, Acks::Leader, 10, 19);
    assert_eq!(node.flush(20), []);
    assert_eq!(requested(&mut node, 600), Some(vec![2]));
}

#[test]
fn a_successor_that_is_far_behind_delays_producers_only_after_a_timeout() {
    let mut node = departing();
    node.append(20);
    node.wait(2, Acks::Leader, 10, 19);
    assert_eq!(node.flush(20), [ok(2, 10)]);
    assert_eq!(requested(&mut node, 5_000), None);
    node.append(30);
    node.wait(3, Acks::Leader, 20, 29);
    assert_eq!(node.flush(30), []);
}

#[test]
fn a_single_replica_takes_records_while_it_is_copied() {
    let mut node = Node::leading(settings(FlushMode::Sync, 2), &[1], &[1]);
    node.step(moving(1, &[1], &[1], &[2]));
    assert_eq!(node.replica.admit(Acks::All), Ok(()));
    node.append(10);
    assert_eq!(node.flush(10), [hw(10)]);
    let replication = node.replica.replication().unwrap();
    assert_eq!((replication.replicas, replication.lag, replication.move_lag), (1, 0, Some(10)));
}

#[test]
fn an_added_replica_behind_a_slow_link_joins_under_a_steady_load() {
    let mut node = Node::leading(sync(), &[1], &[1]);
    node.append(10);
    node.flush(10);
    node.step(moving(1, &[1], &[1], &[2]));
    // Each acknowledgement is for the records of 400 ms ago.
    let joined_in = (1..30_i64).find(|round| {
        node.now = node.at(400 * *round as u64);
        node.append(10 * (round + 1));
        node.flush(10 * (round + 1));
        node.acked(2, 5, 10 * round);
        !node.joiners.is_empty()
    });
    assert!(joined_in.is_some_and(|round| round > 20), "{joined_in:?}");
}

#[test]
fn only_a_follower_that_nothing_waits_for_may_be_throttled() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2, 3]);
    node.append(10);
    let throttled =
        |node: &Node| [2, 3].map(|follower| node.replica.is_catching_up(NodeId(follower), node.now));
    assert_eq!(throttled(&node), [false, true]);
    node.acked(3, 5, 10);
    assert_eq!(throttled(&node), [false, false]);
}

#[test]
fn without_syncs_an_added_replica_still_acknowledges_only_what_it_has_synced() {
    let mut node = Node::new(settings(FlushMode::Async, 1), 0);
    let id = OpenId { leader_epoch: LeaderEpoch(5), attempt: 1 };
    let from_leader = |body| Event::Received { from: NodeId(2), message: Message { id, body } };
    node.step(moving(2, &[2], &[2], &[1]));
    node.step(from_leader(Body::Open { partition_epoch: PartitionEpoch(1) }));
    let append = append_after(node.replica.state().last, Offset(10));
    node.step(from_leader(Body::Append(append)));
    assert!(node.replica.needs_syncs());

    let mut acknowledged = |event| {
        let mut actions = vec![];
        node.replica.step(event, node.now, &mut actions);
        actions.into_iter().find_map(|action| match action {
            Action::Send { message: Message { body: Body::Ack { flushed, .. }, .. }, .. } => Some(flushed.0),
            _ => None,
        })
    };
    assert_eq!(acknowledged(Event::Appended { end: Offset(10) }), Some(0));
    acknowledged(Event::FlushStarted);
    assert_eq!(acknowledged(Event::Flushed { end: Offset(10) }), Some(10));
}

/// Node 1 leads 100 records, all of which are queued for node 2. That has 10 of them.
fn copying() -> Node {
    let mut node = Node::leading(sync(), &[1], &[1, 2]);
    node.append(100);
    node.flush(100);
    node.acked(2, 5, 10);
    assert_eq!(node.sent[&NodeId(2)], Offset(100));
    node
}

/// Whether the event makes the leader open a new exchange with node 2.
fn reopens(node: &mut Node, event: Event) -> bool {
    let before = node.opened[&NodeId(2)];
    node.step(event);
    node.opened[&NodeId(2)] != before
}

#[test]
fn a_copy_skips_queued_records_once_they_are_deleted() {
    let deleted = |start| Event::LogStartMoved { start: Offset(start) };
    let mut node = copying();
    assert!(!reopens(&mut node, deleted(10)));
    assert!(reopens(&mut node, deleted(11)));
}

#[test]
fn a_copy_continues_with_the_compacted_log() {
    let cleaned = |offset| Event::Cleaned { offset: Offset(offset), sparse_end: Offset(offset) };
    let mut node = copying();
    assert!(!reopens(&mut node, cleaned(10)));
    assert!(reopens(&mut node, cleaned(80)));
    node.acked(2, 5, 20);
    assert!(!reopens(&mut node, Event::Tick), "one pass reopens the exchange once");
}
