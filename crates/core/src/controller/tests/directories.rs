//! How replicas and leaders are spread over the data directories of a broker.

use super::*;
use crate::metadata::ReplicaCount;

/// Broker `n` has the directories `10 n`, `10 n + 1`, and so on.
fn directories_of(node: i32, count: u128) -> Vec<u128> {
    (0..count).map(|index| 10 * node as u128 + index).collect()
}

fn with_directories(count: u128) -> Cluster {
    let mut cluster = Cluster::with(settings());
    for node in 1..=3 {
        cluster.start(Request::RegisterBroker(registration(
            node,
            node as u128,
            &directories_of(node, count),
        )));
    }
    cluster.ask(form(FeatureLevel::LOWEST_SERVED));
    cluster
}

fn create(cluster: &mut Cluster, name: &str, partitions: i32) {
    cluster.create(CreatableTopic { partitions, replication_factor: 3, ..plain(name) }).unwrap();
}

/// The load of each directory of a broker.
fn loads(cluster: &Cluster, node: i32) -> Vec<ReplicaCount> {
    let image = cluster.image();
    let broker = image.broker(NodeId(node)).unwrap();
    broker.directories.iter().map(|directory| image.load_of_directory(*directory)).collect()
}

fn difference(loads: &[ReplicaCount], count: fn(&ReplicaCount) -> usize) -> usize {
    loads.iter().map(count).max().unwrap() - loads.iter().map(count).min().unwrap()
}

#[test]
fn leaders_and_replicas_are_spread_whatever_the_size_of_the_topics() {
    for directories in [2, 3, 4, 6] {
        for partitions in [1, 2, 3, 6, 36] {
            let mut cluster = with_directories(directories);
            for topic in 0..36 / partitions {
                create(&mut cluster, &format!("t{topic}"), partitions);
            }
            for node in 1..=3 {
                let loads = loads(&cluster, node);
                assert_eq!(difference(&loads, |load| load.preferred), 0, "{partitions}: {loads:?}");
                assert!(difference(&loads, |load| load.all) <= 2, "{partitions}: {loads:?}");
            }
        }
    }
}

#[test]
fn an_added_directory_gets_its_share_of_the_next_topic_and_of_its_growth() {
    let mut cluster = with_directories(2);
    create(&mut cluster, "old", 36);
    cluster.start(Request::RegisterBroker(registration(1, 9, &directories_of(1, 3))));
    create(&mut cluster, "new", 9);
    assert_eq!(loads(&cluster, 1)[2], ReplicaCount { all: 3, preferred: 1 });

    for total in 10..=18 {
        cluster.item(grow("new", total, None)).unwrap();
    }
    assert_eq!(loads(&cluster, 1)[2].preferred, 2);
    assert!(loads(&cluster, 1)[2].all <= 7);
}

#[test]
fn leaders_that_arrive_by_moves_are_spread() {
    for moves_at_once in [1, 9] {
        let mut cluster = with_directories(3);
        let present: &[i32] = &[2];
        cluster.assign("t", 1, &[present; 9]).unwrap();
        let move_of = |index: i32| {
            let target = if index % 3 == 0 { nodes(&[1, 2]) } else { nodes(&[2, 1]) };
            PartitionMove { topic: id(1), partition: PartitionIndex(index), target: Some(target) }
        };
        let moves: Vec<_> = (0..9).map(move_of).collect();
        for moves in moves.chunks(moves_at_once) {
            cluster.item(Request::Reassign { moves: moves.to_vec(), may_change_factor: true }).unwrap();
        }
        assert_eq!(loads(&cluster, 1), [ReplicaCount { all: 3, preferred: 1 }; 3]);
    }
}
