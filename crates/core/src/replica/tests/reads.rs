//! Which followers serve consumers.

use super::super::{Bounds, Following, ReadReplica};
use super::*;

#[test]
fn a_leader_names_only_connected_members_of_the_isr() {
    let mut node = Node::leading(sync(), &[1, 2, 3], &[1, 2, 3, 4]);
    let named = |node: &Node| node.replica.read_replicas().map(|replica| replica.node.0).collect::<Vec<_>>();
    assert_eq!(named(&node), [0; 0]);
    for follower in [2, 3, 4] {
        node.acked(follower, 5, 0);
    }
    assert_eq!(named(&node), [2, 3]);
    node.step(Event::Disconnected { node: NodeId(2) });
    assert_eq!(named(&node), [3]);
}

#[test]
fn a_follower_serves_in_the_isr_once_its_log_matches_the_leaders_of_this_epoch() {
    let mut node = Node::new(sync(), 0);
    let leader = NodeId(2);
    let epoch = LeaderEpoch(5);
    node.step(partition(Some(2), 5, 0, &[1, 2], &[1, 2]));
    let end = Offset(0);
    let prev = node.replica.state().last;
    let append = append_after(prev, end);
    for body in [Body::Open { partition_epoch: PartitionEpoch(0) }, Body::Append(append)] {
        assert_eq!(node.replica.following(), None);
        let message = Message { id: OpenId { leader_epoch: epoch, attempt: 1 }, body };
        node.step(Event::Received { from: leader, message });
    }
    assert_eq!(node.replica.following(), Some(Following { leader, epoch }));

    let mut serves_after = |event| {
        node.step(event);
        node.replica.following().is_some()
    };
    assert!(!serves_after(partition(Some(2), 5, 1, &[2], &[1, 2])));
    assert!(serves_after(partition(Some(2), 5, 2, &[1, 2], &[1, 2])));
    assert!(!serves_after(partition(Some(2), 6, 3, &[1, 2], &[1, 2])));
}

#[test]
fn a_consumer_is_sent_only_to_where_its_offset_is() {
    let bounds = Bounds { start: Offset(10), high_watermark: Offset(20), end: Offset(30) };
    let has = |start, offset| ReadReplica { node: ME, log_start: Offset(start) }.has(Offset(offset), bounds);
    assert_eq!([9, 10, 20, 21].map(|offset| has(0, offset)), [false, true, true, false]);
    assert_eq!([14, 15].map(|offset| has(15, offset)), [false, true]);
}
