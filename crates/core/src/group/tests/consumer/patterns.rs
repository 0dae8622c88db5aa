//! Patterns that need many slices, or whose subscribers have different permissions.

use std::time::Duration;

use crate::acl::Principal;
use crate::group::tests::world::World;
use crate::group::*;

const TOPICS: usize = 20;

/// Each of its topics has one partition, and takes one slice.
fn world() -> World {
    let mut world = World::new(GroupConfig::default());
    world.has_short_slices = true;
    for number in 0..TOPICS {
        world.set_topic(&format!("t{number:02}"), Some((number as u128 + 1, 1)));
    }
    world
}

fn heartbeat(member: &str, member_epoch: i32) -> ConsumerHeartbeat {
    let group_id = "g".into();
    let member_id = member.into();
    ConsumerHeartbeat {
        group_id,
        member_id,
        member_epoch,
        rebalance_timeout_ms: 20_000,
        ..Default::default()
    }
}

fn send(world: &mut World, request: ConsumerHeartbeat) {
    world.step(Event::ConsumerHeartbeat { slot: Slot(0), request: Box::new(request) });
}

fn join(world: &mut World, member: &str, pattern: &str) {
    send(world, ConsumerHeartbeat { pattern: Some(pattern.into()), ..heartbeat(member, 0) });
}

/// Runs up to `jobs` jobs, and commits all changes. Returns the responses.
fn run(world: &mut World, jobs: usize) -> Vec<HeartbeatReply> {
    let mut actions = Vec::new();
    for _ in 0..jobs {
        actions.extend(world.run_job());
        actions.extend(world.advance(Duration::ZERO));
        while let Some(token) = world.pending.keys().next().copied() {
            actions.extend(world.end_append(token, Ok(())));
        }
    }
    let responses = actions.into_iter().filter_map(|action| match action {
        Action::Reply { response: Response::ConsumerHeartbeat(response), .. } => response.ok(),
        _ => None,
    });
    responses.collect()
}

/// The number of topics in each member's target.
fn targets(world: &World) -> Vec<usize> {
    let group = world.coordinator.describe_consumer_group("g").expect("the group");
    group.members.iter().map(|member| member.target.len()).collect()
}

#[test]
fn a_slow_pattern_runs_in_later_slices_between_the_assignors() {
    let mut world = world();
    join(&mut world, "a", "t1.");
    assert_eq!(world.jobs[0].kind(), JobKind::FirstSlice);
    let responses = run(&mut world, 2);
    assert_eq!(responses[0].interval, Duration::from_millis(100), "the member returns soon for its topics");
    assert_eq!(world.jobs[0].kind(), JobKind::LaterSlice);
    send(&mut world, ConsumerHeartbeat { topic_names: Some(["t00".into()].into()), ..heartbeat("b", 0) });
    run(&mut world, 2);
    assert_eq!(targets(&world), [0, 1]);
    world.drain();
    assert_eq!(targets(&world), [10, 1]);
}

#[test]
fn the_slices_of_a_pattern_end_with_its_last_member() {
    let mut world = world();
    join(&mut world, "a", "t.*");
    run(&mut world, 4);
    send(&mut world, heartbeat("a", -1));
    run(&mut world, 1);
    assert!(world.jobs.is_empty());
}

#[test]
fn a_pattern_that_returns_during_a_slice_begins_anew() {
    let mut world = world();
    join(&mut world, "a", "t.*");
    run(&mut world, 4);
    send(&mut world, heartbeat("a", -1));
    join(&mut world, "b", "t.*");
    run(&mut world, TOPICS + 4);
    assert_eq!(targets(&world), [TOPICS]);
}

#[test]
fn new_topics_neither_starve_a_slow_pattern_nor_escape_it() {
    let mut world = world();
    join(&mut world, "a", "t.*");
    for number in 0..TOPICS + 4 {
        // One of the jobs screens the last new topic.
        run(&mut world, 2);
        let created = world.set_topic(&format!("t-new-{number}"), Some((number as u128 + 100, 1)));
        world.step(created);
    }
    assert_eq!(targets(&world), [TOPICS]);
    world.drain();
    assert_eq!(targets(&world), [2 * TOPICS + 4]);
}

/// Lets a member subscribe to all topics. Its principal has the same name, and may describe only the topics with this prefix.
fn join_with_prefix(world: &mut World, member: &str, prefix: &'static str) {
    let describer = Describer::new(Principal::user(member), move |topic| topic.starts_with(prefix));
    send(world, ConsumerHeartbeat { pattern: Some(".*".into()), describer, ..heartbeat(member, 0) });
    world.drain();
}

fn total(world: &World) -> usize {
    targets(world).into_iter().sum()
}

#[test]
fn a_member_with_fewer_permissions_takes_no_topic_from_the_others() {
    let mut world = world();
    join_with_prefix(&mut world, "broad", "t");
    join_with_prefix(&mut world, "narrow", "t1");
    assert_eq!(total(&world), TOPICS);

    for (name, id) in [("t-new", 100), ("denied-to-both", 101)] {
        let created = world.set_topic(name, Some((id, 1)));
        world.step(created);
        world.drain();
        assert_eq!(total(&world), TOPICS + 1);
    }
}

#[test]
fn the_permissions_of_a_principal_end_after_its_session() {
    let mut world = world();
    join_with_prefix(&mut world, "broad", "t");
    world.advance(Duration::from_secs(30));
    join_with_prefix(&mut world, "narrow", "t1");
    world.advance(Duration::from_secs(15));
    world.drain();
    assert_eq!(targets(&world), [TOPICS]);

    world.advance(Duration::from_secs(1));
    join_with_prefix(&mut world, "later", "t19");
    assert_eq!(total(&world), 10);
}
