//! Classifies each request by the fencing that protects a broker from a late duplicate of it. It does no I/O.
//!
//! Any API that this file does not list is considered harmless, and is duplicated.

use std::any::Any;
use std::collections::BTreeSet;

use bytes::Buf;
use kafka_protocol::messages::*;
use uuid::Uuid;

/// The APIs without a fence, whose duplicates take effect again in Kafka too.
const UNFENCED: [ApiKey; 10] = [
    // A JoinGroup has no generation, and starts a rebalance.
    ApiKey::JoinGroup,
    // These name a topic or a group, which may have been changed, deleted or created again since.
    ApiKey::CreateTopics,
    ApiKey::CreatePartitions,
    ApiKey::AlterConfigs,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::DeleteGroups,
    ApiKey::OffsetDelete,
    ApiKey::AlterShareGroupOffsets,
    ApiKey::DeleteShareGroupOffsets,
    // A repeated election would make the checks tolerate the errors of other clients.
    ApiKey::ElectLeaders,
];
/// The first version of Produce whose batches name a producer, and the position of its id and epoch in a batch.
const WITH_PRODUCERS: i16 = 3;
const PRODUCER_AT: usize = 43;
/// The first versions of transaction version 2 (KIP-890): of Produce, and of EndTxn and TxnOffsetCommit.
const PRODUCE_V2: i16 = 12;
const END_V2: i16 = 5;

/// Partitions with the ids of their topics.
pub type Partitions = BTreeSet<(Uuid, i32)>;

/// The owner of an epoch: a producer, a group member or a session. Members are identified by their member ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    Idempotent(i64),
    Transactional(i64),
    ClassicMember(String),
    Member(String),
    FetchSession(i32),
    ShareSession { broker: usize, member: String },
}

/// The part of a broker that checks an epoch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keeper {
    Partition { name: String, id: Uuid, index: i32 },
    TransactionCoordinator,
    GroupCoordinator,
    Sessions,
}

/// The effect that a duplicate may have before a later epoch fences it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The duplicate changes nothing.
    Idempotent,
    /// The duplicate may take effect again, so the client repeats the request only in a later epoch.
    ValidInEpoch,
    /// Like `ValidInEpoch`, but the next epoch also accepts the heartbeat if its owned partitions (`claims`) are still assigned
    /// (KIP-848).
    Heartbeat { claims: Option<Partitions> },
    /// The epoch is valid for only one request.
    Once,
}

/// The epoch or generation that a request carries, and how the broker checks it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    pub holder: Holder,
    pub epoch: i32,
    pub keeper: Keeper,
    pub rule: Rule,
}

/// The protection that a broker has against a late duplicate of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Protection {
    /// The request only reads, or its target is never reused, such as a topic id or an offset to delete.
    Harmless,
    Fenced(Fence),
    /// The request is not repeated.
    Exempt,
    /// The request begins or ends a membership or a session, and is not repeated. Earlier epochs may become valid again.
    Resets(Holder),
}

/// Classifies a request to the broker with this index.
pub fn protection(key: i16, version: i16, request: &dyn Any, broker: usize) -> Protection {
    if let Some(produce) = request.downcast_ref::<ProduceRequest>() {
        // A batch without a producer would be appended again.
        return for_batch(version, produce).map_or(Protection::Exempt, Protection::Fenced);
    }

    let may_create = |requested: &MetadataRequest| requested.allow_auto_topic_creation;
    let is_by_name =
        |deletion: &DeleteTopicsRequest| deletion.topics.iter().all(|topic| topic.topic_id.is_nil());
    if UNFENCED.iter().any(|api| *api as i16 == key)
        || request.downcast_ref::<MetadataRequest>().is_some_and(may_create)
        || request.downcast_ref::<DeleteTopicsRequest>().is_some_and(is_by_name)
    {
        return Protection::Exempt;
    }
    for_transaction(version, request)
        .or_else(|| for_member(request))
        .or_else(|| for_session(request, broker))
        .unwrap_or(Protection::Harmless)
}

/// The fence of a request's first batch. All its batches have one producer and epoch.
fn for_batch(version: i16, produce: &ProduceRequest) -> Option<Fence> {
    let topic = produce.topic_data.first()?;
    let partition = topic.partition_data.first()?;
    let mut producer = partition.records.as_ref()?.get(PRODUCER_AT..)?;
    let id = producer.try_get_i64().ok()?;
    let epoch = i32::from(producer.try_get_i16().ok()?);
    if version < WITH_PRODUCERS || id < 0 {
        return None;
    }

    let keeper =
        Keeper::Partition { name: topic.name.to_string(), id: topic.topic_id, index: partition.index };
    let holder =
        if produce.transactional_id.is_some() { Holder::Transactional(id) } else { Holder::Idempotent(id) };
    // In transaction version 1, a duplicate of a rejected batch could become part of the next transaction.
    let is_v1 = produce.transactional_id.is_some() && version < PRODUCE_V2;
    let rule = if is_v1 { Rule::ValidInEpoch } else { Rule::Idempotent };
    Some(Fence { holder, epoch, keeper, rule })
}

fn for_transaction(version: i16, request: &dyn Any) -> Option<Protection> {
    let by_version = if version >= END_V2 { Rule::Idempotent } else { Rule::ValidInEpoch };
    let mut keeper = Keeper::TransactionCoordinator;
    let (id, epoch, rule) = if let Some(init) = request.downcast_ref::<InitProducerIdRequest>() {
        init.transactional_id.as_ref()?;
        (init.producer_id, init.producer_epoch, Rule::Idempotent)
    } else if let Some(add) = request.downcast_ref::<AddPartitionsToTxnRequest>() {
        (add.v3_and_below_producer_id, add.v3_and_below_producer_epoch, Rule::ValidInEpoch)
    } else if let Some(add) = request.downcast_ref::<AddOffsetsToTxnRequest>() {
        (add.producer_id, add.producer_epoch, Rule::ValidInEpoch)
    } else if let Some(commit) = request.downcast_ref::<TxnOffsetCommitRequest>() {
        keeper = Keeper::GroupCoordinator;
        (commit.producer_id, commit.producer_epoch, by_version)
    } else {
        let end = request.downcast_ref::<EndTxnRequest>()?;
        (end.producer_id, end.producer_epoch, by_version)
    };

    // A duplicate of a producer's first InitProducerId would fence that producer.
    if id.0 < 0 {
        return Some(Protection::Exempt);
    }
    Some(Protection::Fenced(Fence { holder: Holder::Transactional(id.0), epoch: epoch.into(), keeper, rule }))
}

/// Classifies the request of a group member. A classic Heartbeat counts as harmless, since a loading coordinator accepts any.
fn for_member(request: &dyn Any) -> Option<Protection> {
    let (holder, epoch, rule) = if let Some(sync) = request.downcast_ref::<SyncGroupRequest>() {
        (Holder::ClassicMember(sync.member_id.to_string()), sync.generation_id, Rule::ValidInEpoch)
    } else if let Some(commit) = request.downcast_ref::<OffsetCommitRequest>() {
        let generation = commit.generation_id_or_member_epoch;
        // Nothing fences a commit outside a membership.
        if generation < 0 {
            return Some(Protection::Exempt);
        }
        (Holder::ClassicMember(commit.member_id.to_string()), generation, Rule::ValidInEpoch)
    } else if let Some(beat) = request.downcast_ref::<ConsumerGroupHeartbeatRequest>() {
        let claims = beat
            .topic_partitions
            .as_ref()
            .map(|topics| partitions(topics.iter().map(|topic| (topic.topic_id, &topic.partitions))));
        (Holder::Member(beat.member_id.to_string()), beat.member_epoch, Rule::Heartbeat { claims })
    } else {
        let beat = request.downcast_ref::<ShareGroupHeartbeatRequest>()?;
        let claims = Some(Partitions::new());
        (Holder::Member(beat.member_id.to_string()), beat.member_epoch, Rule::Heartbeat { claims })
    };
    Some(unless_reset(Fence { holder, epoch, keeper: Keeper::GroupCoordinator, rule }))
}

fn for_session(request: &dyn Any, broker: usize) -> Option<Protection> {
    let shared =
        |member: Option<&str>| Holder::ShareSession { broker, member: member.unwrap_or_default().to_owned() };
    let (holder, epoch) = if let Some(fetch) = request.downcast_ref::<FetchRequest>() {
        // A duplicate of a full Fetch would only wait for records and block its connection.
        if fetch.session_id == 0 {
            return Some(Protection::Exempt);
        }
        (Holder::FetchSession(fetch.session_id), fetch.session_epoch)
    } else if let Some(fetch) = request.downcast_ref::<ShareFetchRequest>() {
        (shared(fetch.member_id.as_deref()), fetch.share_session_epoch)
    } else {
        let acks = request.downcast_ref::<ShareAcknowledgeRequest>()?;
        (shared(acks.member_id.as_deref()), acks.share_session_epoch)
    };
    Some(unless_reset(Fence { holder, epoch, keeper: Keeper::Sessions, rule: Rule::Once }))
}

/// Treats epoch 0 and negative epochs as resets, since they begin and end a membership or a session.
fn unless_reset(fence: Fence) -> Protection {
    if fence.epoch > 0 { Protection::Fenced(fence) } else { Protection::Resets(fence.holder) }
}

pub fn partitions<'a>(topics: impl Iterator<Item = (Uuid, &'a Vec<i32>)>) -> Partitions {
    topics.flat_map(|(id, indexes)| indexes.iter().map(move |index| (id, *index))).collect()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::protocol::Request;

    use super::*;
    use crate::client::{Compression, Sequenced, TxnBatch, produce_request};

    fn protection<R: Request + 'static>(version: i16, request: R) -> Protection {
        super::protection(R::KEY, version, &request, 0)
    }

    #[test]
    fn a_request_is_repeated_unless_it_would_take_effect_again() {
        assert_eq!(protection(0, ListGroupsRequest::default()), Protection::Harmless);
        assert_eq!(protection(4, CreateTopicsRequest::default()), Protection::Exempt);
        assert_eq!(protection(8, OffsetCommitRequest::default()), Protection::Exempt);

        let join = ConsumerGroupHeartbeatRequest::default().with_member_id("m".into());
        assert_eq!(protection(1, join), Protection::Resets(Holder::Member("m".to_owned())));
    }

    #[test]
    fn only_a_batch_with_a_producer_has_a_fence() {
        let of_producer = |id| {
            let batch =
                TxnBatch { txn: 1, indexes: 0..1, has_marker_keys: false, compression: Compression::None };
            let parts = vec![(2, batch.encode(Sequenced { id, epoch: 3, base: 0 }))];
            protection(9, produce_request(9, -1, 1, ("t", Uuid::nil()), parts))
        };
        let keeper = Keeper::Partition { name: "t".to_owned(), id: Uuid::nil(), index: 2 };
        let fence = Fence { holder: Holder::Idempotent(7), epoch: 3, keeper, rule: Rule::Idempotent };
        assert_eq!([7, -1].map(of_producer), [Protection::Fenced(fence), Protection::Exempt]);
    }
}
