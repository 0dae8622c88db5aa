//! The requests of a transactional producer, and their versions in each protocol.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use uuid::Uuid;

use crate::check::TopicPartition;
use crate::client::{ACKS_ALL, produce_request, text, topic_name};
use crate::workload::commits::Committer;
use crate::workload::txn_plan::Protocol;

const PRODUCE_TIMEOUT_MS: i32 = 3_000;
/// The versions of AddPartitionsToTxn for clients. Later versions are for brokers.
pub const ADD_PARTITIONS_VERSIONS: RangeInclusive<i16> = 0..=3;
/// The first version of TxnOffsetCommit that names the member.
const WITH_MEMBER: i16 = 3;

impl Protocol {
    pub(super) fn produce_versions(self) -> RangeInclusive<i16> {
        match self {
            Self::V1 => 3..=11,
            Self::V2 => 12..=i16::MAX,
        }
    }

    /// The versions of EndTxn.
    pub(super) fn end_versions(self) -> RangeInclusive<i16> {
        match self {
            Self::V1 => 0..=4,
            Self::V2 => 5..=5,
        }
    }

    /// The versions of TxnOffsetCommit.
    pub(super) fn offset_versions(self, by: &Committer) -> RangeInclusive<i16> {
        match self {
            Self::V1 if by.generation >= 0 => WITH_MEMBER..=4,
            _ => self.end_versions(),
        }
    }
}

/// A producer's identity: its transactional id, producer id and epoch.
#[derive(Clone, Debug)]
pub struct Identity {
    pub id: Arc<str>,
    pub producer_id: i64,
    pub epoch: i16,
}

impl Identity {
    /// A producer before its first InitProducerId.
    pub fn unknown(id: Arc<str>) -> Self {
        Self { id, producer_id: -1, epoch: -1 }
    }

    pub fn is_known(&self) -> bool {
        self.producer_id >= 0
    }

    fn transactional_id(&self) -> TransactionalId {
        text(&self.id).into()
    }

    pub fn init(&self, timeout_ms: u64) -> InitProducerIdRequest {
        InitProducerIdRequest::default()
            .with_transactional_id(Some(self.transactional_id()))
            .with_transaction_timeout_ms(timeout_ms as i32)
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
    }

    pub fn add_partitions(&self, topic: &str, partitions: &[i32]) -> AddPartitionsToTxnRequest {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.to_vec());
        AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(self.producer_id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic])
    }

    pub fn produce(
        &self,
        version: i16,
        tp: &TopicPartition,
        topic_id: Uuid,
        batch: &Bytes,
    ) -> ProduceRequest {
        let parts = vec![(tp.partition, batch.clone())];
        produce_request(version, ACKS_ALL, PRODUCE_TIMEOUT_MS, (&tp.topic, topic_id), parts)
            .with_transactional_id(Some(self.transactional_id()))
    }

    pub fn add_offsets(&self, group: &str) -> AddOffsetsToTxnRequest {
        AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(text(group).into())
    }

    /// Commits offsets of one topic. Their metadata is the transaction's number.
    pub fn commit_offsets(
        &self,
        txn: u64,
        by: &Committer,
        offsets: &[(TopicPartition, i64)],
    ) -> TxnOffsetCommitRequest {
        let parts = offsets.iter().map(|(tp, offset)| {
            TxnOffsetCommitRequestPartition::default()
                .with_partition_index(tp.partition)
                .with_committed_offset(*offset)
                .with_committed_metadata(Some(text(&txn.to_string())))
        });
        let mut topics = Vec::new();
        if let Some((tp, _)) = offsets.first() {
            let topic = TxnOffsetCommitRequestTopic::default().with_name(topic_name(&tp.topic));
            topics.push(topic.with_partitions(parts.collect()));
        }

        TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(text(&by.group).into())
            .with_generation_id_or_member_epoch(by.generation)
            .with_member_id(text(&by.member))
            .with_topics(topics)
    }

    pub fn end(&self, commits: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(commits)
    }
}
