//! Describes the leader changes of a drain, and of its end. The drained broker hands its partitions over by itself.

use std::collections::BTreeSet;

use norn_protocol::types::{NodeId, PartitionId, PartitionIndex};

use super::api::{MoveStatus, NodesResponse};
use crate::health::Partitions;
use crate::metadata::{Image, Partition, Record, Topic};

/// Replaces the moves in `response` with the leader changes that a drain of the node still has to make.
pub fn preview_drain(response: &mut NodesResponse, image: &Image, node: NodeId) {
    let mut drained = image.node_changes().drained.clone();
    drained.insert(node);
    let image = with_drained(image, drained);

    response.moves.clear();
    let mut kept = Partitions::default();
    for topic in image.topics_by_name() {
        for (index, partition) in topic.partitions().filter(|(_, partition)| partition.leader == Some(node)) {
            match image.better_leaders(topic.id, partition).next() {
                Some(successor) => response.moves.push(leader_change(topic, index, partition, successor)),
                None => kept.add(format_args!("{}-{index}", topic.name)),
            }
        }
    }
    if kept.count > 0 {
        response
            .warnings
            .push(format!("node {node} keeps leading {kept}, since no other in-sync replica can take over"));
    }
}

/// Replaces the moves in `response` with the leader changes that follow the end of the node's drain.
pub fn preview_undrain(response: &mut NodesResponse, image: &Image, node: NodeId) {
    let mut drained = image.node_changes().drained.clone();
    drained.remove(&node);
    let image = with_drained(image, drained);

    response.moves.clear();
    for topic in image.topics_by_name() {
        for (index, partition) in topic.partitions() {
            if can_return(&image, topic, partition, node) {
                response.moves.push(leader_change(topic, index, partition, node));
            }
        }
    }
}

/// The partitions whose leadership can return to the node, because it is their preferred leader and in sync.
pub fn preferred_partitions(image: &Image, node: NodeId) -> Vec<PartitionId> {
    let mut partitions = vec![];
    for topic in image.topics() {
        let returning = topic.partitions().filter(|(_, partition)| can_return(image, topic, partition, node));
        partitions.extend(returning.map(|(index, _)| PartitionId::new(topic.id, index)));
    }
    partitions
}

fn can_return(image: &Image, topic: &Topic, partition: &Partition, node: NodeId) -> bool {
    partition.replicas.first() == Some(&node)
        && partition.isr.contains(&node)
        && partition
            .leader
            .is_some_and(|leader| leader != node && !image.is_worse_leader(topic.id, node, leader))
}

fn with_drained(image: &Image, drained: BTreeSet<NodeId>) -> Image {
    let mut changes = image.node_changes().clone();
    changes.drained = drained;
    let mut image = image.clone();
    image.apply_record(&Record::NodeChanges(changes)).expect("node changes apply to any image");
    image
}

fn leader_change(
    topic: &Topic,
    index: PartitionIndex,
    partition: &Partition,
    new_leader: NodeId,
) -> MoveStatus {
    MoveStatus {
        topic: topic.name.to_string(),
        partition: index,
        from: partition.replicas.clone(),
        to: partition.replicas.clone(),
        bytes_left: Some(0),
        leader: partition.leader,
        new_leader: Some(new_leader),
    }
}
