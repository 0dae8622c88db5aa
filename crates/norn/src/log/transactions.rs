//! Finds the transactions of a stored log whose records a `read_committed` consumer does not get.
//!
//! A marker follows the records that it decides, so a dump reads the log twice: first to collect the outcomes, and then to print.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use norn_log::dir::stored::{ScanItem, StoredLog};
use norn_protocol::batch::{Batch, BatchHeader, EndMarker};
use norn_protocol::{Offset, ProducerId};

use crate::failed::Failed;

/// Why a transaction's records are not committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Uncommitted {
    Aborted,
    /// The log has no marker for the transaction, or the marker may be among corrupt records.
    Undecided,
}

/// The outcomes of the transactions in a range of offsets.
#[derive(Default)]
pub(super) struct Transactions {
    /// The first offset of each producer's open transaction.
    open: BTreeMap<ProducerId, Offset>,
    /// The finished transactions without a commit marker, by producer and end offset, with their first offsets.
    uncommitted: BTreeMap<(ProducerId, Offset), (Offset, Uncommitted)>,
    /// The offset after the last batch that was read. The log of a running node grows beyond it.
    end: Offset,
}

impl Transactions {
    /// Reads the log from the start of `offsets` until each transaction with records in that range has ended.
    pub async fn read(log: &StoredLog<'_>, offsets: &Range<i64>) -> Result<Transactions, Failed> {
        let mut transactions = Transactions::default();
        let scanned = log.scan(Offset(offsets.start), |found| {
            match found {
                ScanItem::Batch { batch, .. } => transactions.add(&batch),
                ScanItem::Corrupt(range) => transactions.abandon_open(range.first),
                ScanItem::Unfinished { .. } => {}
            }
            let is_past_range = transactions.end.0 >= offsets.end;
            if is_past_range && transactions.open.values().all(|first| first.0 >= offsets.end) {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        scanned.await.map_err(Failed::because)?;
        transactions.abandon_open(transactions.end);
        Ok(transactions)
    }

    fn add(&mut self, batch: &Batch) {
        let header = &batch.header;
        self.end = header.next_offset();
        if let Some(marker) = EndMarker::of_batch(header, &batch.bytes) {
            let Some(first) = self.open.remove(&marker.producer_id) else { return };
            if !marker.is_commit {
                self.uncommitted.insert((marker.producer_id, self.end), (first, Uncommitted::Aborted));
            }
        } else if header.is_transactional() && !header.is_control() {
            self.open.entry(header.producer_id).or_insert(header.base_offset);
        }
    }

    /// Ends the open transactions at `end`, so that a later marker, which may belong to another transaction, does not commit them.
    fn abandon_open(&mut self, end: Offset) {
        for (producer, first) in std::mem::take(&mut self.open) {
            self.uncommitted.insert((producer, end), (first, Uncommitted::Undecided));
        }
    }

    /// Returns why the records of this batch are not committed, or `None` if a `read_committed` consumer gets them.
    pub fn uncommitted(&self, header: &BatchHeader) -> Option<Uncommitted> {
        if !header.is_transactional() || header.is_control() {
            return None;
        }
        if header.base_offset >= self.end {
            return Some(Uncommitted::Undecided);
        }
        let mut later = self.uncommitted.range((header.producer_id, header.next_offset())..);
        let ((producer, _), (first, reason)) = later.next()?;
        let is_part = *producer == header.producer_id && *first <= header.base_offset;
        is_part.then_some(*reason)
    }
}
