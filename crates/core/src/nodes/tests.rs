//! What the planner does to layouts. Whole removals and balances are among the controller's tests.

mod evenness;

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{NodeId, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::layout::{Host, Mobility, Placed, Role};
use super::planner::Obstacle;
use super::{Command, Goal, Layout, Objective, Plan, Space, plan};
use crate::metadata::WantedPlacement;

const DISK: u64 = 10_000_000;

fn host(role: Role) -> Host {
    Host { role, rack: None, space: None, spare_logs: None, has_store: true }
}

fn goal(factor: usize) -> Goal {
    std::sync::Arc::new(WantedPlacement::with_factor(factor)).into()
}

/// Brokers from 1 on, and topics as (partitions, bytes of each) with three replicas on the first three.
fn bootstrapped(roles: &[Role], topics: &[(i32, u64)]) -> Layout {
    let hosts = (1..).map(NodeId).zip(roles.iter().copied().map(host)).collect();
    let partitions = (1..).zip(topics).flat_map(|(topic, &(partitions, bytes))| {
        (0..partitions).map(move |index| Placed {
            topic: TopicId(Uuid::from_u128(topic)),
            index: PartitionIndex(index),
            replicas: (0..3).map(|place| NodeId((index + place) % 3 + 1)).collect(),
            bytes,
            mobility: Mobility::Free,
            is_tiered: false,
        })
    });
    Layout { hosts, partitions: partitions.collect(), goals: BTreeMap::new() }
}

/// The layout once the moves are complete. Panics if one would overfill a broker, whatever their order.
fn after(layout: &Layout, plan: &Plan) -> Layout {
    let mut next = layout.clone();
    let mut freed = vec![];
    for planned in &plan.moves {
        let partition = next
            .partitions
            .iter_mut()
            .find(|partition| (partition.topic, partition.index) == (planned.topic, planned.index));
        let partition = partition.unwrap();
        assert_eq!(partition.replicas, planned.from);
        assert_eq!(planned.to.iter().collect::<BTreeSet<_>>().len(), planned.to.len(), "{planned:?}");

        let factor = layout.goals.get(&planned.topic).map_or(0, |goal| goal.factor).max(planned.from.len());
        assert!((planned.from.len()..=factor).contains(&planned.to.len()), "{planned:?}");
        for node in planned.added() {
            let host = next.hosts.get_mut(&node).unwrap();
            assert_eq!(host.role, Role::Available, "{planned:?}");
            if let Some(space) = &mut host.space {
                space.free = space.free.checked_sub(partition.bytes).unwrap();
            }
            if let Some(spare) = &mut host.spare_logs {
                *spare = spare.checked_sub(1).unwrap();
            }
        }
        freed.extend(
            planned
                .from
                .iter()
                .filter(|node| !planned.to.contains(node))
                .map(|node| (*node, partition.bytes)),
        );
        partition.replicas.clone_from(&planned.to);
    }
    for (node, bytes) in freed {
        let host = next.hosts.get_mut(&node).unwrap();
        if let Some(space) = &mut host.space {
            space.free += bytes;
        }
        if let Some(spare) = &mut host.spare_logs {
            *spare += 1;
        }
    }
    next
}

/// For each broker, how many of the chosen partitions have it among their first `places` replicas.
fn counts(layout: &Layout, places: usize, is_chosen: impl Fn(&Placed) -> bool) -> Vec<usize> {
    let has = |node: &NodeId, partition: &Placed| {
        partition.replicas.iter().take(places).any(|replica| replica == node)
    };
    let count = |node| {
        layout.partitions.iter().filter(|partition| is_chosen(partition) && has(node, partition)).count()
    };
    layout.hosts.keys().map(count).collect()
}

fn topics(layout: &Layout) -> BTreeSet<TopicId> {
    layout.partitions.iter().map(|partition| partition.topic).collect()
}

fn spread(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

/// The order that no plan worsens, computed from scratch: replicas on leaving brokers, pairs in a rack, bytes above 85 %, and the
/// squared counts of each topic's replicas, for each replication factor.
fn cost(layout: &Layout) -> [usize; 4] {
    let mut leaving = 0;
    let mut pairs = 0;
    for partition in &layout.partitions {
        let mut racks: BTreeMap<&String, usize> = BTreeMap::new();
        for host in partition.replicas.iter().map(|node| &layout.hosts[node]) {
            match (host.role, &host.rack) {
                (Role::Leaving, _) => leaving += 1,
                (_, Some(rack)) => *racks.entry(rack).or_default() += 1,
                (_, None) => {}
            }
        }
        pairs += racks.values().map(|count| count * (count - 1) / 2).sum::<usize>();
    }

    let spaces = layout.hosts.values().filter_map(|host| host.space);
    let excess: u64 = spaces.map(|space| (space.total - space.free).saturating_sub(DISK / 100 * 85)).sum();
    let group = |partition: &Placed| (partition.topic, partition.replicas.len());
    let groups: BTreeSet<_> = layout.partitions.iter().map(group).collect();
    let of_topics =
        groups.into_iter().flat_map(|own| counts(layout, usize::MAX, |partition| group(partition) == own));
    [leaving, pairs, excess as usize, of_topics.map(|count| count * count).sum()]
}

#[test]
fn a_topic_does_not_grow_onto_a_nearly_full_disk() {
    for (free, moves) in [(DISK / 2, 1), (DISK / 10, 0)] {
        let mut layout = bootstrapped(&[Role::Available; 4], &[(1, 1_000)]);
        layout.goals.insert(layout.partitions[0].topic, goal(4));
        layout.hosts.get_mut(&NodeId(4)).unwrap().space = Some(Space { total: DISK, free });
        assert_eq!(plan(&layout, Objective::Repair).moves.len(), moves);
    }
}

#[test]
fn a_new_replica_does_not_raise_the_fill_limit_of_the_next() {
    let mut layout = bootstrapped(&[Role::Available; 3], &[(1, 1_000)]);
    layout.partitions[0].replicas.truncate(1);
    layout.goals.insert(layout.partitions[0].topic, goal(3));
    for (host, percent) in layout.hosts.values_mut().zip([87, 91, 95]) {
        host.space = Some(Space { total: DISK, free: DISK / 100 * (100 - percent) });
    }
    assert_eq!(plan(&layout, Objective::Repair).moves[0].to, [1, 2].map(NodeId));
}

#[test]
fn a_repair_gives_up_no_running_replica_while_another_is_down() {
    let mut layout = bootstrapped(&[Role::Available, Role::Down, Role::Available], &[(1, 10)]);
    layout.partitions[0].replicas.truncate(2);
    layout.goals.insert(layout.partitions[0].topic, goal(2));
    for (host, rack) in layout.hosts.values_mut().zip(["a", "a", "b"]) {
        host.rack = Some(rack.to_owned());
    }
    assert_eq!(plan(&layout, Objective::Repair).moves, []);

    layout.hosts.get_mut(&NodeId(2)).unwrap().role = Role::Available;
    assert_eq!(plan(&layout, Objective::Repair).moves.len(), 1);
}

/// Any brokers and partitions. The disks have what the replicas need, and some other files.
fn layouts() -> impl Strategy<Value = Layout> {
    let role = prop_oneof![5 => Just(Role::Available), 1 => Just(Role::Down), 1 => Just(Role::Leaving)];
    let host =
        (role, prop::option::of(0..3_u8), prop::option::of(0..DISK), prop::option::weighted(0.2, 0..6_usize));
    prop::collection::vec(host, 1..8).prop_flat_map(|hosts| {
        let nodes: Vec<NodeId> = (1..=hosts.len() as i32).map(NodeId).collect();
        let replicas = prop::sample::subsequence(nodes, 1..=hosts.len().min(4)).prop_shuffle();
        let mobility =
            prop_oneof![8 => Just(Mobility::Free), 1 => Just(Mobility::Pinned), 1 => Just(Mobility::Leaderless)];
        let partitions = prop::collection::vec((1..4_u128, replicas, 0..DISK / 40, mobility), 0..40);
        partitions.prop_map(move |drawn| {
            let placed = (0..).zip(drawn).map(|(index, (topic, replicas, bytes, mobility))| {
                Placed { topic: TopicId(Uuid::from_u128(topic)), index: PartitionIndex(index), replicas, bytes, mobility, is_tiered: false }
            });
            let partitions: Vec<Placed> = placed.collect();
            let hosts = (1..).map(NodeId).zip(&hosts).map(|(node, &(role, rack, others, spare_logs))| {
                let own: u64 = partitions.iter().filter(|partition| partition.replicas.contains(&node)).map(|partition| partition.bytes).sum();
                let space = others.map(|others| Space { total: DISK, free: (DISK - own).saturating_sub(others) });
                (node, Host { role, rack: rack.map(|rack| rack.to_string()), space, spare_logs, has_store: true })
            });
            let hosts = hosts.collect();
            Layout { hosts, partitions, goals: BTreeMap::new() }
        })
    })
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]
    #[test]
    fn no_plan_gives_a_tiered_replica_to_a_broker_without_the_store(mut layout in layouts(), with_store in any::<u8>()) {
        let tiered = TopicId(Uuid::from_u128(1));
        for (node, host) in &mut layout.hosts {
            host.has_store = with_store & (1 << node.0) != 0;
        }
        for partition in &mut layout.partitions {
            partition.is_tiered = partition.topic == tiered;
        }
        for planned in plan(&layout, Objective::Balance).moves {
            prop_assert!(planned.topic != tiered || planned.added().all(|node| layout.hosts[&node].has_store));
        }
    }

    #[test]
    fn no_plan_worsens_the_order_and_the_plans_end(mut layout in layouts()) {
        for round in 0.. {
            let planned = plan(&layout, Objective::Balance);
            if planned.moves.is_empty() {
                break;
            }
            let next = after(&layout, &planned);
            prop_assert!(cost(&next) <= cost(&layout), "{:?} after {:?}", cost(&next), cost(&layout));
            prop_assert!(round < 50);
            layout = next;
        }
    }

    #[test]
    fn without_limits_one_plan_is_enough(mut layout in layouts()) {
        for host in layout.hosts.values_mut() {
            host.space = None;
            host.spare_logs = None;
        }
        prop_assert_eq!(plan(&after(&layout, &plan(&layout, Objective::Balance)), Objective::Balance).moves, vec![]);
    }

    #[test]
    fn a_removal_moves_what_has_to_go_and_names_what_cannot(layout in layouts()) {
        let planned = plan(&layout, Objective::Evacuate);
        let is_leaving = |node: &NodeId| layout.hosts[node].role == Role::Leaving;
        for step in &planned.moves {
            prop_assert!(step.from.iter().all(|node| is_leaving(node) || step.to.contains(node)), "{:?}", step);
            prop_assert!(step.added().next().is_some(), "{:?}", step);
        }
        prop_assert_eq!(cost(&after(&layout, &planned))[0], planned.stranded.len());
    }

    #[test]
    fn a_balance_leaves_dead_brokers_and_moving_partitions_alone(mut layout in layouts()) {
        for host in layout.hosts.values_mut().filter(|host| host.role == Role::Leaving) {
            host.role = Role::Down;
        }
        for (old, new) in layout.partitions.iter().zip(after(&layout, &plan(&layout, Objective::Balance)).partitions) {
            prop_assert!(old.mobility == Mobility::Free || *old == new);
            let mut dead = old.replicas.iter().filter(|node| layout.hosts[*node].role == Role::Down);
            prop_assert!(dead.all(|node| new.replicas.contains(node)));
        }
    }

    #[test]
    fn new_brokers_get_their_share_and_nothing_else_is_copied(
        added in 1..5_usize,
        topics in prop::collection::vec((1..60_i32, 0..9_u64), 1..5),
    ) {
        let layout = bootstrapped(&vec![Role::Available; 3 + added], &topics);
        let planned = plan(&layout, Objective::Balance);
        let next = after(&layout, &planned);
        prop_assert!(spread(&counts(&next, 3, |_| true)) <= 1);
        prop_assert!(spread(&counts(&next, 1, |_| true)) <= 2, "{:?}", counts(&next, 1, |_| true));
        prop_assert!(planned.moves.iter().flat_map(|step| step.added()).all(|node| node > NodeId(3)));
    }
}

#[test]
fn a_new_broker_gets_its_share_of_the_large_topic_too() {
    let layout = bootstrapped(&[Role::Available; 4], &[(50, 0), (12, 100)]);
    let next = after(&layout, &plan(&layout, Objective::Balance));
    assert_eq!(counts(&next, 3, |partition| partition.bytes > 0), [9; 4]);
    assert_eq!(counts(&next, 1, |partition| partition.bytes > 0), [3; 4]);
}

#[test]
fn racks_come_before_space_and_space_before_counts() {
    let mut layout = bootstrapped(
        &[Role::Leaving, Role::Available, Role::Available, Role::Available, Role::Available],
        &[(6, 10)],
    );
    let replicas = |layout: &Layout| counts(&after(layout, &plan(layout, Objective::Evacuate)), 3, |_| true);
    assert_eq!(replicas(&layout), [0, 6, 6, 3, 3]);
    layout.hosts.get_mut(&NodeId(4)).unwrap().space = Some(Space { total: DISK, free: DISK / 10 });
    assert_eq!(replicas(&layout), [0, 6, 6, 0, 6]);
    for node in [2, 5] {
        layout.hosts.get_mut(&NodeId(node)).unwrap().rack = Some("left".to_owned());
    }
    assert_eq!(replicas(&layout), [0, 6, 6, 6, 0]);
}

#[test]
fn brokers_that_share_one_full_disk_are_balanced_too() {
    let mut layout = bootstrapped(&[Role::Available; 4], &[(12, 10)]);
    for host in layout.hosts.values_mut() {
        host.space = Some(Space { total: DISK, free: DISK / 10 });
    }
    assert_eq!(counts(&after(&layout, &plan(&layout, Objective::Balance)), 3, |_| true), [9; 4]);
}

#[test]
fn each_obstacle_is_named() {
    let obstacles = |layout: &Layout| {
        plan(layout, Objective::Evacuate).stranded.iter().map(|replica| replica.obstacle).collect::<Vec<_>>()
    };
    let mut layout = bootstrapped(&[Role::Leaving, Role::Available, Role::Available, Role::Down], &[(1, 10)]);
    assert_eq!(obstacles(&layout), [Obstacle::NoBroker]);
    layout
        .hosts
        .insert(NodeId(4), Host { space: Some(Space { total: DISK, free: 9 }), ..host(Role::Available) });
    assert_eq!(obstacles(&layout), [Obstacle::NoSpace]);
    layout.partitions[0].mobility = Mobility::Leaderless;
    assert_eq!(obstacles(&layout), [Obstacle::Leaderless]);
}

#[test]
fn a_command_with_an_unknown_field_is_rejected() {
    let parse = |text| serde_json::from_str::<Command>(text).ok();
    assert_eq!(
        parse(r#"{"command":"cancel_removal","node":4}"#),
        Some(Command::CancelRemoval { node: NodeId(4), dry_run: false })
    );
    assert_eq!(parse(r#"{"command":"balance"}"#), Some(Command::Balance {}));
    for text in
        [r#"{"command":"balance","dry_run":true}"#, r#"{"command":"remove"}"#, r#"{"command":"other"}"#]
    {
        assert_eq!(parse(text), None, "{text}");
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn only_a_balance_adds_replicas_and_it_adds_all_that_brokers_can_take(mut layout in layouts()) {
        let internal = TopicId(Uuid::from_u128(1));
        layout.goals.insert(internal, goal(3));
        prop_assert!(plan(&layout, Objective::Evacuate).moves.iter().all(|step| step.to.len() == step.from.len()));
        let next = after(&layout, &plan(&layout, Objective::Balance));
        let is_unlimited = |host: &&Host| host.role == Role::Available && host.space.is_none() && host.spare_logs.is_none();
        let least = layout.hosts.values().filter(is_unlimited).count().min(3);
        for partition in next.partitions.iter().filter(|partition| partition.topic == internal && partition.mobility == Mobility::Free) {
            prop_assert!(partition.replicas.len() >= least, "{partition:?}");
        }
    }
}

#[test]
fn a_repair_adds_replicas_on_running_brokers_and_changes_nothing_else() {
    let mut layout = bootstrapped(&[Role::Available; 4], &[(3, 0), (3, 0)]);
    layout.hosts.insert(NodeId(5), host(Role::Down));
    let topic = layout.partitions[0].topic;
    layout.goals.insert(topic, goal(5));
    layout.partitions[0].mobility = Mobility::Pinned;

    let moves = plan(&layout, Objective::Repair).moves;
    assert_eq!(moves.len(), 2);
    for planned in moves {
        assert_eq!(planned.topic, topic);
        assert_eq!(planned.to, [planned.from, vec![NodeId(4)]].concat());
    }
}

#[test]
fn a_repair_restores_the_racks_of_the_topics_with_a_wanted_factor_only() {
    let mut layout = bootstrapped(&[Role::Available; 4], &[(3, 10), (3, 10)]);
    for (node, host) in &mut layout.hosts {
        host.rack = Some(if node.0 < 4 { "a" } else { "b" }.to_owned());
    }
    let topic = layout.partitions[0].topic;
    layout.goals.insert(topic, goal(3));

    let moves = plan(&layout, Objective::Repair).moves;
    assert_eq!(moves.len(), 3);
    assert!(
        moves.iter().all(|planned| planned.topic == topic && planned.added().eq([NodeId(4)])),
        "{moves:?}"
    );
}

#[test]
fn a_plan_has_no_space_once_a_receiving_disk_would_be_nearly_full() {
    let mut layout = bootstrapped(&[Role::Available; 4], &[(4, DISK / 10)]);
    let moves = plan(&layout, Objective::Balance).moves;
    for (free, has_space) in [(DISK / 2, true), (DISK * 2 / 5, false), (DISK / 5, false)] {
        layout.hosts.get_mut(&NodeId(4)).unwrap().space = Some(Space { total: DISK, free });
        assert_eq!(layout.has_space_for(&moves), has_space, "{free} bytes are free");
    }
}
