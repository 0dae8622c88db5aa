//! Members whose records do not fit into a batch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::ErrorCode;
use norn_protocol::batch::{self, BatchOptions, build_batch};

use crate::group::share::{ShareEvent, ShareHeartbeat, ShareResponse};
use crate::group::tests::world::World;
use crate::group::*;

const LIMIT: usize = 2000;

fn world() -> World {
    World::new(GroupConfig { batch_bytes_max: LIMIT, ..GroupConfig::default() })
}

fn long(len: usize) -> Arc<str> {
    "x".repeat(len).into()
}

fn names(count: usize) -> BTreeSet<Arc<str>> {
    (0..count).map(|number| format!("topic-{number:04}").into()).collect()
}

fn join(member: &str) -> ConsumerHeartbeat {
    let group_id = "g".into();
    let member_id = member.into();
    ConsumerHeartbeat { group_id, member_id, topic_names: Some(names(1)), ..ConsumerHeartbeat::default() }
}

fn send(world: &mut World, request: ConsumerHeartbeat) -> Vec<Action> {
    world.step(Event::ConsumerHeartbeat { slot: Slot(0), request: Box::new(request) })
}

/// Whether the only action is the refusal of a member that is too large.
fn is_refused(actions: &[Action]) -> bool {
    let [Action::Reply { response, .. }] = actions else { return false };
    let (Response::ConsumerHeartbeat(Err(refusal)) | Response::Share(ShareResponse::Heartbeat(Err(refusal)))) =
        response
    else {
        return false;
    };
    refusal.code == ErrorCode::UnknownServerError
        && refusal.message.as_ref().is_some_and(|text| text.contains("max.message.bytes"))
}

/// Commits all changes, and checks the size of each.
fn drain(world: &mut World) {
    for _ in 0..100 {
        world.run_job();
        world.advance(Duration::ZERO);
        let Some((token, records)) = world.pending.first_key_value() else { continue };
        let record = |(key, value)| batch::Record { key: Some(key), value, ..batch::Record::default() };
        let records: Vec<_> = records.iter().map(Record::encode).map(record).collect();
        let fits = build_batch(&records, BatchOptions::default()).expect("a batch").len() <= LIMIT;
        let token = *token;
        let actions = world.end_append(token, if fits { Ok(()) } else { Err(ErrorCode::MessageTooLarge) });
        assert!(
            !actions
                .iter()
                .any(|action| matches!(action, Action::Note { note: Note::RolledBack { .. }, .. }))
        );
    }
}

#[test]
fn a_member_that_is_too_large_creates_no_group_and_changes_none() {
    let large = [
        ConsumerHeartbeat { topic_names: Some(names(200)), ..join("b") },
        ConsumerHeartbeat { client_id: long(LIMIT), ..join("b") },
        ConsumerHeartbeat { rack_id: Some(long(LIMIT)), ..join("a") },
        ConsumerHeartbeat { pattern: Some(long(LIMIT)), ..join("a") },
        join(&long(LIMIT)),
    ];
    for request in large {
        let mut world = world();
        assert!(is_refused(&send(&mut world, request.clone())));
        assert!(world.coordinator.groups.get("g").is_none());
        send(&mut world, join("a"));
        assert!(is_refused(&send(&mut world, request)));
        drain(&mut world);
        let group = world.coordinator.describe_consumer_group("g").expect("the group");
        assert_eq!((group.epoch, group.members.len()), (2, 1));
    }
}

#[test]
fn each_member_near_the_limit_is_either_refused_or_stored() {
    let is_stored = |len: &usize| {
        let mut world = world();
        let refused = is_refused(&send(&mut world, ConsumerHeartbeat { client_id: long(*len), ..join("a") }));
        drain(&mut world);
        assert_eq!(world.coordinator.describe_consumer_group("g").is_err(), refused);
        !refused
    };
    assert!((100..300).contains(&(LIMIT - 300..LIMIT).filter(is_stored).count()));
}

#[test]
fn a_share_member_that_is_too_large_creates_no_group() {
    let request = ShareHeartbeat {
        group_id: "g".into(),
        member_id: "a".into(),
        member_epoch: 0,
        rack_id: None,
        client_id: "client".into(),
        client_host: "host".into(),
        topic_names: Some(names(200)),
    };
    let mut world = world();
    assert!(is_refused(
        &world.step(Event::Share(ShareEvent::Heartbeat { slot: Slot(0), request: Box::new(request) }))
    ));
    assert!(world.coordinator.groups.get("g").is_none());
}

#[test]
fn a_pattern_with_more_topics_than_a_batch_holds_keeps_those_that_it_has() {
    let mut world = world();
    let create = |world: &mut World, number: u128| {
        let created = world.set_topic(&format!("{}{number}", long(240)), Some((number, 1)));
        world.step(created);
    };
    let target = |world: &World| {
        world.coordinator.describe_consumer_group("g").expect("the group").members.remove(0).target
    };
    for number in 20..40 {
        create(&mut world, number);
    }
    send(&mut world, ConsumerHeartbeat { pattern: Some("x.*".into()), ..join("a") });
    drain(&mut world);

    let before = target(&world);
    assert_eq!(before.len(), 7);
    create(&mut world, 10);
    drain(&mut world);
    assert_eq!(target(&world), before);
}
