//! The transactions in one partition's log: which are open, which are aborted, and the last stable offset that follows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use norn_protocol::batch::{BatchHeader, EndMarker};
use norn_protocol::types::{Offset, ProducerId};

use super::aborted::{Aborted, AbortedTransaction};

/// The maximum number of ended transactions that are tracked separately while their markers are uncommitted. A replay has no high
/// watermark, and would otherwise keep every transaction of the log.
const ENDED_MAX: usize = 4096;

/// A transaction without a marker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenTransaction {
    /// The offset of its first record.
    pub first: Offset,
    /// The base offset of its latest batch.
    pub last: Offset,
}

/// A transaction whose marker may lie above the high watermark. A new leader may lack the marker, so the transaction still holds
/// back the last stable offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Ended {
    pub first: Offset,
    pub marker: Offset,
}

/// Corrupt batches that a replay has skipped. They may contain markers, so the outcome of the records in `from..at` is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unread {
    /// The first offset of the transactions that were open at the corrupt batches; `at` if none was.
    pub from: Offset,
    /// The first corrupt offset.
    pub at: Offset,
}

/// The open and the aborted transactions of one partition. The producer table owns this state, and passes the log's batches on.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Transactions {
    pub(super) open: BTreeMap<ProducerId, OpenTransaction>,
    /// The first offsets of the open transactions.
    firsts: BTreeSet<Offset>,
    /// The ended transactions, with both offsets ascending. A transaction that lies within a later one is dropped, since it
    /// cannot hold back the last stable offset.
    pub(super) ended: VecDeque<Ended>,
    pub(super) aborted: Aborted,
    pub(super) unread: Vec<Unread>,
    /// The base offsets of the first and the latest transactional batch, markers included.
    pub(super) seen: Option<(Offset, Offset)>,
}

impl Transactions {
    /// Whether the log has ever had a transactional batch.
    pub fn is_used(&self) -> bool {
        self.seen.is_some()
    }

    pub fn open_of(&self, producer_id: ProducerId) -> Option<OpenTransaction> {
        self.open.get(&producer_id).copied()
    }

    /// The first offset of the open transaction that began first.
    pub fn oldest_open(&self) -> Option<Offset> {
        self.firsts.first().copied()
    }

    pub fn aborted(&self) -> &Aborted {
        &self.aborted
    }

    /// The corrupt ranges that hide the outcome of records before them.
    pub fn in_doubt(&self) -> impl Iterator<Item = Unread> {
        self.unread.iter().copied().filter(|unread| unread.from < unread.at)
    }

    /// The last stable offset: each transaction that begins below it has a marker below `high_watermark`.
    pub fn last_stable(&self, high_watermark: Offset) -> Offset {
        let uncommitted = self.ended.partition_point(|ended| ended.marker < high_watermark);
        let ended = self.ended.get(uncommitted).map(|ended| ended.first);
        self.oldest_open().into_iter().chain(ended).fold(high_watermark, Offset::min)
    }

    /// The bound of the last stable offset while the corrupt batches from `corrupt` on await their repair. A log without
    /// transactions has none.
    pub fn stable_before_repair(&self, corrupt: Offset) -> Option<Offset> {
        let unread = self.unread.iter().filter(|unread| unread.at >= corrupt);
        self.is_used().then(|| unread.map(|unread| unread.from).fold(corrupt, Offset::min))
    }

    /// Whether the table has to be rebuilt from the log once these batches have replaced corrupt ones. `is_hidden`: the caller
    /// knows that the table may lack them.
    pub fn needs_replay(&self, repaired: &[BatchHeader], is_hidden: bool) -> bool {
        let (Some(first), Some(last)) = (repaired.first(), repaired.last()) else { return false };
        let offsets = first.base_offset..last.next_offset();
        let was_skipped = is_hidden || self.unread.iter().any(|unread| offsets.contains(&unread.at));
        let is_unknown = |batch: &BatchHeader| {
            batch.is_transactional() && self.seen.is_none_or(|(first, _)| batch.base_offset < first)
        };
        (was_skipped && self.is_used()) || repaired.iter().any(is_unknown)
    }

    /// The markers below `high_watermark` are committed.
    pub(super) fn commit(&mut self, high_watermark: Offset) {
        while self.ended.front().is_some_and(|ended| ended.marker < high_watermark) {
            self.ended.pop_front();
        }
    }

    /// Records that the log has no aborted records below `offset` any more.
    pub(super) fn forget_below(&mut self, offset: Offset) {
        self.aborted.forget_below(offset);
        self.unread.retain(|unread| unread.at >= offset);
    }

    /// Records a transactional batch with records.
    pub(super) fn add(&mut self, batch: &BatchHeader) {
        let offset = batch.base_offset;
        self.see(offset);
        match self.open.get_mut(&batch.producer_id) {
            Some(open) => open.last = offset,
            None => self.begin(batch.producer_id, OpenTransaction { first: offset, last: offset }),
        }
    }

    pub(super) fn begin(&mut self, producer_id: ProducerId, open: OpenTransaction) {
        self.open.insert(producer_id, open);
        self.firsts.insert(open.first);
    }

    /// Records the marker at `offset`. It may follow no batch of its producer.
    pub(super) fn end(&mut self, marker: &EndMarker, offset: Offset) {
        self.see(offset);
        let Some(OpenTransaction { first, .. }) = self.open.remove(&marker.producer_id) else { return };
        self.firsts.remove(&first);
        if !marker.is_commit {
            let last_stable = self.oldest_open().unwrap_or(offset.plus(1));
            let producer_id = marker.producer_id;
            self.aborted.add(AbortedTransaction { producer_id, first, marker: offset, last_stable });
        }
        while self.ended.back().is_some_and(|earlier| earlier.first > first) {
            self.ended.pop_back();
        }
        self.ended.push_back(Ended { first, marker: offset });
        if self.ended.len() > ENDED_MAX {
            // Merge the two oldest entries. That only holds back the last stable offset for longer.
            self.ended[1].first = self.ended[0].first;
            self.ended.pop_front();
        }
    }

    /// Records that corrupt batches begin at `at`. The next marker of an open transaction's producer may belong to a
    /// later transaction.
    pub(super) fn skip_corrupt(&mut self, at: Offset) {
        let from = self.oldest_open().map_or(at, |first| at.min(first));
        self.forget_open();
        if self.unread.last().is_none_or(|last| last.at < at) {
            self.unread.push(Unread { from, at });
        }
    }

    /// Forgets the open transactions. A later batch opens its transaction again.
    pub(super) fn forget_open(&mut self) {
        self.open.clear();
        self.firsts.clear();
    }

    /// Follows a truncation of the log. Returns false if that has removed batches on which the state depends.
    pub(super) fn truncate_to(&mut self, offset: Offset) -> bool {
        let before = self.unread.len();
        self.unread.retain(|unread| unread.at < offset);
        self.seen.is_none_or(|(_, latest)| latest < offset && self.unread.len() == before)
    }

    /// Checks the index of open transactions, and the newest of the ended ones.
    pub(super) fn assert_ordered(&self) {
        debug_assert_eq!(self.firsts.len(), self.open.len(), "exactly the open transactions are indexed");
        debug_assert!(
            self.ended.iter().rev().take(2).is_sorted_by(|later, earlier| earlier.first < later.first),
            "ended transactions must be ordered by first offset, so that the last stable offset is correct"
        );
    }

    fn see(&mut self, offset: Offset) {
        self.seen = Some((self.seen.map_or(offset, |(first, _)| first), offset));
    }
}
