//! `log-files`: an open log has the segments, snapshots and checkpoints of its directory, and its indexes and epochs fit its batches.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use norn_env::sim::disk::DiskView;
use norn_log::{LogId, PartitionLog};
use norn_protocol::types::PartitionId;

use super::Breach;

/// The bytes that may be compared for each operation of a log.
const BYTES_PER_OPERATION: usize = 4 << 10;
/// Looking at a file costs as much as comparing this number of bytes.
const BYTES_PER_FILE: usize = 4 << 10;

/// The check of one data directory.
#[derive(Default)]
pub(super) struct LogCheck {
    /// The operations of each log until its next comparison.
    countdowns: BTreeMap<PartitionId, usize>,
}

impl LogCheck {
    /// Makes a comparison due, which sees what the last stop and the recovery have left.
    pub fn opens(&mut self, id: &LogId) {
        self.countdowns.remove(&id.partition_id());
    }

    /// Compares a log between two operations, if that is due.
    pub fn compare(&mut self, disk: DiskView<'_>, log: &PartitionLog) -> Option<Breach> {
        let countdown = self.countdowns.entry(log.id().partition_id()).or_default();
        *countdown = countdown.saturating_sub(1);
        // A failed sync changes a file before its log hears of that.
        if *countdown > 0 || disk.interruptions.failed > disk.interruptions.died {
            return None;
        }

        let (_, dir) = log.directory();
        let cost = Cell::new(0_usize);
        let read = |name: &str| {
            let content = disk.read(dir, name);
            cost.set(cost.get() + BYTES_PER_FILE + content.as_ref().map_or(0, Bytes::len));
            content
        };
        let compared = log.compare_with_files(&disk.names(dir), &read, disk.interruptions.failed.is_some());
        *countdown = cost.get() / BYTES_PER_OPERATION;

        let (subject, how) = compared.err()?;
        Some(Breach {
            checker: "log-files",
            kind: format!("a log differs from its files: {subject}"),
            detail: format!("{dir}: {how}"),
        })
    }
}
