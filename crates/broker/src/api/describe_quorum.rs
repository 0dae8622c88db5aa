//! DescribeQuorum (key 55, KIP-595): the published state of the metadata quorum. The offset of a record is the Raft index of
//! its entry.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    BrokerId, DescribeQuorumRequest, DescribeQuorumResponse, TopicName,
    describe_quorum_response::{Listener, Node, PartitionData, ReplicaState, TopicData},
};
use norn_config::Config;
use norn_env::clock;
use norn_node::controller::Controller;
use norn_partition::data_dirs::DataDirs;
use norn_protocol::ErrorCode;
use norn_quorum::Member;
use uuid::Uuid;

use super::{Call, common::request::strings::str_bytes};
use crate::server::Reply;

/// Kafka's name for the metadata log, and its only partition.
const METADATA_TOPIC: &str = "__cluster_metadata";
const METADATA_PARTITION: i32 = 0;

/// From this version on, responses contain directory ids and nodes (KIP-853).
const IDS_SINCE: i16 = 2;

pub(super) async fn handle(
    call: Call,
    request: DescribeQuorumRequest,
    controller: &Controller,
    data_dirs: &Arc<DataDirs>,
    config: &Config,
) -> Reply {
    let requested = match request.topics.as_slice() {
        [topic] => match topic.partitions.as_slice() {
            [partition] => Some((topic.topic_name.as_str(), partition.partition_index)),
            _ => None,
        },
        _ => None,
    };
    if requested != Some((METADATA_TOPIC, METADATA_PARTITION)) {
        return call.ready(&unknown_partitions(&request));
    }

    let responder = call.responder();
    let controller = controller.clone();
    let data_dirs = data_dirs.clone();
    let listener = config.quorum.as_ref().map(|quorum| quorum.listener.name.clone()).unwrap_or_default();
    Reply::Pending(Box::pin(async move {
        let ends = controller.metadata_log_ends().await;
        let partition = metadata_partition(&controller, &data_dirs, &ends, responder.version);
        let has_nodes = responder.version >= IDS_SINCE && partition.error_code == 0;
        let nodes = if has_nodes { nodes(&controller, &listener) } else { vec![] };
        let topic = TopicData::default()
            .with_topic_name(TopicName(str_bytes(METADATA_TOPIC)))
            .with_partitions(vec![partition.with_partition_index(METADATA_PARTITION)]);
        let response = DescribeQuorumResponse::default().with_error_message(None).with_topics(vec![topic]);
        responder.respond(&response.with_nodes(nodes))
    }))
}

/// An error for each partition in the request.
fn unknown_partitions(request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            PartitionData::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(ErrorCode::UnknownTopicOrPartition.code())
                .with_error_message(None)
        });
        TopicData::default().with_topic_name(topic.topic_name.clone()).with_partitions(partitions.collect())
    });
    DescribeQuorumResponse::default().with_error_message(None).with_topics(topics.collect())
}

/// Describes the metadata partition. `ends` holds the last log index of the other members, by node and data directory.
fn metadata_partition(
    controller: &Controller,
    data_dirs: &DataDirs,
    ends: &BTreeMap<(u64, Uuid), u64>,
    version: i16,
) -> PartitionData {
    let this_node = controller.node().0;
    let own_directory = data_dirs.metadata_id();
    let quorum = controller.quorum();
    let Some(leader) = quorum.leader else {
        let error = ErrorCode::NotLeaderOrFollower.code();
        return PartitionData::default().with_error_code(error).with_error_message(None);
    };
    let has_ids = version >= IDS_SINCE;
    let now = clock::wall_ms();
    let replica = |member: &Member| {
        let directory = if has_ids { member.directory } else { Uuid::nil() };
        let is_own = id(member.node).0 == this_node && Some(member.directory) == own_directory;
        let last =
            if is_own { Some(quorum.last) } else { ends.get(&(member.node, member.directory)).copied() };
        // Kafka's leader reports the time of the last fetch. Norn has just queried each member, so it reports the current time.
        let at = |holds: bool| if holds { now } else { -1 };
        ReplicaState::default()
            .with_replica_id(id(member.node))
            .with_replica_directory_id(directory)
            .with_log_end_offset(last.map_or(-1, end_offset))
            .with_last_fetch_timestamp(at(last.is_some()))
            .with_last_caught_up_timestamp(at(last >= Some(quorum.commit)))
    };
    let members = controller.members();
    let (voters, observers): (Vec<u64>, Vec<u64>) =
        members.raft_ids().partition(|raft_id| members.is_voter(*raft_id));
    let replicas =
        |raft_ids: &[u64]| raft_ids.iter().filter_map(|id| members.get(*id)).map(replica).collect();
    PartitionData::default()
        .with_error_message(None)
        .with_leader_id(id(leader))
        .with_leader_epoch(i32::try_from(quorum.term).unwrap_or(i32::MAX))
        .with_high_watermark(end_offset(quorum.commit))
        .with_current_voters(replicas(&voters))
        .with_observers(replicas(&observers))
}

/// The nodes of voters and observers, with their ports for other nodes. `listener` is this node's name for that port.
fn nodes(controller: &Controller, listener: &str) -> Vec<Node> {
    let members = controller.members();
    let nodes: BTreeSet<u64> = members.raft_ids().filter_map(|raft_id| members.node_id(raft_id)).collect();
    let node = |node: u64| {
        let listener = controller.peer_endpoint(node).map(|at| {
            Listener::default()
                .with_name(str_bytes(listener))
                .with_host(str_bytes(&at.host))
                .with_port(at.port)
        });
        Node::default().with_node_id(id(node)).with_listeners(listener.into_iter().collect())
    };
    nodes.into_iter().map(node).collect()
}

fn id(node: u64) -> BrokerId {
    BrokerId(i32::try_from(node).unwrap_or(-1))
}

/// The offset after the entry at `index`.
fn end_offset(index: u64) -> i64 {
    i64::try_from(index).map_or(i64::MAX, |index| index.saturating_add(1))
}
