//! Keeps an idempotent producer's batches in order when `too-few-replicas` heals between two of them. Pure.
//!
//! A node does so for its own rejections ([`norn_core::producer::Rejections`]), but never sees the relay's. It would accept any
//! sequence from a new producer, and librdkafka would then report the rejected batches as delivered.

use std::collections::BTreeMap;

use norn_protocol::batch::BatchHeader;
use norn_protocol::request::RequestHead;
use norn_protocol::types::{ProducerEpoch, ProducerId, Sequence};

use super::requests::topic_key;
use crate::dev::faults::Rejection;

/// A connection remembers the rejections of at most this number of partitions.
const PARTITIONS_MAX: usize = 10_000;

/// The name or the id of a topic, and an index.
type Partition = (String, i32);

/// For each partition whose last batch on this connection was rejected, the batch that would overtake it.
#[derive(Default)]
pub struct Gaps(BTreeMap<Partition, (ProducerId, ProducerEpoch, Sequence)>);

impl Gaps {
    /// The rejection of a Produce request: that of a fault in force, or else that of the batch before one of its own.
    pub fn rejection(&mut self, head: &RequestHead, of_fault: Option<Rejection>) -> Option<Rejection> {
        if of_fault.is_none() && self.0.is_empty() {
            return None;
        }
        let batches = idempotent_batches(head);
        let mut overtakes = false;
        for (partition, batch) in &batches {
            let position = (batch.producer_id, batch.producer_epoch, batch.base_sequence);
            overtakes |= self.0.remove(partition) == Some(position);
        }

        let rejection = of_fault.or(overtakes.then_some(Rejection::TooFewReplicas));
        if matches!(rejection, Some(Rejection::TooFewReplicas)) {
            let space = PARTITIONS_MAX - self.0.len();
            for (partition, batch) in batches.into_iter().take(space) {
                let next = (batch.producer_id, batch.producer_epoch, batch.last_sequence().plus(1));
                self.0.insert(partition, next);
            }
        }
        rejection
    }
}

fn idempotent_batches(head: &RequestHead) -> Vec<(Partition, BatchHeader)> {
    let mut batches = Vec::new();
    let Ok(request) = head.decode_produce() else { return batches };
    for topic in &request.topics {
        for partition in &topic.partitions {
            let Some(records) = &partition.records else { continue };
            let Ok(batch) = BatchHeader::parse(records) else { continue };
            if batch.producer_id.is_some() && batch.base_sequence >= Sequence(0) {
                batches.push(((topic_key(&topic.topic), partition.index.0), batch));
            }
        }
    }
    batches
}
