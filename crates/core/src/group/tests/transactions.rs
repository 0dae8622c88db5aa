//! Properties of offsets in transactions. The reference is the log: of each key's records that are neither aborted nor
//! pending, the last one counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::super::*;
use super::world::{World, ending, plain_commit, transaction};

const PARTITIONS: i32 = 3;

#[derive(Clone, Debug)]
enum Op {
    Commit { producer: Option<i64>, partition: i32 },
    Marker { producer: i64, is_commit: bool },
    DeleteOffset { partition: i32 },
    DeleteGroup,
    RecreateTopic,
    CommitAppends { count: usize },
    RejectAppend { at: usize },
    Advance { minutes: u64 },
    Compact,
    Reload,
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        10 => (proptest::option::weighted(0.7, 0..3i64), 0..PARTITIONS).prop_map(
            |(producer, partition)| Op::Commit { producer, partition }
        ),
        6 => (0..3i64, any::<bool>()).prop_map(|(producer, is_commit)| Op::Marker { producer, is_commit }),
        1 => (0..PARTITIONS).prop_map(|partition| Op::DeleteOffset { partition }),
        1 => Just(Op::DeleteGroup),
        1 => Just(Op::RecreateTopic),
        8 => (1..6usize).prop_map(|count| Op::CommitAppends { count }),
        1 => any::<usize>().prop_map(|at| Op::RejectAppend { at }),
        2 => prop_oneof![Just(0u64), Just(70u64)].prop_map(|minutes| Op::Advance { minutes }),
        2 => Just(Op::Compact),
        1 => Just(Op::Reload),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Counts,
    Aborted,
    Pending,
}

struct Model {
    world: World,
    requests: u64,
}

impl Model {
    fn new() -> Model {
        let mut world = World::new(GroupConfig {
            offsets_retention: Duration::from_secs(3600),
            cleanup: CleanupLimits { keys_per_step: 2, batch_bytes: 40, appends: 2 },
            ..GroupConfig::default()
        });
        world.topics.0.insert("t".into(), Some(TopicId(Uuid::from_u128(1))));
        Model { world, requests: 0 }
    }

    fn topic_id(&self) -> TopicId {
        self.world.topics.id_of("t").expect("there is one")
    }

    fn run(&mut self, op: Op) {
        self.requests += 1;
        let slot = Slot(self.requests);
        match op {
            Op::Commit { producer, partition } => {
                let request = self.commit(producer, PartitionIndex(partition));
                self.world.step(Event::CommitOffsets { slot, request });
            }
            Op::Marker { producer, is_commit } => {
                self.world.step(Event::EndTransaction { slot, ending: ending(producer, is_commit) });
            }
            Op::DeleteOffset { partition } => {
                let topics = vec![("t".into(), vec![PartitionIndex(partition)])];
                let request = DeleteOffsetsRequest { group_id: "g".into(), topics };
                self.world.step(Event::DeleteOffsets { slot, request });
            }
            Op::DeleteGroup => drop(self.world.step(Event::DeleteGroup { slot, group_id: "g".into() })),
            Op::RecreateTopic => {
                let next = TopicId(Uuid::from_u128(self.topic_id().0.as_u128() + 1));
                self.world.topics.0.insert("t".into(), Some(next));
                self.world.step(Event::TopicsDeleted(super::world::named(&["t"])));
            }
            Op::CommitAppends { count } => {
                for token in self.world.pending.keys().take(count).copied().collect::<Vec<_>>() {
                    self.world.end_append(token, Ok(()));
                }
            }
            Op::RejectAppend { at } => {
                if let Some(token) = self.world.pending.keys().nth(at % self.world.pending.len().max(1)) {
                    self.world.end_append(*token, Err(ErrorCode::NotEnoughReplicas));
                }
            }
            Op::Advance { minutes } => drop(self.world.advance(Duration::from_secs(minutes * 60))),
            Op::Compact => self.compact(),
            Op::Reload => drop(self.world.reload()),
        }
        self.check();
    }

    fn commit(&self, producer: Option<i64>, partition: PartitionIndex) -> CommitRequest {
        let offset = Offset(self.requests as i64);
        let commit = PartitionCommit { partition, offset, leader_epoch: LeaderEpoch::NONE, metadata: None };
        let topic = TopicCommits { topic: "t".into(), topic_id: self.topic_id(), partitions: vec![commit] };
        CommitRequest {
            knows_group_id_not_found: false,
            transaction: producer.map(transaction),
            ..plain_commit("g", vec![topic])
        }
    }

    /// The outcome of each batch of the log, which the next marker of its producer determines.
    fn outcomes(&self) -> Vec<((u64, AppendToken), Outcome)> {
        let mut next_markers: BTreeMap<ProducerId, Outcome> = BTreeMap::new();
        let mut outcomes = Vec::new();
        for at in self.world.log.keys().rev() {
            let outcome = match self.world.writes.get(at) {
                None => Outcome::Counts,
                Some(TransactionWrite::Offsets(of)) => {
                    next_markers.get(&of.producer_id).copied().unwrap_or(Outcome::Pending)
                }
                Some(TransactionWrite::Marker(ending)) => {
                    let outcome = if ending.marker.is_commit { Outcome::Counts } else { Outcome::Aborted };
                    next_markers.insert(ending.marker.producer_id, outcome);
                    Outcome::Counts
                }
            };
            outcomes.push((*at, outcome));
        }
        outcomes.reverse();
        outcomes
    }

    /// Cleans up to the first pending record: aborted and replaced records go, committed ones leave their transaction.
    fn compact(&mut self) {
        let mut stable = self.outcomes();
        stable.truncate(stable.iter().take_while(|(_, outcome)| *outcome != Outcome::Pending).count());
        let mut keys = BTreeSet::new();
        for (at, outcome) in stable.into_iter().rev() {
            let records = self.world.log.get_mut(&at).expect("a batch of the log");
            records.retain(|record| outcome == Outcome::Counts && keys.insert(record.encode().0));
            if let Some(TransactionWrite::Offsets(_)) = self.world.writes.get(&at) {
                self.world.writes.remove(&at);
            }
        }
    }

    /// What counts of a key, and whether a transaction has written it since its last tombstone and is still open.
    fn in_log(&self, wanted: PartitionIndex) -> (Option<OffsetValue>, bool) {
        let mut counting = None;
        let mut is_pending = false;
        for (at, outcome) in self.outcomes() {
            for value in values_of(&self.world.log[&at], wanted) {
                match (outcome, value) {
                    (Outcome::Counts, None) => {
                        counting = None;
                        is_pending = false;
                    }
                    (Outcome::Counts, Some(value)) => counting = Some(value.clone()),
                    (Outcome::Pending, Some(value)) => is_pending |= value.topic_id == self.topic_id(),
                    _ => {}
                }
            }
        }
        (counting, is_pending)
    }

    fn is_in_flight(&self, partition: PartitionIndex) -> bool {
        self.world.pending.iter().any(|(token, records)| {
            self.world.writes.contains_key(&(self.world.life, *token))
                && values_of(records, partition).flatten().any(|value| value.topic_id == self.topic_id())
        })
    }

    /// The running coordinator and one that is loaded now must both answer as the log says.
    fn check(&self) {
        let loaded = self.world.loaded();
        for partition in (0..PARTITIONS).map(PartitionIndex) {
            let (counting, is_pending) = self.in_log(partition);
            let offset = counting.filter(|value| value.topic_id == self.topic_id()).map(|value| value.offset);
            let running = (&self.world.coordinator, is_pending || self.is_in_flight(partition));
            for (coordinator, is_unstable) in [running, (&loaded, is_pending)] {
                let requested = [(Arc::from("t"), vec![partition])];
                let fetch = |stable| coordinator.fetch_offsets("g", &requested, stable, &self.world.topics);
                assert_eq!(fetch(false)[0].partitions[0].offset, offset.unwrap_or(Offset::NONE));
                assert_eq!(fetch(true)[0].partitions[0].error.is_some(), is_unstable);
                let has_group = coordinator.describe_group("g").is_some();
                assert!(has_group || (offset.is_none() && !is_pending), "offsets without their group");
            }
        }
    }
}

fn values_of(records: &[Record], wanted: PartitionIndex) -> impl Iterator<Item = Option<&OffsetValue>> {
    records.iter().filter_map(move |record| match record {
        Record::Offset { partition, value, .. } if *partition == wanted => Some(value.as_ref()),
        _ => None,
    })
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn offsets_follow_the_log_before_and_after_compaction(ops in proptest::collection::vec(any_op(), 1..60)) {
        let mut model = Model::new();
        for op in ops {
            model.run(op);
        }

        // Once all transactions have ended, everything expires.
        for producer in 0..3 {
            model.run(Op::Marker { producer, is_commit: true });
        }
        for _ in 0..8 {
            model.run(Op::CommitAppends { count: usize::MAX });
            model.run(Op::Advance { minutes: 70 });
        }
        prop_assert!((0..PARTITIONS).all(|partition| model.in_log(PartitionIndex(partition)) == (None, false)));
        prop_assert!(model.world.coordinator.describe_group("g").is_none());
    }
}

#[test]
fn transactions_whose_marker_may_be_lost_leave_no_unstable_offsets() {
    let mut model = Model::new();
    model.run(Op::Commit { producer: Some(1), partition: 0 });
    let (key, value) = model.world.pending[&AppendToken(0)][0].encode();
    let mut loader = Loader::default();
    loader.apply_in_transaction(ProducerId(1), &key, value.as_deref()).unwrap();
    loader.skip_lost_records();
    let coordinator = loader.finish_loading(model.world.instant(), model.world.wall());
    let requested = [(Arc::from("t"), vec![PartitionIndex(0)])];
    let fetched = &coordinator.fetch_offsets("g", &requested, true, &model.world.topics)[0].partitions[0];
    assert_eq!((fetched.offset, fetched.error), (Offset::NONE, None));
}
