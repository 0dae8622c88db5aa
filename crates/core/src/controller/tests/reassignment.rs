//! Moves of partitions.

use proptest::prelude::*;

use super::invariants::{check_image, check_step};
use super::*;
use crate::metadata::{FeatureLevel, KNOWN_MEMBER, MoveWait};

const BROKERS: i32 = 5;

pub(super) fn reassign(topic: u128, target: Option<&[i32]>, may_change_factor: bool) -> Request {
    let requested =
        PartitionMove { topic: id(topic), partition: PartitionIndex(0), target: target.map(nodes) };
    Request::Reassign { moves: vec![requested], may_change_factor }
}

fn min_isr(count: usize) -> Request {
    alter_topic("t", &[edit("min.insync.replicas", ConfigOp::Set, Some(&count.to_string()))])
}

impl Cluster {
    /// Five brokers, and topic 1 with one partition on these.
    fn with_partition(replicas: &[i32], min_insync_replicas: usize) -> Cluster {
        let mut cluster = Cluster::with_brokers(BROKERS);
        cluster.ask(form(FeatureLevel::LOWEST_SERVED));
        cluster.assign("t", 1, &[replicas]).unwrap();
        cluster.item(min_isr(min_insync_replicas)).unwrap();
        cluster
    }

    pub(super) fn move_to(&mut self, target: Option<&[i32]>) {
        self.item(reassign(1, target, true)).unwrap();
    }

    /// The request of the partition's present leader for this ISR.
    fn isr_request(&self, members: impl IntoIterator<Item = i32>) -> Request {
        let partition = self.partition(1, 0);
        let member = |node| {
            if partition.isr.contains(&NodeId(node)) {
                (node, KNOWN_MEMBER.0)
            } else {
                (node, self.epoch_of(node))
            }
        };
        let isr: Vec<(i32, i64)> = members.into_iter().map(member).collect();
        alter_isr(1, partition.leader_epoch.0, partition.partition_epoch.0, &isr)
    }

    pub(super) fn set_isr(&mut self, members: &[i32]) -> bool {
        !matches!(self.ask(self.isr_request(members.iter().copied())), Response::Failed(_))
    }

    fn epoch_of(&self, node: i32) -> i64 {
        self.image().broker(NodeId(node)).unwrap().epoch.0
    }

    /// The replicas, and what their move waits for.
    fn moving(&self) -> (Vec<i32>, Option<MoveWait>) {
        let partition = self.partition(1, 0);
        let wait = self.image().move_wait(&partition, self.image().min_insync_replicas_of(id(1)));
        assert_eq!(wait.is_some(), partition.reassignment.is_some(), "a move that waits for nothing is over");
        (partition.replicas.iter().map(|node| node.0).collect(), wait)
    }
}

#[test]
fn a_move_ends_with_the_change_that_brings_its_last_replica_into_sync() {
    let mut cluster = Cluster::with_partition(&[1, 2, 3], 2);
    cluster.move_to(Some(&[4, 5, 1]));
    assert_eq!(cluster.moving(), (vec![4, 5, 1, 2, 3], Some(MoveWait::Copy(NodeId(4)))));
    assert_eq!(cluster.partition(1, 0).directory_on(NodeId(4)), Some(Uuid::from_u128(104)));
    assert!(cluster.set_isr(&[1, 2, 3, 4]));
    assert_eq!(cluster.led(1), (Some(1), 0, 2, vec![1, 2, 3, 4]));
    assert!(cluster.set_isr(&[1, 2, 3, 4, 5]));
    assert_eq!(cluster.moving(), (vec![4, 5, 1], None));
    assert_eq!(cluster.led(1), (Some(1), 1, 3, vec![1, 4, 5]), "a removal begins an epoch");
}

#[test]
fn a_leader_is_removed_only_at_its_own_request() {
    let mut cluster = Cluster::with_partition(&[1, 2], 2);
    cluster.move_to(Some(&[3, 2]));
    assert!(!cluster.set_isr(&[2]), "the move is not ready");
    assert!(cluster.set_isr(&[1, 2, 3]));
    cluster.elect();
    assert_eq!(cluster.moving(), (vec![3, 2, 1], Some(MoveWait::Handover)));
    assert!(cluster.set_isr(&[2, 3]));
    assert_eq!((cluster.moving(), cluster.led(1)), ((vec![3, 2], None), (Some(3), 1, 3, vec![2, 3])));
}

#[test]
fn a_dead_replica_that_stays_blocks_a_move_only_if_too_few_would_be_left() {
    let mut cluster = Cluster::with_partition(&[1, 2, 3], 3);
    cluster.fence(2);
    cluster.move_to(Some(&[1, 2, 4]));
    assert!(cluster.set_isr(&[1, 3, 4]));
    assert_eq!(cluster.moving().1, Some(MoveWait::InSync { present: 2, needed: 3 }));
    cluster.item(min_isr(1)).unwrap();
    assert_eq!(cluster.moving(), (vec![1, 2, 4], None));
    // Whatever the minimum, a smaller replication factor does not trade a replica in sync for a dead one.
    cluster.move_to(Some(&[1, 2]));
    assert_eq!(cluster.moving().1, Some(MoveWait::InSync { present: 1, needed: 2 }));
}

#[test]
fn a_cancellation_keeps_an_added_replica_for_as_long_as_it_is_needed() {
    let mut cluster = Cluster::with_partition(&[1], 1);
    cluster.move_to(Some(&[2, 3]));
    assert!(cluster.set_isr(&[1, 2]));
    cluster.fence(1);
    cluster.move_to(None);
    assert_eq!(cluster.moving(), (vec![1, 2], Some(MoveWait::InSync { present: 0, needed: 1 })));
    cluster.start(register(1, 11));
    assert!(cluster.set_isr(&[1, 2]) && cluster.set_isr(&[1]));
    assert_eq!((cluster.moving(), cluster.led(1).0), ((vec![1], None), Some(1)));
    assert_eq!(code(cluster.item(reassign(1, None, true))), ErrorCode::NoReassignmentInProgress);
}

#[test]
fn another_target_drops_what_was_added_in_vain_and_another_order_is_immediate() {
    let mut cluster = Cluster::with_partition(&[1, 2], 1);
    cluster.fence(4);
    cluster.move_to(Some(&[1, 3]));
    cluster.move_to(Some(&[1, 4]));
    assert_eq!(cluster.moving(), (vec![1, 4, 2], Some(MoveWait::Broker(NodeId(4)))));
    cluster.move_to(Some(&[2, 1]));
    assert_eq!((cluster.moving(), cluster.led(1).0), ((vec![2, 1], None), Some(1)));
    assert!(cluster.ask_for(None, reassign(1, Some(&[2, 1]), false)).batches.is_empty());
}

#[test]
fn an_unclean_election_prefers_an_original_replica() {
    let mut cluster = Cluster::with_partition(&[1, 2], 1);
    assert!(cluster.set_isr(&[1]));
    cluster.move_to(Some(&[3, 4]));
    cluster.fence(1);
    cluster.item(elect_uncleanly()).unwrap();
    assert_eq!(cluster.led(1).0, Some(2));
}

#[test]
fn a_wrong_target_is_rejected_with_kafkas_words() {
    let mut cluster = Cluster::with_partition(&[1], 1);
    let mut rejected = |target: &[i32]| cluster.item(reassign(1, Some(target), false)).unwrap_err().message;
    assert!(rejected(&[]).ends_with("includes an empty replica list."));
    assert!(rejected(&[9, 1, 7]).ends_with("includes broker 7, but no such broker is registered."));
    assert!(rejected(&[1, 1]).ends_with("includes the broker 1 more than once."));
    assert_eq!(rejected(&[1, 2]), "The replication factor is changed from 1 to 2");
}

fn elect_uncleanly() -> Request {
    Request::ElectLeaders {
        election: Election::Unclean,
        partitions: vec![PartitionId::new(id(1), PartitionIndex(0))],
        drained: None,
    }
}

#[derive(Clone, Debug)]
enum Op {
    Move(Option<Vec<i32>>),
    /// The leader asks to add this replica to the ISR, or to remove it, itself too.
    Toggle(i32),
    Stop(i32),
    Restart(i32),
    Lose(i32),
    MinIsr(usize),
    Unclean,
}

fn any_op() -> impl Strategy<Value = Op> {
    let node = || 1..=BROKERS;
    let target = prop::sample::subsequence(node().collect::<Vec<_>>(), 1..4).prop_shuffle();
    prop_oneof![
        4 => prop::option::weighted(0.8, target).prop_map(Op::Move),
        12 => node().prop_map(Op::Toggle),
        1 => node().prop_map(Op::Stop),
        2 => node().prop_map(Op::Restart),
        1 => node().prop_map(Op::Lose),
        1 => (1..4_usize).prop_map(Op::MinIsr),
        1 => Just(Op::Unclean),
    ]
}

/// Executes a request, and checks the image after each of its records.
fn checked(cluster: &mut Cluster, request: Request) {
    let mut state = cluster.state.clone();
    for record in cluster.ask_for(None, request).batches.into_iter().flat_map(|batch| batch.records) {
        let before = state.image().clone();
        state.apply_record(&record).unwrap();
        check_image(state.image());
        check_step(&before, state.image());
    }
}

fn run(cluster: &mut Cluster, op: Op) {
    let request = match op {
        Op::Move(target) => reassign(1, target.as_deref(), true),
        Op::Toggle(node) => {
            let toggled = &cluster.partition(1, 0).isr ^ &std::collections::BTreeSet::from([NodeId(node)]);
            cluster.isr_request(toggled.into_iter().map(|node| node.0))
        }
        Op::Stop(node) => end_shutdown(node, cluster.epoch_of(node)),
        Op::Restart(node) => {
            let incarnation = 1_000 + u128::from(cluster.request_count);
            checked(cluster, register(node, incarnation));
            unfence(node, cluster.epoch_of(node))
        }
        Op::Lose(node) => lost(1, node, cluster.epoch_of(node)),
        Op::MinIsr(count) => min_isr(count),
        Op::Unclean => elect_uncleanly(),
    };
    checked(cluster, request);
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn no_move_removes_a_needed_replica_and_each_ends_once_all_are_in_sync(
        ops in prop::collection::vec(any_op(), 0..40),
    ) {
        let mut cluster = Cluster::with_partition(&[1, 2, 3], 2);
        for op in ops {
            run(&mut cluster, op);
            cluster.moving();
        }
        prop_assert_eq!(&State::restore(cluster.state.snapshot(64)).unwrap(), &cluster.state);

        let target = cluster.partition(1, 0).target().to_vec();
        for node in 1..=BROKERS {
            run(&mut cluster, Op::Restart(node));
        }

        let replicas = cluster.moving().0;
        prop_assert!(cluster.set_isr(&replicas));
        if cluster.moving().1 == Some(MoveWait::Handover) {
            let leader = cluster.led(1).0.unwrap();
            run(&mut cluster, Op::Toggle(leader));
        }
        prop_assert_eq!(cluster.moving().1, None);
        prop_assert_eq!(cluster.partition(1, 0).replicas, target);
    }
}
