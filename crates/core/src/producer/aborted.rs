//! The aborted transactions of a partition, whose records `read_committed` consumers have to skip.

use imbl::Vector;
use norn_protocol::types::{Offset, ProducerId};

/// One aborted transaction (Kafka's `AbortedTxn`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbortedTransaction {
    pub producer_id: ProducerId,
    /// The offset of its first record.
    pub first: Offset,
    /// The offset of its marker.
    pub marker: Offset,
    /// No transaction with a later marker begins below this offset. A search can stop here.
    pub last_stable: Offset,
}

/// The aborted transactions in the order of their markers. Clones share their memory, so each view of a partition has one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Aborted(Vector<AbortedTransaction>);

impl Aborted {
    /// Adds a transaction whose marker follows those of all others.
    pub fn add(&mut self, transaction: AbortedTransaction) {
        assert!(self.0.back().is_none_or(|last| last.marker < transaction.marker), "markers rise");
        self.0.push_back(transaction);
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The transactions that begin below `to`, and have their marker at or above `from`.
    pub fn overlapping(&self, from: Offset, to: Offset) -> impl Iterator<Item = &AbortedTransaction> {
        let (Ok(start) | Err(start)) = self.0.binary_search_by_key(&from, |aborted| aborted.marker);
        let mut has_all = false;
        let candidates = (start..self.0.len()).map(|at| &self.0[at]);
        candidates
            .take_while(move |aborted| !std::mem::replace(&mut has_all, aborted.last_stable >= to))
            .filter(move |aborted| aborted.first < to)
    }

    /// Builds an index for looking up single batches. For each batch, [`Aborted::overlapping`] would scan all aborts that
    /// happened during a long transaction.
    pub fn by_producer(&self) -> AbortedByProducer {
        let span = |txn: &AbortedTransaction| Span {
            producer_id: txn.producer_id,
            marker: txn.marker,
            first: txn.first,
        };
        let mut sorted: Vec<_> = self.iter().map(span).collect();
        sorted.sort_unstable();
        AbortedByProducer(sorted)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &AbortedTransaction> {
        self.0.iter()
    }

    /// Removes the transactions that have ended below `offset`.
    pub(super) fn forget_below(&mut self, offset: Offset) {
        while self.0.front().is_some_and(|oldest| oldest.marker < offset) {
            self.0.pop_front();
        }
    }
}

/// The producer id, the marker's offset and the first offset of each aborted transaction, in rising order.
#[derive(Debug)]
pub struct AbortedByProducer(Vec<Span>);

/// The offsets of an aborted transaction. The order of the fields is the sort order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    producer_id: ProducerId,
    marker: Offset,
    first: Offset,
}

impl AbortedByProducer {
    /// Whether the producer's transactional batch at `offset` is aborted.
    pub fn contains(&self, producer_id: ProducerId, offset: Offset) -> bool {
        let next = self.0.partition_point(|span| (span.producer_id, span.marker) < (producer_id, offset));
        self.0.get(next).is_some_and(|span| span.producer_id == producer_id && span.first <= offset)
    }
}
