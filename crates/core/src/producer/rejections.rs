//! Keeps the first batches of a producer in order when the first of them is rejected with a transient error.
//!
//! A producer without a state may begin with any sequence (KIP-360). If its first batch finds too few replicas, and its second finds
//! enough, the second would be appended, and the first never could. Apache Kafka does that. Here the second gets the error of the first,
//! and the client sends both again.

use std::collections::BTreeMap;

use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{ProducerEpoch, ProducerId, Sequence};
use norn_protocol::ErrorCode;

use super::table::ProducerTable;

/// The producers that one partition remembers. The lowest ids, which are the oldest, are forgotten first.
const PRODUCERS_MAX: usize = 256;

/// The last rejected batch of each producer without a state: its epoch, the sequence after it, and its error. Not persisted, since
/// the batches behind it end with their connection.
#[derive(Debug, Default)]
pub struct Rejections(BTreeMap<ProducerId, Rejected>);

#[derive(Debug)]
struct Rejected {
    epoch: ProducerEpoch,
    next_sequence: Sequence,
    error: ErrorCode,
}

impl Rejections {
    /// Notes that a batch was rejected.
    pub fn add(&mut self, table: &ProducerTable, batch: &BatchHeader, error: ErrorCode) {
        let is_sequenced = batch.producer_id.is_some() && batch.base_sequence >= Sequence(0);
        if is_sequenced && error.is_retriable() && !table.knows_sequence(batch.producer_id) {
            if self.0.len() >= PRODUCERS_MAX {
                self.0.pop_first();
            }
            let next_sequence = batch.last_sequence().plus(1);
            self.0.insert(batch.producer_id, Rejected { epoch: batch.producer_epoch, next_sequence, error });
        }
    }

    /// The error for a batch that would overtake a rejected one. The error is returned only once, since the client may have
    /// abandoned the rejected batch.
    pub fn overtaken_by(&mut self, table: &ProducerTable, batch: &BatchHeader) -> Option<ErrorCode> {
        let rejected = self.0.remove(&batch.producer_id)?;
        let follows = rejected.epoch == batch.producer_epoch && rejected.next_sequence == batch.base_sequence;
        if !follows || table.knows_sequence(batch.producer_id) {
            return None;
        }
        Some(rejected.error)
    }
}
