//! Records of the metadata log: facts that the controller has decided, as in Kafka's KRaft (KIP-500).
//!
//! A [`Batch`] of records is one entry of the metadata log and takes effect as a whole. Applying a record writes it into the
//! image and decides nothing, so that two builds of a rolling upgrade never read one entry differently. A snapshot consists
//! of the same records.

mod acl_fields;
mod copied_setting_fields;
mod encoding;
mod fields;
mod mirror_fields;
mod node_fields;
mod partition_fields;
mod placement_fields;
mod quota_fields;
mod reach_fields;
mod tier_fields;
mod user_fields;
mod values;

use bytes::Bytes;
use norn_protocol::topic::TopicName;
use norn_protocol::types::{BrokerEpoch, NodeId, PartitionIndex, ProducerId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::broker::Broker;
use super::mirrors::MirrorRecord;
use super::node_changes::NodeChanges;
use super::partition::{Partition, PartitionChange};
use super::placement::WantedPlacement;
use super::reach::ReachReport;
use super::retention_defaults::RetentionDefaults;
use super::tiers::{Tier, TierOwner, TierStore};
use super::users::{CredentialId, ScramCredential, ScramMechanism};
use crate::acl::{Acl, RegisteredAuthorization};
use crate::quota::{Entity, Rates};

pub(crate) use encoding::put_record;
pub(super) use encoding::records;
pub use encoding::{Batch, RecordError};

/// One fact about the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// The cluster has this id.
    Cluster { cluster_id: String },
    /// Kinds and fields of records up to this level may be written from here on (Kafka's `FeatureLevelRecord`).
    FeatureLevel { level: u16 },
    /// A broker is registered as stated; an earlier registration of its node id has ended.
    RegisterBroker(Broker),
    /// A registration became fenced or unfenced (Kafka's `BrokerRegistrationChangeRecord`).
    BrokerRegistrationChange { node: NodeId, epoch: BrokerEpoch, fenced: bool },
    /// A registration shuts down: it is not elected and joins no ISR any more.
    BrokerShutdown { node: NodeId, epoch: BrokerEpoch },
    /// Sets the complete list of a broker's working data directories.
    BrokerDirectories { node: NodeId, epoch: BrokerEpoch, directories: Vec<Uuid> },
    /// Adds a broker's settings to a registration from before feature level 9.
    BrokerSettings {
        node: NodeId,
        epoch: BrokerEpoch,
        authorization: RegisteredAuthorization,
        retention: RetentionDefaults,
    },
    /// The registration of a broker without replicas has ended.
    UnregisterBroker { node: NodeId },
    /// Replaces the state of all node removals and drains, and of replica balancing.
    NodeChanges(NodeChanges),
    /// An ACL exists from here on, or no longer.
    Acl { acl: Acl, is_removed: bool },
    /// A topic exists, without partitions yet.
    Topic { id: TopicId, name: TopicName },
    /// The topic's next partition exists.
    Partition { topic: TopicId, index: PartitionIndex, partition: Partition },
    /// A partition has another leader, epoch or ISR.
    PartitionChange { topic: TopicId, index: PartitionIndex, change: PartitionChange },
    /// A partition has different replicas or a different reassignment. The record contains the partition's whole state.
    PartitionReplicas { topic: TopicId, index: PartitionIndex, partition: Partition },
    /// Replaces the placement that a topic should have. Needs feature level 9.
    TopicPlacement { id: TopicId, placement: WantedPlacement },
    /// A replica is in this data directory of its broker.
    ReplicaDirectory { topic: TopicId, index: PartitionIndex, node: NodeId, directory: Uuid },
    /// A topic and its partitions and settings are gone.
    RemoveTopic { id: TopicId },
    /// The offset range of a partition that is in the object store. For a deleted topic, from feature level 8 on, the range
    /// instead names the offsets that were not uploaded.
    Tier { topic: TopicId, index: PartitionIndex, tier: Tier },
    /// Tiered topics use this store.
    TierStore(TierStore),
    /// A deleted topic may have objects in the store, or has none any more.
    DeletedTier { topic: TopicId, is_purged: bool },
    /// A setting has this value; `None`: it is not set.
    Config { resource: ConfigResource, name: String, value: Option<String> },
    /// A setting of a group has this value, or is removed.
    GroupConfig { group: String, name: String, value: Option<String> },
    /// A user has this credential, in place of an earlier one of the same mechanism.
    Credential { id: CredentialId, credential: ScramCredential },
    /// A user's credential of this mechanism is gone.
    RemoveCredential { user: String, mechanism: ScramMechanism },
    /// The number of credentials that the cluster has ever had. It accounts for the deleted ones, which a snapshot omits.
    CredentialCount { created: u64 },
    /// An entity has these client quotas, and no others.
    ClientQuota { entity: Entity, rates: Rates },
    /// A mirror, or what it has copied, has changed.
    Mirror(MirrorRecord),
    /// Producer ids below `next` are allocated to brokers. The newest block belongs to this broker.
    ProducerIds { node: NodeId, broker_epoch: BrokerEpoch, next: ProducerId },
    /// A request was executed by the batch that ends with this record, and has this encoded
    /// [`Response`](crate::controller::Response). Outcomes of the sender's requests below `lowest_unanswered` are dropped.
    RequestOutcome { request: RequestId, lowest_unanswered: u64, response: Bytes },
    /// Nothing changed: a batch of its own tells a new controller that all earlier batches are applied.
    NoOp,
    /// The first record of a snapshot: the index of the last entry in it, and the newest broker epoch that was assigned.
    SnapshotHeader { applied: u64, last_broker_epoch: BrokerEpoch },
    /// The last record of a snapshot, with the number of those before it.
    SnapshotFooter { records: u64 },
    /// The cluster's ownership of its object store has changed.
    TierOwner(TierOwner),
    /// Objects that a topic deleted up to this time (Unix ms) are removed from the store without further delay. `None` cancels
    /// that.
    TierPurge { topic: TopicId, before_ms: Option<i64> },
    /// A report that a broker can or cannot access the object store. `None` removes the report.
    TierReach { node: NodeId, report: Option<ReachReport> },
}

/// The resource to which a setting belongs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ConfigResource {
    Topic(TopicId),
    Broker(NodeId),
    /// The default for all brokers that have no value of their own.
    ClusterDefault,
}

/// Names a request across retries, also those that another node forwards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RequestId {
    pub node: NodeId,
    pub broker_epoch: BrokerEpoch,
    /// Rises by one with each request of this incarnation.
    pub counter: u64,
}
