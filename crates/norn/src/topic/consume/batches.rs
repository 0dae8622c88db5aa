//! Splits the bytes that a Fetch returns for one partition into batches, and finds those that a consumer does not see. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::AbortedTransaction;
use norn_protocol::batch::{Batch, BatchError, BatchHeader, EndMarker};

/// Each batch, and whether its records are visible. Markers and the batches of the listed aborted transactions are not.
pub struct Batches {
    rest: Bytes,
    /// The first offsets and the producers of the aborted transactions that have not been reached, the latest first.
    ahead: Vec<(i64, i64)>,
    /// The producers whose present transaction is aborted.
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
