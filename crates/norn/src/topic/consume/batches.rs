//! Splits one partition's fetched bytes into batches, and identifies the batches that a consumer must skip.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::AbortedTransaction;
use norn_protocol::batch::{Batch, BatchError, BatchHeader, EndMarker};

/// An iterator over batches, each with a flag for whether its records are visible. Control batches and batches of aborted
/// transactions are not visible.
pub struct Batches {
    rest: Bytes,
    /// The first offset and producer id of each aborted transaction that has not been reached yet, in descending order.
    ahead: Vec<(i64, i64)>,
    /// The producers whose current transaction is aborted.
    aborting: BTreeSet<i64>,
}

impl Batches {
    pub fn new(records: Bytes, aborted: &[AbortedTransaction]) -> Batches {
        let mut ahead: Vec<_> =
            aborted.iter().map(|aborted| (aborted.first_offset, aborted.producer_id.0)).collect();
        ahead.sort_unstable_by_key(|aborted| Reverse(*aborted));
        Batches { rest: records, ahead, aborting: BTreeSet::new() }
    }

    fn is_visible(&mut self, batch: &Batch) -> bool {
        let Batch { header, bytes } = batch;
        while let Some((_, producer)) = self.ahead.pop_if(|(first, _)| *first <= header.last_offset().0) {
            self.aborting.insert(producer);
        }
        if EndMarker::of_batch(header, bytes).is_some_and(|marker| !marker.is_commit) {
            self.aborting.remove(&header.producer_id.0);
        }
        let is_aborted = header.is_transactional() && self.aborting.contains(&header.producer_id.0);
        !(is_aborted || header.is_control() || header.is_empty())
    }
}

impl Iterator for Batches {
    type Item = Result<(Batch, bool), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        match BatchHeader::parse(&self.rest) {
            Ok(header) if header.total_len() <= self.rest.len() => {
                let batch = Batch { header, bytes: self.rest.split_to(header.total_len()) };
                let is_visible = self.is_visible(&batch);
                Some(Ok((batch, is_visible)))
            }
            // A response may end in the middle of a batch.
            Ok(_) | Err(BatchError::Truncated { .. }) => None,
            Err(error) => {
                self.rest.clear();
                Some(Err(error))
            }
        }
    }
}
