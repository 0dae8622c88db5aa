//! What a leader does before a planned change, without a controller, and about followers that do not advance.

use proptest::prelude::*;

use super::super::{Handover, STUCK_AFTER, Service, StuckFollowers};
use super::*;

/// Node 1 leads, and has acknowledged 10 records that no follower has.
pub(super) fn ahead(settings: Settings, isr: &[i32], replicas: &[i32]) -> Node {
    let mut node = Node::leading(settings, isr, replicas);
    node.append(10);
    node.wait(1, Acks::Leader, 0, 9);
    assert!(node.flush(10).contains(&ok(1, 0)));
    node
}

fn shut_down(node: &mut Node) {
    node.step(Event::HandOver(Handover::Shutdown { waits_until: node.at(5_000) }));
}

#[test]
fn a_leader_that_shuts_down_acknowledges_only_what_all_successors_have() {
    let mut node = ahead(sync(), &[1, 2, 3], &[1, 2, 3]);
    shut_down(&mut node);
    node.append(20);
    node.wait(2, Acks::Leader, 10, 19);
    assert_eq!(node.flush(20), []);
    assert_eq!(node.acked(2, 5, 20), []);
    assert!(!node.replica.is_drained());
    assert_eq!(node.acked(3, 5, 10), [hw(10)]);
    assert!(node.replica.is_drained());
    assert_eq!(node.acked(3, 5, 20), [hw(20), ok(2, 10)]);
}

#[test]
fn records_that_wait_for_acks_all_delay_no_handover() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.append(10);
    node.wait(1, Acks::All, 0, 9);
    node.flush(10);
    shut_down(&mut node);
    assert!(node.replica.is_drained());
}

#[test]
fn a_new_leader_hands_over_what_an_earlier_one_may_have_acknowledged() {
    let mut node = Node::new(sync(), 10);
    shut_down(&mut node);
    node.step(partition(Some(1), 5, 0, &[1, 2], &[1, 2]));
    assert!(!node.replica.is_drained());
    node.acked(2, 5, 10);
    assert!(node.replica.is_drained());
}

#[test]
fn a_member_that_stays_behind_leaves_the_isr_if_another_can_lead_without_a_loss() {
    let requested = |second_has| {
        let mut node = ahead(sync(), &[1, 2, 3], &[1, 3, 2]);
        shut_down(&mut node);
        node.acked(2, 5, second_has);
        let mut actions = vec![];
        node.replica.step(Event::Tick, node.at(5_000), &mut actions);
        actions.into_iter().find_map(|action| match action {
            Action::AlterPartition { isr, .. } => {
                Some(isr.iter().map(|(node, _)| node.0).collect::<Vec<_>>())
            }
            _ => None,
        })
    };
    assert_eq!(requested(10), Some(vec![1, 2]));
    assert_eq!(requested(9), None);
}

#[test]
fn the_last_other_member_leaves_the_isr_once_the_shutdown_has_timed_out() {
    let mut node = ahead(sync(), &[1, 2], &[1, 2]);
    shut_down(&mut node);
    assert!(!node.replica.is_excluded_by_handover(NodeId(2)));
    node.step(Event::HandOver(Handover::ShutdownTimedOut));
    assert!(node.replica.is_excluded_by_handover(NodeId(2)) && !node.replica.can_shut_down());
    node.step(partition(Some(1), 5, 1, &[1], &[1, 2]));
    assert!(node.replica.can_shut_down());
}

#[test]
fn the_preferred_replica_does_not_join_during_its_election_without_the_acknowledged_records() {
    let mut node = ahead(sync(), &[1, 3], &[2, 1, 3]);
    node.step(Event::HandOver(Handover::Preferred { until: node.at(500) }));
    node.acked(2, 5, 5);
    assert_eq!(node.joiners, []);
    node.acked(2, 5, 10);
    assert_eq!(node.joiners[0].0, NodeId(2));
}

#[test]
fn no_replica_joins_during_a_shutdown_without_the_acknowledged_records() {
    let mut node = ahead(sync(), &[1, 2], &[1, 2, 3]);
    shut_down(&mut node);
    node.acked(3, 5, 5);
    assert_eq!(node.joiners, []);
    node.acked(3, 5, 10);
    assert_eq!(node.joiners[0].0, NodeId(3));
}

#[test]
fn producers_wait_for_followers_only_while_the_preferred_replica_may_be_elected() {
    let mut node = ahead(sync(), &[1, 2], &[2, 1]);
    node.step(Event::HandOver(Handover::Preferred { until: node.at(500) }));
    assert!(!node.replica.awaits_preferred());
    node.acked(2, 5, 10);
    assert!(node.replica.awaits_preferred());
    node.append(20);
    node.wait(2, Acks::Leader, 10, 19);
    assert_eq!(node.flush(20), []);
    assert_eq!(node.replica.next_deadline(), Some(node.at(500)));
    node.now = node.at(500);
    assert_eq!(node.step(Event::Tick), [ok(2, 10)]);
}

#[test]
fn producers_of_the_preferred_leader_wait_for_followers_while_any_of_them_may_be_elected() {
    let mut node = ahead(sync(), &[1, 2], &[1, 2]);
    let until = node.at(500);
    node.step(Event::HandOver(Handover::AnyInSync { until }));
    assert!(!node.replica.is_drained());
    node.acked(2, 5, 10);
    assert!(node.replica.is_drained());
    node.append(20);
    node.wait(2, Acks::Leader, 10, 19);
    assert_eq!(node.flush(20), []);
    node.now = until;
    assert_eq!(node.step(Event::Tick), [ok(2, 10)]);
}

#[test]
fn an_isolated_leader_serves_only_if_no_other_replica_can_have_been_elected() {
    let service = |isr: &[i32], connected: &[i32], is_unclean, ended: &[i32]| {
        let mut node = Node::leading(sync(), isr, &[1, 3, 2]);
        for follower in connected {
            let _ = node.acked(*follower, 5, 0);
        }
        node.replica.isolated_service(is_unclean, &ended.iter().copied().map(NodeId).collect())
    };
    let redirect = |node| Service::Redirect(NodeId(node));
    assert_eq!(service(&[1, 2, 3], &[], false, &[]), redirect(3));
    assert_eq!(service(&[1, 2, 3], &[3], false, &[]), redirect(2), "node 2 may be with the majority");
    assert_eq!(service(&[1, 2, 3], &[2, 3], false, &[]), Service::Full);
    assert_eq!(service(&[1, 2, 3], &[], false, &[3]), redirect(2));
    assert_eq!(service(&[1, 2, 3], &[], false, &[2, 3]), Service::ReadOnly);
    assert_eq!(service(&[1, 2], &[], true, &[]), redirect(2));
    assert_eq!(service(&[1], &[], false, &[]), Service::Full);
    assert_eq!(service(&[1], &[], true, &[]), redirect(3));
}

#[test]
fn a_follower_in_a_later_epoch_shows_an_isolated_leader_that_it_was_replaced() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.acked(2, 5, 0);
    let from = NodeId(2);
    let body = Body::Stale { leader_epoch: LeaderEpoch(6) };
    node.step(Event::Received { from, message: Message { id: node.opened[&from], body } });
    assert_eq!(node.replica.isolated_service(false, &BTreeSet::new()), Service::Redirect(from));
}

#[test]
fn so_does_an_open_of_its_successor() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.acked(2, 5, 0);
    let from = NodeId(2);
    let id = OpenId { leader_epoch: LeaderEpoch(6), attempt: 1 };
    let body = Body::Open { partition_epoch: PartitionEpoch(9) };
    node.step(Event::Received { from, message: Message { id, body } });
    assert_eq!(node.replica.isolated_service(false, &BTreeSet::new()), Service::Redirect(from));
}

#[test]
fn the_last_node_to_stop_acknowledges_nothing_that_an_eligible_replica_lacks() {
    let mut node = Node::new(settings(FlushMode::Sync, 2), 0);
    let Event::Assigned(alone) = partition(Some(1), 5, 0, &[1], &[1, 2]) else { unreachable!() };
    node.step(Event::Assigned(Arc::new(Partition { elr: [NodeId(2)].into(), ..(*alone).clone() })));
    shut_down(&mut node);
    node.append(10);
    node.wait(1, Acks::Leader, 0, 9);
    assert_eq!(node.flush(10), []);
    assert!(node.replica.is_drained());
}

#[test]
fn a_follower_is_stuck_while_it_lacks_records_and_acknowledges_none() {
    let mut node = ahead(sync(), &[1, 2, 3], &[1, 2, 3, 4]);
    let mut stuck = StuckFollowers::default();
    let mut stuck_after = |node: &Node, time| {
        let has_changed = stuck.update(node.replica.followers_behind(), node.start + time);
        (has_changed, stuck.nodes().map(|node| node.0).collect::<Vec<_>>())
    };
    node.acked(2, 5, 10);
    assert_eq!(stuck_after(&node, Duration::ZERO), (false, vec![]));
    node.acked(3, 5, 1);
    assert_eq!(stuck_after(&node, STUCK_AFTER / 2), (false, vec![]));
    assert_eq!(stuck_after(&node, STUCK_AFTER), (true, vec![4]));
    assert_eq!(stuck_after(&node, STUCK_AFTER * 2), (true, vec![4, 3]));
    assert_eq!(stuck_after(&node, STUCK_AFTER * 3), (false, vec![4, 3]));
    node.acked(4, 5, 2);
    assert_eq!(stuck_after(&node, STUCK_AFTER * 3), (true, vec![3]));
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    /// Each step is a write, an acknowledgement of node 2 or 3, or the begin of the shutdown.
    #[test]
    fn once_a_leader_is_drained_all_successors_have_each_acknowledged_record(
        steps in prop::collection::vec((0..4, 0..4i64), 0..40),
        min_isr in 1..4usize,
    ) {
        let mut node = Node::leading(settings(FlushMode::Sync, min_isr), &[1, 2, 3], &[1, 2, 3]);
        let mut end = 0;
        let mut acknowledged = 0;
        let mut is_stopping = false;
        let mut was_drained = false;
        let mut ends = [0; 2];
        for (kind, count) in steps {
            let actions = match kind {
                0 => {
                    end += 1;
                    [node.append(end), node.wait(end as u64, Acks::Leader, end - 1, end - 1), node.flush(end)].concat()
                }
                1 => {
                    shut_down(&mut node);
                    is_stopping = true;
                    vec![]
                }
                follower => {
                    let has = &mut ends[follower as usize - 2];
                    *has = end.min(*has + count);
                    node.acked(follower, 5, *has)
                }
            };
            for action in actions {
                if let Action::Respond { result: Ok(first), .. } = action {
                    acknowledged = first.0 + 1;
                }
            }
            was_drained |= is_stopping && node.replica.is_drained();
            prop_assert!(!was_drained || ends.iter().all(|has| *has >= acknowledged));
        }
    }
}
