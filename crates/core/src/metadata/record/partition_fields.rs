//! The fields of the two records that state a whole partition: its creation, and a change of its replicas.

use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex, TopicId};

use super::super::{Partition, PartitionEpoch, Reassignment};
use super::Record;
use super::fields::Invalid;
use super::values::{ascending, bytes, epoch, topic, uuids, uuids_as_bytes};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PartitionFields {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    index: i32,
    #[prost(int32, repeated, tag = "3")]
    replicas: Vec<i32>,
    #[prost(int32, repeated, tag = "4")]
    isr: Vec<i32>,
    #[prost(int32, optional, tag = "5")]
    leader: Option<i32>,
    #[prost(int32, tag = "6")]
    leader_epoch: i32,
    #[prost(int32, tag = "7")]
    partition_epoch: i32,
    #[prost(bytes = "vec", repeated, tag = "10")]
    directories: Vec<Vec<u8>>,
    #[prost(int32, repeated, tag = "8")]
    elr: Vec<i32>,
    #[prost(int32, optional, tag = "9")]
    last_unclean_epoch: Option<i32>,
    /// Both are empty unless the partition moves, which needs feature level 2.
    #[prost(int32, repeated, tag = "11")]
    original: Vec<i32>,
    #[prost(int32, repeated, tag = "12")]
    target: Vec<i32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PartitionReplicasFields {
    #[prost(message, optional, tag = "1")]
    partition: Option<PartitionFields>,
}

impl From<&Record> for PartitionFields {
    fn from(record: &Record) -> Self {
        let (Record::Partition { topic, index, partition }
        | Record::PartitionReplicas { topic, index, partition }) = record
        else {
            unreachable!("{} has other fields", record.name())
        };
        let moving = partition.reassignment.as_deref();
        PartitionFields {
            topic: bytes(*topic),
            index: index.0,
            replicas: numbers(&partition.replicas),
            isr: numbers(&partition.isr),
            leader: partition.leader.map(|node| node.0),
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
            directories: uuids_as_bytes(&partition.directories),
            elr: numbers(&partition.elr),
            last_unclean_epoch: epoch(partition.last_unclean_epoch),
            original: moving.map(|moving| numbers(&moving.original)).unwrap_or_default(),
            target: moving.map(|moving| numbers(&moving.target)).unwrap_or_default(),
        }
    }
}

impl From<&Record> for PartitionReplicasFields {
    fn from(record: &Record) -> Self {
        PartitionReplicasFields { partition: Some(record.into()) }
    }
}

impl TryFrom<PartitionFields> for Record {
    type Error = Invalid;

    fn try_from(fields: PartitionFields) -> Result<Record, Invalid> {
        let (topic, index, partition) = fields.read()?;
        Ok(Record::Partition { topic, index, partition })
    }
}

impl TryFrom<PartitionReplicasFields> for Record {
    type Error = Invalid;

    fn try_from(fields: PartitionReplicasFields) -> Result<Record, Invalid> {
        let fields = fields.partition.ok_or_else(|| Invalid("it has no partition".to_owned()))?;
        let (topic, index, partition) = fields.read()?;
        Ok(Record::PartitionReplicas { topic, index, partition })
    }
}

impl PartitionFields {
    fn read(self) -> Result<(TopicId, PartitionIndex, Partition), Invalid> {
        if self.directories.len() != self.replicas.len() {
            return Err(Invalid("its numbers of directories and replicas differ".to_owned()));
        }

        let are_replicas = self.original.iter().chain(&self.target).all(|node| self.replicas.contains(node));
        if self.original.is_empty() != self.target.is_empty() || !are_replicas {
            return Err(Invalid("its reassignment does not fit its replicas".to_owned()));
        }

        let moving = Reassignment { original: nodes(self.original), target: nodes(self.target) };
        let partition = Partition {
            replicas: nodes(self.replicas),
            directories: uuids(&self.directories)?,
            isr: ascending(self.isr)?,
            leader: self.leader.map(NodeId),
            leader_epoch: LeaderEpoch(self.leader_epoch),
            partition_epoch: PartitionEpoch(self.partition_epoch),
            elr: ascending(self.elr)?,
            last_unclean_epoch: self.last_unclean_epoch.map_or(LeaderEpoch::NONE, LeaderEpoch),
            reassignment: if moving.target.is_empty() { None } else { Some(Box::new(moving)) },
        };
        Ok((topic(&self.topic)?, PartitionIndex(self.index), partition))
    }
}

fn numbers<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<i32> {
    nodes.into_iter().map(|node| node.0).collect()
}

fn nodes(numbers: Vec<i32>) -> Vec<NodeId> {
    numbers.into_iter().map(NodeId).collect()
}
