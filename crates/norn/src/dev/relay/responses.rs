//! Reads and rewrites the responses of nodes, and makes the few that a relay sends itself. Pure.

use bytes::Bytes;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{
    EndTxnRequest, FetchRequest, OffsetCommitRequest, ProduceRequest, ProduceResponse, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::{Encodable, Request};
use norn_env::clock::Duration;
use norn_protocol::batch::BatchHeader;
use norn_protocol::client::{decode_response, topic_name};
use norn_protocol::request::RequestHead;
use norn_protocol::throttle::with_throttle_time;
use norn_protocol::{ApiKey, ErrorCode, response};

use super::frames::{PREFIX_LEN, prefix};
use crate::dev::faults::Rejection;

/// The first version of Produce whose clients know TRANSACTION_ABORTABLE (KIP-890).
const ABORTABLE_SINCE: i16 = 11;
/// The first version of Produce whose clients know INVALID_RECORD (KIP-467).
const INVALID_RECORD_SINCE: i16 = 8;
/// Kafka Streams puts this into the client id of each producer, also if the application has set its own.
const STREAMS_THREAD: &str = "-StreamThread-";

/// How many of its records a Fetch response keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    Nothing,
    /// The first half of the batches of one partition.
    Beginning,
}

/// The part of a request's header on which the form of its response depends.
#[derive(Clone, Copy)]
pub struct Format {
    key: ApiKey,
    version: i16,
    correlation: i32,
}

impl Format {
    pub fn of(head: &RequestHead) -> Option<Format> {
        Some(Format {
            key: ApiKey::try_from(head.key).ok()?,
            version: head.version,
            correlation: head.correlation,
        })
    }

    /// Whether the request has had an effect, or has fetched records. Versions that Kafka 4 has removed always count.
    pub fn is_success(self, frame: &Bytes) -> bool {
        let decoded = match self.key {
            ApiKey::Produce | ApiKey::TxnOffsetCommit => {
                self.partition_codes(frame).map(|codes| codes.contains(&0))
            }
            ApiKey::Fetch => self.decode::<FetchRequest>(frame).map(|response| {
                let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
                partitions
                    .any(|partition| partition.records.as_ref().is_some_and(|records| !records.is_empty()))
            }),
            ApiKey::OffsetCommit => self.decode::<OffsetCommitRequest>(frame).map(|response| {
                let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                partitions.any(|partition| partition.error_code == 0)
            }),
            ApiKey::EndTxn => self.decode::<EndTxnRequest>(frame).map(|response| response.error_code == 0),
            _ => None,
        };
        decoded.unwrap_or(true)
    }

    /// The errors of the partitions in a response to Produce or TxnOffsetCommit.
    pub fn errors(self, frame: &Bytes) -> Vec<ErrorCode> {
        let codes = self.partition_codes(frame).unwrap_or_default();
        codes.into_iter().filter_map(ErrorCode::try_from_code).collect()
    }

    fn partition_codes(self, frame: &Bytes) -> Option<Vec<i16>> {
        match self.key {
            ApiKey::Produce => self.decode::<ProduceRequest>(frame).map(|response| {
                let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
                partitions.map(|partition| partition.error_code).collect()
            }),
            ApiKey::TxnOffsetCommit => self.decode::<TxnOffsetCommitRequest>(frame).map(|response| {
                let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                partitions.map(|partition| partition.error_code).collect()
            }),
            _ => None,
        }
    }

    /// A Fetch response with fewer records. Any broker may return less than it has, and the client then asks again.
    pub fn shortened(self, frame: Bytes, mut kept: Kept) -> Bytes {
        let Some(mut response) = self.decode::<FetchRequest>(&frame) else { return frame };
        let partitions = response.responses.iter_mut().flat_map(|topic| &mut topic.partitions);
        for records in partitions.filter_map(|partition| partition.records.as_mut()) {
            if kept == Kept::Nothing {
                records.clear();
            } else if !records.is_empty() {
                let len = first_half_len(records);
                records.truncate(len);
                kept = Kept::Nothing;
            }
        }
        self.encode(&response).unwrap_or(frame)
    }

    /// The Produce response of a broker that has failed unexpectedly after it appended the records.
    ///
    /// After a rejected batch, librdkafka aborts without a new epoch. Its next transaction then skips that batch's sequences,
    /// and can hang. So the node must get the batch.
    pub fn failed_after_append(self, frame: Bytes) -> Bytes {
        let Some(mut response) = self.decode::<ProduceRequest>(&frame) else { return frame };
        let partitions = response.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses);
        for partition in partitions.filter(|partition| partition.error_code == 0) {
            *partition = failure(ErrorCode::UnknownServerError).with_index(partition.index);
        }
        self.encode(&response).unwrap_or(frame)
    }

    pub fn throttled(self, frame: Bytes, time: Duration) -> Bytes {
        let whole = Bytes::from([prefix(&frame), frame].concat());
        with_throttle_time(whole, self.key, self.version, time.as_millis() as i32).slice(PREFIX_LEN..)
    }

    fn decode<R: Request>(self, frame: &Bytes) -> Option<R::Response> {
        let (_, response) = decode_response::<R>(self.version, frame.clone()).ok()?;
        Some(response)
    }

    fn encode(self, body: &impl Encodable) -> Option<Bytes> {
        let whole = response::encode(self.correlation, self.key, self.version, body).ok()?;
        Some(whole.slice(PREFIX_LEN..))
    }
}

/// The length of the whole batches that begin in the first half of `records`.
fn first_half_len(records: &[u8]) -> usize {
    let mut len = 0;
    while len < records.len() / 2 {
        let Ok(header) = BatchHeader::parse(&records[len..]) else { return records.len() };
        len += header.total_len();
    }
    len
}

/// Whether this version of Produce has the error TRANSACTION_ABORTABLE.
pub fn knows_abortable(head: &RequestHead) -> bool {
    head.version >= ABORTABLE_SINCE
}

/// An error with which a broker rejects a transaction's batch in this version of Produce, and after which the producer
/// can abort and go on.
fn abortable_error(head: &RequestHead) -> ErrorCode {
    let is_streams = head.client_id.as_deref().is_some_and(|client| client.contains(STREAMS_THREAD));
    if is_streams {
        // Streams recovers from this error, which a transaction gets after its timeout. The others end the application.
        ErrorCode::InvalidProducerEpoch
    } else if knows_abortable(head) {
        ErrorCode::TransactionAbortable
    } else if head.version >= INVALID_RECORD_SINCE {
        // INVALID_TXN_STATE is fatal for kafka-python, which uses these versions.
        ErrorCode::InvalidRecord
    } else {
        ErrorCode::InvalidTxnState
    }
}

fn failure(error: ErrorCode) -> PartitionProduceResponse {
    PartitionProduceResponse::default().with_error_code(error.code()).with_base_offset(-1)
}

/// The response of a broker that appends none of the records of a Produce request.
pub fn rejected(head: &RequestHead, rejection: Rejection) -> Option<Bytes> {
    let error = match rejection {
        Rejection::TooFewReplicas => ErrorCode::NotEnoughReplicas,
        Rejection::FailedTransaction => abortable_error(head),
    };

    let mut response = ProduceResponse::default();
    for topic in head.decode_produce().ok()?.topics {
        let (name, id) = topic.topic.name_or_id();
        let partitions =
            topic.partitions.iter().map(|partition| failure(error).with_index(partition.index.0));
        let reply = TopicProduceResponse::default()
            .with_name(topic_name(name.unwrap_or_default()))
            .with_topic_id(id.0)
            .with_partition_responses(partitions.collect());
        response.responses.push(reply);
    }
    Format::of(head)?.encode(&response)
}
