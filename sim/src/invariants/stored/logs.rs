//! `log-files`: an open log's segments, snapshots and checkpoints match its directory, and its indexes and epochs match its
//! batches. Replaying the journal would not change the log, and a read returns as many bytes as its limits allow.
//!
//! # Not covered
//!
//! - Corrupt partitions, and a process that has met a failing or full disk.
//! - Epoch files and the content of producer snapshots, until they are loaded.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use norn_env::sim::disk::DiskView;
use norn_log::dir::JournalDryRun;
use norn_log::{Located, LogId, PartitionLog, UnusedJournalFiles};
use norn_protocol::types::{Offset, PartitionId};

use super::Breach;

/// The bytes that may be compared for each operation of a log.
const BYTES_PER_OPERATION: usize = 4 << 10;
/// Looking at a file costs as much as comparing this number of bytes.
const BYTES_PER_FILE: usize = 4 << 10;
/// A replay copies all entries of a log, so it is rare except after an opening or a truncation.
const COMPARISONS_PER_REPLAY: u64 = 8;

/// The check of one data directory.
#[derive(Default)]
pub(super) struct LogCheck {
    /// The operations of each log until its next comparison.
    countdowns: BTreeMap<PartitionId, usize>,
    comparisons: u64,
    /// The logs that this process has opened.
    pub opened: BTreeMap<PartitionId, LogId>,
    pub journal: JournalDryRun,
}

impl LogCheck {
    /// Schedules a comparison, which checks what the last shutdown and the recovery left behind.
    pub fn opens(&mut self, id: &LogId) {
        self.countdowns.remove(&id.partition_id());
        self.opened.insert(id.partition_id(), id.clone());
    }

    /// Checks a log whose files were just truncated to `end`, and makes a comparison due.
    pub fn truncated(&mut self, disk: DiskView<'_>, id: &LogId, end: Offset) -> Option<Breach> {
        self.countdowns.remove(&id.partition_id());
        if has_failed(disk) {
            return None;
        }
        let dir = id.dir_name();
        self.replay(&dir, end, &|name| disk.read(&dir, name))
    }

    fn replay(&self, dir: &str, end: Offset, read: &dyn Fn(&str) -> Option<Bytes>) -> Option<Breach> {
        let how = self.journal.contradiction(dir, end, read)?;
        Some(breach("replaying the journal would not reproduce the current log", format!("{dir}: {how}")))
    }

    /// Compares a log between two operations, if that is due.
    pub fn compare(&mut self, disk: DiskView<'_>, log: &PartitionLog) -> Option<Breach> {
        let is_fresh = !self.countdowns.contains_key(&log.id().partition_id());
        let countdown = self.countdowns.entry(log.id().partition_id()).or_default();
        *countdown = countdown.saturating_sub(1);
        if *countdown > 0 || has_failed(disk) {
            return None;
        }

        let (_, dir) = log.directory();
        let cost = Cell::new(0_usize);
        let read = |name: &str| {
            let content = disk.read(dir, name).map(|stored| log.with_tail(name, stored));
            cost.set(cost.get() + BYTES_PER_FILE + content.as_ref().map_or(0, Bytes::len));
            content
        };
        let compared = log.compare_with_files(&disk.names(dir), &read, disk.interruptions.failed.is_some());
        *countdown = cost.get() / BYTES_PER_OPERATION;

        let Err((subject, how)) = compared else {
            self.comparisons += 1;
            let is_due = is_fresh || self.comparisons.is_multiple_of(COMPARISONS_PER_REPLAY);
            return if is_due { self.replay(dir, log.end(), &read) } else { None };
        };
        Some(breach(
            &format!("a log's state in memory differs from its files: {subject}"),
            format!("{dir}: {how}"),
        ))
    }
}

/// Checks that the files outside the journal's ring have no stale frames, and occupy no space.
pub(super) fn check_unused(disk: DiskView<'_>, unused: &UnusedJournalFiles) -> Option<Breach> {
    if has_failed(disk) {
        return None;
    }
    unused.paths.iter().find_map(|path| {
        let (dir, name) = path.rsplit_once('/')?;
        let len = disk.read(dir, name)?.len();
        (len > 0).then(|| breach("an unused journal file is not empty", format!("{path} has {len} bytes")))
    })
}

/// Checks the length of a read. `may_be_corrupt` tells whether a fault may have changed records.
pub(super) fn check_read(read: &Located, may_be_corrupt: impl Fn() -> bool) -> Option<Breach> {
    let Located { range, end_min, .. } = read;
    let end = range.pos + range.len;
    if end >= *end_min || may_be_corrupt() {
        return None;
    }
    let path = range.file.path();
    let detail =
        format!("{path}: a read from offset {} ends at byte {end}, before byte {end_min}", range.offset);
    Some(breach("a read returned fewer bytes than its limits allow", detail))
}

/// Returns whether this process has had a disk error. A failed fsync changes a file before its log learns of the failure.
fn has_failed(disk: DiskView<'_>) -> bool {
    disk.interruptions.failed > disk.interruptions.died
}

fn breach(kind: &str, detail: String) -> Breach {
    Breach { checker: "log-files", kind: kind.to_owned(), detail }
}
