//! One producer: its epoch, and its last batches of that epoch.

use std::collections::VecDeque;

use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{Offset, ProducerEpoch, Sequence};

use super::table::BATCHES_KEPT;
use crate::Millis;

/// The sequences and offsets of a batch in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BatchSpan {
    pub first_sequence: Sequence,
    pub last_sequence: Sequence,
    pub first_offset: Offset,
    pub last_offset: Offset,
    /// The largest timestamp of its records.
    pub timestamp: Millis,
}

impl BatchSpan {
    pub fn of(batch: &BatchHeader) -> BatchSpan {
        BatchSpan {
            first_sequence: batch.base_sequence,
            last_sequence: batch.last_sequence(),
            first_offset: batch.base_offset,
            last_offset: batch.last_offset(),
            timestamp: Millis(batch.max_timestamp),
        }
    }
}

/// A producer's state. Its `batches` are never empty, oldest first, and all of `epoch`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProducerEntry {
    pub epoch: ProducerEpoch,
    pub batches: VecDeque<BatchSpan>,
    /// The time when the broker appended its latest batch, by the broker's clock. Expiry by the records' own
    /// timestamps would remove a live producer that writes old records (KAFKA-9144).
    pub appended_at: Millis,
    /// Corrupt batches follow the latest known one, and some may be this producer's. Until it sends again, a gap in
    /// its sequence is accepted.
    pub may_have_gap: bool,
}

impl ProducerEntry {
    pub fn new(batch: &BatchHeader, now: Millis) -> ProducerEntry {
        ProducerEntry {
            epoch: batch.producer_epoch,
            batches: VecDeque::from([BatchSpan::of(batch)]),
            appended_at: now,
            may_have_gap: false,
        }
    }

    /// Records a batch that was appended to the log.
    pub fn record(&mut self, batch: &BatchHeader, now: Millis) {
        if batch.producer_epoch != self.epoch {
            self.epoch = batch.producer_epoch;
            self.batches.clear();
        } else if self.batches.len() == BATCHES_KEPT {
            self.batches.pop_front();
        }
        self.batches.push_back(BatchSpan::of(batch));
        self.may_have_gap = false;
        // The clock may have been set back, which must not make a producer look idle for longer.
        self.appended_at = self.appended_at.max(now);
    }

    /// Records a batch that may lie before others.
    pub fn restore(&mut self, batch: &BatchHeader, now: Millis) {
        let span = BatchSpan::of(batch);
        if span.first_offset > self.newest().last_offset {
            let may_have_gap = self.may_have_gap;
            self.record(batch, now);
            self.may_have_gap = may_have_gap;
        } else if batch.producer_epoch == self.epoch {
            let at = self.batches.partition_point(|kept| kept.first_offset < span.first_offset);
            if self.batches.get(at).is_none_or(|kept| kept.first_offset != span.first_offset) {
                self.batches.insert(at, span);
            }
            if self.batches.len() > BATCHES_KEPT {
                self.batches.pop_front();
            }
        }
    }

    pub fn newest(&self) -> &BatchSpan {
        self.batches.back().expect("a recorded producer has a batch")
    }

    /// The recorded batch with exactly the same sequences, if there is one.
    pub fn duplicate(&self, batch: &BatchHeader) -> Option<&BatchSpan> {
        let span = BatchSpan::of(batch);
        self.batches.iter().find(|kept| {
            (kept.first_sequence, kept.last_sequence) == (span.first_sequence, span.last_sequence)
        })
    }
}
