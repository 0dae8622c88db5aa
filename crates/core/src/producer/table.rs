//! The producers of one partition, and the check of their batches.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Bound;

use norn_protocol::batch::{BatchHeader, EndMarker};
use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};

use super::entry::{PRODUCER_BYTES, ProducerEntry};
use super::error::ProduceError;
use super::foreign::ForeignBatches;
use super::transactions::{OpenTransaction, Transactions};
use crate::Millis;
use crate::state_limit::{Growth, Priority};

/// The broker's decision about a client's batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The batch is new, and is appended.
    New,
    /// The batch is in the log already, at these offsets. Its response has the same conditions as the original's:
    /// with `acks=all` the high watermark, else the flushed offset, must have passed the batch.
    Duplicate { first: Offset, last: Offset, timestamp: Millis },
    /// The batch is rejected with this error, and nothing has changed.
    Rejected(ProduceError),
}

/// The state of the table after a truncation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Rollback {
    /// The table is complete.
    Complete,
    /// Producers have lost a batch and were removed, since their earlier batches are not recorded any more. Before
    /// the next check, the caller has to decode a snapshot from the new end or before (or begin with an empty table)
    /// and to visit the log from there.
    Rebuild,
}

/// A producer, for DescribeProducers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerState {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// The sequence number of its last record; `NONE` if it has none in this epoch.
    pub last_sequence: Sequence,
    /// The largest timestamp of its last batch or marker.
    pub last_timestamp: Millis,
    /// The coordinator's epoch in its last marker; `NONE` without one.
    pub coordinator_epoch: LeaderEpoch,
    pub open: Option<OpenTransaction>,
}

/// The producers of one partition, with what is needed to check their sequences.
///
/// It has an entry for each producer id that was active within `producer.id.expiration.ms`, or has an open
/// transaction. A node without memory [expires some entries early](ProducerTable::expire_early). It keeps those of active
/// producers, since a retry would otherwise be appended twice, and rejects the batches that would [add one](ProducerTable::growth).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProducerTable {
    pub(crate) producers: BTreeMap<ProducerId, ProducerEntry>,
    /// The offset after the last recorded batch, of any producer or none.
    pub(crate) end: Offset,
    pub(crate) transactions: Transactions,
    /// The offset of the latest marker among those of expired producers.
    pub(crate) expired_marker: Option<Offset>,
    /// The table lacks the producers of the batches below this offset, which the object store has.
    pub(crate) unknown_below: Option<Offset>,
    pub(crate) foreign: ForeignBatches,
}

impl ProducerTable {
    /// The table of an empty log.
    pub fn new() -> ProducerTable {
        ProducerTable::default()
    }

    /// The offset after the last recorded batch. A snapshot is named after it, and a replay continues there.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Number of recorded producers.
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// The estimated memory of the producers. See [`crate::state_limit`].
    pub fn memory_bytes(&self) -> usize {
        self.producers.len() * PRODUCER_BYTES
    }

    /// The memory that recording this batch would add.
    pub fn growth(&self, batch: &BatchHeader) -> Growth {
        if !batch.producer_id.is_some() || self.producers.contains_key(&batch.producer_id) {
            return Growth::NONE;
        }
        // A running producer may have expired early between two transactions, so it gets a part of the reserve.
        let priority = if batch.is_transactional() { Priority::Addition } else { Priority::New };
        Growth::new(PRODUCER_BYTES, priority)
    }

    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// The recorded producers, in rising order.
    pub fn ids(&self) -> impl Iterator<Item = ProducerId> {
        self.producers.keys().copied()
    }

    /// Whether the table can tell that a batch of this producer is out of order.
    pub(super) fn knows_sequence(&self, producer_id: ProducerId) -> bool {
        self.producers.get(&producer_id).is_some_and(|entry| !entry.may_have_gap)
    }

    /// Whether [`ProducerTable::check`] would accept this batch without knowing that the log has the one before it.
    pub(super) fn may_lack_predecessor(&self, batch: &BatchHeader) -> bool {
        match self.producers.get(&batch.producer_id) {
            Some(entry) if !entry.may_have_gap => false,
            Some(entry) if entry.epoch == batch.producer_epoch && !entry.has_no_sequence() => {
                batch.base_sequence.is_after(entry.next_sequence())
            }
            // Even sequence 0 has a predecessor once the sequences wrap around.
            _ => true,
        }
    }

    /// Checks a client's batch (Kafka's `ProducerAppendInfo`). `log_end` is the log end offset.
    ///
    /// A sequence that is older than the recorded batches gets OUT_OF_ORDER_SEQUENCE_NUMBER, as in Kafka since 1.1.
    /// DUPLICATE_SEQUENCE_NUMBER would be wrong: clients treat it as success, and whether the original was acknowledged is
    /// unknown.
    pub fn check(&self, batch: &BatchHeader, log_end: Offset) -> Verdict {
        if !batch.producer_id.is_some() {
            return Verdict::New;
        }
        if batch.base_sequence < Sequence(0) || batch.producer_epoch.0 < 0 {
            return Verdict::Rejected(ProduceError::InvalidProducer);
        }

        let Some(entry) = self.producers.get(&batch.producer_id) else {
            // The producer has expired, or its records were deleted: it may continue with any sequence (KIP-360).
            return Verdict::New;
        };
        if batch.producer_epoch < entry.epoch {
            return Verdict::Rejected(ProduceError::StaleEpoch);
        }

        let expected = if batch.producer_epoch > entry.epoch {
            Sequence(0)
        } else {
            if self.reuses_aborted_sequence(entry, batch) {
                // Clients abort and get a new epoch after this error. OUT_OF_ORDER_SEQUENCE_NUMBER would be fatal to librdkafka.
                return Verdict::Rejected(ProduceError::AbortedSequence);
            }
            if let Some(original) = entry.duplicate(batch) {
                assert!(
                    original.last_offset < log_end,
                    "the original of a duplicate batch must lie below the log end"
                );
                return Verdict::Duplicate {
                    first: original.first_offset,
                    last: original.last_offset,
                    timestamp: original.timestamp,
                };
            }
            entry.next_sequence()
        };
        if !batch.is_transactional() && self.transactions.open_of(batch.producer_id).is_some() {
            return Verdict::Rejected(ProduceError::TransactionOpen);
        }
        if entry.has_no_sequence() {
            return Verdict::New;
        }
        if batch.base_sequence == expected || (entry.may_have_gap && batch.base_sequence.is_after(expected)) {
            Verdict::New
        } else {
            Verdict::Rejected(ProduceError::OutOfOrder)
        }
    }

    /// Whether a batch begins with the same sequence as an aborted one. If librdkafka aborts before it has a batch's response, it gives
    /// those sequences to its next records. They would be acknowledged as a duplicate, and lost.
    fn reuses_aborted_sequence(&self, entry: &ProducerEntry, batch: &BatchHeader) -> bool {
        if !batch.is_transactional() {
            return false;
        }
        let earlier = entry.batches.iter().find(|kept| kept.first_sequence == batch.base_sequence);
        let Some(earlier) = earlier else { return false };
        let end = Offset(earlier.last_offset.0 + 1);
        let mut aborted = self.transactions.aborted().overlapping(earlier.first_offset, end);
        aborted.any(|transaction| transaction.producer_id == batch.producer_id)
    }

    /// Records an appended batch, which has its final base offset. Batches without a producer id move the end too.
    ///
    /// # Panics
    ///
    /// If the batch lies below the end, since the offsets of a log rise.
    pub fn record(&mut self, batch: &BatchHeader, now: Millis) {
        assert!(batch.base_offset >= self.end, "offsets rise");
        self.add(batch, now, ProducerEntry::record);
        if batch.is_transactional() && !batch.is_control() && batch.producer_id.is_some() {
            self.producers.entry(batch.producer_id).or_insert_with(|| ProducerEntry::new(batch, now));
            self.transactions.add(batch);
        }
    }

    /// Records an appended marker with its batch. One below the end is skipped, as by [`ProducerTable::visit`].
    pub fn record_marker(&mut self, batch: &BatchHeader, marker: &EndMarker, now: Millis) {
        if batch.base_offset < self.end {
            return;
        }
        self.end = batch.next_offset();
        let unknown = || ProducerEntry::without_batches(marker.producer_epoch, now);
        self.producers.entry(marker.producer_id).or_insert_with(unknown).record_marker(batch, marker, now);
        self.transactions.end(marker, batch.base_offset);
        self.transactions.assert_ordered();
    }

    /// Records that the high watermark has advanced.
    pub fn commit(&mut self, high_watermark: Offset) {
        self.transactions.commit(high_watermark);
    }

    /// Drops the aborted transactions below `offset`, whose records are deleted or compacted. Consumers must no longer be told
    /// about them: without the marker, they would skip the producer's later records too.
    pub fn forget_aborted(&mut self, offset: Offset) {
        self.transactions.forget_below(offset);
    }

    /// Forgets the open transactions. Their markers may have been deleted or cleaned, and then their records are gone too.
    pub fn forget_open(&mut self) {
        self.transactions.forget_open();
    }

    /// Records that a repair is about to restore transactional batches at `offset`, which may be the first of the log.
    pub fn expect_transactions(&mut self, offset: Offset) {
        self.transactions.seen.get_or_insert((offset, offset));
    }

    /// Records that a replay skips the corrupt batches from `at` on.
    pub fn skip_corrupt(&mut self, at: Offset) {
        self.accept_gaps();
        self.transactions.skip_corrupt(at);
    }

    /// Adds a batch to its producer's state, by `add_to` if the producer is known.
    fn add(
        &mut self,
        batch: &BatchHeader,
        now: Millis,
        add_to: fn(&mut ProducerEntry, &BatchHeader, Millis),
    ) {
        self.end = self.end.max(batch.next_offset());
        // Control batches have no sequence.
        if !batch.producer_id.is_some() || batch.base_sequence < Sequence(0) {
            return;
        }
        match self.producers.entry(batch.producer_id) {
            Entry::Occupied(mut known) => add_to(known.get_mut(), batch, now),
            Entry::Vacant(unknown) => {
                unknown.insert(ProducerEntry::new(batch, now));
            }
        }
    }

    /// Records a batch that recovery has found in the log. Batches below the end are skipped, so that a replay may
    /// begin earlier. `now` counts as the append time: a producer whose last append is unknown expires after a full
    /// period from here.
    pub fn visit(&mut self, batch: &BatchHeader, now: Millis) {
        if batch.base_offset >= self.end {
            self.record(batch, now);
        }
    }

    /// Accepts a sequence gap from each producer until it sends again. This is needed if corrupt or deleted batches follow those
    /// in the table, since any producer may have written them.
    pub fn accept_gaps(&mut self) {
        for entry in self.producers.values_mut() {
            entry.may_have_gap = true;
        }
    }

    /// Records a batch that was corrupt when the log was recovered, and is valid again. Later ones may have been recorded.
    /// Not for batches after which [`Transactions::needs_replay`].
    pub fn restore(&mut self, batch: &BatchHeader, now: Millis) {
        self.add(batch, now, ProducerEntry::restore);
    }

    /// All corrupt batches are restored, so that no gap in a sequence is accepted any more.
    pub fn all_restored(&mut self) {
        for entry in self.producers.values_mut() {
            entry.may_have_gap &= entry.batches.is_empty();
        }
    }

    /// Truncates the table with the log: a batch at or above `offset` must not count as a duplicate's original any
    /// more.
    pub fn truncate_to(&mut self, offset: Offset) -> Rollback {
        self.end = self.end.min(offset);
        self.unknown_below = self.unknown_below.map(|below| below.min(offset));
        self.foreign.retain(|batch| batch.span.last_offset < offset);
        let before = self.producers.len();
        self.producers.retain(|_, entry| entry.last_offset() < offset);
        if self.transactions.truncate_to(offset) && self.producers.len() == before {
            Rollback::Complete
        } else {
            Rollback::Rebuild
        }
    }

    /// The states of at most `most` producers after `after`, in rising order of their ids.
    pub fn states(&self, after: Option<ProducerId>, most: usize) -> Vec<ProducerState> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let states = self.producers.range((from, Bound::Unbounded)).map(|(id, entry)| {
            let newest = entry.batches.back();
            let marker = entry.last_marker;
            ProducerState {
                id: *id,
                epoch: entry.epoch,
                last_sequence: newest.map_or(Sequence::NONE, |newest| newest.last_sequence),
                last_timestamp: entry.last_timestamp(),
                coordinator_epoch: marker.map_or(LeaderEpoch::NONE, |marker| marker.coordinator_epoch),
                open: self.transactions.open_of(*id),
            }
        });
        states.take(most).collect()
    }
}
