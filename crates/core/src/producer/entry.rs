//! One producer: its epoch, its last batches of that epoch, and its last marker.

use std::collections::VecDeque;

use norn_protocol::batch::{BatchHeader, EndMarker};
use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, Sequence};

use crate::Millis;

/// The number of batches that are recorded per producer. Clients have at most as many in flight
/// (`max.in.flight.requests.per.connection`), so that every batch that they may send again is recorded.
pub const BATCHES_KEPT: usize = 5;

/// The estimated memory of a producer with [`BATCHES_KEPT`] batches.
pub const PRODUCER_BYTES: usize = 448;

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
    pub fn new(batch: &BatchHeader) -> BatchSpan {
        BatchSpan {
            first_sequence: batch.base_sequence,
            last_sequence: batch.last_sequence(),
            first_offset: batch.base_offset,
            last_offset: batch.last_offset(),
            timestamp: Millis(batch.max_timestamp),
        }
    }
}

/// The marker that ended a producer's last transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LastMarker {
    pub offset: Offset,
    pub coordinator_epoch: LeaderEpoch,
    pub timestamp: Millis,
}

/// A producer's state. Its `batches` are oldest first, and all of `epoch`. Without a batch, it has a marker.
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
    pub last_marker: Option<LastMarker>,
}

impl ProducerEntry {
    pub fn new(batch: &BatchHeader, now: Millis) -> ProducerEntry {
        ProducerEntry {
            epoch: batch.producer_epoch,
            batches: VecDeque::from([BatchSpan::new(batch)]),
            appended_at: now,
            may_have_gap: false,
            last_marker: None,
        }
    }

    /// A producer of which the log has only a marker. Its batches may have expired, so its next sequence is unknown.
    pub fn without_batches(epoch: ProducerEpoch, now: Millis) -> ProducerEntry {
        ProducerEntry {
            epoch,
            batches: VecDeque::new(),
            appended_at: now,
            may_have_gap: true,
            last_marker: None,
        }
    }

    /// Records a marker that was appended to the log. Sequences continue after it, unless it raises the epoch.
    pub fn record_marker(&mut self, batch: &BatchHeader, marker: &EndMarker, now: Millis) {
        if marker.producer_epoch > self.epoch {
            self.epoch = marker.producer_epoch;
            self.may_have_gap = false;
            self.batches.clear();
        }
        let offset = batch.base_offset;
        let timestamp = Millis(batch.max_timestamp);
        self.last_marker =
            Some(LastMarker { offset, coordinator_epoch: marker.coordinator_epoch, timestamp });
        self.appended_at = self.appended_at.max(now);
    }

    /// Records a batch that was appended to the log.
    pub fn record(&mut self, batch: &BatchHeader, now: Millis) {
        if batch.producer_epoch != self.epoch {
            self.epoch = batch.producer_epoch;
            self.batches.clear();
        } else if self.batches.len() == BATCHES_KEPT {
            self.batches.pop_front();
        }
        self.batches.push_back(BatchSpan::new(batch));
        self.may_have_gap = false;
        // The clock may have been set back, which must not make a producer look idle for longer.
        self.appended_at = self.appended_at.max(now);
    }

    /// Records a batch that may lie before others.
    pub fn restore(&mut self, batch: &BatchHeader, now: Millis) {
        let span = BatchSpan::new(batch);
        if span.first_offset > self.last_offset() {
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

    /// The last offset of its latest batch or marker.
    pub fn last_offset(&self) -> Offset {
        let batch = self.batches.back().map(|newest| newest.last_offset);
        batch.max(self.last_marker.map(|marker| marker.offset)).unwrap_or(Offset::NONE)
    }

    /// The largest timestamp of its latest batch or marker.
    pub fn last_timestamp(&self) -> Millis {
        let of_batch = self.batches.back().map(|newest| (newest.last_offset, newest.timestamp));
        let latest = of_batch.max(self.last_marker.map(|marker| (marker.offset, marker.timestamp)));
        latest.map_or(Millis(-1), |(_, timestamp)| timestamp)
    }

    /// The sequence with which it continues in its epoch.
    pub fn next_sequence(&self) -> Sequence {
        self.batches.back().map_or(Sequence(0), |newest| newest.last_sequence.plus(1))
    }

    /// Whether the producer may continue with any sequence, like an unknown producer.
    pub fn has_no_sequence(&self) -> bool {
        self.batches.is_empty() && self.may_have_gap
    }

    /// The recorded batch with exactly the same sequences, if there is one.
    pub fn duplicate(&self, batch: &BatchHeader) -> Option<&BatchSpan> {
        let span = BatchSpan::new(batch);
        self.batches.iter().find(|kept| {
            (kept.first_sequence, kept.last_sequence) == (span.first_sequence, span.last_sequence)
        })
    }
}
