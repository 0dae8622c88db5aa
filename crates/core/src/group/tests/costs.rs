//! An operation costs in proportion to what it changes. These tests count the work, and do not time it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use norn_protocol::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use uuid::Uuid;

use super::super::*;
use super::world::{World, named, plain_commit};
use crate::group::groups::Group;
use crate::group::join::member_id_for;
use crate::group::offsets;
use crate::group::state::ClassicGroup;

fn member_id(number: u128) -> Arc<str> {
    member_id_for("client", Uuid::from_u128(number))
}

/// Sends a JoinGroup that subscribes to the topic `t`.
fn join(world: &mut World, group: &str, number: u128, member_id: Arc<str>) {
    let metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t");
    let request = JoinRequest {
        group_id: group.into(),
        member_id,
        instance_id: None,
        client_id: "client".into(),
        client_host: "/127.0.0.1".into(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 45_000,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol { name: "range".into(), metadata }],
        requires_known_member_id: true,
        knows_skip_assignment: true,
        fresh_id: Uuid::from_u128(number),
    };
    world.step(Event::Join { slot: Slot(0), request });
}

fn commit(world: &mut World, group: &str, topic: &str, partition: i32) {
    let commit = PartitionCommit {
        partition: PartitionIndex(partition),
        offset: Offset(7),
        leader_epoch: LeaderEpoch::NONE,
        metadata: None,
    };
    let topic_id = world.topics.id_of(topic).expect("the topic exists");
    let topics = vec![TopicCommits { topic: topic.into(), topic_id, partitions: vec![commit] }];
    world.step(Event::CommitOffsets { slot: Slot(0), request: plain_commit(group, topics) });
    world.drain();
}

fn classic(world: &World) -> &ClassicGroup {
    let Some(Group::Classic(group)) = world.coordinator.groups.get("g") else { panic!("no classic group") };
    group
}

#[test]
fn a_classic_rebalance_visits_each_member_a_constant_number_of_times() {
    const MEMBERS: u128 = 500;
    let mut world = World::new(GroupConfig::default());
    // The invariants read all members, but skip a coordinator with this many timers.
    for number in 0..300 {
        join(&mut world, "other", number, "".into());
    }
    for number in 0..MEMBERS {
        join(&mut world, "g", number, "".into());
    }

    for generation in 1..=2 {
        for number in 0..MEMBERS {
            join(&mut world, "g", number, member_id(number));
        }
        world.advance(Duration::from_secs(10));
        for number in (0..MEMBERS).rev() {
            let request = SyncRequest {
                group_id: "g".into(),
                member_id: member_id(number),
                instance_id: None,
                generation,
                protocol_type: None,
                protocol_name: None,
                assignments: vec![],
            };
            world.step(Event::Sync { slot: Slot(0), request });
            let member_id = member_id(number);
            let request = HeartbeatRequest { group_id: "g".into(), member_id, instance_id: None, generation };
            world.step(Event::Heartbeat { slot: Slot(0), request });
        }
        world.drain();
        assert!(classic(&world).is_stable());
        assert_eq!(classic(&world).generation, generation);
        classic(&world).members.assert_valid();
    }
    for number in 0..MEMBERS {
        let members = vec![LeavingMember { member_id: member_id(number), instance_id: None }];
        world.step(Event::Leave { slot: Slot(0), request: LeaveRequest { group_id: "g".into(), members } });
    }

    assert!(classic(&world).is_empty());
    let visits = classic(&world).members.visits.load(Relaxed);
    assert!(visits <= 30 * MEMBERS as usize, "{visits} visits");
}

/// Lets a member join with a pattern. Each name that its group examines adds one to `examined`.
fn subscribe(world: &mut World, group: &str, pattern: &str, examined: &Arc<AtomicUsize>) {
    let examined = examined.clone();
    let request = ConsumerHeartbeat {
        group_id: group.into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 20_000,
        pattern: Some(pattern.into()),
        describer: Describer::new(crate::acl::Principal::anonymous(), move |_| {
            examined.fetch_add(1, Relaxed);
            true
        }),
        ..ConsumerHeartbeat::default()
    };
    world.step(Event::ConsumerHeartbeat { slot: Slot(0), request: Box::new(request) });
    world.drain();
}

fn assigned_topics(world: &World, group: &str) -> usize {
    world.coordinator.describe_consumer_group(group).expect("the group").members[0].target.len()
}

/// Creates or deletes a topic. Returns the number of jobs that follow.
fn set_topic(world: &mut World, name: &str, id: Option<u128>) -> usize {
    let event = world.set_topic(name, id.map(|id| (id, 1)));
    let actions = [world.step(event), world.drain()].concat();
    actions.iter().filter(|action| matches!(action, Action::Run(_))).count()
}

#[test]
fn a_changed_topic_costs_only_the_groups_whose_pattern_matches_it() {
    let mut world = World::new(GroupConfig::default());
    let examined = Arc::new(AtomicUsize::new(0));
    for number in 0..40 {
        set_topic(&mut world, &format!("t{}.team{}", number % 2, number / 2), Some(number + 1));
    }
    for team in 0..20 {
        subscribe(&mut world, &format!("g{team}"), &format!(r".*\.team{team}"), &examined);
    }
    examined.store(0, Relaxed);

    for id in [Some(100), None] {
        assert_eq!(set_topic(&mut world, "unrelated", id), 1);
        assert_eq!(examined.load(Relaxed), 0);
    }
    // The jobs screen, match and assign. After a deletion, the group also assigns at once.
    for (id, jobs, topics) in [(Some(101), 3, 3), (None, 4, 2)] {
        assert_eq!(set_topic(&mut world, "new.team7", id), jobs);
        assert_eq!(examined.swap(0, Relaxed), topics);
        assert_eq!(assigned_topics(&world, "g7"), topics);
    }
}

#[test]
fn a_large_pattern_is_matched_against_its_own_and_the_changed_topics() {
    let mut world = World::new(GroupConfig::default());
    let examined = Arc::new(AtomicUsize::new(0));
    for number in 1..20 {
        set_topic(&mut world, &format!("t{number}"), Some(number));
    }
    subscribe(&mut world, "g", "t1|new|x{1000}", &examined);
    examined.store(0, Relaxed);

    for (name, id, topics) in [("unrelated", 100, 1), ("new", 101, 2)] {
        set_topic(&mut world, name, Some(id));
        assert_eq!(examined.swap(0, Relaxed), 2);
        assert_eq!(assigned_topics(&world, "g"), topics);
    }
}

/// Has no topic `gone`, and counts the lookups. A cleanup makes one for each topic of each group that it visits.
#[derive(Default)]
struct CountedLookups(AtomicUsize);

impl Topics for CountedLookups {
    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.0.fetch_add(1, Relaxed);
        (name != "gone").then_some(TopicId::NONE)
    }
}

#[test]
fn a_deleted_topic_costs_only_the_groups_with_its_offsets() {
    let mut world = World::new(GroupConfig::default());
    // The invariants also look up topics, but skip a coordinator with this many groups.
    for number in 0..50 {
        commit(&mut world, &format!("g{number}"), "kept", 0);
    }
    commit(&mut world, "g7", "gone", 0);

    let topics = CountedLookups::default();
    let now = world.instant();
    let wall = world.wall();
    let mut actions = vec![];
    for event in [Event::TopicsDeleted(named(&["gone", "unread"])), Event::DeadlineReached] {
        world.coordinator.step(event, now, wall, &topics, &mut actions);
    }

    let [Action::Append { records, .. }] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(records, &[offsets::tombstone(&"g7".into(), ("gone".into(), PartitionIndex(0)))]);
    assert_eq!(topics.0.load(Relaxed), 2);
    assert!(world.coordinator.cleanup.pass.is_none());
}

#[test]
fn pages_of_any_size_have_each_subscribed_partition_without_a_commit_once() {
    let mut world = World::new(GroupConfig::default());
    world.set_topic("t", Some((1, 3)));
    world.set_topic("u", Some((2, 2)));
    commit(&mut world, "classic", "t", 1);
    commit(&mut world, "empty", "t", 0);
    join(&mut world, "classic", 0, "".into());
    join(&mut world, "classic", 0, member_id(0));
    world.advance(Duration::from_secs(10));
    subscribe(&mut world, "pattern", "t|u", &Arc::default());

    let expected = [
        "classic t-0",
        "classic t-2",
        "pattern t-0",
        "pattern t-1",
        "pattern t-2",
        "pattern u-0",
        "pattern u-1",
    ];
    for most in 1..12 {
        let mut all = vec![];
        let mut from = None;
        loop {
            let (page, next) = world.coordinator.without_commits(from.as_ref(), most, &world.topics);
            assert!(page.len() <= most);
            for Committed { key, .. } in page {
                all.push(format!("{} {}-{}", key.group, key.topic, key.partition.0));
            }
            from = next;
            if from.is_none() {
                break;
            }
        }
        assert_eq!(all, expected, "{most} at once");
    }
}
