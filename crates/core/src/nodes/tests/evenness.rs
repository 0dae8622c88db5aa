//! How even a plan leaves the brokers, and how much it copies for that.

use super::*;

const MB: u64 = 1_000_000;

/// For each broker, the size of the partitions that have it among their first `places` replicas.
fn bytes(layout: &Layout, places: usize) -> Vec<u64> {
    let on = |node: &NodeId| {
        let own = layout
            .partitions
            .iter()
            .filter(|partition| partition.replicas.iter().take(places).any(|other| other == node));
        own.map(|partition| partition.bytes).sum()
    };
    layout.hosts.keys().map(on).collect()
}

fn is_within_15_percent(bytes: &[u64]) -> bool {
    bytes.iter().max().unwrap() * 100 <= bytes.iter().min().unwrap() * 115
}

fn balanced(layout: &Layout) -> Layout {
    after(layout, &plan(layout, Objective::Balance))
}

fn assert_topics_are_even(layout: &Layout) {
    for topic in topics(layout) {
        for places in [1, usize::MAX] {
            let counts = counts(layout, places, |partition| partition.topic == topic);
            assert!(spread(&counts) <= 1, "the first {places} replicas of {topic:?}: {counts:?}");
        }
    }
}

/// Topics with partitions of these sizes, in turn on each of the brokers.
fn striped(brokers: i32, factor: i32, sizes: &[Vec<u64>]) -> Layout {
    let mut layout = bootstrapped(&vec![Role::Available; brokers as usize], &[]);
    for (topic, sizes) in (1..).zip(sizes) {
        for (index, &bytes) in (0..).zip(sizes) {
            layout.partitions.push(Placed {
                topic: TopicId(Uuid::from_u128(topic)),
                index: PartitionIndex(index),
                replicas: (0..factor).map(|place| NodeId((index + place) % brokers + 1)).collect(),
                bytes,
                mobility: Mobility::Free,
                is_tiered: false,
            });
        }
    }
    layout
}

fn add_brokers(layout: &mut Layout, count: usize) {
    for _ in 0..count {
        layout.hosts.insert(NodeId(layout.hosts.len() as i32 + 1), host(Role::Available));
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(64))]

    #[test]
    fn no_broker_leads_far_more_than_its_share_of_a_topic_with_several_factors(
        brokers in 4..8_usize,
        factors in prop::collection::vec(1..4_usize, 1..50),
    ) {
        let mut layout = bootstrapped(&vec![Role::Available; brokers], &[(factors.len() as i32, 0)]);
        for (partition, factor) in layout.partitions.iter_mut().zip(&factors) {
            partition.replicas = if *factor == 1 { vec![NodeId(4)] } else { partition.replicas[..*factor].to_vec() };
        }
        let leaders = counts(&balanced(&layout), 1, |_| true);
        prop_assert!(leaders.iter().all(|count| *count <= factors.len().div_ceil(brokers) + 1), "{leaders:?}");
    }

    #[test]
    fn a_balance_evens_out_each_topic_whatever_the_sizes(
        (brokers, added, factor) in (3..6_i32, 0..4_usize, 1..=3_i32),
        sizes in prop::collection::vec(prop::collection::vec((0..30_u32).prop_map(|bits| 1_u64 << bits), 1..20), 1..6),
    ) {
        let mut layout = striped(brokers, factor, &sizes);
        add_brokers(&mut layout, added);
        let next = balanced(&layout);
        assert_topics_are_even(&next);
        prop_assert_eq!(plan(&next, Objective::Balance).moves, vec![]);
    }

    #[test]
    fn a_balance_evens_out_bytes_and_copies_little_more_than_the_new_brokers_get(
        (brokers, added, factor) in (3..6_i32, 1..4_usize, 1..=3_i32),
        sizes in prop::collection::vec(prop::collection::vec(MB..8 * MB, 40..60), 2..4),
    ) {
        let mut layout = balanced(&striped(brokers, factor, &sizes));
        add_brokers(&mut layout, added);
        let next = balanced(&layout);
        let stored = bytes(&next, usize::MAX);
        prop_assert!(is_within_15_percent(&stored), "{stored:?}");

        let mut copied = 0;
        for (old, new) in layout.partitions.iter().zip(&next.partitions) {
            copied += old.bytes * new.replicas.iter().filter(|node| !old.replicas.contains(node)).count() as u64;
        }
        let least: u64 = stored[brokers as usize..].iter().sum();
        prop_assert!(copied <= least + least / 4, "{copied} bytes instead of {least}");
    }
}

#[test]
fn a_new_broker_leads_only_its_share_of_a_large_topic_among_empty_ones() {
    let mut topics = vec![(50, 0); 3];
    topics.push((6, 300_000));
    topics.extend([(3, 1_000); 12]);
    assert_topics_are_even(&balanced(&bootstrapped(&[Role::Available; 4], &topics)));
}

#[test]
fn equal_counts_of_unequal_partitions_are_swapped() {
    let next = balanced(&striped(2, 1, &[vec![9 * MB, MB, 9 * MB, MB]]));
    assert_eq!(bytes(&next, 1), [10 * MB; 2]);
}

#[test]
fn the_leaders_of_large_partitions_spread_without_a_copy() {
    let layout = striped(2, 2, &[vec![9 * MB, MB, 9 * MB, MB]]);
    let planned = plan(&layout, Objective::Balance);
    assert!(planned.moves.iter().all(|planned| planned.added().next().is_none()));
    assert_eq!(bytes(&after(&layout, &planned), 1), [10 * MB; 2]);
}

#[test]
fn small_differences_move_nothing() {
    for sizes in [vec![11 * MB, 10 * MB, 11 * MB, 10 * MB], vec![900, 100, 900, 100]] {
        assert_eq!(plan(&striped(2, 1, &[sizes]), Objective::Balance).moves, []);
    }
}

#[test]
fn a_removal_leaves_the_other_brokers_even() {
    let mut layout = striped(5, 2, &[vec![MB; 20]]);
    layout.hosts.insert(NodeId(5), host(Role::Leaving));
    let next = after(&layout, &plan(&layout, Objective::Evacuate));
    assert_eq!(counts(&next, 2, |_| true), [10, 10, 10, 10, 0]);
}
