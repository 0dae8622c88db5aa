//! Produce requests for a single partition, and the decoding of their responses.

use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use uuid::Uuid;

use crate::client::topic_name;

/// The `acks` of a producer that waits for all in-sync replicas.
pub(crate) const ACKS_ALL: i16 = -1;
/// The first version with topic ids.
const BY_ID: i16 = 13;

/// Creates a request with these batches.
pub fn produce_request(
    version: i16,
    acks: i16,
    timeout_ms: i32,
    topic: (&str, Uuid),
    parts: Vec<(i32, Bytes)>,
) -> ProduceRequest {
    let parts = parts.into_iter().map(|(partition, records)| {
        PartitionProduceData::default().with_index(partition).with_records(Some(records))
    });
    let of_topic = TopicProduceData::default().with_partition_data(parts.collect());
    let of_topic = match version {
        BY_ID.. => of_topic.with_topic_id(topic.1),
        _ => of_topic.with_name(topic_name(topic.0)),
    };
    ProduceRequest::default().with_acks(acks).with_timeout_ms(timeout_ms).with_topic_data(vec![of_topic])
}

/// The response for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProduceResult {
    pub partition: i32,
    pub error: i16,
    /// The offset of the first record; -1 if unknown.
    pub base_offset: i64,
    /// The broker's append time; -1 unless the topic uses it.
    pub append_time: i64,
}

impl ProduceResult {
    /// The responses for all partitions.
    pub fn all(response: &ProduceResponse) -> Vec<Self> {
        let parts = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        parts
            .map(|part| Self {
                partition: part.index,
                error: part.error_code,
                base_offset: part.base_offset,
                append_time: part.log_append_time_ms,
            })
            .collect()
    }
}
