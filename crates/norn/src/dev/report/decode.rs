//! Reads a request with its response, and enters their facts into the recording. Pure.
//!
//! Requests go through the broker's own checked decoders. A malformed one is ignored, because no node executes it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, ConsumerGroupHeartbeatRequest, DeleteGroupsRequest,
    DeleteTopicsRequest, EndTxnRequest, FetchRequest, InitProducerIdRequest, JoinGroupRequest,
    ListOffsetsRequest, OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, ProduceRequest,
    TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;
use norn_protocol::batch::{Batch, BatchHeader, BatchIter, produced_batch};
use norn_protocol::client::decode_response;
use norn_protocol::request::{RequestError, RequestHead};
use norn_protocol::{ApiKey, ErrorCode};
use uuid::Uuid;

use super::coverage::Omission;
use super::log::{Fingerprint, records_of};
use super::moment::{Moment, Window};
use super::recording::Recording;
use super::traffic::{Attempt, BatchId, Commit, CommitKind, Outcome, Start, TopicKey};
use super::transactions::{Decision, Ending, GroupPartition};

/// The first version of OffsetFetch with a list of groups.
const GROUP_LISTS_FROM: i16 = 8;
/// KafkaJS sends no software name, but no other current client begins with this version of ApiVersions.
const KAFKAJS_API_VERSIONS: i16 = 2;

/// The connection through which a request came.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    pub(super) node: i32,
    /// The moment at which the connection opened, which identifies it.
    pub(super) connection: Moment,
}

/// A request that has ended. Frames are without their size prefix.
pub struct Exchange {
    pub request: Bytes,
    pub response: Option<Bytes>,
    pub is_delivered: bool,
    pub source: Source,
    pub sent_at: Moment,
    pub ended_at: Moment,
}

enum Undecodable {
    Request,
    Response,
}

impl From<RequestError> for Undecodable {
    fn from(_: RequestError) -> Undecodable {
        Undecodable::Request
    }
}

type Decoded<T = ()> = Result<T, Undecodable>;
type Handler = fn(&Call, &mut Recording) -> Decoded;

/// An exchange whose request header has been read.
struct Call {
    head: RequestHead,
    exchange: Exchange,
}

impl Call {
    fn client(&self) -> &str {
        self.head.client_id.as_deref().unwrap_or_default()
    }

    fn response<R: Request>(&self) -> Decoded<Option<R::Response>> {
        let Some(frame) = self.exchange.response.clone() else { return Ok(None) };
        let (_, response) =
            decode_response::<R>(self.head.version, frame).map_err(|_| Undecodable::Response)?;
        Ok(Some(response))
    }

    fn delivered_response<R: Request>(&self) -> Decoded<Option<R::Response>> {
        if self.exchange.is_delivered { self.response::<R>() } else { Ok(None) }
    }
}

fn handler(api: ApiKey) -> Option<Handler> {
    let handler: Handler = match api {
        ApiKey::ApiVersions => api_versions,
        ApiKey::Produce => produce,
        ApiKey::Fetch => fetch,
        ApiKey::ListOffsets => list_offsets,
        ApiKey::OffsetCommit => offset_commit,
        ApiKey::TxnOffsetCommit => txn_offset_commit,
        ApiKey::OffsetFetch => offset_fetch,
        ApiKey::JoinGroup => join_group,
        ApiKey::ConsumerGroupHeartbeat => consumer_group_heartbeat,
        ApiKey::OffsetDelete => offset_delete,
        ApiKey::DeleteGroups => delete_groups,
        ApiKey::DeleteTopics => delete_topics,
        ApiKey::AddPartitionsToTxn => add_partitions_to_txn,
        ApiKey::AddOffsetsToTxn => add_offsets_to_txn,
        ApiKey::EndTxn => end_txn,
        ApiKey::InitProducerId => init_producer_id,
        _ => return None,
    };
    Some(handler)
}

/// The API of a request, if the report needs such requests.
pub fn recorded_api(request: &[u8]) -> Option<ApiKey> {
    let key = i16::from_be_bytes(*request.first_chunk()?);
    ApiKey::try_from(key).ok().filter(|api| handler(*api).is_some())
}

pub fn enter(exchange: Exchange, recording: &mut Recording) {
    let Ok(head) = RequestHead::parse(exchange.request.clone()) else { return };
    let Ok(api) = head.api() else { return };
    let Some(handle) = handler(api.key) else { return };
    let ended_at = exchange.ended_at;
    if head.version < api.codec_min {
        recording.missed(api.key, Omission::OldProtocol, ended_at);
    } else if let Err(Undecodable::Response) = handle(&Call { head, exchange }, recording) {
        recording.missed(api.key, Omission::Undecodable, ended_at);
    }
}

fn api_versions(call: &Call, recording: &mut Recording) -> Decoded {
    if call.head.version == KAFKAJS_API_VERSIONS {
        recording.kafkajs_connected(call.client());
    }
    Ok(())
}

fn produce(call: &Call, recording: &mut Recording) -> Decoded {
    let request = call.head.decode_produce()?;
    if let Some(id) = &request.transactional_id {
        continue_transaction(call, id, recording);
    }

    let results = results(call)?;
    for topic in request.topics {
        let (name, id) = topic.topic.name_or_id();
        let key = TopicKey::new(name.unwrap_or_default(), id.0);
        for partition in topic.partitions {
            let index = partition.index.0;
            let result = match results.get(&(key.clone(), index)).map(Vec::as_slice) {
                None => WriteResult { outcome: Outcome::Unanswered, base_offset: None },
                Some([result]) => *result,
                // The request names the partition twice, so the results cannot be told apart.
                Some(_) => return Err(Undecodable::Response),
            };
            let Ok(batch) = produced_batch(partition.records, call.head.version) else { continue };
            if !recording.admits(usize::try_from(batch.header.record_count).unwrap_or(0)) {
                return Ok(());
            }
            let header = batch.header;
            let Some(records) = fingerprints(batch) else {
                recording.missed(ApiKey::Produce, Omission::Undecodable, call.exchange.ended_at);
                continue;
            };
            let attempt = Attempt {
                client: call.client().to_owned(),
                node: call.exchange.source.node,
                partition: index,
                batch_id: batch_id(&header),
                is_transactional: header.is_transactional(),
                acks: request.acks,
                sent_at: call.exchange.sent_at,
                ended_at: call.exchange.ended_at,
                outcome: result.outcome,
                base_offset: result.base_offset,
                follows_deletion: recording.follows_deletion(&key, call.exchange.sent_at),
                records,
            };
            recording.produced(&key, attempt);
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
struct WriteResult {
    outcome: Outcome,
    base_offset: Option<i64>,
}

/// The results of a Produce request, by topic and partition.
type WriteResults = BTreeMap<(TopicKey, i32), Vec<WriteResult>>;

fn results(call: &Call) -> Decoded<WriteResults> {
    let mut results = WriteResults::new();
    for topic in call.response::<ProduceRequest>()?.unwrap_or_default().responses {
        let key = TopicKey::new(&topic.name, topic.topic_id);
        for partition in topic.partition_responses {
            let outcome = match partition.error_code {
                _ if !call.exchange.is_delivered => Outcome::Unanswered,
                0 => Outcome::Acknowledged,
                code => Outcome::Rejected { code },
            };
            let has_offset = partition.error_code == 0 && partition.base_offset >= 0;
            let result = WriteResult { outcome, base_offset: has_offset.then_some(partition.base_offset) };
            results.entry((key.clone(), partition.index)).or_default().push(result);
        }
    }
    Ok(results)
}

fn batch_id(header: &BatchHeader) -> Option<BatchId> {
    let id = BatchId {
        producer_id: header.producer_id.0,
        epoch: header.producer_epoch.0,
        sequence: header.base_sequence.0,
    };
    header.producer_id.is_some().then_some(id)
}

fn fingerprints(batch: Batch) -> Option<Box<[Fingerprint]>> {
    records_of(batch).ok()?.map(|record| record.as_ref().ok().map(Fingerprint::of)).collect()
}

fn fetch(call: &Call, recording: &mut Recording) -> Decoded {
    let mut requested = BTreeMap::new();
    for topic in call.head.decode_body::<FetchRequest>()?.topics {
        let key = TopicKey::new(&topic.topic, topic.topic_id);
        for partition in topic.partitions {
            requested.insert((key.clone(), partition.partition), partition.fetch_offset);
        }
    }

    let start_at = |offset| Start { offset, sent_at: call.exchange.sent_at, source: call.exchange.source };
    for topic in call.delivered_response::<FetchRequest>()?.unwrap_or_default().responses {
        let key = TopicKey::new(&topic.topic, topic.topic_id);
        for partition in topic.partitions {
            let index = partition.partition_index;
            if partition.error_code != 0 {
                requested.remove(&(key.clone(), index));
            }

            // A client discards a partial batch at the end, and the records before its offset. In a fetch session the
            // request may omit that offset.
            let records = partition.records.unwrap_or_default();
            let mut headers = BatchIter::new(&records).map_while(Result::ok).map(|(header, _)| header);
            let Some(first) = headers.next() else { continue };
            let end = headers.last().unwrap_or(first).next_offset().0;
            let start = requested.remove(&(key.clone(), index)).unwrap_or(first.base_offset.0);
            recording.fetched(&key, index, call.client(), start_at(start), end);
        }
    }

    // A fetch without records still shows the consumer's position.
    for ((key, index), offset) in requested {
        if offset >= 0 {
            recording.fetched(&key, index, call.client(), start_at(offset), offset);
        }
    }
    Ok(())
}

fn list_offsets(call: &Call, recording: &mut Recording) -> Decoded {
    for topic in call.delivered_response::<ListOffsetsRequest>()?.unwrap_or_default().topics {
        let key = TopicKey::new(&topic.name, Uuid::nil());
        for partition in topic.partitions {
            if partition.error_code == 0 && partition.offset >= 0 {
                recording.listed(&key, partition.partition_index, partition.offset, call.exchange.sent_at);
            }
        }
    }
    Ok(())
}

fn offset_commit(call: &Call, recording: &mut Recording) -> Decoded {
    let request: OffsetCommitRequest = call.head.decode_body()?;
    recording.group_named(call.client(), &request.group_id, call.exchange.sent_at);
    let mut accepted = BTreeSet::new();
    for topic in call.response::<OffsetCommitRequest>()?.unwrap_or_default().topics {
        for partition in topic.partitions.iter().filter(|partition| partition.error_code == 0) {
            accepted.insert((TopicKey::new(&topic.name, topic.topic_id), partition.partition_index));
        }
    }

    let is_outside = request.generation_id_or_member_epoch < 0;
    for topic in &request.topics {
        let key = TopicKey::new(&topic.name, topic.topic_id);
        for partition in &topic.partitions {
            let is_accepted = accepted.contains(&(key.clone(), partition.partition_index));
            let kind = if is_outside && is_accepted {
                CommitKind::Outside { client: call.client().to_owned(), source: call.exchange.source }
            } else if is_outside {
                CommitKind::UnconfirmedOutside
            } else if is_accepted {
                CommitKind::Own
            } else {
                continue;
            };
            let commit = Commit { sent_at: call.exchange.sent_at, offset: partition.committed_offset, kind };
            recording.committed(&key, partition.partition_index, &request.group_id, commit);
        }
    }
    Ok(())
}

fn txn_offset_commit(call: &Call, recording: &mut Recording) -> Decoded {
    let request: TxnOffsetCommitRequest = call.head.decode_body()?;
    let sent_at = call.exchange.sent_at;
    continue_transaction(call, &request.transactional_id, recording);
    recording.group_named(call.client(), &request.group_id, call.exchange.sent_at);
    let Some(response) = call.response::<TxnOffsetCommitRequest>()? else { return Ok(()) };
    if response.topics.iter().flat_map(|topic| &topic.partitions).any(|partition| partition.error_code != 0) {
        return Ok(());
    }

    for topic in &request.topics {
        let key = TopicKey::new(&topic.name, topic.topic_id);
        for partition in &topic.partitions {
            let commit = Commit { sent_at, offset: partition.committed_offset, kind: CommitKind::Own };
            let target = GroupPartition {
                group: request.group_id.0.to_string(),
                topic: key.clone(),
                partition: partition.partition_index,
            };
            if let Some(transactions) = recording.transactions_mut() {
                transactions.offset_added(&request.transactional_id, target, commit);
            }
        }
    }
    Ok(())
}

fn offset_fetch(call: &Call, recording: &mut Recording) -> Decoded {
    let request: OffsetFetchRequest = call.head.decode_body()?;
    if call.head.version < GROUP_LISTS_FROM {
        recording.group_named(call.client(), &request.group_id, call.exchange.sent_at);
    }
    for group in &request.groups {
        recording.group_named(call.client(), &group.group_id, call.exchange.sent_at);
    }
    Ok(())
}

fn join_group(call: &Call, recording: &mut Recording) -> Decoded {
    let request: JoinGroupRequest = call.head.decode_body()?;
    recording.group_joined(call.client(), &request.group_id, call.exchange.sent_at);
    Ok(())
}

fn consumer_group_heartbeat(call: &Call, recording: &mut Recording) -> Decoded {
    let request: ConsumerGroupHeartbeatRequest = call.head.decode_body()?;
    recording.group_joined(call.client(), &request.group_id, call.exchange.sent_at);
    Ok(())
}

fn offset_delete(call: &Call, recording: &mut Recording) -> Decoded {
    let request: OffsetDeleteRequest = call.head.decode_body()?;
    recording.offsets_deleted(&request.group_id, call.exchange.sent_at);
    Ok(())
}

fn delete_groups(call: &Call, recording: &mut Recording) -> Decoded {
    for group in call.head.decode_body::<DeleteGroupsRequest>()?.groups_names {
        recording.offsets_deleted(&group, call.exchange.sent_at);
    }
    Ok(())
}

fn delete_topics(call: &Call, recording: &mut Recording) -> Decoded {
    let request: DeleteTopicsRequest = call.head.decode_body()?;
    let names: Vec<_> = match call.response::<DeleteTopicsRequest>()? {
        // After any other error, such as a timeout, the topic may still be deleted.
        Some(response) => {
            let rejections = [
                ErrorCode::UnknownTopicOrPartition.code(),
                ErrorCode::UnknownTopicId.code(),
                ErrorCode::TopicAuthorizationFailed.code(),
                ErrorCode::TopicDeletionDisabled.code(),
            ];
            let deleted =
                response.responses.into_iter().filter(|topic| !rejections.contains(&topic.error_code));
            deleted.map(|topic| topic.name).collect()
        }
        None if request.topics.is_empty() => request.topic_names.into_iter().map(Some).collect(),
        None => request.topics.into_iter().map(|topic| topic.name).collect(),
    };
    for name in names {
        recording.topic_deleted(name.as_ref().map(|name| name.0.as_str()), call.exchange.ended_at);
    }
    Ok(())
}

/// The topics that a request asks to delete. A request of another API has none.
pub fn topics_to_delete(frame: &Bytes) -> Vec<TopicKey> {
    if !frame.starts_with(&(ApiKey::DeleteTopics as i16).to_be_bytes()) {
        return Vec::new();
    }
    let Ok(head) = RequestHead::parse(frame.clone()) else { return Vec::new() };
    let Ok(request) = head.decode_body::<DeleteTopicsRequest>() else { return Vec::new() };
    let mut keys: Vec<TopicKey> =
        request.topic_names.iter().map(|name| TopicKey::new(name, Uuid::nil())).collect();
    for topic in request.topics {
        keys.push(TopicKey::new(&topic.name.unwrap_or_default(), topic.topic_id));
    }
    keys
}

fn continue_transaction(call: &Call, id: &str, recording: &mut Recording) {
    if let Some(transactions) = recording.transactions_mut() {
        transactions.continued(id, call.exchange.sent_at);
    }
}

fn add_partitions_to_txn(call: &Call, recording: &mut Recording) -> Decoded {
    // Only brokers send the later versions.
    let request: AddPartitionsToTxnRequest = call.head.decode_body()?;
    if let Some(transactions) = recording.transactions_mut() {
        transactions.partitions_added(&request.v3_and_below_transactional_id, call.exchange.sent_at);
    }
    Ok(())
}

fn add_offsets_to_txn(call: &Call, recording: &mut Recording) -> Decoded {
    let request: AddOffsetsToTxnRequest = call.head.decode_body()?;
    continue_transaction(call, &request.transactional_id, recording);
    Ok(())
}

fn end_txn(call: &Call, recording: &mut Recording) -> Decoded {
    let request: EndTxnRequest = call.head.decode_body()?;
    let is_accepted = match call.response::<EndTxnRequest>()? {
        Some(response) if response.error_code != 0 => return Ok(()),
        response => response.is_some(),
    };
    let Some(transactions) = recording.transactions_mut() else { return Ok(()) };

    let decision = if !request.committed {
        Decision::Aborted
    } else if is_accepted {
        Decision::Committed
    } else {
        Decision::PossiblyCommitted
    };
    transactions.end_requested(Ending {
        transactional_id: request.transactional_id.0.to_string(),
        producer_id: request.producer_id.0,
        epoch: request.producer_epoch,
        period: Window { since: call.exchange.sent_at, until: call.exchange.ended_at },
        decision,
        is_confirmed: is_accepted && call.exchange.is_delivered,
    });
    if !is_accepted {
        return Ok(());
    }

    let commits = transactions.closed(&request.transactional_id, call.exchange.sent_at);
    if request.committed {
        for (target, commit) in commits {
            recording.committed(&target.topic, target.partition, &target.group, commit);
        }
    }
    Ok(())
}

fn init_producer_id(call: &Call, recording: &mut Recording) -> Decoded {
    let request: InitProducerIdRequest = call.head.decode_body()?;
    let Some(id) = request.transactional_id else { return Ok(()) };
    if call.response::<InitProducerIdRequest>()?.is_none_or(|response| response.error_code != 0) {
        return Ok(());
    }
    if let Some(transactions) = recording.transactions_mut() {
        transactions.closed(&id, call.exchange.sent_at);
    }
    Ok(())
}
