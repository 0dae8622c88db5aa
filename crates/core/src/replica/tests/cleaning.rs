//! When tombstones may expire, and when a cleaned log is copied again.

use proptest::prelude::*;

use super::*;
use crate::replica::{Cleaned, EpochStart};

const LEADER: NodeId = NodeId(2);
const OPEN: OpenId = OpenId { leader_epoch: LeaderEpoch(4), attempt: 1 };
const ANEW: Action = Action::Restart { start: Offset(0), lost: 0 };

fn cleaned(offset: i64, sparse_end: i64, everywhere: i64) -> Cleaned {
    let [offset, sparse_end, everywhere] = [offset, sparse_end, everywhere].map(Offset);
    Cleaned { offset, sparse_end, everywhere, ..Cleaned::NONE }
}

fn leader_of_three() -> Node {
    let mut node = Node::leading(sync(), &[1], &[1, 2, 3]);
    node.append(100);
    node.flush(100);
    node.acked(2, 5, 100);
    node.acked(3, 5, 100);
    node
}

fn report(node: &mut Node, follower: i32, cleaned: i64) {
    let from = NodeId(follower);
    let cleaned = Offset(cleaned);
    let body = Body::Ack { flushed: Offset(100), log_start: Offset(0), cleaned, disk: DiskReport::default() };
    node.step(Event::Received { from, message: Message { id: node.opened[&from], body } });
}

fn clean(node: &mut Node, offset: i64) {
    node.step(Event::Cleaned { offset: Offset(offset), sparse_end: Offset(offset) });
}

/// A follower with committed records of epoch 1 up to `end`.
fn follower(end: i64, cleaned: Cleaned, isr: &[i32], unclean_epoch: i32) -> Node {
    let epochs =
        (end > 0).then_some(EpochStart { epoch: LeaderEpoch(1), start: Offset(0) }).into_iter().collect();
    let log = OpenedLog { start: Offset(0), end: Offset(end), high_watermark: Offset(end), epochs };
    let mut node = Node::new(sync(), 0);
    node.replica = Replica::new(ME, sync(), log).with_cleaned(cleaned);
    let Event::Assigned(partition) = partition(Some(2), 4, 9, isr, &[1, 2]) else { unreachable!() };
    let last_unclean_epoch = LeaderEpoch(unclean_epoch);
    node.step(Event::Assigned(Arc::new(Partition { last_unclean_epoch, ..(*partition).clone() })));
    node
}

fn tell(node: &mut Node, body: Body) -> Vec<Action> {
    node.step(Event::Received { from: LEADER, message: Message { id: OPEN, body } })
}

fn open(node: &mut Node) -> Vec<Action> {
    tell(node, Body::Open { partition_epoch: PartitionEpoch(9) })
}

/// Sends records up to `end` from a leader with these cleaned offsets.
fn send(node: &mut Node, end: i64, sparse_end: i64, everywhere: i64) -> Vec<Action> {
    let prev = node.replica.state().last;
    let append = Append {
        epochs: vec![EpochStart { epoch: LeaderEpoch(1), start: prev.end }],
        high_watermark: prev.end,
        cleaned: LeaderCleaned { sparse_end: Offset(sparse_end), everywhere: Offset(everywhere) },
        ..append_after(prev, Offset(end))
    };
    tell(node, Body::Append(append))
}

#[test]
fn tombstones_wait_for_replicas_outside_the_isr() {
    let mut node = leader_of_three();
    clean(&mut node, 80);
    report(&mut node, 2, 90);
    assert_eq!(node.replica.cleaned().everywhere, Offset(0));
    assert_eq!(node.replica.followers_less_cleaned(), [NodeId(3)]);
    report(&mut node, 3, 100);
    assert_eq!(node.replica.cleaned().everywhere, Offset(80));
    assert_eq!(node.replica.followers_less_cleaned(), []);
}

#[test]
fn a_follower_that_does_not_copy_cleaned_records_only_gets_a_target() {
    let mut node = follower(50, Cleaned::NONE, &[1, 2], -1);
    open(&mut node);
    assert_eq!(send(&mut node, 60, 40, 0), [Action::AppendReceived]);
    assert_eq!((node.replica.cleaned(), node.replica.cleaning_target()), (Cleaned::NONE, Offset(40)));
}

#[test]
fn a_new_replica_inherits_what_its_leader_has_removed() {
    let mut node = follower(0, Cleaned::NONE, &[2], -1);
    open(&mut node);
    assert_eq!(send(&mut node, 10, 80, 70), [Action::AppendReceived]);
    node.step(Event::Appended { end: Offset(10) });
    assert!(send(&mut node, 20, 80, 70).contains(&Action::AppendReceived));
    assert_eq!(node.replica.cleaned(), cleaned(0, 80, 70));
    assert!(cleaned(0, 80, 70).must_replace(&cleaned(0, 80, 60)));
    assert!(!cleaned(80, 80, 70).must_replace(&cleaned(80, 80, 60)));
}

#[test]
fn a_log_that_the_others_did_not_wait_for_is_copied_again() {
    let first = |own, isr: &[i32]| {
        let mut node = follower(50, own, isr, -1);
        open(&mut node);
        send(&mut node, 60, 45, 40)
    };
    assert_eq!(first(cleaned(30, 30, 20), &[2]), [ANEW]);
    assert_eq!(first(cleaned(40, 40, 20), &[2]), [Action::AppendReceived]);
    assert_eq!(first(Cleaned::NONE, &[1, 2]), [Action::AppendReceived], "it has the tombstones");
}

#[test]
fn a_cleaned_log_is_copied_again_once_after_an_unclean_election() {
    assert_eq!(open(&mut follower(50, Cleaned::NONE, &[2], 3)), []);
    let mut node = follower(50, cleaned(0, 80, 0), &[2], 3);
    assert_eq!(open(&mut node), [ANEW]);
    node.step(Event::Truncated);
    send(&mut node, 10, 30, 0);
    node.step(Event::Appended { end: Offset(10) });
    assert_eq!(open(&mut follower(10, node.replica.cleaned(), &[2], 3)), []);
    assert_eq!(open(&mut follower(10, node.replica.cleaned(), &[2], 4)), [ANEW]);
}

#[test]
fn a_cleaned_log_survives_a_power_loss_on_all_replicas_unless_it_lacks_replacing_records() {
    for (sparse_end, is_emptied) in [(50, false), (51, true)] {
        let mut node = follower(50, cleaned(0, sparse_end, 0), &[2], 3);
        node.step(Event::Configured(settings(FlushMode::Async, 1)));
        assert_eq!(open(&mut node) == [ANEW], is_emptied, "sparse end {sparse_end}");
    }
}

#[test]
fn a_log_that_has_to_lose_cleaned_records_first_gives_up_its_eligibility() {
    let diverge = |end, isr: &[i32]| {
        let mut node = follower(50, cleaned(40, 40, 0), isr, -1);
        node.step(Event::Configured(settings(FlushMode::Async, 1)));
        open(&mut node);
        tell(&mut node, Body::Diverged { common: EpochEnd { epoch: LeaderEpoch(1), end: Offset(end) } })
    };
    assert_eq!(diverge(39, &[1, 2]), [Action::GiveUpEligibility]);
    assert_eq!(diverge(39, &[2]), [Action::Restart { start: Offset(0), lost: 11 }]);
    let truncate = Action::Truncate { end: Offset(40), high_watermark: Offset(40), lost: 10 };
    assert_eq!(diverge(40, &[1, 2]), [truncate]);
}

#[test]
fn a_leader_claims_nothing_about_offsets_beyond_its_log() {
    let mut node = follower(50, cleaned(0, 80, 70), &[2], -1);
    node.step(partition(Some(1), 5, 10, &[1], &[1, 2]));
    assert_eq!(node.replica.cleaned(), cleaned(0, 50, 50));
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    /// A step is a replica with its new cleaned offset, or with `None` for a new connection, behind which may be a new disk.
    #[test]
    fn the_minimum_is_the_highest_that_all_replicas_have_reported_at_once(
        steps in prop::collection::vec((1..=3_i32, prop::option::weighted(0.8, 0..=100_i64)), 0..30),
    ) {
        let mut node = leader_of_three();
        let mut reported = [0; 3];
        let mut expected = 0;
        for (replica, offset) in steps {
            match (replica, offset) {
                (1, offset) => clean(&mut node, offset.unwrap_or(0)),
                (_, Some(offset)) => report(&mut node, replica, offset),
                (_, None) => { let _ = node.step(Event::Connected { node: NodeId(replica), broker_epoch: BrokerEpoch(8) }); },
            }
            reported[replica as usize - 1] = offset.unwrap_or(0);
            expected = expected.max(reported.into_iter().min().unwrap());
            prop_assert_eq!(node.replica.cleaned().everywhere, Offset(expected));
        }
    }
}
