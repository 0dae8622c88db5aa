//! What becomes of a replica whose log hangs in an operation that is neither a write nor a flush, or whose disk fails reads.

use super::slow_disk::Replicas;
use super::*;

#[test]
fn a_leader_resigns_after_the_stall_timeout() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.acked(2, 5, 0);
    node.step(Event::OperationStarted);
    assert_eq!(node.replica.next_deadline(), Some(node.at(10_000)));
    node.now = node.at(9_999);
    assert_eq!(node.step(Event::Tick), []);
    node.now = node.at(10_000);
    assert_eq!(node.step(Event::Tick), [Action::Resign { epoch: LeaderEpoch(5), log: LogStatus::Online }]);
}

#[test]
fn a_follower_that_has_all_records_leaves_the_isr_until_the_operation_ends() {
    let mut all = Replicas::new(Settings { slow_disk_factor: 0, ..sync() });
    all.step(2, Event::OperationStarted);
    all.wait(sync().write_time_max);
    all.step(2, Event::Tick);
    assert_eq!(all.isr, [1, 3]);

    all.step(2, Event::OperationEnded);
    assert_eq!(all.isr, [1, 2, 3]);
}

#[test]
fn a_leader_resigns_at_an_early_stall() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.acked(2, 5, 0);
    node.step(Event::OperationStarted);
    node.now = node.at(1_000);
    node.step(Event::StalledEarly(true));
    assert_eq!(node.replica.next_deadline(), Some(node.now));
    assert_eq!(node.step(Event::Tick), [Action::Resign { epoch: LeaderEpoch(5), log: LogStatus::Online }]);
}

#[test]
fn a_follower_leaves_the_isr_only_while_an_early_stall_lasts() {
    let mut all = Replicas::new(sync());
    all.step(2, Event::OperationStarted);
    all.wait(sync().write_time_max / 10);
    all.step(2, Event::StalledEarly(true));
    assert_eq!(all.isr, [1, 3]);

    all.step(2, Event::OperationEnded);
    all.step(2, Event::StalledEarly(false));
    assert_eq!(all.isr, [1, 2, 3]);
}

#[test]
fn a_leader_whose_disk_fails_a_read_resigns_if_enough_replicas_remain() {
    for (min_insync_replicas, leader) in [(2, 2), (3, 1)] {
        let mut all = Replicas::new(settings(FlushMode::Sync, min_insync_replicas));
        all.step(1, Event::ReadFailed);
        assert_eq!(all.leader, leader, "with min.insync.replicas={min_insync_replicas}");
    }
}

#[test]
fn a_leader_resigns_once_if_a_hanging_read_keeps_records_from_a_member_of_the_isr() {
    let resigns = |node: &mut Node, follower: i32| {
        let actions = node.step(Event::ReplicationStalled { follower: NodeId(follower) });
        actions.iter().any(|action| matches!(action, Action::ResignTo { .. }))
    };
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2, 3]);
    node.acked(2, 5, 0);
    assert!(!resigns(&mut node, 2), "the follower has all records");

    node.append(2);
    assert!(!resigns(&mut node, 3), "the follower is not in the ISR");
    assert!(resigns(&mut node, 2));
    assert!(!resigns(&mut node, 2), "the leader has resigned already");
}
