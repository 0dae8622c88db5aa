//! The rounds of the liveness clients that need a coordinator.

use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, JoinGroupResponse, OffsetCommitRequest, ShareAcknowledgeRequest,
    ShareFetchRequest, ShareGroupHeartbeatRequest,
};
use norn_env::clock;

use super::failure::{Cause, Failure};
use super::session::{FETCH_WAIT_MS, Session};
use super::{REBALANCE_TIMEOUT, RETRY_PAUSE, SHARE_GROUP};
use crate::check::{AckType, TopicPartition};
use crate::client::{Compression, Connection, ProduceResult, Sequenced, TxnBatch, group_id, topic_name};
use crate::workload::errors::{MEMBER_ID_REQUIRED, UNKNOWN_MEMBER_ID};
use crate::workload::heartbeats::{JOINS, LEAVES};
use crate::workload::requests::{self, OF_GROUP, OF_TRANSACTION};
use crate::workload::txn::requests::Identity;
use crate::workload::txn_plan::TIMEOUT_MS_MAX;

const TRANSACTIONAL_ID: &str = "liveness";
const CONSUMER_GROUP: &str = "liveness-consumers";
/// The member id in the protocols in which the client chooses it.
const MEMBER: &str = "bGl2ZW5lc3MtbWVtYmVyLQ";

/// Rebalances the group that has the topic's name, and commits an offset in the new generation.
pub(super) async fn rebalance_and_commit(session: &mut Session, tp: &TopicPartition) -> Result<(), Failure> {
    let group = &*tp.topic;
    let coordinator = session.coordinator(OF_GROUP, group).await?;
    let mut joined = join(session, &coordinator, group).await?;
    if joined.error_code == MEMBER_ID_REQUIRED {
        joined = join(session, &coordinator, group).await?;
    }

    session.call(&coordinator, |_| requests::sync(group, &joined)).await?;

    let request = requests::commit(group, tp.partition)
        .with_member_id(joined.member_id)
        .with_generation_id_or_member_epoch(joined.generation_id);
    commit_offset(session, &coordinator, tp, request).await
}

/// Joins the group of the consumer protocol, and leaves it after a commit. Each step writes to the coordinator's log.
pub(super) async fn join_commit_and_leave(session: &mut Session, tp: &TopicPartition) -> Result<(), Failure> {
    let coordinator = session.coordinator(OF_GROUP, CONSUMER_GROUP).await?;
    let heartbeat = |epoch| {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id(CONSUMER_GROUP))
            .with_member_id(MEMBER.into())
            .with_member_epoch(epoch)
    };
    let join = heartbeat(JOINS)
        .with_rebalance_timeout_ms(REBALANCE_TIMEOUT.as_millis() as i32)
        .with_subscribed_topic_names(Some(vec![topic_name(&tp.topic)]))
        .with_topic_partitions(Some(vec![]));
    let mut joined = session.call(&coordinator, |_| join).await?;
    while joined.assignment.as_ref().is_none_or(|assignment| assignment.topic_partitions.is_empty()) {
        clock::sleep(RETRY_PAUSE).await;
        let request = heartbeat(joined.member_epoch);
        joined = session.call(&coordinator, |_| request).await?;
    }

    let request = requests::commit(&tp.topic, tp.partition)
        .with_group_id(group_id(CONSUMER_GROUP))
        .with_member_id(MEMBER.into())
        .with_generation_id_or_member_epoch(joined.member_epoch);
    commit_offset(session, &coordinator, tp, request).await?;
    session.call(&coordinator, |_| heartbeat(LEAVES)).await?;
    Ok(())
}

async fn commit_offset(
    session: &mut Session,
    coordinator: &Connection,
    tp: &TopicPartition,
    mut commit: OffsetCommitRequest,
) -> Result<(), Failure> {
    // The newest version names the topic by its id.
    let (_, topic_id) = session.leader(tp).await?;
    let request = |version| {
        if version >= 10 {
            commit.topics[0].name = Default::default();
            commit.topics[0].topic_id = topic_id;
        }
        commit
    };
    session.call(coordinator, request).await?;
    Ok(())
}

/// Joins with new metadata, which starts a rebalance. A response that only assigns a member id counts as a success.
async fn join(
    session: &mut Session,
    coordinator: &Connection,
    group: &str,
) -> Result<JoinGroupResponse, Failure> {
    let mut request = requests::join(group).with_member_id(session.member_id.clone());
    request.rebalance_timeout_ms = REBALANCE_TIMEOUT.as_millis() as i32;
    request.protocols[0].metadata = session.next_number().to_string().into();

    let joined = session.send(coordinator, |_| request).await?;
    if matches!(joined.error_code, 0 | MEMBER_ID_REQUIRED) {
        session.member_id = joined.member_id.clone();
        return Ok(joined);
    }
    if joined.error_code == UNKNOWN_MEMBER_ID {
        session.member_id = "".into();
    }
    Err(session.failure(Cause::ErrorCode(joined.error_code)))
}

/// Commits a transaction of one record with transaction version 2, and reads the record with `read_committed`.
pub(super) async fn transact(session: &mut Session, tp: &TopicPartition) -> Result<(), Failure> {
    let coordinator = session.coordinator(OF_TRANSACTION, TRANSACTIONAL_ID).await?;
    // A new epoch aborts the transaction that a failed round has left open.
    let unknown = Identity::unknown(TRANSACTIONAL_ID.into());
    let init = unknown.init(TIMEOUT_MS_MAX);
    let granted = session.call(&coordinator, |_| init).await?;
    let producer = Identity { producer_id: granted.producer_id.0, epoch: granted.producer_epoch, ..unknown };

    let txn = session.next_number();
    let batch = TxnBatch { txn, indexes: 0..1, has_marker_keys: false, compression: Compression::None };
    let batch = batch.encode(Sequenced { id: producer.producer_id, epoch: producer.epoch, base: 0 });
    let (leader, topic_id) = session.leader(tp).await?;
    let produce = |version| producer.produce(version, tp, topic_id, &batch);
    let produced = session.call(&leader, produce).await?;

    let commits = true;
    session.call(&coordinator, |_| producer.end(commits)).await?;
    session.fetch_committed(tp, ProduceResult::all(&produced)[0].base_offset).await
}

/// Joins the share group, and accepts the records that it gets in a new session.
pub(super) async fn acquire_and_accept(session: &mut Session, tp: &TopicPartition) -> Result<(), Failure> {
    let coordinator = session.coordinator(OF_GROUP, SHARE_GROUP).await?;
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(group_id(SHARE_GROUP))
        .with_member_id(MEMBER.into())
        .with_subscribed_topic_names(Some(vec![topic_name(&tp.topic)]));
    session.call(&coordinator, |_| join).await?;

    session.produce(tp).await?;
    let (leader, topic_id) = session.leader(tp).await?;
    let partition = FetchPartition::default().with_partition_index(tp.partition);
    let fetch = ShareFetchRequest::default()
        .with_group_id(Some(group_id(SHARE_GROUP)))
        .with_member_id(Some(MEMBER.into()))
        .with_max_wait_ms(FETCH_WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_max_records(100)
        .with_batch_size(100)
        .with_topics(vec![FetchTopic::default().with_topic_id(topic_id).with_partitions(vec![partition])]);
    let fetched = session.call(&leader, |_| fetch).await?;

    let partitions = fetched.responses.iter().flat_map(|topic| &topic.partitions);
    let mut batches = vec![];
    for range in partitions.flat_map(|partition| &partition.acquired_records) {
        let batch = AcknowledgementBatch::default()
            .with_first_offset(range.first_offset)
            .with_last_offset(range.last_offset);
        batches.push(batch.with_acknowledge_types(vec![AckType::Accept as i8]));
    }
    if batches.is_empty() {
        return Err(session.failure(Cause::NoRecords));
    }

    let partition = AcknowledgePartition::default()
        .with_partition_index(tp.partition)
        .with_acknowledgement_batches(batches);
    let topic = AcknowledgeTopic::default().with_topic_id(topic_id).with_partitions(vec![partition]);
    let accept = ShareAcknowledgeRequest::default()
        .with_group_id(Some(group_id(SHARE_GROUP)))
        .with_member_id(Some(MEMBER.into()))
        .with_share_session_epoch(1)
        .with_topics(vec![topic]);
    session.call(&leader, |_| accept).await?;
    Ok(())
}
