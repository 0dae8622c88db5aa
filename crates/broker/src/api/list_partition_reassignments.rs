//! ListPartitionReassignments (key 46, KIP-455): lists the ongoing reassignments. As in Kafka, unknown topics and partitions are
//! not an error.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    BrokerId, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
    list_partition_reassignments_response::{OngoingPartitionReassignment, OngoingTopicReassignment},
};
use norn_core::metadata::Partition;
use norn_node::controller::Controller;
use norn_protocol::types::{NodeId, PartitionId, PartitionIndex};

use super::{Call, Yielder, common::request::strings::str_bytes};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: ListPartitionReassignmentsRequest,
    controller: &Controller,
) -> Reply {
    // Refresh the metadata, because a stale image would show a just-started reassignment as complete. The refresh is best effort:
    // tools that describe topics also send this request, and must work without a quorum.
    controller.refresh().await;
    let image = controller.image();
    let mut yielder = Yielder::default();
    let mut wanted = BTreeSet::new();
    for requested in request.topics.as_deref().unwrap_or_default() {
        yielder.tick().await;
        let Some(topic) = image.topic_by_name(requested.name.as_str()) else { continue };
        for index in &requested.partition_indexes {
            yielder.tick().await;
            let index = PartitionIndex(*index);
            if topic.partition(index).is_some() {
                wanted.insert(PartitionId::new(topic.id, index));
            }
        }
    }

    let mut by_topic: BTreeMap<&str, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for (topic, index, partition) in image.reassignments() {
        yielder.tick().await;
        if request.topics.is_none() || wanted.contains(&PartitionId::new(topic.id, index)) {
            by_topic.entry(&topic.name).or_default().push(ongoing(index, partition));
        }
    }

    let topics = by_topic.into_iter().map(|(name, partitions)| {
        OngoingTopicReassignment::default().with_name(TopicName(str_bytes(name))).with_partitions(partitions)
    });
    let response = ListPartitionReassignmentsResponse::default().with_error_message(None);
    call.ready(&response.with_topics(topics.collect()))
}

fn ongoing(index: PartitionIndex, partition: &Partition) -> OngoingPartitionReassignment {
    let id = |node: NodeId| BrokerId(node.0);
    OngoingPartitionReassignment::default()
        .with_partition_index(index.0)
        .with_replicas(partition.replicas.iter().copied().map(id).collect())
        .with_adding_replicas(partition.adding().map(id).collect())
        .with_removing_replicas(partition.removing().map(id).collect())
}
