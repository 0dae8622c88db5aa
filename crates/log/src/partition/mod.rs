//! The log of one partition. The partition's task owns it, and is the only one that writes its files.
//!
//! Appended records are visible through [`PartitionLog::view`] once their write has returned. They are durable once
//! the ticket of a later [`PartitionLog::sync`] has resolved. After a failed write or sync the log is offline until
//! it is opened again: what its files contain above the flushed offset is unknown, nothing is tried again, and no
//! offset is used twice.
//!
//! Operations that change files must run to their end. Dropping one earlier takes the log offline.

mod cleaning;
mod cleaning_recovery;
mod dirty_ranges;
mod epoch_recording;
mod epoch_recovery;
mod invariants;
mod log_start;
mod loss;
mod metadata;
mod open;
mod positions;
mod producer_snapshots;
mod repair;
mod retention;
mod segment_recovery;
mod truncation;
pub(crate) mod view;
mod written;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use futures::FutureExt;
use norn_env::disk::Disk;
use norn_protocol::batch::{Batch, BatchHeader};
use norn_protocol::types::{LeaderEpoch, Offset};

use crate::cleaning::checkpoint::CleanerCheckpoint;
use crate::config::{FlushMode, LogConfig};
use crate::durability::{
    EpochTicket, FileChange, GroupCommitHandle, LogKey, SyncError, SyncRequest, SyncTicket,
};
use crate::epoch_cache::{EpochCache, EpochStart};
use crate::error::LogError;
use crate::format_version::DirFormat;
use crate::log_id::LogId;
use crate::segment::writer::{Limits, Writer};
use crate::segment::Segment;
use dirty_ranges::DirtyRanges;

pub use metadata::read_topic_id;
pub(crate) use metadata::{has_only_first_files, is_unfinished, write as write_topic_id, METADATA_FILE};
pub use open::{LastShutdown, OpenLog, Recovered};
pub(crate) use producer_snapshots::SNAPSHOT_SUFFIX;
pub use producer_snapshots::{Visit, Visitor};
pub use repair::Replacement;
pub use retention::Deleted;
pub use view::{FilePosition, LogSnapshot, LogView};
pub use written::WrittenBatch;

/// Kafka's name of the file with the leader-epoch cache.
pub(crate) const EPOCHS_FILE: &str = "leader-epoch-checkpoint";
/// Checkpoint file of the log start offset: the evidence that the records before it were deleted, not lost.
pub(crate) const START_FILE: &str = "log-start-offset-checkpoint";
/// The number of appends whose end positions are remembered: the high watermark is a few syncs behind the log end
/// offset.
const RECENT_ENDS_MAX: usize = 64;

/// The log of one partition.
pub struct PartitionLog {
    id: LogId,
    key: LogKey,
    disk: Disk,
    dir: Arc<str>,
    config: LogConfig,
    group_commit: GroupCommitHandle,
    start: Offset,
    end: Offset,
    flushed_offset: Offset,
    segments: Arc<[Arc<Segment>]>,
    writer: Writer,
    epochs: Arc<EpochCache>,
    /// Changes of the epochs that may not be durable yet.
    epoch_tickets: Vec<EpochTicket>,
    /// Number of epoch changes since the checkpoint file was written.
    epoch_changes: usize,
    /// The epochs' checkpoint file is missing, and the journal has not recorded that.
    epochs_file_missing: bool,
    /// See [`PartitionLog::high_watermark`].
    high_watermark: Offset,
    dirty: DirtyRanges,
    /// Ends of the last appends, with their file positions.
    recent: VecDeque<(Offset, FilePosition)>,
    /// Syncs without a caller that waits: of segments that were closed before their records were synced.
    background_syncs: Vec<SyncTicket>,
    /// Offsets of the stored producer snapshots, in rising order.
    snapshots: Vec<Offset>,
    bytes_since_snapshot: u64,
    cleaning: Arc<CleanerCheckpoint>,
    /// A repair has rewritten a segment since the last pass began, perhaps with records that the pass had removed.
    is_pass_undone: bool,
    format: DirFormat,
    /// An operation that changes files is in progress, or was dropped before its end.
    in_operation: bool,
    /// For the log's readers; see [`LogView::is_truncated`].
    truncations_begun: Arc<AtomicUsize>,
    shared: Arc<Shared>,
}

/// State that a log shares with its tickets.
#[derive(Default)]
struct Shared {
    fault: OnceLock<Arc<str>>,
    /// The ends that truncations gave the log, in order of time.
    truncations: Mutex<Vec<Offset>>,
}

impl Shared {
    fn fail(&self, reason: &str) -> Arc<str> {
        self.fault.get_or_init(|| Arc::from(reason)).clone()
    }

    fn truncations(&self) -> MutexGuard<'_, Vec<Offset>> {
        self.truncations.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// The flushed offset that a ticket gives, if it was issued after the first `known` truncations and would have
    /// given `end`. After a later truncation, higher offsets name other records.
    fn flushed_by_ticket(&self, end: Offset, known: usize) -> Offset {
        self.truncations().iter().skip(known).fold(end, |end, truncated| end.min(*truncated))
    }
}

impl PartitionLog {
    pub fn id(&self) -> &LogId {
        &self.id
    }

    /// The log's key in its disk's group commits.
    pub fn key(&self) -> LogKey {
        self.key
    }

    /// The log start offset: the first that may be read.
    pub fn start(&self) -> Offset {
        self.start
    }

    /// The log end offset: the next record's.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The flushed offset: everything before it survives a power loss.
    pub fn flushed_offset(&self) -> Offset {
        self.flushed_offset
    }

    /// The recovered high watermark, a lower bound. It is never outside the log.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark.min(self.end).max(self.start)
    }

    /// Records the replica's high watermark with one of the next group commits, for the next start. A kill may lose
    /// the last one, a power loss those of the last half second.
    pub fn record_high_watermark(&mut self, high_watermark: Offset) {
        self.high_watermark = high_watermark;
        self.group_commit.set_high_watermark(self.key, high_watermark);
    }

    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Changes the configuration. Existing segments keep their shape.
    pub fn set_config(&mut self, config: LogConfig) {
        self.config = config;
        if self.config.flush == FlushMode::Async {
            self.dirty.drop_bytes();
        }
    }

    /// Why the log is offline, if it is.
    pub fn fault(&self) -> Option<Arc<str>> {
        self.shared.fault.get().cloned()
    }

    /// Takes the log offline if the disk's cache has failed to sync one of its segments.
    pub fn check_write_backs(&self) -> Result<(), LogError> {
        if self.disk.cache_stats().failed_write_backs == 0 {
            return Ok(());
        }
        let Some(segment) = self.segments.iter().find(|it| it.file().has_failed_write_back()) else {
            return Ok(());
        };
        Err(self.failed(
            "sync",
            segment.file().path(),
            io::Error::other("it failed before the file was closed"),
        ))
    }

    /// A snapshot of the log for readers.
    pub fn view(&self) -> LogView {
        LogView {
            start: self.start,
            end: self.end,
            segments: self.segments.clone(),
            epochs: self.epochs.clone(),
            cleaning: self.cleaning.clone(),
            truncations: self.truncations_begun.load(Relaxed),
            truncations_now: self.truncations_begun.clone(),
        }
    }

    /// Appends batches, each with its assigned offset. The first has the log end offset, and there are no gaps. With
    /// `log_append_time` (Unix ms), all records get that timestamp.
    pub async fn append(
        &mut self,
        batches: &[(Batch, Offset)],
        epoch: LeaderEpoch,
        log_append_time: Option<i64>,
    ) -> Result<(), LogError> {
        self.append_showing(batches, epoch, log_append_time, None).await
    }

    /// As [`PartitionLog::append`], and adds each batch to `shown` once it is written.
    pub async fn append_showing(
        &mut self,
        batches: &[(Batch, Offset)],
        epoch: LeaderEpoch,
        log_append_time: Option<i64>,
        mut shown: Option<&mut Vec<WrittenBatch>>,
    ) -> Result<(), LogError> {
        let Some(&(_, first)) = batches.first() else { return Ok(()) };
        self.begin_operation()?;
        let needs_format =
            |(batch, _): &(Batch, Offset)| batch.header.is_empty() || batch.header.is_transactional();
        if !self.format.is_raised() && batches.iter().any(needs_format) {
            Box::pin(self.raise_format()).await?;
        }
        self.add_epoch(epoch, first)?;
        self.flush_epochs().await?;
        let mut rest = batches;
        while !rest.is_empty() {
            let count = self.writer.count_fitting(rest, log_append_time, &self.limits());
            let (now, later) = rest.split_at(count);
            if now.is_empty() {
                self.roll_segment().await?;
            } else {
                self.write(now, epoch, log_append_time, shown.as_deref_mut()).await?;
            }
            rest = later;
        }
        self.in_operation = false;
        Ok(())
    }

    async fn write(
        &mut self,
        batches: &[(Batch, Offset)],
        epoch: LeaderEpoch,
        time: Option<i64>,
        shown: Option<&mut Vec<WrittenBatch>>,
    ) -> Result<(), LogError> {
        let segment = self.writer.segment().clone();
        let position = segment.size();
        let mut headers = Vec::with_capacity(batches.len());
        let mut bytes = Vec::with_capacity(batches.len() * 2);
        let mut end = self.end;
        for (batch, base) in batches {
            assert_eq!(*base, end, "offsets of {} rise without gaps", self.id);
            let header = BatchHeader {
                base_offset: *base,
                leader_epoch: epoch,
                max_timestamp: time.unwrap_or(batch.header.max_timestamp),
                ..batch.header
            };
            end = header.next_offset();
            headers.push(header);
            bytes.extend(batch.patched(*base, epoch, time));
        }
        self.assert_may_write(epoch);
        let keep_bytes = self.config.flush == FlushMode::Sync;
        let len = bytes.iter().map(|piece| piece.len() as u64).sum();
        let sync_early = keep_bytes && self.group_commit.claim_early_sync(len);
        let written = self.writer.append(&headers, bytes.clone(), sync_early).await;
        written.map_err(|e| self.failed("write", segment.file().path(), e))?;
        if let Some(shown) = shown {
            shown.extend(written::of_write(segment.file(), position, &headers, &bytes));
        }
        let at = FilePosition { segment: segment.base(), byte: segment.size() };
        self.remember_end(end, at);
        self.end = end;
        self.bytes_since_snapshot += at.byte - position;
        self.dirty.add(segment.base(), segment.file(), position, bytes, keep_bytes);
        Ok(())
    }

    /// Submits everything written since the last call to the disk's next group commit. The ticket resolves with the
    /// new flushed offset, which the owner passes to [`PartitionLog::synced`].
    pub fn sync(&mut self) -> SyncTicket {
        if let Some(reason) = self.fault() {
            return SyncTicket::new(async { Err(SyncError { reason }) });
        }
        let ranges = self.dirty.take();
        let ticket = self.group_commit.submit(SyncRequest { log: self.key, ranges, end: self.end });
        let shared = self.shared.clone();
        let known = shared.truncations().len();
        SyncTicket::new(async move {
            match ticket.await {
                Ok(end) => Ok(shared.flushed_by_ticket(end, known)),
                Err(error) => Err(SyncError { reason: shared.fail(&error.reason) }),
            }
        })
    }

    /// Drops the unsubmitted ranges with their bytes in memory. The owner will not use the log again.
    pub fn discard_unsynced(&mut self) {
        self.dirty.take();
    }

    /// Takes over the flushed offset that a ticket gave.
    pub fn synced(&mut self, flushed_offset: Offset) {
        assert!(flushed_offset <= self.end, "nothing is durable beyond the end of {}", self.id);
        self.flushed_offset = self.flushed_offset.max(flushed_offset);
    }

    /// Closes the active segment and creates the next, unless the active one is empty.
    pub async fn roll(&mut self) -> Result<(), LogError> {
        self.begin_operation()?;
        if self.writer.segment().size() > 0 {
            self.roll_segment().await?;
        }
        self.in_operation = false;
        Ok(())
    }

    async fn roll_segment(&mut self) -> Result<(), LogError> {
        norn_env::sometimes!("segment-rolled");
        if self.segments.len() == 1 && self.start == Offset::ZERO {
            // Retention may have to record a later start on a full disk, where it can only overwrite this file.
            self.try_save_start(self.start).await?;
        }
        self.writer.seal().await;
        if self.config.flush == FlushMode::Async {
            self.sync_in_background();
        }
        norn_env::sometimes!("segment sealed, before the next is created");
        let segments: Vec<_> = self.segments.to_vec();
        self.begin_segment(self.end, segments).await
    }

    /// Creates the segment at `base`, after those in `before`. Its directory entry is durable before any of its
    /// records are.
    async fn begin_segment(&mut self, base: Offset, mut before: Vec<Arc<Segment>>) -> Result<(), LogError> {
        let created = Writer::create(&self.disk, &self.dir, base, self.config.index_interval_bytes).await;
        self.writer = created.map_err(|e| self.failed("create a segment in", &self.dir, e))?;
        self.disk.sync_dir(&self.dir).await.map_err(|e| self.failed("sync", &self.dir, e))?;
        self.record_file_change(FileChange::Created { segment: base }).await?;
        tracing::debug!(log = %self.id, base = base.0, "segment created");
        before.push(self.writer.segment().clone());
        self.segments = before.into();
        Ok(())
    }

    /// Begins a sync whose failure a later operation reports.
    fn sync_in_background(&mut self) {
        let ticket = self.sync();
        self.background_syncs.push(ticket);
    }

    /// The file position of `offset`, a batch boundary such as the high watermark. Exact for the log end offset and
    /// the ends of the last appends. For others, the position may be that of an earlier index entry, since this never
    /// waits for the disk. See [`PartitionLog::find_position`].
    pub fn position_of(&self, offset: Offset) -> FilePosition {
        let after = self.recent.partition_point(|(at, _)| *at < offset);
        if let Some((_, position)) = self.recent.get(after).filter(|(at, _)| *at == offset) {
            return *position;
        }
        view::indexed_position(&self.segments, offset)
    }

    /// The log as it is now, with the positions of the last appends from offset `from` on. Its owner uses it while an
    /// operation borrows the log.
    pub fn snapshot(&self, from: Offset) -> LogSnapshot {
        let known = self.recent.partition_point(|(at, _)| *at < from);
        let mut boundaries: Vec<_> = self.recent.range(known..).copied().collect();
        if boundaries.last().is_none_or(|(last, _)| *last < self.end) {
            boundaries.push((self.end, self.position_of(self.end)));
        }
        LogSnapshot { view: self.view(), boundaries }
    }

    fn remember_end(&mut self, offset: Offset, position: FilePosition) {
        if self.recent.len() >= RECENT_ENDS_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((offset, position));
    }

    /// The start of each epoch, rising.
    pub fn epochs(&self) -> &[EpochStart] {
        self.epochs.entries()
    }

    /// The largest epoch up to `epoch` and its end offset; see [`EpochCache::end_of_epoch`].
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        self.epochs.end_of_epoch(epoch, self.end)
    }

    /// Makes everything durable and completes the index, so that the next start needs no scan. Returns the log end
    /// offset.
    pub async fn close(mut self) -> Result<Offset, LogError> {
        self.begin_operation()?;
        self.flush_epochs().await?;
        let end = self.sync().await?;
        self.writer.seal().await;
        Ok(end)
    }

    fn limits(&self) -> Limits {
        Limits {
            segment_bytes: self.config.segment_bytes,
            segment_ms: self.config.segment_ms,
            index_entries_max: self.config.index_entries_max,
        }
    }

    /// Begins an operation that changes files. The operation ends by clearing `in_operation`.
    fn begin_operation(&mut self) -> Result<(), LogError> {
        let mut failed = false;
        self.background_syncs.retain_mut(|ticket| match ticket.now_or_never() {
            Some(outcome) => {
                failed |= outcome.is_err();
                false
            }
            None => true,
        });
        if self.in_operation {
            self.shared.fail("an operation on the log was dropped before its end");
        }
        match self.fault() {
            Some(reason) => Err(LogError::Offline { reason }),
            None => {
                self.assert_at_rest();
                self.in_operation = true;
                Ok(())
            }
        }
    }

    /// Takes the log offline.
    fn failed(&self, operation: &'static str, path: &str, source: io::Error) -> LogError {
        self.shared.fail(&format!("{operation} {path}: {source}"));
        LogError::Io { operation, path: path.to_owned(), source }
    }

    async fn record_file_change(&self, change: FileChange) -> Result<(), LogError> {
        self.group_commit.change_file(self.key, change).await.map_err(|error| {
            self.shared.fail(&error.reason);
            LogError::from(error)
        })
    }
}
