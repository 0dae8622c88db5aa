//! A leader repeats what may be lost, and not what is still on its way.

use super::*;

const FOLLOWER: NodeId = NodeId(2);

/// The time (ms) at which a leader opens the exchange again after it has sent records. `delay_ms` gives the link's delay at a time.
fn reopens_at(delay_ms: impl Fn(u64) -> u64) -> u64 {
    let mut node = Node::leading(sync(), &[1], &[1, 2]);
    node.acked(2, 5, 0);
    node.append(10);
    node.flush(10);
    let exchange = node.opened[&FOLLOWER];
    while node.opened[&FOLLOWER] == exchange {
        let due = node.replica.next_deadline().unwrap();
        assert!(due > node.now, "the task must not spin");
        node.now = due;
        let delay = Duration::from_millis(delay_ms((due - node.start).as_millis() as u64));
        node.step(Event::LinkDelayed { node: FOLLOWER, delay });
        node.step(Event::Tick);
    }
    (node.now - node.start).as_millis() as u64
}

#[test]
fn records_are_not_sent_again_while_the_link_carries_them() {
    assert_eq!(reopens_at(|_| 0), 1_000);
    assert_eq!(reopens_at(|now_ms| if now_ms < 20_000 { now_ms } else { 0 }), 20_000);
}

#[test]
fn unanswered_opens_are_repeated_less_and_less_often() {
    let mut node = Node::leading(sync(), &[1], &[1, 2]);
    node.acked(2, 5, 0);
    node.append(10);
    node.flush(10);
    let mut opened_at_s = vec![];
    while opened_at_s.len() < 5 {
        let exchange = node.opened[&FOLLOWER];
        node.now = node.replica.next_deadline().unwrap();
        node.step(Event::Tick);
        if node.opened[&FOLLOWER] != exchange {
            opened_at_s.push((node.now - node.start).as_secs());
        }
    }
    assert_eq!(opened_at_s, [1, 2, 4, 8, 12]);
}

#[test]
fn a_link_that_stays_delayed_only_postpones_the_repetition() {
    assert_eq!(reopens_at(|_| 5_000), 6_000);
}

#[test]
fn an_offline_follower_without_a_connection_is_not_queried_again() {
    let mut node = Node::leading(sync(), &[1], &[1, 2]);
    node.step(Event::Connected { node: FOLLOWER, broker_epoch: BrokerEpoch(7) });
    let message = Message { id: node.opened[&FOLLOWER], body: Body::Offline };
    node.step(Event::Disconnected { node: FOLLOWER });
    node.step(Event::Received { from: FOLLOWER, message });
    assert_eq!(node.replica.next_deadline(), None);
}
