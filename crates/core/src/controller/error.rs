//! Why the controller rejects a request. The texts are Kafka's where tools show them.

use norn_protocol::ErrorCode;
use norn_protocol::topic::TopicNameError;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionIndex, TopicId};
use uuid::Uuid;

use super::acls::AclError;
use super::bounds::{CONFIG_VALUE_BYTES_MAX, IMAGE_BYTES_MAX, QUOTA_ENTITIES_MAX};
use super::internal::INTERNAL_TOPICS_SETTING;
use super::levels::UpgradeError;
use super::message::ITEMS_MAX;
use super::nodes::NodeError;
use super::reassignment::ReassignmentError;
use super::topics::PARTITIONS_MAX;
use crate::metadata::{ConfigError, LevelTooLow, PartitionEpoch};
use crate::mirror::definition::MirrorError;

/// A request that the current image does not allow.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ControllerError {
    #[error("Topic name is invalid: {0}")]
    Name(#[from] TopicNameError),
    /// The topic's name is reserved, since its log would conflict with the quorum's own log.
    #[error("Creation of internal topic {0} is prohibited.")]
    Prohibited(&'static str),
    #[error("Topic '{name}' already exists.")]
    TopicExists { name: String },
    #[error("a topic with id {id} already exists")]
    TopicIdExists { id: TopicId },
    #[error("Topic '{name}' collides with existing topic: {other}")]
    TopicCollides { name: String, other: String },
    #[error("there is no topic with id {id}")]
    UnknownTopicId { id: TopicId },
    #[error("there is no partition {partition}")]
    UnknownPartition { partition: PartitionIndex },
    #[error("broker {node} is not registered")]
    UnknownBroker { node: NodeId },
    #[error("the broker epoch is stale: broker {node} is now in epoch {current}")]
    StaleBrokerEpoch { node: NodeId, current: BrokerEpoch },
    /// The registration was delayed, or two processes start at once.
    #[error("another process has registered as broker {node} since this one read the metadata")]
    StaleRegistration { node: NodeId },
    #[error("broker {node} is running already: another process with this node.id responds")]
    DuplicateRegistration { node: NodeId },
    #[error(
        "node {node} has {replicas} replicas, so process.roles must contain broker: move them to other brokers first"
    )]
    ControllerWithReplicas { node: NodeId, replicas: usize },
    #[error(
        "the cluster is at feature level {level}, which the build of broker {node} does not support: upgrade it"
    )]
    UnsupportedFeatureLevel { node: NodeId, level: u16 },
    #[error(transparent)]
    Level(#[from] LevelTooLow),
    #[error(transparent)]
    Upgrade(#[from] UpgradeError),
    #[error("broker {node} is shutting down: it can serve again only after a restart")]
    ShuttingDown { node: NodeId },
    #[error("broker {node} has no working data directory {directory}")]
    UnknownDirectory { node: NodeId, directory: Uuid },
    #[error("broker {node} has no replica of the partition")]
    NotReplica { node: NodeId },
    #[error("the leader epoch does not match: the partition is now in leader epoch {current}")]
    StaleLeaderEpoch { current: LeaderEpoch },
    #[error("the partition epoch does not match: the partition is now in partition epoch {current}")]
    StalePartitionEpoch { current: PartitionEpoch },
    #[error("the ISR must contain the leader, and only replicas of the partition")]
    InvalidIsr,
    #[error("replica {node} is fenced or has a different broker epoch")]
    IneligibleReplica { node: NodeId },
    #[error("no other replica can lead the partition")]
    NoSuccessor,
    #[error("Leader election not needed for topic partition.")]
    ElectionNotNeeded,
    #[error("The preferred leader was not available.")]
    PreferredLeaderNotAvailable,
    #[error("Eligible topic partition leaders are not available.")]
    EligibleLeadersNotAvailable,
    #[error("all producer ids have been allocated")]
    ProducerIdsExhausted,
    /// The sender has already acknowledged the response, so the controller has dropped the stored result.
    #[error("request {counter} is too old: the controller no longer stores its result")]
    OutcomeDropped { counter: u64 },
    #[error(
        "broker {node} has {count} unacknowledged request results, which is the maximum that the \
         controller stores"
    )]
    TooManyUnanswered { node: NodeId, count: usize },
    #[error("the request names {items} topics or resources; the maximum is {ITEMS_MAX}")]
    TooManyItems { items: usize },
    /// The request's changes do not fit into one entry of the metadata log.
    #[error("the request changes too much at once: split it")]
    BatchTooLarge,
    /// The broker would run out of memory, and would do so again after each restart.
    #[error(
        "Broker {node} can hold only {available} more partition(s), not {logs}: give it more memory, or add brokers."
    )]
    TooManyReplicas { node: NodeId, logs: usize, available: usize },
    /// A change of an internal topic that only `change.internal.topics.enable` allows.
    #[error("Topic {name} is internal: {what}. {INTERNAL_TOPICS_SETTING}=true on the broker allows it.")]
    InternalTopic { name: String, what: &'static str },
    #[error("This server does not host this topic-partition.")]
    UnknownTopic,
    #[error("Number of partitions was set to an invalid non-positive value.")]
    NoPartitions,
    #[error(
        "Excessively large number of partitions per request: {requested}, the maximum is {PARTITIONS_MAX}."
    )]
    TooManyPartitions { requested: usize },
    #[error("The topic {name} currently has {current} partition(s); {requested} would not be an increase.")]
    NoIncrease { name: String, current: usize, requested: i32 },
    #[error("Replication factor was set to an invalid non-positive value.")]
    NoReplicas,
    #[error(
        "Unable to replicate the partition {factor} time(s): The target replication factor of {factor} \
         cannot be reached because only {registered} broker(s) are registered."
    )]
    TooFewBrokers { factor: usize, registered: usize },
    #[error("Unable to replicate the partition {factor} time(s): All brokers are currently fenced.")]
    NoActiveBroker { factor: usize },
    #[error("A manual partition assignment was specified, but {field} was not set to -1.")]
    CountBesideAssignment { field: &'static str },
    #[error("The manual partition assignment includes no replicas for partition {partition}.")]
    EmptyAssignment { partition: PartitionIndex },
    #[error("The manual partition assignment includes the broker {node} more than once.")]
    DuplicateReplica { node: NodeId },
    #[error("The manual partition assignment includes broker {node}, but no such broker is registered.")]
    UnknownReplica { node: NodeId },
    #[error(
        "All brokers specified in the manual partition assignment for partition {partition} are fenced or in controlled \
         shutdown."
    )]
    InactiveAssignment { partition: PartitionIndex },
    #[error(
        "The manual partition assignment includes a partition with {found} replica(s), but this is not \
         consistent with previous partitions, which have {expected} replica(s)."
    )]
    UnevenAssignment { found: usize, expected: usize },
    #[error("partitions should be a consecutive 0-based integer sequence.")]
    PartitionsNotConsecutive,
    #[error(
        "Attempted to add {added} additional partition(s), but only {assigned} assignment(s) were specified."
    )]
    AssignmentCount { added: usize, assigned: usize },
    #[error(transparent)]
    Reassignment(#[from] ReassignmentError),
    #[error(transparent)]
    Acl(#[from] AclError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Mirror(#[from] MirrorError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A change of broker settings would make this topic's settings invalid.
    #[error("Topic {topic}: {source}")]
    ConfigOfTopic { topic: String, source: ConfigError },
    #[error("Null value not supported for topic configs: {name}")]
    NullConfig { name: String },
    #[error("Null value not supported for : {name}")]
    NullEdit { name: String },
    #[error("Error due to duplicate config keys: {name}")]
    DuplicateConfig { name: String },
    #[error("Can't {op} to key {name} because its type is not LIST.")]
    NotAList { op: &'static str, name: String },
    #[error("Cannot update these configs dynamically: [{name}]")]
    ReadOnlyConfig { name: String },
    /// A setting of Kafka that Norn lacks.
    #[error("{name} cannot be changed: {reason}")]
    Unsupported { name: String, reason: &'static str },
    #[error(
        "The configuration value cannot be added because it exceeds the maximum value size of \
         {CONFIG_VALUE_BYTES_MAX} bytes."
    )]
    ConfigValueTooLong,
    #[error("{what} has a length of {bytes}, the maximum is {max}.")]
    TooLong { what: &'static str, bytes: usize, max: usize },
    #[error(
        "The cluster's metadata takes {bytes} bytes and would grow by {added}; the maximum is \
         {IMAGE_BYTES_MAX} bytes. Delete topics or settings that are not needed."
    )]
    ImageFull { bytes: usize, added: usize },
    #[error(
        "The cluster's metadata takes {bytes} bytes and would grow by {added}, but node {node} has memory for only {max} \
         bytes. Give that node more memory, or delete topics, settings, ACLs or users that are not needed."
    )]
    ImageExceedsMemory { bytes: usize, added: usize, node: NodeId, max: usize },
    #[error("{QUOTA_ENTITIES_MAX} entities have quotas, which is the maximum. Use defaults, or delete some.")]
    TooManyQuotas,
    #[error("The throttling quota has been exceeded.")]
    MutationQuota,
}

impl ControllerError {
    /// Returns Kafka's error code. This is the only place that maps these errors to codes.
    pub fn code(&self) -> ErrorCode {
        use ControllerError as E;
        match self {
            E::Name(_) | E::TopicCollides { .. } => ErrorCode::InvalidTopicException,
            E::TopicExists { .. } | E::TopicIdExists { .. } => ErrorCode::TopicAlreadyExists,
            E::UnknownTopicId { .. } => ErrorCode::UnknownTopicId,
            E::UnknownBroker { .. } => ErrorCode::BrokerIdNotRegistered,
            E::StaleBrokerEpoch { .. } | E::StaleRegistration { .. } => ErrorCode::StaleBrokerEpoch,
            E::ControllerWithReplicas { .. } => ErrorCode::InvalidRegistration,
            E::DuplicateRegistration { .. } => ErrorCode::DuplicateBrokerRegistration,
            E::UnsupportedFeatureLevel { .. } | E::Level(_) => ErrorCode::UnsupportedVersion,
            E::StaleLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            E::StalePartitionEpoch { .. } | E::Upgrade(_) => ErrorCode::InvalidUpdateVersion,
            E::IneligibleReplica { .. } => ErrorCode::IneligibleReplica,
            E::NoSuccessor | E::EligibleLeadersNotAvailable => ErrorCode::EligibleLeadersNotAvailable,
            E::Reassignment(error) => error.code(),
            E::Node(error) => error.code(),
            E::Mirror(error) => error.code(),
            E::Acl(error) => error.code(),
            E::MutationQuota => ErrorCode::ThrottlingQuotaExceeded,
            E::ElectionNotNeeded => ErrorCode::ElectionNotNeeded,
            E::PreferredLeaderNotAvailable => ErrorCode::PreferredLeaderNotAvailable,
            E::ProducerIdsExhausted => ErrorCode::UnknownServerError,
            E::OutcomeDropped { .. } | E::TooManyUnanswered { .. } => ErrorCode::RequestTimedOut,
            E::UnknownPartition { .. } | E::UnknownTopic => ErrorCode::UnknownTopicOrPartition,
            E::NoPartitions | E::NoIncrease { .. } => ErrorCode::InvalidPartitions,
            E::TooManyPartitions { .. }
            | E::TooManyItems { .. }
            | E::TooManyQuotas
            | E::BatchTooLarge
            | E::TooManyReplicas { .. }
            | E::InternalTopic { .. }
            | E::ImageExceedsMemory { .. }
            | E::ImageFull { .. } => ErrorCode::PolicyViolation,
            E::NoReplicas | E::TooFewBrokers { .. } | E::NoActiveBroker { .. } => {
                ErrorCode::InvalidReplicationFactor
            }
            E::EmptyAssignment { .. }
            | E::DuplicateReplica { .. }
            | E::UnknownReplica { .. }
            | E::InactiveAssignment { .. }
            | E::UnevenAssignment { .. }
            | E::PartitionsNotConsecutive
            | E::AssignmentCount { .. } => ErrorCode::InvalidReplicaAssignment,
            E::Config(_)
            | E::ConfigOfTopic { .. }
            | E::NullConfig { .. }
            | E::ConfigValueTooLong
            | E::NotAList { .. }
            | E::Unsupported { .. } => ErrorCode::InvalidConfig,
            E::CountBesideAssignment { .. }
            | E::ShuttingDown { .. }
            | E::UnknownDirectory { .. }
            | E::NotReplica { .. }
            | E::InvalidIsr
            | E::NullEdit { .. }
            | E::DuplicateConfig { .. }
            | E::ReadOnlyConfig { .. }
            | E::TooLong { .. }
            | E::Prohibited(_) => ErrorCode::InvalidRequest,
        }
    }
}
