//! Reads and changes the replicas of partitions, for the commands that move replicas or elect leaders.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, DescribeTopicPartitionsRequest,
    ListPartitionReassignmentsRequest,
};
use norn_core::acl::Operation;
use norn_protocol::ErrorCode;
use norn_protocol::client::topic_name;

use crate::client::{Client, ClientError, Grant, Partition, by_topic};

/// The timeout of a change, which is below the time that the client waits for a response.
pub const CHANGE_TIMEOUT_MS: i32 = 20_000;
/// The number of partitions that one request changes, so that each request finishes within its timeout.
pub const PARTITIONS_PER_REQUEST: usize = 1000;
/// The maximum number of partitions that a message names.
const NAMED_MAX: usize = 5;

/// The replicas of one partition, as node ids.
#[derive(Clone, Debug, Default)]
pub struct Replicas {
    pub leader: Option<i32>,
    /// All replicas in order of preference. During a move, the target comes first.
    pub nodes: Vec<i32>,
    pub isr: Vec<i32>,
    /// The eligible leader replicas (KIP-966).
    pub elr: Vec<i32>,
    pub offline: Vec<i32>,
    pub moving: Option<Move>,
}

/// A reassignment in progress.
#[derive(Clone, Debug, Default)]
pub struct Move {
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

pub type Assignments = BTreeMap<Partition, Replicas>;

impl Replicas {
    /// Returns the replicas after the move in progress.
    pub fn target(&self) -> Vec<i32> {
        self.without(self.moving.as_ref().map_or(&[][..], |moving| &moving.removing[..]))
    }

    /// Returns the replicas before the move in progress.
    pub fn original(&self) -> Vec<i32> {
        self.without(self.moving.as_ref().map_or(&[][..], |moving| &moving.adding[..]))
    }

    fn without(&self, others: &[i32]) -> Vec<i32> {
        self.nodes.iter().copied().filter(|node| !others.contains(node)).collect()
    }
}

/// Reads the partitions with these indexes, or all partitions, of these topics, or of all topics. Fails if one does not exist.
pub async fn read(
    client: &mut Client,
    topics: &[String],
    indexes: &[i32],
) -> Result<Assignments, ClientError> {
    let earlier_moves = moves(client).await?;
    let mut assignments = describe(client, topics).await?;
    for topic in topics {
        let is_missing = |index: &&i32| !assignments.contains_key(&(topic.clone(), **index));
        if let Some(index) = indexes.iter().find(is_missing) {
            let what = format!("partition {topic}-{index}");
            return Err(ClientError::Rejected {
                what,
                code: ErrorCode::UnknownTopicOrPartition,
                message: None,
            });
        }
    }

    let indexes: BTreeSet<i32> = indexes.iter().copied().collect();
    assignments.retain(|(_, index), _| indexes.is_empty() || indexes.contains(index));
    for (partition, moving) in moves(client).await? {
        if let Some(replicas) = assignments.get_mut(&partition) {
            replicas.moving = Some(moving);
        }
    }

    // A move that has ended between the requests may have been described with the replicas that it has removed since.
    let mut ended = earlier_moves.into_keys();
    if ended.any(|partition| assignments.get(&partition).is_some_and(|replicas| replicas.moving.is_none())) {
        for (partition, fresh) in describe(client, topics).await? {
            if let Some(replicas) =
                assignments.get_mut(&partition).filter(|replicas| replicas.moving.is_none())
            {
                *replicas = fresh;
            }
        }
    }
    Ok(assignments)
}

/// Like [`read`], but without the moves, which need a permission on the cluster. Uses DescribeTopicPartitions, because Metadata lacks
/// the eligible leader replicas, and may be stale.
pub async fn describe(client: &mut Client, topics: &[String]) -> Result<Assignments, ClientError> {
    let topics = topics.iter().map(|name| TopicRequest::default().with_name(topic_name(name)));
    let mut request = DescribeTopicPartitionsRequest::default().with_topics(topics.collect());
    let mut assignments = Assignments::new();
    loop {
        let response = client.call(&request).await?;
        for topic in response.topics {
            let name = topic.name.map(|name| name.0.to_string()).unwrap_or_default();
            Grant::topic(Operation::Describe, &name).check(
                || format!("topic {name}"),
                topic.error_code,
                None,
            )?;
            for partition in topic.partitions {
                let replicas = Replicas {
                    leader: Some(partition.leader_id.0).filter(|leader| *leader >= 0),
                    nodes: ids(&partition.replica_nodes),
                    isr: ids(&partition.isr_nodes),
                    elr: ids(&partition.eligible_leader_replicas.unwrap_or_default()),
                    offline: ids(&partition.offline_replicas),
                    moving: None,
                };
                assignments.insert((name.clone(), partition.partition_index), replicas);
            }
        }

        let Some(next) = response.next_cursor else { return Ok(assignments) };
        let cursor = Cursor::default().with_topic_name(next.topic_name);
        request.cursor = Some(cursor.with_partition_index(next.partition_index));
    }
}

/// Returns all reassignments in progress.
pub async fn moves(client: &mut Client) -> Result<BTreeMap<Partition, Move>, ClientError> {
    let response = client.call(&ListPartitionReassignmentsRequest::default().with_topics(None)).await?;
    let what = || "could not list the moves in progress".to_owned();
    Grant::cluster(Operation::Describe).check(
        what,
        response.error_code,
        response.error_message.as_deref(),
    )?;

    let mut moves = BTreeMap::new();
    for topic in response.topics {
        for partition in topic.partitions {
            let moving =
                Move { adding: ids(&partition.adding_replicas), removing: ids(&partition.removing_replicas) };
            moves.insert((topic.name.0.to_string(), partition.partition_index), moving);
        }
    }
    Ok(moves)
}

/// Starts moving each partition to its target. `None` cancels the partition's move, if it still has one.
pub async fn reassign(
    client: &mut Client,
    targets: &[(&Partition, Option<&[i32]>)],
) -> Result<Rejections, ClientError> {
    let mut rejections = Rejections::default();
    for targets in targets.chunks(PARTITIONS_PER_REQUEST) {
        let partitions = targets.iter().map(|((topic, index), target)| {
            let replicas = target.map(|nodes| nodes.iter().copied().map(BrokerId).collect());
            (
                topic.as_str(),
                ReassignablePartition::default().with_partition_index(*index).with_replicas(replicas),
            )
        });
        let topics = by_topic(partitions).into_iter().map(|(name, partitions)| {
            ReassignableTopic::default().with_name(name).with_partitions(partitions)
        });
        let request = AlterPartitionReassignmentsRequest::default()
            .with_timeout_ms(CHANGE_TIMEOUT_MS)
            .with_topics(topics.collect());

        let response = client.call(&request).await?;
        let what = || "could not reassign the partitions".to_owned();
        Grant::cluster(Operation::Alter).check(
            what,
            response.error_code,
            response.error_message.as_deref(),
        )?;
        for topic in response.responses {
            for result in topic.partitions {
                if result.error_code != ErrorCode::NoReassignmentInProgress.code() {
                    let partition = (topic.name.0.to_string(), result.partition_index);
                    rejections.add(partition, result.error_code, result.error_message.as_deref());
                }
            }
        }
    }
    Ok(rejections)
}

/// The partitions for which a change has failed, by error code and message. Thousands of them may share one cause.
#[derive(Default)]
pub struct Rejections(BTreeMap<(i16, Option<String>), Vec<Partition>>);

impl Rejections {
    /// Adds a partition's result, unless it is a success.
    pub fn add(&mut self, partition: Partition, code: i16, message: Option<&str>) {
        if code != 0 {
            self.0.entry((code, message.map(str::to_owned))).or_default().push(partition);
        }
    }

    pub fn partitions(&self) -> BTreeSet<&Partition> {
        self.0.values().flatten().collect()
    }

    /// Returns one error for each cause. `what` precedes the names of the partitions.
    pub fn errors(&self, what: &str) -> Vec<ClientError> {
        let mut errors = Vec::new();
        for ((code, message), partitions) in &self.0 {
            let what = || format!("{what} {}", named(partitions));
            errors.extend(Grant::cluster(Operation::Alter).check(what, *code, message.as_deref()).err());
        }
        errors
    }
}

/// Names the first few partitions, and counts the others.
pub fn named<'a>(partitions: impl IntoIterator<Item = &'a Partition>) -> String {
    let mut partitions = partitions.into_iter();
    let first = partitions.by_ref().take(NAMED_MAX).map(|(topic, index)| format!("{topic}-{index}"));
    let names = first.collect::<Vec<_>>().join(", ");
    match partitions.count() {
        0 => names,
        unnamed => format!("{names} and {unnamed} more"),
    }
}

fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|broker| broker.0).collect()
}
