//! The controller's interface: the events and requests that it takes, and the actions and responses that it gives.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use norn_protocol::ErrorCode;
use norn_protocol::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId, PartitionIndex, ProducerId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::configs::ResourceEdits;
use super::elections::Election;
use super::error::ControllerError;
use super::levels::Upgrade;
use super::mirrors::MirrorRequest;
use super::nodes::NodeRequest;
use super::reassignment::PartitionMove;
use super::tiers::TierRequest;
use super::topics::{CreatableTopic, PartitionsToCreate};
use super::users::UserRequest;
use crate::acl::{Acl, Authorization};
use crate::metadata::{
    Endpoint, FeatureRange, FlushMode, PartitionEpoch, RequestId, RetentionDefaults, State, Tier,
};
use crate::quota::{Payer, QuotaChange};

/// The maximum number of topics or resources in one request, since the request's result is stored in a single record.
pub const ITEMS_MAX: usize = 10_000;

/// An input of the controller.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "an event is handled at once")]
pub enum Event {
    /// This node leads the quorum in `term`, and `state` holds all that was committed before.
    Elected { term: u64, state: State },
    /// This node is no longer the Raft leader, or one of its proposals in this term was dropped.
    Deposed,
    /// A request arrived.
    Requested(IncomingRequest),
    /// The batch of this number is committed, and applied on this node.
    Committed { batch: u64 },
    /// At least [`SESSION_TICK`](super::SESSION_TICK) has passed. A late tick still counts as a single tick.
    Tick,
    /// A network event occurred for the broker that is registered in this epoch.
    Session { node: NodeId, broker_epoch: BrokerEpoch, event: SessionEvent },
}

/// A network event that concerns a registered broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionEvent {
    /// The broker sent a request, or a message that replicates the metadata log.
    Heard,
    /// The broker sent some other frame, such as a ping.
    Runs,
    /// The broker's stream to this controller has ended.
    StreamEnded,
    /// [`Action::Dial`] was refused. A dial that ends in another way reports nothing: the address may be stale.
    DialRefused,
    /// [`Action::Dial`] was answered by the process with this incarnation.
    Hello { incarnation: Uuid },
    /// [`Action::Probe`] has finished: the registered incarnation answered, or the probe timed out.
    Probed { answered: bool },
}

/// An action for the controller's task to perform.
#[derive(Debug)]
pub enum Action {
    /// Propose a Raft entry, only in this term and after all entries of earlier actions.
    Propose { term: u64, batch: u64, entry: Bytes },
    /// Answer a request.
    Respond {
        correlation_id: CorrelationId,
        response: Response,
        /// Set if the request wrote nothing. A new ReadIndex must then confirm the leadership before the response is sent.
        confirm: bool,
    },
    /// Answer that this node is not the controller. If the request was proposed, whether it is executed is unknown; its
    /// sender may send it again under the same id.
    NotController { correlation_id: CorrelationId },
    /// Connect to a broker after a pause, and report the result: a refused connection, or a Hello.
    Dial { node: NodeId, broker_epoch: BrokerEpoch, pause: Duration },
    /// Ask a broker over its stream whether this incarnation is alive, and report whether it answers within [`PROBE_TIMEOUT`].
    Probe { node: NodeId, broker_epoch: BrokerEpoch, incarnation: Uuid },
}

impl Event {
    /// Whether the decision may take longer than a millisecond: the event names many items, or concerns all partitions.
    pub fn is_long(&self) -> bool {
        match self {
            Event::Requested(requested) => requested.request.is_long(),
            Event::Session { event, .. } => !matches!(event, SessionEvent::Heard),
            Event::Committed { .. } => false,
            Event::Elected { .. } | Event::Deposed | Event::Tick => true,
        }
    }
}

impl Request {
    fn is_long(&self) -> bool {
        let items = match self {
            Request::RegisterBroker(_)
            | Request::UnfenceBroker { .. }
            | Request::BeginShutdown { .. }
            | Request::ChangeNodes(_)
            | Request::ChangeMirrors(_)
            | Request::RestoreTopic { .. }
            | Request::RestoreDeleted { .. }
            | Request::SetDirectories { .. } => return true,
            Request::Charged { request, .. } => return request.is_long(),
            Request::AlterQuotas { changes, .. } => changes.len(),
            Request::CreateTopics { topics, .. } => {
                topics.iter().map(|topic| topic.partitions.max(1) as usize).sum()
            }
            Request::CreatePartitions { topics, .. } => {
                topics.iter().map(|topic| topic.total.max(1) as usize).sum()
            }
            Request::ChangeUsers(request) => request.items(),
            Request::Tier(TierRequest::Yield(_) | TierRequest::RegisterStore { .. }) => return true,
            Request::Tier(request) => request.items(),
            Request::DeleteTopics { ids } => ids.len(),
            Request::AlterConfigs { resources, .. } => {
                if resources.iter().all(ResourceEdits::is_of_topic) {
                    resources.len()
                } else {
                    return true;
                }
            }
            Request::AssignDirectories { replicas, .. } => replicas.len(),
            Request::ElectLeaders { partitions, .. } => partitions.len(),
            Request::Reassign { moves, .. } => moves.len(),
            Request::AlterPartitions { changes } => changes.len(),
            Request::CreateAcls { acls } | Request::DeleteAcls { acls } => acls.len(),
            Request::FormCluster { .. }
            | Request::Upgrade(_)
            | Request::CompleteRegistration { .. }
            | Request::AllocateProducerIds { .. }
            | Request::AlterPartition { .. }
            | Request::ResignLeadership { .. }
            | Request::ReplicaOnline { .. }
            | Request::ReplicaLost { .. }
            | Request::ReportDisks(_)
            | Request::Barrier => 1,
        };
        items > ITEMS_AT_ONCE
    }
}

/// The timeout for a broker to answer a probe, when another process tries to register with its node id.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// A number of topics or partitions that the controller handles in well below a millisecond.
const ITEMS_AT_ONCE: usize = 32;

/// A correlation id that identifies a request until it is answered. The caller chooses the number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CorrelationId(pub u64);

/// An incoming request, with its correlation id and its sender's header.
#[derive(Clone, Debug)]
pub struct IncomingRequest {
    pub correlation_id: CorrelationId,
    /// Identifies retries; `None` for requests that are harmless to repeat, such as a registration.
    pub header: Option<RequestHeader>,
    pub request: Request,
}

/// Identifies a request across retries, and acknowledges the responses that its sender has received.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RequestHeader {
    pub id: RequestId,
    /// The sender has the outcomes of all its requests with lower counters.
    pub lowest_unanswered: u64,
    /// Whether an earlier copy of the request may still be on its way.
    #[serde(default)]
    pub is_retry: bool,
}

/// Whether all data directories of a broker are short of space. The controller keeps the report in the broker's session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskReport {
    pub node: NodeId,
    pub broker_epoch: BrokerEpoch,
    pub is_full: bool,
}

/// A requested change of the cluster's metadata.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Bootstraps the cluster. If the cluster already has an id, that id is kept.
    FormCluster {
        cluster_id: String,
        feature_level: u16,
    },
    /// UpdateFeatures (KIP-584).
    Upgrade(Upgrade),
    /// A broker process has started. From now on, it never leads a partition in a leader epoch of an earlier incarnation.
    RegisterBroker(Registration),
    /// A broker asks to be unfenced. It has first opened its listeners and applied its own registration, so that it does not lead
    /// in an epoch of its previous incarnation.
    UnfenceBroker {
        node: NodeId,
        broker_epoch: BrokerEpoch,
    },
    /// A broker is shutting down, and asks the controller to move its leaderships to other brokers.
    BeginShutdown {
        node: NodeId,
        broker_epoch: BrokerEpoch,
        /// The broker serves no clients any more, and is to be fenced. This is a field, since a controller of Norn 0.2 ignores an
        /// unknown field but rejects an unknown request.
        #[serde(default)]
        fence: bool,
    },
    /// Sets the complete list of a broker's working data directories.
    SetDirectories {
        node: NodeId,
        broker_epoch: BrokerEpoch,
        directories: Vec<Uuid>,
    },
    /// The codec of forwarded requests gives this one the encoding that Norn 0.6 expects.
    #[serde(skip)]
    ReportDisks(DiskReport),
    /// Adds the settings that a registration from before feature level 9 lacks.
    CompleteRegistration {
        node: NodeId,
        broker_epoch: BrokerEpoch,
        authorization: Box<Authorization>,
        retention: Box<RetentionDefaults>,
    },
    /// Replicas of a broker are in other data directories than they were assigned to.
    AssignDirectories {
        node: NodeId,
        broker_epoch: BrokerEpoch,
        replicas: Vec<(TopicId, PartitionIndex, Uuid)>,
    },
    CreateTopics {
        topics: Vec<CreatableTopic>,
        validate_only: bool,
        /// Set for a client's request, which must not create an internal topic that can lose records. If unset, the creation is
        /// automatic, and mirrors take precedence.
        protect_internal: bool,
    },
    CreatePartitions {
        topics: Vec<PartitionsToCreate>,
        validate_only: bool,
    },
    DeleteTopics {
        ids: Vec<TopicId>,
    },
    /// One of the three requests above, from a client with a `controller_mutation_rate`.
    Charged {
        payer: Payer,
        /// Whether the client knows THROTTLING_QUOTA_EXCEEDED.
        is_strict: bool,
        request: Box<Request>,
    },
    /// AlterClientQuotas (KIP-546).
    AlterQuotas {
        changes: Vec<QuotaChange>,
        validate_only: bool,
    },
    /// IncrementalAlterConfigs and AlterConfigs.
    AlterConfigs {
        resources: Vec<ResourceEdits>,
        validate_only: bool,
    },
    /// New, changed or deleted credentials. The sender has derived their keys.
    ChangeUsers(UserRequest),
    /// A broker requests a block of producer ids to allocate.
    AllocateProducerIds {
        node: NodeId,
        broker_epoch: BrokerEpoch,
        count: i32,
    },
    /// A leader's change of its ISR (KIP-497), with the epoch of each member (KIP-903). A leader that a reassignment removes
    /// hands over by requesting an ISR without itself.
    AlterPartition {
        topic: TopicId,
        partition: PartitionIndex,
        leader_epoch: LeaderEpoch,
        partition_epoch: PartitionEpoch,
        isr: Vec<(NodeId, BrokerEpoch)>,
    },
    /// Several changes of ISRs, in one entry of the metadata log. Each succeeds or fails by itself.
    AlterPartitions {
        changes: Vec<IsrChange>,
    },
    /// A leader resigns because of its disk. Another in-sync replica becomes leader, if there is one.
    ResignLeadership {
        topic: TopicId,
        partition: PartitionIndex,
        node: NodeId,
        broker_epoch: BrokerEpoch,
        leader_epoch: LeaderEpoch,
        /// Whether the leader's log can no longer be written. A leader whose disk only hangs is better than none.
        is_offline: bool,
        /// The replicas that have all acknowledged records. Only these may be elected. Needs feature level 9.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        successors: Option<Vec<NodeId>>,
    },
    /// A replica's log that was offline is open again: it leads in a new epoch if the partition has no leader.
    ReplicaOnline {
        topic: TopicId,
        partition: PartitionIndex,
        node: NodeId,
        broker_epoch: BrokerEpoch,
    },
    /// A replica's log has lost records while it was closed, and must not be elected in place of one that has them.
    ReplicaLost {
        topic: TopicId,
        partition: PartitionIndex,
        node: NodeId,
        broker_epoch: BrokerEpoch,
    },
    /// ElectLeaders (KIP-460).
    ElectLeaders {
        election: Election,
        partitions: Vec<PartitionId>,
        /// For each partition, the epoch of the leader that was drained. A later leader is not replaced. Needs feature level 9.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        drained: Option<Vec<LeaderEpoch>>,
    },
    /// AlterPartitionReassignments (KIP-455).
    Reassign {
        moves: Vec<PartitionMove>,
        may_change_factor: bool,
    },
    /// A step of a node's removal, or of a balance.
    ChangeNodes(NodeRequest),
    /// A step of tiered storage.
    Tier(TierRequest),
    /// Creates a tiered topic with the given tiered state for each partition. The object store already has their manifests.
    RestoreTopic {
        topic: CreatableTopic,
        tiers: Vec<Tier>,
    },
    ChangeMirrors(MirrorRequest),
    CreateAcls {
        acls: Vec<Acl>,
    },
    /// The sender has found these ACLs with the filters of a client.
    DeleteAcls {
        acls: Vec<Acl>,
    },
    /// A request that changes nothing. Its response proves that all earlier requests are committed.
    Barrier,
    /// Like [`Request::RestoreTopic`], for a topic that takes the objects of the deleted topic `former`.
    RestoreDeleted {
        topic: CreatableTopic,
        tiers: Vec<Tier>,
        former: TopicId,
        /// Whether the sender saw that deletion in the metadata, and not only in the store.
        was_pending: bool,
    },
}

/// The fields of a [`Request::AlterPartition`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IsrChange {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub isr: Vec<(NodeId, BrokerEpoch)>,
}

impl From<IsrChange> for Request {
    fn from(change: IsrChange) -> Request {
        let IsrChange { topic, partition, leader_epoch, partition_epoch, isr } = change;
        Request::AlterPartition { topic, partition, leader_epoch, partition_epoch, isr }
    }
}

/// The information with which a broker process registers at startup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Registration {
    pub node: NodeId,
    /// Random for each start of the process. Distinguishes a retried registration from a new start.
    pub incarnation: Uuid,
    /// The epoch of the node's last registration, as a linearizable read has shown it; `None` if there was none. A delayed
    /// registration names an outdated epoch once another incarnation has registered, and is then rejected.
    pub previous_epoch: Option<BrokerEpoch>,
    /// The ids of its data directories that work.
    pub directories: Vec<Uuid>,
    /// Where clients reach it, by the name of the listener.
    pub endpoints: BTreeMap<String, Endpoint>,
    /// Where other brokers connect to replicate partitions.
    pub replication: Option<Endpoint>,
    /// Where other nodes send requests of their own.
    pub rpc: Option<Endpoint>,
    pub rack: Option<String>,
    /// The feature levels that its build supports.
    pub features: FeatureRange,
    /// How many replicas it can hold; `None` if it has no such limit.
    pub logs_max: Option<u32>,
    /// The `min.insync.replicas` of its own settings.
    pub min_insync_replicas: u32,
    /// Set if the machine has rebooted without a clean shutdown of the broker, so that unsynced records may be lost. The value
    /// is the `flush.mode` of the broker's own settings.
    pub lost_unsynced: Option<FlushMode>,
    /// Whether it serves clients without an authorizer. False below the feature level of ACLs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_authorizer: bool,
    /// Its authorizer settings. `None` for a dedicated controller, and below feature level 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorization: Option<Box<Authorization>>,
    /// The retention in its file. `None` for a dedicated controller, and below feature level 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Box<RetentionDefaults>>,
}

impl Registration {
    /// See [`Broker::is_broker`](crate::metadata::Broker::is_broker).
    pub fn is_broker(&self) -> bool {
        !self.endpoints.is_empty() || self.rpc.is_none()
    }
}

/// The response to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// The request was executed, or had been before.
    Done,
    /// The cluster has this id, by this request or by an earlier one.
    ClusterFormed { cluster_id: String },
    /// The broker's incarnation has this epoch.
    BrokerRegistered { epoch: BrokerEpoch },
    /// CreateTopics: the result for each topic, in the order of the request.
    Topics(Vec<Result<CreatedTopic, Failure>>),
    /// Requests with several items: the result for each, in the order of the request.
    Items(Vec<Result<(), Failure>>),
    /// Producer ids `first` to `first + count - 1` belong to the broker that asked.
    ProducerIds { first: ProducerId, count: i32 },
    /// The partition is in these epochs.
    PartitionChanged { leader_epoch: LeaderEpoch, partition_epoch: PartitionEpoch },
    /// The response to [`Request::Charged`] if its client has to wait.
    Throttled { delay_ms: u32, response: Box<Response> },
    /// Nothing was changed.
    Failed(Failure),
}

/// A topic that was created, or would be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatedTopic {
    pub id: TopicId,
    pub partitions: i32,
    pub replication_factor: i16,
    /// The topic's own settings, in canonical form.
    pub configs: Vec<(String, String)>,
}

/// An error as it is sent to clients: Kafka's error code and a message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub code: ErrorCode,
    pub message: String,
}

impl From<ControllerError> for Failure {
    fn from(error: ControllerError) -> Self {
        Failure { code: error.code(), message: error.to_string() }
    }
}
