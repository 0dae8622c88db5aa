//! The memory of a coordinator, the growth that requests announce, and their refusal.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId};
use uuid::Uuid;

use super::super::*;
use super::world::{World, plain_commit};
use crate::state_limit::{Growth, Priority};

fn commit(group: &str, topic: &str, partitions: i32, metadata: &str) -> Event {
    let commit = |index| PartitionCommit {
        partition: PartitionIndex(index),
        offset: Offset(7),
        leader_epoch: LeaderEpoch::NONE,
        metadata: Some(metadata.into()),
    };
    let partitions = (0..partitions).map(commit).collect();
    let topics = vec![TopicCommits { topic: topic.into(), topic_id: TopicId::NONE, partitions }];
    Event::CommitOffsets { slot: Slot(0), request: plain_commit(group, topics) }
}

fn join(group: &str, instance: &str, metadata_bytes: usize) -> Event {
    let request = JoinRequest {
        group_id: group.into(),
        member_id: "".into(),
        instance_id: Some(instance.into()),
        client_id: "client".into(),
        client_host: "/127.0.0.1".into(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 45_000,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol { name: "range".into(), metadata: Bytes::from(vec![0; metadata_bytes]) }],
        requires_known_member_id: true,
        knows_skip_assignment: true,
        fresh_id: Uuid::from_u128(1),
    };
    Event::Join { slot: Slot(0), request }
}

/// Commits the appends among `actions`, and all that follow from them. Returns the replies.
fn commit_appends(world: &mut World, mut actions: Vec<Action>) -> Vec<Response> {
    let mut replies = vec![];
    while let Some(action) = actions.pop() {
        match action {
            Action::Append { token, .. } => {
                actions.extend(world.step(Event::Appended { token, result: Ok(()) }))
            }
            Action::Reply { response, .. } => replies.push(response),
            _ => {}
        }
    }
    replies
}

fn accept(world: &mut World, event: Event) {
    let actions = world.step(event);
    commit_appends(world, actions);
}

fn refuse(world: &mut World, event: Event) -> Vec<Response> {
    let mut actions = vec![];
    let now = world.instant();
    let wall = world.wall();
    world.coordinator.refuse(event, now, wall, &world.topics, &mut actions);
    commit_appends(world, actions)
}

#[test]
fn a_commit_adds_the_memory_that_it_announces_and_a_deletion_frees_it() {
    let mut world = World::new(GroupConfig::default());
    for event in [commit("g", "t", 2, ""), commit("g", "t", 3, "longer"), commit("h", "t", 1, "")] {
        let expected = world.coordinator.memory_bytes() + world.coordinator.growth(&event).bytes;
        accept(&mut world, event.clone());
        assert_eq!(world.coordinator.memory_bytes(), expected);
        assert_eq!(world.coordinator.growth(&event), Growth::NONE);
    }
    for group in ["g", "h"] {
        accept(&mut world, Event::DeleteGroup { slot: Slot(0), group_id: Arc::from(group) });
    }
    assert_eq!(world.coordinator.memory_bytes(), 0);
}

#[test]
fn a_refused_commit_still_stores_the_offsets_that_exist() {
    let mut world = World::new(GroupConfig::default());
    accept(&mut world, commit("g", "t", 1, "longer"));
    let replies = refuse(&mut world, commit("g", "t", 2, "short"));

    let [Response::CommitOffsets(response)] = &replies[..] else { panic!("{replies:?}") };
    let errors: Vec<_> = response.topics[0].1.iter().map(|outcome| outcome.error).collect();
    assert_eq!(errors, [None, Some(ErrorCode::InvalidCommitOffsetSize)]);
    let stored = |index| world.coordinator.offsets.get("g", &"t".into(), PartitionIndex(index));
    assert_eq!(stored(0).map(|value| &*value.metadata), Some("short"));
    assert!(stored(1).is_none());
}

#[test]
fn a_join_has_the_priority_of_what_it_adds() {
    let mut world = World::new(GroupConfig::default());
    accept(&mut world, join("g", "a", 100));
    assert_eq!(world.coordinator.growth(&join("g", "a", 100)), Growth::NONE);

    let cases = [
        (join("g", "a", 900_000), Priority::Change, ErrorCode::CoordinatorNotAvailable),
        (join("g", "b", 100), Priority::Addition, ErrorCode::GroupMaxSizeReached),
        (join("g", "b", 900_000), Priority::New, ErrorCode::GroupMaxSizeReached),
        (join("h", "a", 100), Priority::New, ErrorCode::GroupMaxSizeReached),
    ];
    let before = world.coordinator.memory_bytes();
    for (event, priority, error) in cases {
        assert_eq!(world.coordinator.growth(&event).priority, priority);
        assert_eq!(refuse(&mut world, event), [Response::Join(JoinResponse::rejected("".into(), error))]);
        assert_eq!(world.coordinator.memory_bytes(), before);
    }
}

#[test]
fn ten_thousand_groups_with_a_member_and_a_hundred_offsets_fit_a_node_with_2_gib() {
    let mut world = World::new(GroupConfig::default());
    let group = "a-group-with-a-name-of-usual-length";
    accept(&mut world, commit(group, "a-topic-with-a-name-of-usual-length", 100, ""));
    accept(&mut world, join(group, "a", 100));
    assert!(10_000 * world.coordinator.memory_bytes() < 351 << 20);
}

fn heartbeat(world: &mut World, member: &str, member_epoch: i32, pattern: &str) {
    let request = ConsumerHeartbeat {
        group_id: "g".into(),
        member_id: member.into(),
        member_epoch,
        rebalance_timeout_ms: 20_000,
        pattern: Some(pattern.into()),
        ..ConsumerHeartbeat::default()
    };
    world.step(Event::ConsumerHeartbeat { slot: Slot(0), request: Box::new(request) });
    world.drain();
}

fn set_partitions(world: &mut World, topic: &str, id: u128, partitions: u32) {
    let event = world.set_topic(topic, Some((id, partitions)));
    world.step(event);
    world.drain();
}

/// The number of partitions in each member's target.
fn targets(world: &World) -> Vec<usize> {
    let group = world.coordinator.describe_consumer_group("g").expect("the group");
    group.members.iter().map(|member| member.target.values().flatten().count()).collect()
}

/// A group with four partitions, which has had no capacity for six more of the same topic, nor for another topic.
fn group_without_capacity() -> World {
    let mut world = World::new(GroupConfig::default());
    set_partitions(&mut world, "t1", 1, 4);
    heartbeat(&mut world, "a", 0, "t.*");
    let before = world.coordinator.memory_bytes();

    world.coordinator.limit_capacity(Some(0));
    set_partitions(&mut world, "t1", 1, 10);
    set_partitions(&mut world, "t2", 2, 100);
    assert!(world.coordinator.is_capacity_exceeded());
    assert_eq!(targets(&world), [4]);
    assert_eq!(world.coordinator.memory_bytes(), before);
    world
}

#[test]
fn a_group_without_capacity_rebalances_its_partitions_and_gets_the_others_later() {
    let mut world = group_without_capacity();
    heartbeat(&mut world, "b", 0, "t.*");
    assert_eq!(targets(&world), [2, 2]);
    heartbeat(&mut world, "a", -1, "t.*");
    assert_eq!(targets(&world), [4]);

    world.advance(Duration::from_secs(10));
    assert!(
        world.jobs.is_empty() && world.pending.is_empty(),
        "a group that waits for capacity does no work"
    );

    world.coordinator.limit_capacity(None);
    world.advance(Duration::from_secs(2));
    world.drain();
    assert_eq!(targets(&world), [110]);
}

#[test]
fn the_next_coordinator_assigns_the_partitions_that_had_no_capacity() {
    let mut world = group_without_capacity();
    world.reload();
    world.drain();
    assert_eq!(targets(&world), [10]);
}
