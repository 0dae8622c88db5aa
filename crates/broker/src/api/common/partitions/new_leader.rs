//! Adds the new leader to Produce and Fetch errors, so that a client does not need a Metadata request (KIP-951).

use norn_core::metadata::Endpoint;
use norn_node::controller::Controller;
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, PartitionIndex, TopicId},
};

use crate::api::Replicas;

/// The leader that this broker knows of, if the error says that the partition is led elsewhere. `name` is missing in
/// versions with topic ids.
pub(in crate::api) fn new_leader(
    replicas: &Replicas,
    error: ErrorCode,
    name: Option<&str>,
    id: TopicId,
    index: PartitionIndex,
) -> Option<(NodeId, LeaderEpoch)> {
    if !matches!(error, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch) {
        return None;
    }
    let image = replicas.shared_status.for_clients(replicas.controller.image());
    let topic = match name {
        Some(name) => image.topic_by_name(name),
        None => image.topic(id),
    };
    let partition = topic?.partition(index)?;
    Some((partition.leader?, partition.leader_epoch))
}

/// The address at which clients of the listener reach a broker, and its rack.
pub(in crate::api) fn client_endpoint(
    controller: &Controller,
    listener: &str,
    node: NodeId,
) -> Option<(Endpoint, Option<String>)> {
    let image = controller.image();
    let broker = image.broker(node)?;
    Some((broker.endpoints.get(listener)?.clone(), broker.rack.clone()))
}
