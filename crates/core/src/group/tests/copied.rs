//! Offsets that a mirror copies, among local commits, delayed copies, new coordinators, promotions and recreated topics.

use std::time::Duration;

use norn_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::super::*;
use super::world::{World, plain_commit};

const TOPIC: TopicId = TopicId(Uuid::from_u128(1));
/// What consumers of this cluster commit. The offsets of copies are lower.
const LOCAL: u64 = 100;

fn world() -> World {
    let mut world =
        World::new(GroupConfig { offsets_retention: Duration::from_secs(3600), ..GroupConfig::default() });
    world.topics.0.extend([("t".into(), Some(TOPIC)), ("mirrored".into(), Some(TOPIC))]);
    world
}

fn topics(offset: u64) -> Vec<TopicCommits> {
    let partition = PartitionIndex(0);
    let offset = Offset(offset as i64);
    let commit = PartitionCommit { partition, offset, leader_epoch: LeaderEpoch(9), metadata: None };
    vec![TopicCommits { topic: "t".into(), topic_id: TOPIC, partitions: vec![commit] }]
}

fn copy(round: u64, is_last: bool) -> Event {
    let request = CopyRequest {
        group_id: "g".into(),
        mark: CopyMark { epoch: 1, round },
        is_last,
        topics: topics(round),
    };
    Event::CopyOffsets { slot: Slot(0), request }
}

fn commit() -> Event {
    Event::CommitOffsets { slot: Slot(0), request: plain_commit("g", topics(LOCAL)) }
}

fn stored(world: &World) -> Option<(u64, LeaderEpoch)> {
    let value = world.coordinator.offsets.get("g", &"t".into(), PartitionIndex(0))?;
    Some((value.offset.0 as u64, value.leader_epoch))
}

#[test]
fn a_copy_expires_if_a_working_mirror_does_not_renew_it() {
    let mut world = world();
    world.step(copy(3, false));
    world.drain();
    assert!(stored(&world).is_some());
    world.advance(Duration::from_secs(24 * 3600));
    world.drain();
    assert_eq!(stored(&world), None);
}

#[test]
fn an_offset_stays_while_another_broker_would_keep_it() {
    let mut world = world();
    let day = Duration::from_secs(24 * 3600);
    world.topics.2 = Some(crate::metadata::RetentionDefaults::of_file(&Default::default(), 2 * day));
    world.topics.0.remove("mirrored");
    world.step(commit());
    world.drain();
    world.advance(day);
    world.drain();
    assert!(stored(&world).is_some());
    world.advance(2 * day);
    world.drain();
    assert_eq!(stored(&world), None);
}

#[test]
fn a_copy_has_no_epoch_and_outlasts_an_outage_until_its_mirror_is_deleted() {
    let mut world = world();
    world.advance(Duration::from_secs(24 * 3600));
    for (is_last, appends) in [(false, 1), (false, 1), (true, 2)] {
        world.step(copy(3, is_last));
        world.drain();
        assert_eq!(world.log.len(), appends);
    }
    for expected in [Some((3, LeaderEpoch::NONE)), None] {
        world.advance(Duration::from_secs(3 * 3600));
        world.drain();
        assert_eq!(stored(&world), expected);
        world.topics.0.remove("mirrored");
    }
    world.step(copy(4, true));
    assert!(world.pending.is_empty(), "a promoted topic takes no copy");
}

#[test]
fn a_restored_offset_replaces_no_commit_and_none_that_is_under_way() {
    let restore = |offset| Event::CopyOffsets {
        slot: Slot(0),
        request: CopyRequest::of_restore("g".into(), topics(offset)),
    };
    for (first, expected) in [(restore(3), 3), (commit(), LOCAL)] {
        let mut world = world();
        world.step(first);
        for _ in 0..2 {
            world.step(restore(5));
            world.drain();
            assert_eq!(stored(&world).map(|(offset, _)| offset), Some(expected));
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Op {
    /// A copy for the current topic, or for the deleted one before it.
    Copy {
        mark: CopyMark,
        is_last: bool,
        is_of_former_topic: bool,
    },
    Commit,
    EndAppend(Result<(), ErrorCode>),
    Reload,
    Promote,
    /// The topic is deleted and mirrored again, perhaps by a new mirror whose epochs start anew.
    Recreate,
}

const EPOCHS: u64 = 3;
const ROUNDS: u64 = 3;

fn op() -> impl Strategy<Value = Op> {
    let mark = (0..EPOCHS, 0..ROUNDS).prop_map(|(epoch, round)| CopyMark { epoch, round });
    let copy = (mark, prop::bool::weighted(0.2), prop::bool::weighted(0.15));
    prop_oneof![
        14 => copy.prop_map(|(mark, is_last, is_of_former_topic)| Op::Copy { mark, is_last, is_of_former_topic }),
        1 => Just(Op::Commit),
        10 => Just(Op::EndAppend(Ok(()))),
        2 => Just(Op::EndAppend(Err(ErrorCode::NotEnoughReplicas))),
        2 => Just(Op::Reload),
        1 => Just(Op::Promote),
        2 => Just(Op::Recreate),
    ]
}

/// The offset that a supervisor has read at the source. It rises with the mark.
fn offset_at(mark: CopyMark) -> Offset {
    Offset((mark.epoch * ROUNDS + mark.round) as i64)
}

struct Run {
    world: World,
    topic: TopicId,
}

impl Run {
    fn local(&self) -> LocalOffset {
        self.world.coordinator.local_offset(&"g".into(), &"t".into(), self.topic, PartitionIndex(0))
    }

    fn offset(&self) -> Option<Offset> {
        match self.local() {
            LocalOffset::Missing => None,
            LocalOffset::Copied(offset) | LocalOffset::Own(offset) => Some(offset),
        }
    }

    /// Returns whether the coordinator appends the copy.
    fn copy(&mut self, topic_id: TopicId, mark: CopyMark, offset: Offset, is_last: bool) -> bool {
        let mut topics = topics(offset.0 as u64);
        topics[0].topic_id = topic_id;
        let request = CopyRequest { group_id: "g".into(), mark, is_last, topics };
        let actions = self.world.step(Event::CopyOffsets { slot: Slot(0), request });
        actions.iter().any(|action| matches!(action, Action::Append { .. }))
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Copy { mark, is_last, is_of_former_topic: true } => {
                let former = TopicId(Uuid::from_u128(self.topic.0.as_u128() - 1));
                assert!(!self.copy(former, mark, offset_at(mark), is_last), "a deleted topic takes no copy");
            }
            Op::Copy { mark, is_last, .. } => {
                let offset = offset_at(mark);
                let is_due = match self.local() {
                    LocalOffset::Missing => true,
                    LocalOffset::Copied(stored) => offset > stored || (offset == stored && is_last),
                    LocalOffset::Own(_) => false,
                };
                let is_open = self.world.topics.is_mirrored(self.topic) && self.world.pending.is_empty();
                let is_appended = self.copy(self.topic, mark, offset, is_last);
                assert_eq!(is_appended, is_due && is_open, "a copy replaces exactly the earlier copies");
            }
            Op::Commit => {
                let mut event = commit();
                if let Event::CommitOffsets { request, .. } = &mut event {
                    request.topics[0].topic_id = self.topic;
                }
                self.world.step(event);
            }
            Op::EndAppend(result) => {
                if let Some(token) = self.world.pending.keys().next().copied() {
                    self.world.end_append(token, result);
                }
            }
            Op::Reload => drop(self.world.reload()),
            Op::Promote => drop(self.world.topics.0.remove("mirrored")),
            Op::Recreate => {
                self.topic = TopicId(Uuid::from_u128(self.topic.0.as_u128() + 1));
                self.world.topics.0.extend(["t", "mirrored"].map(|name| (name.into(), Some(self.topic))));
                self.world.step(Event::TopicsDeleted(AffectedTopics::All));
            }
        }
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn no_copy_replaces_a_later_one_or_a_local_commit(ops in prop::collection::vec(op(), 0..30)) {
        let mut run = Run { world: world(), topic: TOPIC };
        for op in ops {
            let before = run.offset();
            run.apply(op);
            prop_assert!(run.offset() >= before || matches!(op, Op::Recreate));
        }
        run.world.drain();

        // The source has returned to the stored offset. The last copy must still fence a delayed one from the time between.
        if let Some(offset) = run.offset() {
            run.copy(run.topic, CopyMark { epoch: EPOCHS + 1, round: 0 }, offset, true);
            run.world.drain();
            run.copy(run.topic, CopyMark { epoch: EPOCHS, round: ROUNDS }, offset.plus(1), false);
            run.world.drain();
            prop_assert_eq!(run.offset(), Some(offset));
        }
        prop_assert_eq!(run.world.coordinator.offsets.compare(&run.world.loaded().offsets), Ok(()));
    }
}
