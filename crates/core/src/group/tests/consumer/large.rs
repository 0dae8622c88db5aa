//! A group whose target assignment needs several batches.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::group::tests::world::World;
use crate::group::*;

const MEMBERS: u64 = 1000;
const PARTITIONS: u32 = 10_000;

fn heartbeat(member: u64, member_epoch: i32) -> Event {
    let request = ConsumerHeartbeat {
        group_id: "g".into(),
        member_id: format!("m{member}").into(),
        member_epoch,
        rebalance_timeout_ms: 20_000,
        topic_names: Some(BTreeSet::from(["t".into()])),
        owned: Some(Default::default()),
        ..ConsumerHeartbeat::default()
    };
    Event::ConsumerHeartbeat { slot: Slot(member), request: Box::new(request) }
}

/// All members have joined. Then their topic is created, and its target is computed.
fn assigned() -> World {
    let mut world = World::new(GroupConfig::default());
    for member in 0..MEMBERS {
        world.step(heartbeat(member, 0));
    }
    let replies = world.drain().into_iter().filter(|action| matches!(action, Action::Reply { .. }));
    assert_eq!(replies.count() as u64, MEMBERS);
    let created = world.set_topic("t", Some((1, PARTITIONS)));
    world.step(created);
    world.advance(Duration::ZERO);
    world.run_job();
    world
}

fn commit_next(world: &mut World) {
    assert_eq!(world.pending.len(), 1, "one append is in flight");
    let (token, records) = world.pending.first_key_value().expect("checked above");
    let encoded = records.iter().map(Record::encode);
    let sizes = encoded.map(|(key, value)| key.len() + value.map_or(0, |value| value.len()));
    assert!(sizes.sum::<usize>() <= 64 << 10);
    let token = *token;
    world.end_append(token, Ok(()));
}

/// The number of partitions in the committed target, and whether that is of the group epoch.
fn target(world: &World) -> (usize, bool) {
    let group = world.coordinator.describe_consumer_group("g").expect("the group");
    let sizes =
        group.members.into_iter().map(|member| member.target.values().map(BTreeSet::len).sum::<usize>());
    (sizes.sum(), group.assignment_epoch == group.epoch)
}

#[test]
fn a_large_target_is_written_in_bounded_batches_with_its_epoch_last() {
    let mut world = assigned();
    let mut batches = 0;
    while !world.pending.is_empty() {
        assert!(batches == 0 || !target(&world).1);
        commit_next(&mut world);
        batches += 1;
    }
    assert!(batches > 3);
    assert_eq!(target(&world), (PARTITIONS as usize, true));
}

#[test]
fn members_that_join_at_once_are_answered_in_small_rounds() {
    let mut world = World::new(GroupConfig::default());
    world.set_topic("t", Some((1, PARTITIONS)));
    for member in 0..MEMBERS {
        world.step(heartbeat(member, 0));
    }
    while !world.jobs.is_empty() {
        world.run_job();
    }
    world.advance(Duration::ZERO);

    let mut rounds = Vec::new();
    while let Some(token) = world.pending.keys().next().copied() {
        let actions = world.end_append(token, Ok(()));
        rounds.push(actions.iter().filter(|action| matches!(action, Action::Reply { .. })).count());
    }
    assert_eq!((rounds.iter().sum::<usize>(), rounds.iter().max()), (MEMBERS as usize, Some(&32)));
}

#[test]
fn a_new_coordinator_completes_half_a_target_before_it_hands_out_partitions() {
    let mut world = assigned();
    commit_next(&mut world);
    commit_next(&mut world);
    world.reload();
    let (partitions, is_complete) = target(&world);
    assert!(!is_complete && (1..PARTITIONS as usize).contains(&partitions));

    let first =
        |world: &World| world.coordinator.describe_consumer_group("g").expect("the group").members.remove(0);
    assert!(!first(&world).target.is_empty());
    // The member joins again, and is answered before any job has run.
    world.step(heartbeat(0, 0));
    world.advance(Duration::from_secs(1));
    world.drain();
    assert!(first(&world).assigned.is_empty());
    assert_eq!(target(&world), (PARTITIONS as usize, true));
    world.step(heartbeat(0, first(&world).epoch));
    world.drain();
    assert_eq!(first(&world).assigned, first(&world).target);
}
