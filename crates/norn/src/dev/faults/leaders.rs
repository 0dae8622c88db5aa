//! Moves leaders as an operator does: by a new order of the replicas, and a preferred election. A coordinator moves with the leader
//! of its internal partition.

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, ElectLeadersRequest, ElectLeadersResponse, MetadataRequest,
    MetadataResponse,
};
use norn_env::clock;

use super::injection::Injection;
use super::{FaultError, HEALING_TIMEOUT, Kind, Spec};
use crate::client::ClientError;

const REQUEST_TIMEOUT_MS: i32 = 15_000;

pub async fn move_all(injection: &Injection) -> Result<(), FaultError> {
    let spec = &injection.fault.spec;
    let mut client = injection.nodes.client().await?;
    let metadata = client.metadata(&MetadataRequest::default().with_topics(None)).await?;
    let topics = reassignments(metadata, spec);
    let election = preferred_election(&topics);

    let reassignment =
        AlterPartitionReassignmentsRequest::default().with_timeout_ms(REQUEST_TIMEOUT_MS).with_topics(topics);
    let reassigned = client.call(&reassignment).await?;
    ClientError::check(|| "could not reorder the replicas".to_owned(), reassigned.error_code, None)?;
    let elected = client.call(&election).await?;
    ClientError::check(|| "could not elect leaders".to_owned(), elected.error_code, None)?;

    let effect = match count_elected(&elected) {
        0 => return Err(FaultError::NothingToMove),
        _ if spec.fault == Kind::MoveCoordinator => "the coordinators moved to other nodes".to_owned(),
        1 => "a partition got another leader".to_owned(),
        count => format!("{count} partitions got other leaders"),
    };
    injection.struck(effect);

    // A node that lags would name the former leaders, to clients and to the next move.
    Ok(injection.nodes.until_healthy(clock::now() + HEALING_TIMEOUT).await?)
}

fn reassignments(metadata: MetadataResponse, spec: &Spec) -> Vec<ReassignableTopic> {
    let moves_internal = spec.fault == Kind::MoveCoordinator;
    let mut topics = Vec::new();
    for topic in metadata.topics {
        let selected = topic.partitions.iter().filter(|partition| spec.covers(partition.leader_id.0));
        let partitions: Vec<_> = selected.filter_map(with_successor_first).collect();
        if topic.is_internal == moves_internal && !partitions.is_empty() {
            let name = topic.name.unwrap_or_default();
            topics.push(ReassignableTopic::default().with_name(name).with_partitions(partitions));
        }
    }
    topics
}

fn with_successor_first(partition: &MetadataResponsePartition) -> Option<ReassignablePartition> {
    let mut replicas = partition.replica_nodes.clone();
    let successor = replicas
        .iter()
        .position(|replica| *replica != partition.leader_id && partition.isr_nodes.contains(replica))?;
    replicas.rotate_left(successor);
    Some(
        ReassignablePartition::default()
            .with_partition_index(partition.partition_index)
            .with_replicas(Some(replicas)),
    )
}

fn preferred_election(topics: &[ReassignableTopic]) -> ElectLeadersRequest {
    let topics = topics.iter().map(|topic| {
        let indexes = topic.partitions.iter().map(|partition| partition.partition_index).collect();
        TopicPartitions::default().with_topic(topic.name.clone()).with_partitions(indexes)
    });
    ElectLeadersRequest::default()
        .with_timeout_ms(REQUEST_TIMEOUT_MS)
        .with_topic_partitions(Some(topics.collect()))
}

fn count_elected(response: &ElectLeadersResponse) -> usize {
    let results = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    results.filter(|result| result.error_code == 0).count()
}
