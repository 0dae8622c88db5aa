//! The fields of each kind of record and their tags. Kinds and tags are never reused. An addition gets a new tag or kind, and may
//! be written only from a new feature level on.

use bytes::Bytes;
use norn_protocol::topic::TopicName;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionIndex, ProducerId};

use super::super::broker::{Broker, FeatureRange};
use super::super::mirrors::MirrorRecord;
use super::super::partition::{PartitionChange, PartitionEpoch};
use super::acl_fields::{AclFields, AuthorizationFields};
use super::copied_setting_fields::CopiedSettingsFields;
use super::encoding::{put_fields, take_fields};
use super::mirror_fields::{
    MirrorExclusionsFields, MirrorFields, MirrorNoteFields, MirroredAclFields, MirroredTopicFields,
};
use super::node_fields::{NodeChangesFields, RetentionFields, UnregisterBrokerFields};
use super::partition_fields::{PartitionFields, PartitionReplicasFields};
use super::placement_fields::TopicPlacementFields;
use super::quota_fields::ClientQuotaFields;
use super::reach_fields::TierReachFields;
use super::tier_fields::{DeletedTierFields, TierFields, TierOwnerFields, TierPurgeFields, TierStoreFields};
use super::user_fields::{CredentialCountFields, CredentialFields, RemoveCredentialFields};
use super::values::{
    EndpointFields, ListenerFields, ascending, bytes, endpoint, endpoint_fields, endpoints, epoch,
    listener_fields, number, topic, uuid, uuids, uuids_as_bytes,
};
use super::{ConfigResource, Record, RecordError, RequestId};

/// Why well-formed fields are not a valid record.
pub(super) struct Invalid(pub String);

/// Each kind: its number, its newest version, its name in errors, and the message that holds its fields.
macro_rules! kinds {
    ($($kind:literal, $version:literal, $name:literal => $fields:ident for $pattern:pat,)*) => {
        pub(super) fn put(record: &Record, out: &mut Vec<u8>) {
            match record {
                $($pattern => put_fields($kind, $version, &$fields::from(record), out),)*
            }
        }

        pub(super) fn take(kind: u32, version: u32, body: &[u8]) -> Result<Record, RecordError> {
            match kind {
                $($kind => take_fields::<$fields, Record>($name, version, $version, body),)*
                _ => Err(RecordError::UnknownKind { kind }),
            }
        }

        impl Record {
            /// The record's name, for logs and errors.
            pub fn name(&self) -> &'static str {
                match self { $($pattern => $name,)* }
            }
        }
    };
}
kinds! {
    1, 1, "ClusterRecord" => ClusterFields for Record::Cluster { .. },
    2, 1, "FeatureLevelRecord" => FeatureLevelFields for Record::FeatureLevel { .. },
    3, 1, "RegisterBrokerRecord" => BrokerFields for Record::RegisterBroker(_),
    4, 1, "BrokerRegistrationChangeRecord" => BrokerChangeFields for Record::BrokerRegistrationChange { .. },
    5, 1, "TopicRecord" => TopicFields for Record::Topic { .. },
    6, 1, "PartitionRecord" => PartitionFields for Record::Partition { .. },
    7, 1, "PartitionChangeRecord" => PartitionChangeFields for Record::PartitionChange { .. },
    8, 1, "RemoveTopicRecord" => RemoveTopicFields for Record::RemoveTopic { .. },
    9, 1, "ConfigRecord" => ConfigFields for Record::Config { .. },
    10, 1, "ProducerIdsRecord" => ProducerIdsFields for Record::ProducerIds { .. },
    11, 1, "RequestOutcomeRecord" => RequestOutcomeFields for Record::RequestOutcome { .. },
    12, 1, "NoOpRecord" => NoOpFields for Record::NoOp,
    20, 1, "BrokerShutdownRecord" => BrokerShutdownFields for Record::BrokerShutdown { .. },
    21, 1, "BrokerDirectoriesRecord" => BrokerDirectoriesFields for Record::BrokerDirectories { .. },
    22, 1, "ReplicaDirectoryRecord" => ReplicaDirectoryFields for Record::ReplicaDirectory { .. },
    23, 1, "PartitionReplicasRecord" => PartitionReplicasFields for Record::PartitionReplicas { .. },
    24, 1, "BrokerSettingsRecord" => BrokerSettingsFields for Record::BrokerSettings { .. },
    25, 1, "TopicPlacementRecord" => TopicPlacementFields for Record::TopicPlacement { .. },
    40, 1, "NodeChangesRecord" => NodeChangesFields for Record::NodeChanges(_),
    41, 1, "UnregisterBrokerRecord" => UnregisterBrokerFields for Record::UnregisterBroker { .. },
    42, 1, "AccessControlEntryRecord" => AclFields for Record::Acl { .. },
    60, 1, "UserScramCredentialRecord" => CredentialFields for Record::Credential { .. },
    61, 1, "RemoveUserScramCredentialRecord" => RemoveCredentialFields for Record::RemoveCredential { .. },
    62, 1, "UserScramCredentialCountRecord" => CredentialCountFields for Record::CredentialCount { .. },
    70, 1, "ClientQuotaRecord" => ClientQuotaFields for Record::ClientQuota { .. },
    71, 1, "GroupConfigRecord" => GroupConfigFields for Record::GroupConfig { .. },
    80, 1, "TierRecord" => TierFields for Record::Tier { .. },
    81, 1, "TierStoreRecord" => TierStoreFields for Record::TierStore(_),
    82, 1, "DeletedTierRecord" => DeletedTierFields for Record::DeletedTier { .. },
    83, 1, "TierOwnerRecord" => TierOwnerFields for Record::TierOwner(_),
    84, 1, "TierPurgeRecord" => TierPurgeFields for Record::TierPurge { .. },
    85, 1, "TierReachRecord" => TierReachFields for Record::TierReach { .. },
    90, 1, "MirrorRecord" => MirrorFields for Record::Mirror(MirrorRecord::Mirror { .. }),
    91, 1, "MirroredTopicRecord" => MirroredTopicFields for Record::Mirror(MirrorRecord::Topic { .. }),
    92, 1, "MirroredAclRecord" => MirroredAclFields for Record::Mirror(MirrorRecord::Acl { .. }),
    93, 1, "MirrorExclusionsRecord" => MirrorExclusionsFields for Record::Mirror(MirrorRecord::Exclusions { .. }),
    94, 1, "MirrorNoteRecord" => MirrorNoteFields for Record::Mirror(MirrorRecord::Note { .. }),
    95, 1, "MirroredSettingsRecord" => CopiedSettingsFields for Record::Mirror(MirrorRecord::Settings { .. }),
    100, 1, "SnapshotHeaderRecord" => SnapshotHeaderFields for Record::SnapshotHeader { .. },
    101, 1, "SnapshotFooterRecord" => SnapshotFooterFields for Record::SnapshotFooter { .. },
}

/// Defines one message: its fields with their tags, and the conversions from and to a record.
macro_rules! fields {
    ($($name:ident { $($(#[$tag:meta])* $field:ident: $type:ty,)* }
       $pattern:pat => $from:expr, |$fields:ident| $into:expr;)*) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        struct $name { $($(#[$tag])* $field: $type,)* }

        impl From<&Record> for $name {
            fn from(record: &Record) -> Self {
                match record {
                    $pattern => $from,
                    other => unreachable!("{} has other fields", other.name()),
                }
            }
        }

        impl TryFrom<$name> for Record {
            type Error = Invalid;

            fn try_from($fields: $name) -> Result<Record, Invalid> {
                Ok($into)
            }
        }
    )*};
}

fields! {
    ClusterFields {
        #[prost(string, tag = "1")]
        cluster_id: String,
    }
    Record::Cluster { cluster_id } => ClusterFields { cluster_id: cluster_id.clone() },
    |fields| Record::Cluster { cluster_id: fields.cluster_id };

    FeatureLevelFields {
        #[prost(uint32, tag = "1")]
        level: u32,
    }
    Record::FeatureLevel { level } => FeatureLevelFields { level: u32::from(*level) },
    |fields| Record::FeatureLevel { level: number(fields.level)? };

    BrokerFields {
        #[prost(int32, tag = "1")]
        node: i32,
        #[prost(int64, tag = "2")]
        epoch: i64,
        #[prost(bytes = "vec", tag = "3")]
        incarnation: Vec<u8>,
        #[prost(bytes = "vec", repeated, tag = "4")]
        directories: Vec<Vec<u8>>,
        #[prost(string, optional, tag = "6")]
        rack: Option<String>,
        #[prost(bool, tag = "7")]
        fenced: bool,
        #[prost(message, repeated, tag = "8")]
        listeners: Vec<ListenerFields>,
        #[prost(message, optional, tag = "9")]
        replication: Option<EndpointFields>,
        #[prost(message, optional, tag = "10")]
        rpc: Option<EndpointFields>,
        #[prost(uint32, tag = "11")]
        feature_level_min: u32,
        #[prost(uint32, tag = "12")]
        feature_level_max: u32,
        #[prost(uint32, optional, tag = "13")]
        logs_max: Option<u32>,
        #[prost(bool, tag = "14")]
        shutting_down: bool,
        #[prost(uint32, tag = "15")]
        min_insync_replicas: u32,
        #[prost(message, optional, tag = "16")]
        authorization: Option<AuthorizationFields>,
        #[prost(message, optional, tag = "17")]
        retention: Option<RetentionFields>,
    }
    Record::RegisterBroker(broker) => BrokerFields {
        node: broker.node.0,
        epoch: broker.epoch.0,
        incarnation: broker.incarnation.as_bytes().to_vec(),
        directories: uuids_as_bytes(&broker.directories),
        rack: broker.rack.clone(),
        fenced: broker.fenced,
        listeners: broker.endpoints.iter().map(|(name, endpoint)| listener_fields(name, endpoint)).collect(),
        replication: broker.replication.as_ref().map(endpoint_fields),
        rpc: broker.rpc.as_ref().map(endpoint_fields),
        feature_level_min: broker.features.min.into(),
        feature_level_max: broker.features.max.into(),
        logs_max: broker.logs_max,
        shutting_down: broker.shutting_down,
        min_insync_replicas: broker.min_insync_replicas,
        authorization: broker.authorization.as_ref().map(AuthorizationFields::from),
        retention: broker.retention.map(RetentionFields::from),
    },
    |fields| Record::RegisterBroker(Broker {
        node: NodeId(fields.node),
        epoch: BrokerEpoch(fields.epoch),
        incarnation: uuid(&fields.incarnation)?,
        directories: uuids(&fields.directories)?,
        endpoints: endpoints(fields.listeners)?,
        replication: fields.replication.map(endpoint).transpose()?,
        rpc: fields.rpc.map(endpoint).transpose()?,
        rack: fields.rack,
        features: FeatureRange {
            min: number(fields.feature_level_min)?,
            max: number(fields.feature_level_max)?,
        },
        logs_max: fields.logs_max,
        fenced: fields.fenced,
        shutting_down: fields.shutting_down,
        min_insync_replicas: fields.min_insync_replicas,
        authorization: fields.authorization.map(AuthorizationFields::decode_settings).transpose()?,
        retention: fields.retention.map(Into::into),
    });

    BrokerChangeFields {
        #[prost(int32, tag = "1")]
        node: i32,
        #[prost(int64, tag = "2")]
        epoch: i64,
        #[prost(bool, tag = "3")]
        fenced: bool,
    }
    Record::BrokerRegistrationChange { node, epoch, fenced } =>
        BrokerChangeFields { node: node.0, epoch: epoch.0, fenced: *fenced },
    |fields| Record::BrokerRegistrationChange {
        node: NodeId(fields.node),
        epoch: BrokerEpoch(fields.epoch),
        fenced: fields.fenced,
    };

    BrokerShutdownFields {
        #[prost(int32, tag = "1")]
        node: i32,
        #[prost(int64, tag = "2")]
        epoch: i64,
    }
    Record::BrokerShutdown { node, epoch } => BrokerShutdownFields { node: node.0, epoch: epoch.0 },
    |fields| Record::BrokerShutdown { node: NodeId(fields.node), epoch: BrokerEpoch(fields.epoch) };

    BrokerDirectoriesFields {
        #[prost(int32, tag = "1")]
        node: i32,
        #[prost(int64, tag = "2")]
        epoch: i64,
        #[prost(bytes = "vec", repeated, tag = "3")]
        directories: Vec<Vec<u8>>,
    }
    Record::BrokerDirectories { node, epoch, directories } => BrokerDirectoriesFields {
        node: node.0,
        epoch: epoch.0,
        directories: uuids_as_bytes(directories),
    },
    |fields| Record::BrokerDirectories {
        node: NodeId(fields.node),
        epoch: BrokerEpoch(fields.epoch),
        directories: uuids(&fields.directories)?,
    };

    BrokerSettingsFields {
        #[prost(int32, tag = "1")]
        node: i32,
        #[prost(int64, tag = "2")]
        epoch: i64,
        #[prost(message, required, tag = "3")]
        authorization: AuthorizationFields,
        #[prost(message, required, tag = "4")]
        retention: RetentionFields,
    }
    Record::BrokerSettings { node, epoch, authorization, retention } => BrokerSettingsFields {
        node: node.0,
        epoch: epoch.0,
        authorization: authorization.into(),
        retention: (*retention).into(),
    },
    |fields| Record::BrokerSettings {
        node: NodeId(fields.node),
        epoch: BrokerEpoch(fields.epoch),
        authorization: fields.authorization.decode_settings()?,
        retention: fields.retention.into(),
    };

    ReplicaDirectoryFields {
        #[prost(bytes = "vec", tag = "1")]
        topic: Vec<u8>,
        #[prost(int32, tag = "2")]
        index: i32,
        #[prost(int32, tag = "3")]
        node: i32,
        #[prost(bytes = "vec", tag = "4")]
        directory: Vec<u8>,
    }
    Record::ReplicaDirectory { topic, index, node, directory } => ReplicaDirectoryFields {
        topic: bytes(*topic),
        index: index.0,
        node: node.0,
        directory: directory.as_bytes().to_vec(),
    },
    |fields| Record::ReplicaDirectory {
        topic: topic(&fields.topic)?,
        index: PartitionIndex(fields.index),
        node: NodeId(fields.node),
        directory: uuid(&fields.directory)?,
    };

    TopicFields {
        #[prost(bytes = "vec", tag = "1")]
        id: Vec<u8>,
        #[prost(string, tag = "2")]
        name: String,
    }
    Record::Topic { id, name } => TopicFields { id: bytes(*id), name: name.to_string() },
    |fields| Record::Topic { id: topic(&fields.id)?, name: TopicName::from(fields.name.as_str()) };

    PartitionChangeFields {
        #[prost(bytes = "vec", tag = "1")]
        topic: Vec<u8>,
        #[prost(int32, tag = "2")]
        index: i32,
        #[prost(int32, repeated, tag = "4")]
        isr: Vec<i32>,
        #[prost(int32, optional, tag = "5")]
        leader: Option<i32>,
        #[prost(int32, tag = "6")]
        leader_epoch: i32,
        #[prost(int32, tag = "7")]
        partition_epoch: i32,
        #[prost(int32, repeated, tag = "8")]
        elr: Vec<i32>,
        #[prost(int32, optional, tag = "9")]
        last_unclean_epoch: Option<i32>,
    }
    Record::PartitionChange { topic, index, change } => PartitionChangeFields {
        topic: bytes(*topic),
        index: index.0,
        isr: change.isr.iter().map(|node| node.0).collect(),
        leader: change.leader.map(|node| node.0),
        leader_epoch: change.leader_epoch.0,
        partition_epoch: change.partition_epoch.0,
        elr: change.elr.iter().map(|node| node.0).collect(),
        last_unclean_epoch: epoch(change.last_unclean_epoch),
    },
    |fields| Record::PartitionChange {
        topic: topic(&fields.topic)?,
        index: PartitionIndex(fields.index),
        change: PartitionChange {
            isr: ascending(fields.isr)?,
            leader: fields.leader.map(NodeId),
            leader_epoch: LeaderEpoch(fields.leader_epoch),
            partition_epoch: PartitionEpoch(fields.partition_epoch),
            elr: ascending(fields.elr)?,
            last_unclean_epoch: fields.last_unclean_epoch.map_or(LeaderEpoch::NONE, LeaderEpoch),
        },
    };

    RemoveTopicFields {
        #[prost(bytes = "vec", tag = "1")]
        id: Vec<u8>,
    }
    Record::RemoveTopic { id } => RemoveTopicFields { id: bytes(*id) },
    |fields| Record::RemoveTopic { id: topic(&fields.id)? };

    ConfigFields {
        #[prost(bytes = "vec", optional, tag = "1")]
        topic: Option<Vec<u8>>,
        #[prost(int32, optional, tag = "2")]
        node: Option<i32>,
        #[prost(string, tag = "3")]
        name: String,
        #[prost(string, optional, tag = "4")]
        value: Option<String>,
    }
    Record::Config { resource, name, value } => {
        let (topic, node) = match resource {
            ConfigResource::Topic(id) => (Some(bytes(*id)), None),
            ConfigResource::Broker(node) => (None, Some(node.0)),
            ConfigResource::ClusterDefault => (None, None),
        };
        ConfigFields { topic, node, name: name.clone(), value: value.clone() }
    },
    |fields| {
        let resource = match (&fields.topic, fields.node) {
            (Some(id), None) => ConfigResource::Topic(topic(id)?),
            (None, Some(node)) => ConfigResource::Broker(NodeId(node)),
            (None, None) => ConfigResource::ClusterDefault,
            (Some(_), Some(_)) => return Err(Invalid("it names both a topic and a broker".to_owned())),
        };
        Record::Config { resource, name: fields.name, value: fields.value }
    };

    GroupConfigFields {
        #[prost(string, tag = "1")]
        group: String,
        #[prost(string, tag = "2")]
        name: String,
        #[prost(string, optional, tag = "3")]
        value: Option<String>,
    }
    Record::GroupConfig { group, name, value } => {
        GroupConfigFields { group: group.clone(), name: name.clone(), value: value.clone() }
    },
    |fields| Record::GroupConfig { group: fields.group, name: fields.name, value: fields.value };

    ProducerIdsFields {
        #[prost(int32, tag = "1")]
        node: i32,
        #[prost(int64, tag = "2")]
        broker_epoch: i64,
        #[prost(int64, tag = "3")]
        next: i64,
    }
    Record::ProducerIds { node, broker_epoch, next } =>
        ProducerIdsFields { node: node.0, broker_epoch: broker_epoch.0, next: next.0 },
    |fields| Record::ProducerIds {
        node: NodeId(fields.node),
        broker_epoch: BrokerEpoch(fields.broker_epoch),
        next: ProducerId(fields.next),
    };

    RequestOutcomeFields {
        #[prost(int32, tag = "1")]
        node: i32,
        #[prost(int64, tag = "2")]
        broker_epoch: i64,
        #[prost(uint64, tag = "3")]
        counter: u64,
        #[prost(uint64, tag = "4")]
        lowest_unanswered: u64,
        #[prost(bytes = "bytes", tag = "5")]
        response: Bytes,
    }
    Record::RequestOutcome { request, lowest_unanswered, response } => RequestOutcomeFields {
        node: request.node.0,
        broker_epoch: request.broker_epoch.0,
        counter: request.counter,
        lowest_unanswered: *lowest_unanswered,
        response: response.clone(),
    },
    |fields| Record::RequestOutcome {
        request: RequestId {
            node: NodeId(fields.node),
            broker_epoch: BrokerEpoch(fields.broker_epoch),
            counter: fields.counter,
        },
        lowest_unanswered: fields.lowest_unanswered,
        response: fields.response,
    };

    NoOpFields {}
    Record::NoOp => NoOpFields {},
    |_fields| Record::NoOp;

    SnapshotHeaderFields {
        #[prost(uint64, tag = "1")]
        applied: u64,
        #[prost(int64, tag = "2")]
        last_broker_epoch: i64,
    }
    Record::SnapshotHeader { applied, last_broker_epoch } =>
        SnapshotHeaderFields { applied: *applied, last_broker_epoch: last_broker_epoch.0 },
    |fields| Record::SnapshotHeader {
        applied: fields.applied,
        last_broker_epoch: BrokerEpoch(fields.last_broker_epoch),
    };

    SnapshotFooterFields {
        #[prost(uint64, tag = "1")]
        records: u64,
    }
    Record::SnapshotFooter { records } => SnapshotFooterFields { records: *records },
    |fields| Record::SnapshotFooter { records: fields.records };
}
