//! Offsets that a mirror copies, among local commits, delayed copies and new coordinators.

use std::time::Duration;

use norn_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::super::*;
use super::world::World;

const TOPIC: TopicId = TopicId(Uuid::from_u128(1));
/// What consumers of this cluster commit. A copy's offset is its round, and lower.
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
    let request = CommitRequest {
        group_id: "g".into(),
        generation: -1,
        member_id: "".into(),
        instance_id: None,
        retention_ms: None,
        knows_group_id_not_found: true,
        transaction: None,
        topics: topics(LOCAL),
    };
    Event::CommitOffsets { slot: Slot(0), request }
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

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn no_copy_replaces_a_later_one_or_a_local_commit(ops in prop::collection::vec((0..12_u8, 0..8_u64), 0..30)) {
        let mut world = world();
        for (op, round) in ops {
            let before = stored(&world);
            match (op, world.pending.keys().next().copied()) {
                (0, _) => world.step(commit()),
                (1, _) => world.reload(),
                (2, Some(token)) => world.end_append(token, Err(ErrorCode::NotEnoughReplicas)),
                (3..7, Some(token)) => world.end_append(token, Ok(())),
                _ => world.step(copy(round, op == 11)),
            };
            prop_assert!(stored(&world) >= before);
        }
        world.drain();

        let expected = stored(&world).max(Some((8, LeaderEpoch::NONE)));
        world.step(copy(8, false));
        world.drain();
        prop_assert_eq!(stored(&world), expected);
        prop_assert_eq!(world.coordinator.offsets.compare(&world.loaded().offsets), Ok(()));
    }
}
