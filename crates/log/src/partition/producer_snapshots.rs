//! Producer snapshots: the state of a log's producers up to an offset, as opaque bytes (Kafka's `<offset>.snapshot` files).
//! Startup reads only the batches after the latest one.

use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::batch::{BatchHeader, EndMarker};
use norn_protocol::types::Offset;

use super::files::LogFiles;
use super::view;
use crate::checkpoint_file::{self, CheckpointContent};
use crate::epoch_cache::EpochCache;
use crate::error::LogError;
use crate::segment::batch_scanner::{BatchScanner, CHUNK_LONG, Next};
use crate::segment::index::floor_by_offset;
use crate::segment::validation::Check;
use crate::segment::{Segment, file_name};

pub(crate) const SNAPSHOT_SUFFIX: &str = ".snapshot";
/// The number of snapshots to keep. The second serves if the latest is corrupt or lies above a truncation.
const SNAPSHOTS_KEPT: usize = 2;
/// A new snapshot is due after this many bytes, which bounds what startup has to scan.
const SNAPSHOT_BYTES: u64 = 64 << 20;
/// Startup scans this many bytes about as fast as it reads a snapshot.
const SHORT_TAIL_BYTES: u64 = 64 << 10;

/// One step in the recovery of a log's producer states: snapshots from the newest on, until the visitor accepts one, then the batches
/// after that, in order.
#[derive(Debug)]
pub enum Visit<'a> {
    /// The snapshot that [`store_producer_snapshot`](super::PartitionLog::store_producer_snapshot) stored when the log ended at `at`.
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

/// The snapshot files of a log (the part of Kafka's `ProducerStateManager` that is on disk).
pub(super) struct ProducerSnapshots {
    /// The offsets of the stored snapshots, rising.
    offsets: Vec<Offset>,
    /// The bytes that were appended since the latest one.
    tail_bytes: u64,
}

impl ProducerSnapshots {
    pub fn new(offsets: Vec<Offset>) -> ProducerSnapshots {
        ProducerSnapshots { offsets, tail_bytes: 0 }
    }

    pub fn offsets(&self) -> &[Offset] {
        &self.offsets
    }

    pub fn latest(&self) -> Option<Offset> {
        self.offsets.last().copied()
    }

    pub fn count_appended(&mut self, bytes: u64) {
        self.tail_bytes += bytes;
    }

    pub fn is_due(&self, segment_bytes: u64) -> bool {
        self.tail_bytes >= SNAPSHOT_BYTES.min(segment_bytes)
    }

    pub fn make_due(&mut self) {
        self.tail_bytes = SNAPSHOT_BYTES;
    }

    pub fn has_short_tail(&self) -> bool {
        self.tail_bytes < SHORT_TAIL_BYTES
    }

    /// Stores a snapshot at the log end offset `end`, durably, and removes the oldest ones.
    pub async fn store(&mut self, files: &LogFiles, end: Offset, bytes: &Bytes) -> Result<(), LogError> {
        norn_env::sometimes!("producer snapshot begins");
        let name = file_name(end, SNAPSHOT_SUFFIX);
        let stored = checkpoint_file::write(&files.disk, &files.dir, &name, bytes).await;
        stored.map_err(|e| files.failed("write a producer snapshot in", &files.dir, e))?;
        self.tail_bytes = 0;
        if self.latest() != Some(end) {
            self.offsets.push(end);
        }
        if let Some(surplus) = self.offsets.len().checked_sub(SNAPSHOTS_KEPT).filter(|n| *n > 0) {
            let oldest_kept = self.offsets[surplus];
            self.remove(files, |at| at < oldest_kept).await?;
        }
        debug_assert!(self.offsets.len() <= SNAPSHOTS_KEPT, "old snapshots do not pile up");
        Ok(())
    }

    /// Removes the snapshots whose offsets `gone` selects. The caller syncs the directory where the order matters.
    pub async fn remove(&mut self, files: &LogFiles, gone: impl Fn(Offset) -> bool) -> Result<(), LogError> {
        for at in self.offsets.iter().copied().filter(|at| gone(*at)).collect::<Vec<_>>() {
            files.remove_file(&format!("{}/{}", files.dir, file_name(at, SNAPSHOT_SUFFIX))).await?;
        }
        self.offsets.retain(|at| !gone(*at));
        Ok(())
    }

    /// Removes all snapshots, durably. After a power loss, none may return to a log that has been emptied.
    pub async fn clear(&mut self, files: &LogFiles) -> Result<(), LogError> {
        self.remove(files, |_| true).await?;
        files.sync_dir().await
    }

    /// Passes a snapshot and the batches after it to `visit`. Returns the offset of the snapshot that was used.
    pub async fn replay(
        &self,
        files: &LogFiles,
        segments: &[Arc<Segment>],
        epochs: &EpochCache,
        visit: Visitor<'_>,
    ) -> Result<Option<Offset>, LogError> {
        let first_stored = segments[0].base();
        let used = self.visit_newest(files, first_stored, visit).await?;
        let from = used.unwrap_or(first_stored);
        let first = view::segment_of(segments, from).map_or(first_stored, |s| s.base());
        for segment in segments.iter().filter(|s| s.base() >= first && s.next_offset() > s.base()) {
            visit_batches(segment, from, epochs, visit).await?;
        }
        Ok(used)
    }

    /// Passes snapshots to `visit`, from the newest on, until it accepts one. Returns the offset of that one.
    async fn visit_newest(
        &self,
        files: &LogFiles,
        first_stored: Offset,
        visit: Visitor<'_>,
    ) -> Result<Option<Offset>, LogError> {
        for at in self.offsets.iter().rev().copied() {
            let name = file_name(at, SNAPSHOT_SUFFIX);
            let found = checkpoint_file::read(&files.disk, &files.dir, &name).await;
            let found = found.map_err(LogError::io("read a producer snapshot in", &*files.dir))?;
            if let CheckpointContent::Body(bytes) = found {
                let has_gap = at < first_stored;
                let mut is_rejected = false;
                visit(Visit::Snapshot { at, bytes: &bytes, has_gap, is_rejected: &mut is_rejected });
                if !is_rejected {
                    return Ok(Some(at));
                }
            }
            norn_env::sometimes!("corrupt producer snapshot skipped");
            tracing::warn!(log = %files.id, offset = at.0, "a producer snapshot is missing or corrupt: an older one and more records are read instead");
        }
        Ok(None)
    }
}

/// Passes the batches of a segment to `visit`, from offset `from` on.
async fn visit_batches(
    segment: &Segment,
    from: Offset,
    epochs: &EpochCache,
    visit: Visitor<'_>,
) -> Result<(), LogError> {
    let io = || LogError::io("read", segment.file().path());
    segment.load().await.map_err(io())?;
    let delta = u32::try_from(from.0.saturating_sub(segment.base().0).max(0)).unwrap_or(u32::MAX);
    let entries = segment.entries_from(0);
    let entry = floor_by_offset(&entries, delta).map(|at| entries[at]);
    let (position, first) = entry.map_or((0, segment.base()), |entry| {
        (u64::from(entry.position), segment.base().plus(i64::from(entry.delta)))
    });
    let mut scanner = BatchScanner::new(segment.file(), position, first, segment.size(), CHUNK_LONG);

    loop {
        match scanner.next(Check::CrcAndEpoch(epochs)).await.map_err(io())? {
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
                    return Ok(());
                }
            }
            Next::End => {
                // The file is shorter than expected.
                if scanner.expected_offset() < segment.next_offset() {
                    report_corrupt(scanner.expected_offset(), segment.next_offset(), from, visit);
                }
                return Ok(());
            }
        }
    }
}

/// Reports the corrupt offsets `at..end`, unless the snapshot at `from` covers them. The scan begins at an index entry before
/// `from`, and reporting corruption there would end the snapshot's open transactions.
fn report_corrupt(at: Offset, end: Offset, from: Offset, visit: Visitor<'_>) {
    if end > from || at >= from {
        visit(Visit::Corrupt { at });
    } else {
        norn_env::sometimes!("rare: producer snapshot covers a corrupt batch");
    }
}
