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
fn a_write_in_a_hung_directory_gets_a_tenth_of_the_timeout_but_at_least_a_second_and_never_more() {
    for (timeout_ms, short_ms) in [(60_000, 6_000), (3_000, 1_000), (500, 500)] {
        let settings = Settings { write_time_max: Duration::from_millis(timeout_ms), ..sync() };
        let mut node = Node::leading(settings, &[1, 2], &[1, 2]);
        node.acked(2, 5, 0);
        node.step(Event::DirectoryHung(true));
        node.step(Event::WriteStarted);
        assert_eq!(node.replica.stalls_at(), Some(node.at(short_ms)));

        node.now = node.at(short_ms);
        let resign = Action::Resign { epoch: LeaderEpoch(5), log: LogStatus::Online };
        assert_eq!(node.step(Event::Tick), [resign]);
    }
}

#[test]
fn only_writes_and_flushes_get_the_shorter_timeout_and_only_while_the_directory_is_hung() {
    let mut node = Node::leading(sync(), &[1], &[1]);
    let full_deadline = node.now + sync().write_time_max;
    node.step(Event::OperationStarted);
    node.step(Event::DirectoryHung(true));
    assert_eq!(node.replica.stalls_at(), Some(full_deadline));

    node.step(Event::FlushStarted);
    node.step(Event::DirectoryHung(false));
    assert_eq!(node.replica.stalls_at(), Some(full_deadline));

    node.now += Duration::from_secs(3);
    node.step(Event::DirectoryHung(true));
    assert_eq!(node.replica.stalls_at(), Some(node.now + Duration::from_secs(1)));

    node.step(Event::StorageFailed);
    assert_eq!(node.replica.stalls_at(), None);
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
fn a_leader_whose_read_hangs_resigns_if_any_healthy_replica_is_in_sync() {
    let resigns = |isr: &[i32]| {
        let mut node = Node::leading(sync(), isr, &[1, 2]);
        node.acked(2, 5, 0);
        node.step(Event::ReadHangs).iter().any(|action| matches!(action, Action::ResignTo { .. }))
    };
    assert!(resigns(&[1, 2]));
    assert!(!resigns(&[1]));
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
