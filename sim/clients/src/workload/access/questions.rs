//! Requests that need one permission each, and how their responses show whether it was granted.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::ReplicaState;
use kafka_protocol::messages::*;
use uuid::Uuid;

use crate::check::{Content, Event, History, Operation, Resource, TopicPartition};
use crate::client::{
    ACKS_ALL, ANY_VERSION, BatchSpec, Cluster, Connection, FetchLimits, ProduceResult, encode_batch,
    group_id, produce_request,
};
use crate::workload::errors::*;
use crate::workload::requests::{self, TIMEOUT_MS, TOPIC};

pub const LIMITS: FetchLimits =
    FetchLimits { max_wait_ms: 0, min_bytes: 1, max_bytes: 2_000, partition_max_bytes: 300 };
/// The first version of Fetch that has the replica's id in a field of its own.
const REPLICA_STATE: i16 = 15;

/// A kind of request.
#[derive(Clone, Copy, Debug)]
pub enum Ask {
    Produce,
    /// A Fetch with this `replica_id`.
    Fetch(i32),
    Metadata,
    ListOffsets,
    DescribeConfigs,
    Heartbeat,
    DescribeGroups,
    ConsumerHeartbeat,
    DescribeConsumers,
    DescribeTransactions,
    ListReassignments,
}

impl Ask {
    pub const ALL: [Self; 15] = [
        Self::Produce,
        Self::Produce,
        Self::Fetch(-1),
        Self::Fetch(-2),
        Self::Fetch(1),
        Self::Fetch(2),
        Self::Metadata,
        Self::ListOffsets,
        Self::DescribeConfigs,
        Self::Heartbeat,
        Self::DescribeGroups,
        Self::ConsumerHeartbeat,
        Self::DescribeConsumers,
        Self::DescribeTransactions,
        Self::ListReassignments,
    ];

    pub fn needs(self) -> (Operation, Resource) {
        match self {
            Self::Produce => (Operation::Write, Resource::Topic),
            Self::Fetch(_) => (Operation::Read, Resource::Topic),
            Self::Metadata | Self::ListOffsets => (Operation::Describe, Resource::Topic),
            Self::DescribeConfigs => (Operation::DescribeConfigs, Resource::Topic),
            Self::Heartbeat | Self::ConsumerHeartbeat => (Operation::Read, Resource::Group),
            Self::DescribeGroups | Self::DescribeConsumers => (Operation::Describe, Resource::Group),
            Self::DescribeTransactions => (Operation::Describe, Resource::TransactionalId),
            Self::ListReassignments => (Operation::Describe, Resource::Cluster),
        }
    }

    /// Returns whether the request was authorized, or `None` if its error code does not show that.
    pub fn is_allowed(self, code: i16) -> Option<bool> {
        use ResponseError::*;
        let denied = match self.needs().1 {
            Resource::Topic => TOPIC_AUTHORIZATION_FAILED,
            Resource::Group => GROUP_AUTHORIZATION_FAILED,
            Resource::Cluster => CLUSTER_AUTHORIZATION_FAILED,
            Resource::TransactionalId => TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        };
        match ResponseError::try_from_code(code) {
            _ if code == denied => Some(false),
            // These errors reveal whether and where a resource exists, so only authorized clients get them.
            None
            | Some(UnknownTopicOrPartition | NotLeaderOrFollower | LeaderNotAvailable | OffsetOutOfRange)
            | Some(NotCoordinator | CoordinatorNotAvailable | CoordinatorLoadInProgress)
            | Some(UnknownMemberId | GroupIdNotFound | TransactionalIdNotFound) => Some(true),
            Some(_) => None,
        }
    }

    /// Sends the request for the resource with this name, and returns the error code. `id` is the topic id, or nil.
    pub async fn send(
        self,
        cluster: &mut Cluster,
        to: &Connection,
        name: &'static str,
        id: Uuid,
    ) -> Option<i16> {
        let group = group_id(name);
        match self {
            Self::Produce => produce(cluster, to, name, id).await,
            Self::Fetch(replica) => {
                let (response, _) =
                    cluster.call(to, 4, |version| fetch(version, name, id, replica)).await.ok()?;
                Some(response.responses.first()?.partitions.first()?.error_code)
            }
            Self::Metadata => cluster.error_of(to, 4, |_| requests::metadata(name)).await,
            Self::ListOffsets => {
                let tp = TopicPartition::new(&name.into(), 0);
                cluster.error_of(to, 1, |_| requests::list_offset(&tp, -1)).await
            }
            Self::DescribeConfigs => {
                cluster.error_of(to, 1, |_| requests::describe((TOPIC, name), "retention.ms")).await
            }
            Self::Heartbeat => {
                let request =
                    HeartbeatRequest::default().with_group_id(group).with_member_id("nobody".into());
                cluster.error_of(to, ANY_VERSION, |_| request).await
            }
            Self::DescribeGroups => {
                let request = DescribeGroupsRequest::default().with_groups(vec![group]);
                cluster.error_of(to, ANY_VERSION, |_| request).await
            }
            Self::ConsumerHeartbeat => {
                let request = ConsumerGroupHeartbeatRequest::default().with_group_id(group);
                let request = request.with_member_id("nobody".into()).with_member_epoch(1);
                cluster.error_of(to, ANY_VERSION, |_| request).await
            }
            Self::DescribeConsumers => {
                let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group]);
                cluster.error_of(to, ANY_VERSION, |_| request).await
            }
            Self::DescribeTransactions => {
                let ids = vec![TransactionalId(name.into())];
                let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
                cluster.error_of(to, ANY_VERSION, |_| request).await
            }
            Self::ListReassignments => {
                cluster.error_of(to, ANY_VERSION, |_| ListPartitionReassignmentsRequest::default()).await
            }
        }
    }
}

/// Produces one record. If the request is denied, the record must never be read.
async fn produce(cluster: &mut Cluster, to: &Connection, topic: &str, id: Uuid) -> Option<i16> {
    let first = unique_content(cluster.client(), cluster.history());
    let batch = encode_batch(&BatchSpec::single(first));
    let request = |version| produce_request(version, ACKS_ALL, TIMEOUT_MS, (topic, id), vec![(0, batch)]);
    let (response, span) = cluster.call(to, 3, request).await.ok()?;
    let error = ProduceResult::all(&response).first()?.error;
    if error == TOPIC_AUTHORIZATION_FAILED {
        let tp = TopicPartition::new(&topic.into(), 0);
        cluster.history().record(Event::Rejected { tp, first, count: 1, error, at: span.done });
    }
    Some(error)
}

/// Returns a record identity in a new stream, since the next record may overtake this one on another connection.
pub fn unique_content(client: u32, history: &History) -> Content {
    Content { client, stream: history.next_id() as u32, counter: 0 }
}

fn fetch(version: i16, topic: &str, topic_id: Uuid, replica: i32) -> FetchRequest {
    let request = requests::fetch(version, (topic, 0), topic_id, 0, LIMITS);
    match version {
        REPLICA_STATE.. => {
            request.with_replica_state(ReplicaState::default().with_replica_id(BrokerId(replica)))
        }
        _ => request.with_replica_id(BrokerId(replica)),
    }
}
