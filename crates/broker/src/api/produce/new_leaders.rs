//! Adds the new leaders to a Produce response, so that the client need not ask for metadata (KIP-951).

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    BrokerId, ProduceResponse,
    produce_response::{LeaderIdAndEpoch, NodeEndpoint},
};
use norn_protocol::{
    ErrorCode,
    types::{PartitionIndex, TopicId},
};

use crate::api::{
    Replicas,
    common::{
        partitions::new_leader::{client_endpoint, new_leader},
        request::strings::str_bytes,
    },
};

/// The first version of Produce with new leaders.
pub(super) const SINCE: i16 = 10;

pub(super) fn add(mut response: ProduceResponse, replicas: &Replicas, listener: &str) -> ProduceResponse {
    let mut leaders = BTreeSet::new();
    for topic in &mut response.responses {
        let name = Some(topic.name.as_str()).filter(|name| !name.is_empty());
        for partition in &mut topic.partition_responses {
            let Some(error) = ErrorCode::try_from_code(partition.error_code) else { continue };
            let id = TopicId(topic.topic_id);
            let Some((node, epoch)) = new_leader(replicas, error, name, id, PartitionIndex(partition.index))
            else {
                continue;
            };
            leaders.insert(node);
            partition.current_leader =
                LeaderIdAndEpoch::default().with_leader_id(BrokerId(node.0)).with_leader_epoch(epoch.0);
        }
    }
    let endpoint = |node| {
        let (endpoint, rack) = client_endpoint(&replicas.controller, listener, node)?;
        let address = NodeEndpoint::default().with_node_id(BrokerId(node.0)).with_port(endpoint.port.into());
        Some(address.with_host(str_bytes(&endpoint.host)).with_rack(rack.as_deref().map(str_bytes)))
    };
    response.node_endpoints = leaders.into_iter().filter_map(endpoint).collect();
    response
}
