//! Where replicas are placed.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::controller::DiskReport;

proptest! {
    #![proptest_config(norn_test_size::config(128))]
    #[test]
    fn replicas_are_spread_over_brokers_and_racks(
        racks in prop::collection::vec(0..4_usize, 1..8),
        topics in prop::collection::vec((1..12_i32, 1..4_i16), 1..6),
    ) {
        let mut cluster = Cluster::with(settings());
        for (index, rack) in racks.iter().enumerate() {
            let rack = Some(format!("rack {rack}"));
            let registration = Registration { rack, ..registration(index as i32, index as u128, &[]) };
            cluster.start(Request::RegisterBroker(registration));
        }
        let distinct_racks = racks.iter().collect::<BTreeSet<_>>().len();
        for (index, (partitions, factor)) in topics.into_iter().enumerate() {
            let replication_factor = factor.min(racks.len() as i16);
            let requested = CreatableTopic { partitions, replication_factor, ..plain(&format!("t{index}")) };
            // Equal images, equal assignments.
            let mut twin = Cluster::with(settings());
            twin.state = cluster.state.clone();
            twin.index = cluster.index;
            twin.elect();
            twin.create(requested.clone()).unwrap();
            cluster.create(requested).unwrap();
            prop_assert_eq!(&twin.state, &cluster.state);

            let topic = cluster.image().topic_by_name(&format!("t{index}")).unwrap();
            for (_, partition) in topic.partitions() {
                let replicas = &partition.replicas;
                let used: BTreeSet<_> = replicas.iter().map(|node| racks[node.0 as usize]).collect();
                let factor = replication_factor as usize;
                prop_assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), factor);
                prop_assert_eq!(used.len(), distinct_racks.min(factor), "racks before load");
            }
        }
    }

    #[test]
    fn without_racks_no_broker_has_much_more_than_another(
        brokers in 1..8_i32,
        common in 1..4_i16,
        together in any::<bool>(),
        topics in prop::collection::vec((1..12_i32, prop::option::weighted(0.2, 1..4_i16)), 1..8),
    ) {
        let mut cluster = Cluster::with_brokers(brokers);
        let even = topics.iter().all(|(_, factor)| factor.is_none());
        let requested: Vec<_> = topics.into_iter().enumerate().map(|(index, (partitions, factor))| {
            let replication_factor = factor.unwrap_or(common).min(brokers as i16);
            CreatableTopic { partitions, replication_factor, ..plain(&format!("t{index}")) }
        }).collect();
        if together {
            let _ = cluster.ask(create_all(requested));
        } else {
            for requested in requested {
                let _ = cluster.create(requested).unwrap();
            }
        }

        let mut replicas: BTreeMap<NodeId, usize> = (1..=brokers).map(|node| (NodeId(node), 0)).collect();
        let mut preferred = replicas.clone();
        for (_, partition) in cluster.image().topics().flat_map(|topic| topic.partitions()) {
            for node in &partition.replicas {
                *replicas.get_mut(node).unwrap() += 1;
            }
            *preferred.get_mut(&partition.replicas[0]).unwrap() += 1;
        }

        let spread = |counts: &BTreeMap<NodeId, usize>| {
            counts.values().max().unwrap() - counts.values().min().unwrap()
        };
        prop_assert!(spread(&preferred) <= 1, "leaders {:?}", preferred);
        prop_assert!(spread(&replicas) <= 4 || !even, "replicas {:?}", replicas);
    }

    #[test]
    fn the_brokers_that_are_up_share_the_leaders_of_each_topic(
        brokers in 2..7_i32,
        down in 0..6_i32,
        earlier in prop::collection::vec(1..3_i32, 1..30),
        (partitions, added, factor) in (1..20_i32, 1..20_i32, 1..7_i16),
    ) {
        let mut cluster = Cluster::with_brokers(brokers);
        let earlier: Vec<&[i32]> = earlier.iter().map(std::slice::from_ref).collect();
        cluster.assign("earlier", 1, &earlier).unwrap();
        let up = (brokers - down).max(1);
        for node in up + 1..=brokers {
            cluster.fence(node);
        }

        let replication_factor = factor.min(brokers as i16);
        cluster.create(CreatableTopic { partitions, replication_factor, ..plain("t") }).unwrap();
        cluster.item(grow("t", partitions + added, None)).unwrap();
        let mut led: BTreeMap<NodeId, usize> = (1..=up).map(|node| (NodeId(node), 0)).collect();
        for (_, partition) in cluster.image().topic_by_name("t").unwrap().partitions() {
            let replicas: BTreeSet<NodeId> = partition.replicas.iter().copied().collect();
            prop_assert_eq!(replicas.len(), replication_factor as usize);
            prop_assert_eq!(partition.leader, Some(partition.replicas[0]));
            prop_assert_eq!(partition.isr.len(), replicas.len().min(up as usize), "those that are up come first");
            *led.get_mut(&partition.replicas[0]).unwrap() += 1;
            let fewest = led.values().min().unwrap();
            let most = led.values().max().unwrap();
            prop_assert!(most - fewest <= 1, "leaders {:?}", led);
        }
    }
}

#[test]
fn the_partitions_of_a_broker_have_each_other_one_as_successor_equally_often() {
    for (brokers, replication_factor) in (3..8).flat_map(|brokers| [(brokers, 2), (brokers, 3)]) {
        let mut cluster = Cluster::with_brokers(brokers);
        let pairs = brokers * (brokers - 1);
        cluster.create(CreatableTopic { partitions: 2 * pairs, replication_factor, ..plain("t") }).unwrap();
        let mut counts: BTreeMap<&[NodeId], usize> = BTreeMap::new();
        for (_, partition) in cluster.image().topic_by_name("t").unwrap().partitions() {
            *counts.entry(&partition.replicas[..2]).or_default() += 1;
        }
        assert!(counts.values().all(|count| *count == 2), "{counts:?}");
    }
}

#[test]
fn brokers_in_equal_racks_get_equal_shares_of_each_topic_also_when_it_grows() {
    for racks in ["abbacc", "abcabc", "aabbcc", "aabb", "ababab", "abcde", "aaaaa", "aaabbbccc"] {
        let mut cluster = Cluster::with(settings());
        for (rack, node) in racks.chars().zip(0..) {
            let rack = Some(rack.to_string());
            cluster.start(Request::RegisterBroker(Registration {
                rack,
                ..registration(node, node as u128, &[])
            }));
        }
        for (rounds, replication_factor) in [(3, 3), (1, 3), (2, 2), (1, 2), (2, 3), (1, 4)] {
            let name = format!("t{rounds}-{replication_factor}");
            let partitions = rounds * racks.len() as i32;
            cluster.create(CreatableTopic { partitions, replication_factor, ..plain(&name) }).unwrap();
            cluster.item(grow(&name, 2 * partitions, None)).unwrap();
            let mut counts = vec![0; racks.len()];
            for (index, partition) in cluster.image().topic_by_name(&name).unwrap().partitions() {
                for node in &partition.replicas {
                    counts[node.0 as usize] += 1;
                }
                let is_even = counts.iter().all(|count| *count == counts[0]);
                assert!(is_even || (index.0 + 1) % partitions != 0, "{racks}, {name}: {counts:?}");
            }
        }
    }
}

#[test]
fn a_new_broker_gets_only_its_share_of_a_new_topic() {
    let mut cluster = Cluster::with_brokers(5);
    cluster.create(CreatableTopic { partitions: 500, replication_factor: 3, ..plain("earlier") }).unwrap();
    cluster.start(register(6, 6));
    cluster.create(CreatableTopic { partitions: 60, replication_factor: 3, ..plain("busy") }).unwrap();
    let share = cluster.image().replicas_on(NodeId(6));
    assert!(share.preferred == 10 && (28..=32).contains(&share.all), "{share:?}");
}

#[test]
fn a_rack_that_is_down_gets_replicas_while_half_of_them_are_on_running_brokers() {
    // Capital letters are the racks of brokers that are down.
    for (racks, replication_factor, expected) in [
        ("aaB", 1, "a"),
        ("aaB", 2, "aB"),
        ("aabC", 2, "ab"),
        ("aabC", 3, "abC"),
        ("aaaB", 4, "aaaB"),
        ("aaBB", 3, "aaB"),
        ("aaA", 2, "aa"),
    ] {
        let mut cluster = Cluster::with(settings());
        for (letter, node) in racks.chars().zip(0..) {
            let rack = Some(letter.to_ascii_lowercase().to_string());
            cluster.start(Request::RegisterBroker(Registration {
                rack,
                ..registration(node, node as u128, &[])
            }));
            if letter.is_ascii_uppercase() {
                cluster.fence(node);
            }
        }
        cluster.create(CreatableTopic { partitions: 6, replication_factor, ..plain("t") }).unwrap();
        for (_, partition) in cluster.image().topic_by_name("t").unwrap().partitions() {
            let mut letters: Vec<u8> =
                partition.replicas.iter().map(|node| racks.as_bytes()[node.0 as usize]).collect();
            letters.sort_by_key(u8::to_ascii_lowercase);
            assert_eq!(letters, expected.as_bytes(), "{racks}: {partition:?}");
        }
    }
}

#[test]
fn two_racks_that_are_down_leave_two_of_three_replicas_in_sync() {
    let mut cluster = Cluster::with(settings());
    for (letter, node) in "aabc".chars().zip(1..) {
        let rack = Some(letter.to_string());
        cluster
            .start(Request::RegisterBroker(Registration { rack, ..registration(node, node as u128, &[]) }));
    }
    cluster.fence(3);
    cluster.fence(4);
    cluster.create(CreatableTopic { partitions: 6, replication_factor: 3, ..plain("t") }).unwrap();
    assert_eq!([1, 2, 3, 4].map(|node| cluster.image().replicas_on(NodeId(node)).all), [6, 6, 3, 3]);
}

#[test]
fn a_topic_needs_one_broker_that_is_up() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.fence(1);
    assert_eq!(
        cluster.create(plain("t")).unwrap_err(),
        failed(ControllerError::NoActiveBroker { factor: 1 })
    );
}

#[test]
fn a_full_broker_gets_only_the_replicas_that_no_other_can_take() {
    let mut cluster = Cluster::at_level(FeatureLevel::HIGHEST);
    for node in 1..=2 {
        cluster.start(register(node, node as u128));
    }
    let report = |node: i32, is_full| {
        let broker_epoch = BrokerEpoch(node.into());
        Request::ReportDisks(DiskReport { node: NodeId(node), broker_epoch, is_full })
    };
    let place = |cluster: &mut Cluster, topic: u128, replication_factor| {
        let name = format!("t{topic}");
        cluster
            .create(CreatableTopic { partitions: 2, replication_factor, id: id(topic), ..plain(&name) })
            .unwrap();
        [0, 1].map(|index| cluster.partition(topic, index).replicas)
    };

    cluster.ask(report(1, true));
    assert_eq!(place(&mut cluster, 1, 1), [nodes(&[2]), nodes(&[2])]);
    assert_eq!(place(&mut cluster, 2, 2), [nodes(&[2, 1]), nodes(&[2, 1])]);
    cluster.ask(report(2, true));
    assert_eq!(place(&mut cluster, 3, 1), [nodes(&[1]), nodes(&[2])], "all brokers are full");
    cluster.ask(report(1, false));
    assert_eq!(place(&mut cluster, 4, 1), [nodes(&[1]), nodes(&[1])]);

    cluster.start(register(2, 22));
    cluster.ask(report(2, true));
    assert!(place(&mut cluster, 5, 1).contains(&nodes(&[2])), "the report is of an earlier registration");
}
