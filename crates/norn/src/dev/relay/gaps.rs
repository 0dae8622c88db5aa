//! Keeps an idempotent producer's batches in order when `too-few-replicas` heals between two of them. Pure.
//!
//! A node does so for its own rejections, but never sees the relay's. It would accept any sequence from a new producer, and librdkafka
//! would then report the rejected batches as delivered.

use norn_protocol::batch::BatchHeader;
use norn_protocol::produce::TopicRef;
use norn_protocol::request::RequestHead;

use crate::dev::faults::Rejection;

/// The batches that the relay has rejected on one connection.
#[derive(Default)]
pub struct Gaps(norn_core::producer::Gaps);

impl Gaps {
    /// The rejection of a Produce request: that of a fault in force, or else that of a batch before one of its own.
    pub fn rejection(&mut self, head: &RequestHead, of_fault: Option<Rejection>) -> Option<Rejection> {
        if of_fault.is_none() && self.0.is_empty() {
            return None;
        }
        let batches = batches(head);
        let mut overtakes = false;
        for (topic, index, batch) in &batches {
            overtakes |= self.0.take(topic, *index, batch);
        }

        let rejection = of_fault.or(overtakes.then_some(Rejection::TooFewReplicas));
        if matches!(rejection, Some(Rejection::TooFewReplicas)) {
            for (topic, index, batch) in &batches {
                self.0.add(topic, *index, batch);
            }
        }
        rejection
    }
}

fn batches(head: &RequestHead) -> Vec<(TopicRef, i32, BatchHeader)> {
    let mut batches = Vec::new();
    let Ok(request) = head.decode_produce() else { return batches };
    for topic in &request.topics {
        for partition in &topic.partitions {
            let Some(records) = &partition.records else { continue };
            let Ok(batch) = BatchHeader::parse(records) else { continue };
            batches.push((topic.topic.clone(), partition.index.0, batch));
        }
    }
    batches
}
