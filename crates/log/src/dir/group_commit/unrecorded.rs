//! Tracks flushed offsets and high watermarks that the journal has not recorded yet, and when to record them. Pure.
//!
//! A log that was fsynced in place is durable without the journal, so its flush futures do not wait for a journal entry. Its flushed
//! offset is recorded twice: soon, by an unsynced write that survives a process kill; and less often, by a synced write that also
//! survives a power loss. So startup scans the last few milliseconds of records after a kill, and the last half second after a
//! power loss. All earlier records are known to have been durable.

use super::log_table::LogIndex;
use norn_env::clock::{Duration, Instant};
use std::collections::VecDeque;

/// A new flushed offset is written after this time: at most fifty writes per second, to the page cache.
const WRITE_AFTER: Duration = Duration::from_millis(20);
/// A new flushed offset is durable in the journal after this time. A sync of the journal takes 0.04 to 3 ms, so that
/// it delays less than one in a hundred syncs of logs.
const SYNC_AFTER: Duration = Duration::from_millis(500);
/// The journal entry is synced earlier once this many bytes were fsynced in place. That is less than the tail that startup
/// rewrites (see `partition::segment_recovery`), and is worth the cost of an fsync.
const SYNC_BYTES: u64 = 16 << 20;

/// The most bytes of a log's flushed offset and high watermarks in a frame.
pub(super) fn record_bytes(log: &str) -> usize {
    27 + 2 * 11 + 3 * log.len()
}

/// The way in which the journal records offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Record {
    /// Record by a write without a sync.
    Write,
    /// Record by a write and an fdatasync.
    Sync,
}

/// Logs with unrecorded offsets.
#[derive(Debug, Default)]
pub(super) struct Unrecorded {
    /// Logs whose offsets have moved since a synced frame recorded them.
    logs: VecDeque<LogIndex>,
    /// Whether `logs` has the log with this index.
    is_listed: Vec<bool>,
    /// Bytes that were synced in place since the last synced frame.
    bytes: u64,
    write_at: Option<Instant>,
    sync_at: Option<Instant>,
    /// Whether high watermarks are pending in the queue. They are added when the next journal entry is due.
    pub is_expecting: bool,
}

impl Unrecorded {
    /// A log's flushed offset or high watermark has moved; `bytes` were synced in place for it.
    pub fn add(&mut self, log: LogIndex, bytes: u64, now: Instant) {
        if self.is_listed.len() <= log.0 {
            self.is_listed.resize(log.0 + 1, false);
        }
        if !self.is_listed[log.0] {
            self.is_listed[log.0] = true;
            self.logs.push_back(log);
        }
        self.bytes += bytes;
        self.schedule(now);
    }

    /// Schedules a journal write for high watermarks that are still in the queue. Writes for other logs do not cancel it.
    pub fn expect(&mut self, now: Instant) {
        self.is_expecting = true;
        self.schedule(now);
    }

    /// Schedules a record, unless one is scheduled.
    fn schedule(&mut self, now: Instant) {
        self.write_at.get_or_insert(now + WRITE_AFTER);
        self.sync_at.get_or_insert(now + SYNC_AFTER);
    }

    /// Forgets a log that was removed.
    pub fn remove(&mut self, log: LogIndex) {
        if self.is_listed.get(log.0) == Some(&true) {
            self.is_listed[log.0] = false;
            self.logs.retain(|listed| *listed != log);
        }
        self.unschedule_if_empty();
    }

    /// Clears the schedule if no log is unrecorded.
    fn unschedule_if_empty(&mut self) {
        if self.logs.is_empty() && !self.is_expecting {
            self.bytes = 0;
            self.write_at = None;
            self.sync_at = None;
        }
    }

    /// Asserts that a synced record is scheduled while there is something to record.
    pub fn assert_scheduled(&self, has_pending_high_watermarks: bool) {
        assert_eq!(
            self.is_expecting, has_pending_high_watermarks,
            "the expected and the pending high watermarks agree"
        );
        let has_news = self.is_expecting || !self.logs.is_empty();
        assert!(!has_news || self.sync_at.is_some(), "each new offset becomes durable in the journal");
    }

    /// Returns the kind of journal write that is due now, if any.
    pub fn due(&self, now: Instant) -> Option<Record> {
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        match () {
            () if is_due(self.sync_at) || self.bytes >= SYNC_BYTES => Some(Record::Sync),
            () if is_due(self.write_at) => Some(Record::Write),
            () => None,
        }
    }

    /// Returns when the next journal write is due, if no offset changes before then.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.write_at.into_iter().chain(self.sync_at).min()
    }

    /// The logs to record, beginning with the one that has waited longest.
    pub fn next_logs(&self) -> impl Iterator<Item = LogIndex> {
        self.logs.iter().copied()
    }

    /// A write without a sync has begun that records as many logs as fit.
    pub fn write_begun(&mut self) {
        self.write_at = None;
    }

    /// A write with a sync has begun that records the first `count` of [`Unrecorded::next_logs`].
    pub fn sync_begun(&mut self, count: usize) {
        self.bytes = 0;
        for log in self.logs.drain(..count) {
            self.is_listed[log.0] = false;
        }
        self.unschedule_if_empty();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use norn_env::clock;
    use std::collections::BTreeSet;

    #[test]
    fn frequent_group_commits_do_not_cancel_the_record_of_high_watermarks() {
        let mut unrecorded = Unrecorded::default();
        let start = clock::now();
        unrecorded.expect(start);
        unrecorded.sync_begun(0);
        assert_eq!(unrecorded.due(start + WRITE_AFTER), Some(Record::Write));
        unrecorded.is_expecting = false;
        unrecorded.sync_begun(0);
        assert_eq!(unrecorded.next_deadline(), None);
    }

    #[test]
    fn a_flushed_offset_is_written_soon_and_synced_later() {
        let start = clock::now();
        let mut unrecorded = Unrecorded::default();
        assert_eq!((unrecorded.due(start), unrecorded.next_deadline()), (None, None));
        unrecorded.add(LogIndex(1), 100, start);
        assert_eq!((unrecorded.due(start), unrecorded.next_deadline()), (None, Some(start + WRITE_AFTER)));
        assert_eq!(unrecorded.due(start + WRITE_AFTER), Some(Record::Write));
        unrecorded.write_begun();
        assert_eq!(
            (unrecorded.due(start + WRITE_AFTER), unrecorded.next_deadline()),
            (None, Some(start + SYNC_AFTER))
        );
        assert_eq!(unrecorded.due(start + SYNC_AFTER), Some(Record::Sync));
        unrecorded.sync_begun(1);
        assert_eq!((unrecorded.due(start + 2 * SYNC_AFTER), unrecorded.next_deadline()), (None, None));
    }

    #[test]
    fn steady_progress_postpones_no_record() {
        let start = clock::now();
        let mut unrecorded = Unrecorded::default();
        for n in 0..SYNC_AFTER.as_millis() as u32 {
            unrecorded.add(LogIndex(1), 1, start + n * Duration::from_millis(1));
        }
        assert_eq!(unrecorded.next_deadline(), Some(start + WRITE_AFTER));
        assert_eq!(unrecorded.due(start + SYNC_AFTER), Some(Record::Sync));
    }

    #[test]
    fn many_synced_bytes_cause_a_synced_record_at_once() {
        let start = clock::now();
        let mut unrecorded = Unrecorded::default();
        unrecorded.add(LogIndex(1), SYNC_BYTES - 1, start);
        assert_eq!(unrecorded.due(start), None);
        unrecorded.add(LogIndex(1), 1, start);
        assert_eq!(unrecorded.due(start), Some(Record::Sync));
        unrecorded.sync_begun(1);
        unrecorded.add(LogIndex(1), 1, start);
        assert_eq!(unrecorded.due(start), None);
    }

    #[test]
    fn every_log_is_recorded_though_the_first_ones_keep_moving() {
        let now = clock::now();
        let mut unrecorded = Unrecorded::default();
        for n in 0..100 {
            unrecorded.add(LogIndex(n), 1, now);
        }

        let mut recorded = BTreeSet::new();
        for _ in 0..15 {
            let next: Vec<_> = unrecorded.next_logs().take(10).collect();
            assert_eq!(next.len(), 10);
            unrecorded.sync_begun(next.len());
            recorded.extend(next);
            for n in 0..50 {
                unrecorded.add(LogIndex(n), 1, now);
            }
        }
        assert_eq!(recorded.len(), 100);
    }
}
