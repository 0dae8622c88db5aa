//! What holds of every image, and of every step from one to the next.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::metadata::{PartitionTotals, ReplicaCount};

/// Checks what holds of an image by itself.
pub fn check_image(image: &Image) {
    let mut counts: BTreeMap<NodeId, ReplicaCount> = BTreeMap::new();
    let mut directories: BTreeMap<Uuid, usize> = BTreeMap::new();
    for topic in image.topics() {
        assert_eq!(image.topic_by_name(&topic.name).map(|found| found.id), Some(topic.id));
        for (_, partition) in topic.partitions() {
            check_partition(image, partition);
            for id in &partition.directories {
                *directories.entry(*id).or_default() += 1;
            }
            for (place, node) in partition.replicas.iter().enumerate() {
                let count = counts.entry(*node).or_default();
                count.all += 1;
                count.preferred += usize::from(place == 0);
            }
        }
    }
    assert_eq!(image.topics_by_name().count(), image.topics().count());
    assert!(directories.iter().all(|(id, count)| image.replicas_in(*id) == *count));
    for node in image.brokers().map(|broker| broker.node) {
        assert_eq!(image.replicas_on(node), counts.get(&node).copied().unwrap_or_default());
    }
    check_totals(image);
}

/// Compares the totals that the image keeps with a count of all topics and partitions.
fn check_totals(image: &Image) {
    let partitions = || image.topics().flat_map(|topic| topic.partitions()).map(|(_, partition)| partition);
    let counted = PartitionTotals {
        all: partitions().count(),
        leaderless: partitions().filter(|p| p.leader.is_none()).count(),
        imbalanced: partitions().filter(|p| p.leader.is_some_and(|leader| leader != p.replicas[0])).count(),
    };
    assert_eq!(image.partition_totals(), counted);
    let moving = partitions().filter(|partition| partition.reassignment.is_some());
    assert!(image.reassignments().map(|(.., partition)| partition).eq(moving));
    assert_eq!(image.topic_count(), image.topics().count());
}

/// Checks that every leader is alive, as it is between requests: a fence and its elections may be several batches.
pub fn check_leaders(image: &Image) {
    let partitions = image.topics().flat_map(|topic| topic.partitions());
    let leaders: BTreeSet<NodeId> = partitions.filter_map(|(_, partition)| partition.leader).collect();
    assert!(leaders.into_iter().all(|leader| image.is_alive(leader)), "every leader is alive");
    for (_, partition) in image.topics().flat_map(|topic| topic.partitions()) {
        let Some(leader) = partition.leader else { continue };
        assert!(image.has_directory(partition, leader), "every leader has its data directory");
        // A leader that shuts down as the last member may gain followers before it ends.
        let may_stay = |node: NodeId| node == leader && image.serves(partition, node);
        let eligible =
            partition.isr.iter().all(|node| image.is_eligible(partition, *node) || may_stay(*node));
        assert!(
            eligible || partition.isr.len() == 1,
            "whoever is not eligible leaves the ISR, but for the last"
        );
    }
}

fn check_partition(image: &Image, partition: &Partition) {
    let replicas: BTreeSet<_> = partition.replicas.iter().copied().collect();
    assert!(partition.isr.is_subset(&replicas), "the ISR is a subset of the replicas");
    assert!(partition.elr.is_subset(&replicas) && replicas.len() == partition.replicas.len());
    assert!(partition.replicas.starts_with(partition.target()), "elections prefer the target");
    assert!(partition.original().iter().all(|node| replicas.contains(node)), "a cancellation needs no copy");
    assert!(!partition.isr.is_empty(), "the last member stays");
    assert_eq!(partition.directories.len(), partition.replicas.len());
    match partition.leader {
        Some(leader) => {
            assert!(partition.isr.contains(&leader), "the leader is in sync");
            assert!(image.broker(leader).is_some(), "the leader is registered");
        }
        None => {
            let could_lead = partition.isr.iter().any(|node| image.is_eligible(partition, *node));
            assert!(!could_lead || partition.leader_epoch.0 > 0, "a new partition has a leader if it can");
        }
    }
}

/// Checks what holds of the step from one image to the next.
pub fn check_step(before: &Image, after: &Image) {
    for topic in after.topics() {
        for (index, partition) in topic.partitions() {
            if let Some(old) = before.topic(topic.id).and_then(|topic| topic.partition(index)) {
                check_change(before, old, after, partition);
                let min_isr =
                    before.min_insync_replicas_of(topic.id).min(after.min_insync_replicas_of(topic.id));
                check_move(old, partition, min_isr);
            }
        }
    }
    assert!(after.next_producer_id() >= before.next_producer_id());
    for broker in before.brokers() {
        assert!(after.broker(broker.node).is_some_and(|next| next.epoch >= broker.epoch));
    }
}

/// Checks which replicas a step may remove.
fn check_move(old: &Partition, new: &Partition, min_isr: usize) {
    let removed = || old.replicas.iter().filter(|node| !new.replicas.contains(node));
    if new.replicas != old.replicas {
        assert!(new.partition_epoch > old.partition_epoch, "other replicas raise the partition epoch");
    }
    assert!(
        removed().count() == 0 || new.leader_epoch > old.leader_epoch,
        "a removal raises the leader epoch"
    );
    if new.reassignment.is_some() {
        assert_eq!(new.original(), old.original());
        assert!(
            removed().all(|node| !old.is_electable(*node)),
            "only the end of a move removes a complete replica"
        );
        return;
    }

    let is_known = |node: &NodeId| old.original().contains(node) || new.isr.contains(node);
    assert!(new.replicas.iter().all(is_known), "an added replica is in sync at the end");
    if removed().any(|node| old.original().contains(node)) {
        assert!(
            new.leader.is_some() && new.isr.len() >= min_isr.min(new.replicas.len()),
            "{old:?} to {new:?}"
        );
    }
}

fn check_change(before: &Image, old: &Partition, after: &Image, partition: &Partition) {
    assert!(partition.leader_epoch >= old.leader_epoch, "epochs never fall");
    let moved = partition.directories != old.directories;
    if partition != old && !moved {
        assert!(partition.partition_epoch > old.partition_epoch, "a change raises the partition epoch");
    }
    if partition.leader != old.leader {
        assert!(partition.leader_epoch > old.leader_epoch, "a new leader leads in a new epoch");
    }
    let incarnation = |image: &Image| partition.leader.and_then(|node| image.broker(node)).map(|b| b.epoch);
    if partition.leader == old.leader && incarnation(before) != incarnation(after) {
        assert!(partition.leader_epoch > old.leader_epoch, "a new incarnation leads in a new epoch");
    }
}
