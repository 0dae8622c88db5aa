//! The replica's view of its log: offsets, epochs, and operations in progress.

use std::collections::VecDeque;
use std::time::Instant;

use norn_protocol::types::{LeaderEpoch, Offset};

use super::cleaned::Cleaned;
use super::epochs::{EpochEnd, EpochStart, Epochs};
use super::message::OpenedLog;

/// Invariants: log start ≤ high watermark ≤ log end, and flushed ≤ log end.
#[derive(Clone, Debug)]
pub(super) struct Log {
    pub start: Offset,
    pub end: Offset,
    pub flushed: Offset,
    pub high_watermark: Offset,
    pub epochs: Epochs,
    pub cleaned: Cleaned,
    /// The write or truncation in progress. Nothing else changes the log meanwhile.
    pub write: Option<Write>,
    /// The log start after the deletion in progress, if followers need not wait for its end.
    pub next_start: Option<Offset>,
    /// Flushes in progress, oldest first.
    flushes: VecDeque<Flush>,
}

/// An operation on the files of a log.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub began: Instant,
    /// Epochs that begin within the written records.
    pub epochs: Vec<EpochStart>,
}

#[derive(Clone, Debug)]
struct Flush {
    began: Instant,
    /// The lowest offset to which the log was truncated since the flush began. Records beyond it may be newer than the flush.
    valid_to: Option<Offset>,
}

impl Log {
    /// The state of a log that was just opened. A stored high watermark may be above the log end: other replicas had flushed those
    /// records, and this log lost them in a crash before it had.
    pub fn new(opened: OpenedLog) -> Log {
        let OpenedLog { start, end, high_watermark, epochs } = opened;
        assert!(start <= end, "the log start offset must not exceed the log end offset");
        Log {
            start,
            end,
            flushed: end,
            high_watermark: high_watermark.min(end).max(start),
            epochs: Epochs::new(epochs),
            cleaned: Cleaned::NONE,
            write: None,
            next_start: None,
            flushes: VecDeque::with_capacity(1),
        }
    }

    /// Where the log ends, and the epoch of its last record.
    pub fn last(&self) -> EpochEnd {
        let last = self.epochs.end_of(LeaderEpoch(i32::MAX), self.end);
        EpochEnd { epoch: last.map_or(LeaderEpoch::NONE, |last| last.epoch), end: self.end }
    }

    pub fn write_started(&mut self, epochs: Vec<EpochStart>, now: Instant) {
        assert!(self.write.is_none(), "a write must not start while another is in progress");
        self.write = Some(Write { began: now, epochs });
    }

    pub fn written(&mut self, end: Offset) {
        assert!(end >= self.end, "offsets rise");
        let write = self.write.take().expect("a completed write must have been started");
        for start in write.epochs {
            self.epochs.assign(start);
        }
        self.end = end;
    }

    pub fn flush_started(&mut self, now: Instant) {
        self.flushes.push_back(Flush { began: now, valid_to: None });
    }

    pub fn flushed(&mut self, end: Offset) {
        let flush = self.flushes.pop_front().expect("a completed flush must have been started");
        let end = flush.valid_to.map_or(end, |valid_to| end.min(valid_to));
        assert!(end <= self.end, "the flushed offset must not exceed the log end offset");
        self.flushed = self.flushed.max(end);
    }

    /// Sets the log end to `end`. The truncation of the files is in progress from here on.
    pub fn truncate(&mut self, end: Offset, now: Instant) {
        self.write_started(vec![], now);
        self.epochs.truncate(end);
        self.end = end;
        self.flushed = self.flushed.min(end);
        self.high_watermark = self.high_watermark.min(end);
        self.void_flushes(end);
    }

    /// Empties the log. Its next record gets the offset `start`.
    pub fn restart(&mut self, start: Offset, now: Instant) {
        self.truncate(self.start, now);
        self.epochs = Epochs::default();
        self.cleaned = Cleaned::NONE;
        self.start = start;
        self.end = start;
        self.flushed = start;
        self.high_watermark = start;
        self.void_flushes(start);
    }

    fn void_flushes(&mut self, end: Offset) {
        for flush in &mut self.flushes {
            flush.valid_to = Some(flush.valid_to.map_or(end, |valid_to| end.min(valid_to)));
        }
    }

    /// See [`Event::DiscardStarted`](super::Event::DiscardStarted).
    pub fn discard_started(&mut self, start: Offset) {
        self.next_start = Some(start.min(self.high_watermark));
    }

    /// The log start that a leader's followers adopt.
    pub fn start_for_followers(&self) -> Offset {
        self.next_start.map_or(self.start, |next| next.max(self.start))
    }

    /// Moves the log start up to `start`. All records before it were committed.
    pub fn delete_before(&mut self, start: Offset) {
        assert!(start <= self.end, "the log start offset must not exceed the log end offset");
        self.start = self.start.max(start);
        self.high_watermark = self.high_watermark.max(self.start);
        self.epochs.delete_before(self.start);
    }

    /// See [`Event::Cleaned`](super::Event::Cleaned).
    pub fn set_cleaned(&mut self, offset: Offset, sparse_end: Offset) {
        self.cleaned.offset = offset;
        self.cleaned.sparse_end = self.cleaned.sparse_end.max(sparse_end).max(offset);
    }

    /// When the oldest flush in progress began.
    pub fn oldest_flush(&self) -> Option<Instant> {
        self.flushes.front().map(|flush| flush.began)
    }

    /// When the oldest operation in progress began.
    pub fn oldest_operation(&self) -> Option<Instant> {
        let write = self.write.as_ref().map(|write| write.began);
        write.into_iter().chain(self.oldest_flush()).min()
    }
}
