//! What becomes of replicas whose disks are short of space.

use super::slow_disk::Replicas;
use super::*;
use crate::replica::Headroom;

fn measure(all: &mut Replicas, node: i32, headroom: Headroom) {
    all.step(node, Event::HeadroomMeasured(headroom));
}

#[test]
fn a_full_leader_hands_over_and_stays_out_of_the_isr_until_it_has_space() {
    let mut all = Replicas::new(sync());
    measure(&mut all, 1, Headroom::Low);
    all.wait(Duration::from_secs(60));
    assert_eq!((all.leader, &all.isr[..]), (2, &[2, 3][..]));
    measure(&mut all, 1, Headroom::Enough);
    assert_eq!((all.leader, &all.isr[..]), (2, &[1, 2, 3][..]));
}

#[test]
fn a_full_follower_is_passed_over_even_if_the_isr_needs_it() {
    let mut all = Replicas::new(settings(FlushMode::Sync, 3));
    measure(&mut all, 2, Headroom::Low);
    assert_eq!(all.isr, [1, 2, 3]);
    measure(&mut all, 1, Headroom::Low);
    assert_eq!((all.leader, all.leader_epoch, &all.isr[..]), (3, 1, &[1, 2, 3][..]));
    assert!(!all.nodes[2].awaits_preferred(), "node 1 would hand the partition back");
    measure(&mut all, 1, Headroom::Enough);
    assert!(all.nodes[2].awaits_preferred());
}

#[test]
fn leadership_moves_only_to_a_replica_with_more_headroom() {
    let mut all = Replicas::new(sync());
    for node in [3, 2, 1] {
        measure(&mut all, node, Headroom::Low);
    }
    all.wait(Duration::from_secs(60));
    assert_eq!((all.leader_epoch, &all.isr[..]), (0, &[1, 2, 3][..]));

    // Coordinators and transaction markers can still write on node 3.
    for node in [2, 1] {
        measure(&mut all, node, Headroom::Exhausted);
    }
    assert_eq!((all.leader, all.leader_epoch), (3, 1));
    measure(&mut all, 3, Headroom::Exhausted);
    all.wait(Duration::from_secs(60));
    assert_eq!(all.leader_epoch, 1);
}

#[test]
fn a_full_leader_waits_until_its_successor_has_all_acknowledged_records() {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.acked(2, 5, 0);
    node.append(10);
    node.wait(1, Acks::Leader, 0, 9);
    assert_eq!(node.flush(10), [ok(1, 0)]);

    let mut actions = vec![];
    node.replica.step(Event::HeadroomMeasured(Headroom::Low), node.now, &mut actions);
    assert_eq!(actions, []);
    let resign = Action::ResignTo { epoch: LeaderEpoch(5), successors: vec![NodeId(2)], is_drained: true };
    assert_eq!(node.acked(2, 5, 10), [hw(10), resign]);
}

#[test]
fn a_follower_whose_log_is_open_again_does_not_wait_for_the_retry() {
    let follower = NodeId(2);
    let mut node = Node::leading(sync(), &[1], &[1, 2]);
    node.step(Event::Connected { node: follower, broker_epoch: BrokerEpoch(7) });
    let id = node.opened[&follower];
    node.step(Event::Received { from: follower, message: Message { id, body: Body::Offline } });
    assert_eq!(node.opened[&follower], id);

    let last = EpochEnd { epoch: LeaderEpoch::NONE, end: Offset::ZERO };
    node.step(Event::Received { from: follower, message: Message { id, body: Body::Ready { last } } });
    assert_eq!(node.opened[&follower].attempt, id.attempt + 1);
}
