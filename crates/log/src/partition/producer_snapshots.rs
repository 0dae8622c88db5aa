//! Producer snapshots: the state of a log's producers up to an offset, as opaque bytes (Kafka's `<offset>.snapshot`
//! files). A start reads only the batches after the latest one.

use bytes::Bytes;
use norn_protocol::batch::{BatchHeader, EndMarker};
use norn_protocol::types::Offset;

use super::{view, PartitionLog};
use crate::checkpoint_file::{self, Found};
use crate::error::LogError;
use crate::segment::batch_scanner::{BatchScanner, Next, CHUNK_LONG};
use crate::segment::file_name;
use crate::segment::index::floor_by_offset;
use crate::segment::validation::Check;

pub(crate) const SNAPSHOT_SUFFIX: &str = ".snapshot";
/// The latest snapshot, and one more in case that is corrupt or lies above a truncation.
const SNAPSHOTS_KEPT: usize = 2;
/// A new snapshot is due after this many bytes, which bounds what a start has to scan.
const SNAPSHOT_BYTES: u64 = 64 << 20;
/// A start scans this many bytes about as fast as it reads a snapshot.
const SHORT_TAIL_BYTES: u64 = 64 << 10;

/// One step in the recovery of a log's producer states: snapshots from the newest on, until the visitor accepts one, then the batches
/// after that, in order.
#[derive(Debug)]
pub enum Visit<'a> {
    /// The snapshot that [`PartitionLog::store_producer_snapshot`] stored when the log ended at `at`.
    Snapshot {
        at: Offset,
        bytes: &'a Bytes,
        /// The log no longer has all batches from `at` on.
        has_gap: bool,
        /// The visitor sets this if it cannot decode the bytes. The snapshot then counts as corrupt: an older one follows, or
        /// all batches.
        is_rejected: &'a mut bool,
    },
    Batch(&'a BatchHeader),
    /// A batch that ends a transaction.
    Marker(&'a BatchHeader, EndMarker),
    /// Corrupt batches from this offset on, which any producer may have written.
    Corrupt {
        at: Offset,
    },
}

/// The owner of the producers' state.
pub type Visitor<'a> = &'a mut (dyn FnMut(Visit<'_>) + Send);

impl PartitionLog {
    /// Whether a new snapshot is due.
    pub fn snapshot_due(&self) -> bool {
        self.bytes_since_snapshot >= SNAPSHOT_BYTES.min(self.config.segment_bytes)
    }

    /// Makes a new snapshot due, since the state has changed in a way that no batch shows.
    pub fn make_snapshot_due(&mut self) {
        self.bytes_since_snapshot = SNAPSHOT_BYTES;
    }

    /// Whether so little was written since the last snapshot that another would not make a start faster.
    pub fn has_short_tail(&self) -> bool {
        self.bytes_since_snapshot < SHORT_TAIL_BYTES
    }

    /// Makes a snapshot due if the start could not use the newest. Otherwise each start of an idle log would read its records again.
    pub(super) fn note_used_snapshot(&mut self, used: Option<Offset>) {
        if used != self.snapshots.last().copied() {
            self.bytes_since_snapshot = SNAPSHOT_BYTES;
        }
    }

    /// Whether the latest snapshot was taken at the log end offset, or the log never had a record.
    pub fn is_snapshot_current(&self) -> bool {
        self.snapshots.last() == Some(&self.end) || self.end == Offset::ZERO
    }

    /// Stores the state of the producers at the log end offset, durably.
    pub async fn store_producer_snapshot(&mut self, bytes: Bytes) -> Result<(), LogError> {
        self.begin_operation()?;
        norn_env::sometimes!("producer snapshot begins");
        let name = file_name(self.end, SNAPSHOT_SUFFIX);
        let stored = checkpoint_file::write(&self.disk, &self.dir, &name, &bytes).await;
        stored.map_err(|e| self.failed("write a producer snapshot in", &self.dir, e))?;
        self.bytes_since_snapshot = 0;
        if self.snapshots.last() != Some(&self.end) {
            self.snapshots.push(self.end);
        }
        if let Some(surplus) = self.snapshots.len().checked_sub(SNAPSHOTS_KEPT).filter(|n| *n > 0) {
            let oldest_kept = self.snapshots[surplus];
            self.remove_snapshots(|at| at < oldest_kept).await?;
        }
        self.in_operation = false;
        Ok(())
    }

    /// Passes everything that the log has of its producers to `visit`. This rebuilds their state at a start, and
    /// after a truncation. Returns the offset of the snapshot that was used.
    pub async fn replay_producers(&self, visit: Visitor<'_>) -> Result<Option<Offset>, LogError> {
        let mut used = None;
        for at in self.snapshots.iter().rev().copied() {
            let name = file_name(at, SNAPSHOT_SUFFIX);
            let found = checkpoint_file::read(&self.disk, &self.dir, &name).await;
            let found = found.map_err(LogError::io("read a producer snapshot in", &*self.dir))?;
            if let Found::Body(bytes) = found {
                let (has_gap, mut is_rejected) = (at < self.segments[0].base(), false);
                visit(Visit::Snapshot { at, bytes: &bytes, has_gap, is_rejected: &mut is_rejected });
                if !is_rejected {
                    used = Some(at);
                    break;
                }
            }
            norn_env::sometimes!("corrupt producer snapshot skipped");
            tracing::warn!(log = %self.id, offset = at.0, "a producer snapshot is missing or corrupt: an older one and more records are read instead");
        }
        let from = used.unwrap_or(self.segments[0].base());
        let first = view::segment_of(&self.segments, from).map_or(self.segments[0].base(), |s| s.base());
        for segment in self.segments.iter().filter(|s| s.base() >= first && s.next_offset() > s.base()) {
            let io = || LogError::io("read", segment.file().path());
            segment.load().await.map_err(io())?;
            let delta = u32::try_from(from.0.saturating_sub(segment.base().0).max(0)).unwrap_or(u32::MAX);
            let entries = segment.entries_from(0);
            let entry = floor_by_offset(&entries, delta).map(|at| entries[at]);
            let (position, due) = entry.map_or((0, segment.base()), |entry| {
                (u64::from(entry.position), segment.base().plus(i64::from(entry.delta)))
            });
            let mut scanner = BatchScanner::new(segment.file(), position, due, segment.size(), CHUNK_LONG);
            loop {
                match scanner.next(Check::CrcAndEpoch(&self.epochs)).await.map_err(io())? {
                    Next::Batch { header, .. } if header.base_offset < from => {}
                    Next::Batch { position, header } if header.is_control() => {
                        let batch = scanner.batch(position, &header).await.map_err(io())?;
                        let marker = EndMarker::of_batch(&header, &batch);
                        visit(marker.map_or(Visit::Batch(&header), |marker| Visit::Marker(&header, marker)));
                    }
                    Next::Batch { header, .. } => visit(Visit::Batch(&header)),
                    Next::Corrupt => {
                        let at = scanner.expected_offset();
                        let goes_on = scanner.resync(segment.next_offset()).await.map_err(io())?;
                        let end = if goes_on { scanner.expected_offset() } else { segment.next_offset() };
                        report_corrupt(at, end, from, visit);
                        if !goes_on {
                            break;
                        }
                    }
                    Next::End => {
                        // The file is shorter than expected.
                        if scanner.expected_offset() < segment.next_offset() {
                            report_corrupt(scanner.expected_offset(), segment.next_offset(), from, visit);
                        }
                        break;
                    }
                }
            }
        }
        Ok(used)
    }

    /// Durably removes the snapshots that were taken after the record at `offset` was written, and makes a new one due.
    pub async fn discard_snapshots_after(&mut self, offset: Offset) -> Result<(), LogError> {
        self.begin_operation()?;
        self.remove_snapshots(|at| at > offset).await?;
        self.disk.sync_dir(&self.dir).await.map_err(|e| self.failed("sync", &self.dir, e))?;
        self.bytes_since_snapshot = SNAPSHOT_BYTES;
        self.in_operation = false;
        Ok(())
    }

    /// Removes the snapshots at offsets that `selects` picks. The caller syncs the directory where the order matters.
    pub(super) async fn remove_snapshots(&mut self, gone: impl Fn(Offset) -> bool) -> Result<(), LogError> {
        for at in self.snapshots.iter().copied().filter(|at| gone(*at)).collect::<Vec<_>>() {
            self.remove_file(&format!("{}/{}", self.dir, file_name(at, SNAPSHOT_SUFFIX))).await?;
        }
        self.snapshots.retain(|at| !gone(*at));
        Ok(())
    }
}

/// Reports the corrupt offsets `at..end`, unless the snapshot at `from` covers them. The scan begins at an index entry before it, and a
/// report would end the transactions that are open in the snapshot.
fn report_corrupt(at: Offset, end: Offset, from: Offset, visit: Visitor<'_>) {
    if end > from || at >= from {
        visit(Visit::Corrupt { at });
    }
}
