//! The log of one partition. Only its owner writes its files.
//!
//! Appended records are visible through [`PartitionLog::view`] once the append has returned. They are durable once
//! the flush future of a later [`PartitionLog::sync`] has resolved. After a failed write or sync the log is offline until
//! it is opened again: what its files contain above the flushed offset is unknown, nothing is tried again, and no
//! offset is used twice.
//!
//! Operations that change files must run to their end. Dropping one earlier takes the log offline.
//!
//! [`PartitionLog`] owns the segments and the offsets. This file appends to them, `rolling` begins new segments, `truncation`
//! removes records, and `cleaning` and `repair` replace records. Leader epochs, producer snapshots and the cleaner's checkpoint
//! each have a type that owns their state and their files.

mod batch_search;
mod cleaner_state;
mod cleaning;
mod cleaning_recovery;
mod comparison;
mod dirty_ranges;
mod epoch_recovery;
mod files;
mod invariants;
mod leader_epochs;
pub(crate) mod log_start;
mod loss;
mod metadata;
mod open;
mod positions;
mod producer_snapshots;
mod recent_ends;
mod removal;
mod repair;
mod retention;
mod rolling;
mod segment_recovery;
mod sent_range;
mod truncation;
mod truncation_history;
pub(crate) mod view;
mod written;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use norn_protocol::batch::{Batch, BatchHeader};
use norn_protocol::types::{LeaderEpoch, Offset};
use smallvec::SmallVec;

use crate::config::{FlushMode, LogConfig};
use crate::durability::{LogKey, Pieces, SyncError, SyncFuture, SyncRequest};
use crate::epoch_cache::EpochStart;
use crate::error::LogError;
use crate::format_version::DirFormat;
use crate::log_id::LogId;
use crate::observation::{LogObservation, Observation};
use crate::segment::Segment;
use crate::segment::writer::{Limits, Writer};
use cleaner_state::CleanerState;
use dirty_ranges::DirtyRanges;
use files::LogFiles;
use leader_epochs::LeaderEpochs;
use producer_snapshots::ProducerSnapshots;
use recent_ends::RecentEnds;
use removal::SegmentRemover;
use truncation_history::TruncationHistory;

pub use metadata::read_topic_id;
pub(crate) use metadata::{
    METADATA_FILE, has_only_first_files, is_unfinished, shows_topic_id, write as write_topic_id,
};
pub use open::{LastShutdown, OpenLog, Recovered};
pub(crate) use producer_snapshots::SNAPSHOT_SUFFIX;
pub use producer_snapshots::{Visit, Visitor};
pub use repair::Replacement;
pub use retention::Deleted;
pub use view::{FilePosition, LogSnapshot, LogView};
pub use written::{Appended, WrittenBatch};

/// Kafka's name of the file with the leader-epoch cache.
pub(crate) const EPOCHS_FILE: &str = "leader-epoch-checkpoint";
/// Checkpoint file of the log start offset: the evidence that the records before it were deleted, not lost.
pub(crate) const START_FILE: &str = "log-start-offset-checkpoint";

/// The log of one partition.
pub struct PartitionLog {
    files: LogFiles,
    config: LogConfig,
    format: DirFormat,

    start: Offset,
    end: Offset,
    flushed_offset: Offset,
    /// The offset that [`PartitionLog::high_watermark`] returns.
    high_watermark: Offset,

    segments: Arc<[Arc<Segment>]>,
    writer: Writer,
    dirty: DirtyRanges,
    recent: RecentEnds,
    /// The pending fsyncs that no caller waits for. They belong to segments that were rolled before their records were synced.
    background_syncs: Vec<SyncFuture>,

    epochs: LeaderEpochs,
    snapshots: ProducerSnapshots,
    cleaner: CleanerState,
    truncations: TruncationHistory,
    remover: SegmentRemover,

    /// An operation that changes files is in progress, or was dropped before its end.
    in_operation: bool,
}

impl PartitionLog {
    /// Opens the log in a directory, or creates it. `visit` gets everything that the log has of its producers.
    ///
    /// When it returns, the whole log is durable.
    pub async fn open(open: OpenLog, visit: Visitor<'_>) -> Result<(PartitionLog, Recovered), LogError> {
        norn_env::observe!(Observation::Opens { root: open.disk.root().to_owned(), id: open.id.clone() });
        open::open(open, visit).await
    }

    pub fn id(&self) -> &LogId {
        &self.files.id
    }

    /// The log's key in its disk's group commits.
    pub fn key(&self) -> LogKey {
        self.files.key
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

    /// Records the replica's high watermark with an upcoming group commit, for the next startup. A kill may lose the last value,
    /// and a power loss may lose the values of the last half second.
    pub fn record_high_watermark(&mut self, high_watermark: Offset) {
        self.high_watermark = high_watermark;
        self.files.group_commit.set_high_watermark(self.files.key, high_watermark);
    }

    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Changes the configuration. Existing segments are not affected.
    pub fn set_config(&mut self, config: LogConfig) {
        self.config = config;
        if self.config.flush == FlushMode::Async {
            self.dirty.drop_bytes();
        }
    }

    /// Why the log is offline, if it is.
    pub fn fault(&self) -> Option<Arc<str>> {
        self.files.fault.get().map(|error| error.reason)
    }

    /// Takes the log offline if the disk's cache has failed to sync one of its segments.
    pub fn check_write_backs(&self) -> Result<(), LogError> {
        if self.files.disk.cache_stats().failed_write_backs == 0 {
            return Ok(());
        }
        let Some(segment) = self.segments.iter().find(|segment| segment.file().has_failed_write_back())
        else {
            return Ok(());
        };
        Err(self.files.failed(
            "sync",
            segment.file().path(),
            io::Error::other("an earlier sync failed before the file was closed"),
        ))
    }

    /// A snapshot of the log for readers.
    pub fn view(&self) -> LogView {
        LogView {
            start: self.start,
            end: self.end,
            segments: self.segments.clone(),
            epochs: self.epochs.cache().clone(),
            cleaning: self.cleaner.checkpoint().clone(),
            truncations: self.truncations.begun(),
            truncations_now: self.truncations.counter().clone(),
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

    /// Like [`PartitionLog::append`], and adds the batches to `observed` once the log has them.
    pub async fn append_showing(
        &mut self,
        batches: &[(Batch, Offset)],
        epoch: LeaderEpoch,
        log_append_time: Option<i64>,
        mut observed: Option<&mut Vec<Appended>>,
    ) -> Result<(), LogError> {
        let Some(&(_, first)) = batches.first() else { return Ok(()) };
        self.begin_operation()?;
        let needs_format =
            |(batch, _): &(Batch, Offset)| batch.header.is_empty() || batch.header.is_transactional();
        if !self.format.is_raised() && batches.iter().any(needs_format) {
            Box::pin(self.raise_format()).await?;
        }
        self.epochs.assign(&self.files, epoch, first)?;
        self.epochs.flush(&self.files).await?;

        let former_base = self.writer.segment().base();
        let mut rest = batches;
        while !rest.is_empty() {
            let count = self.writer.count_fitting(rest, log_append_time, &self.limits());
            let (now, later) = rest.split_at(count);
            if now.is_empty() {
                Box::pin(self.roll_segment()).await?;
            } else {
                self.write(now, epoch, log_append_time, observed.as_deref_mut()).await?;
            }
            rest = later;
        }
        self.assert_appended(former_base);
        self.in_operation = false;
        Ok(())
    }

    async fn write(
        &mut self,
        batches: &[(Batch, Offset)],
        epoch: LeaderEpoch,
        time: Option<i64>,
        observed: Option<&mut Vec<Appended>>,
    ) -> Result<(), LogError> {
        let position = self.writer.segment().size();
        let mut headers = SmallVec::<[BatchHeader; 1]>::with_capacity(batches.len());
        let mut bytes = Pieces::with_capacity(batches.len() * 2);
        let mut end = self.end;
        for (batch, base) in batches {
            assert_eq!(*base, end, "offsets of {} increase without gaps", self.id());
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

        self.assert_may_write(epoch, &headers);
        let keep_bytes = self.config.flush == FlushMode::Sync;
        let len: u64 = bytes.iter().map(|piece| piece.len() as u64).sum();
        let in_tail = self.files.append(self.writer.segment(), position, &bytes, self.config.flush).await?;
        self.writer.appended(&headers).await;

        let segment = self.writer.segment();
        if let Some(observed) = observed {
            observed.push(match &in_tail {
                Some(bytes) => Appended::InTail { start: self.end, end, epoch, bytes: bytes.clone() },
                None => Appended::Written(written::from_write(segment.file(), position, &headers, &bytes)),
            });
        }
        if let Some(in_tail) = in_tail {
            bytes.clear();
            bytes.push(in_tail);
        }
        let at = FilePosition { segment: segment.base(), byte: position + len };
        self.recent.push(end, at);
        self.end = end;
        self.snapshots.count_appended(len);
        norn_env::observe!({
            let bytes = bytes.concat();
            let flush = self.config.flush;
            LogObservation::Wrote { segment: at.segment, position, bytes, end, flush }.for_log(self.id())
        });
        self.dirty.add(segment.base(), segment.file(), position, bytes, keep_bytes);
        Ok(())
    }

    /// Submits everything written since the last call to the disk's next group commit. The flush future resolves with the
    /// new flushed offset, which the owner passes to [`PartitionLog::synced`].
    pub fn sync(&mut self) -> SyncFuture {
        if let Some(error) = self.files.fault.get() {
            return SyncFuture::new(async { Err(error) });
        }

        let ranges = self.dirty.take();
        let flush =
            self.files.group_commit.submit(SyncRequest { log: self.files.key, ranges, end: self.end });
        let fault = self.files.fault.clone();
        let limit = self.truncations.flush_limit();
        let LogId { topic_id, partition, .. } = self.files.id;
        SyncFuture::new(async move {
            let flushed = flush.await.map(limit);
            if let Ok(end) = &flushed {
                norn_env::observe!(Observation::Log(topic_id, partition, LogObservation::Flushed(*end)));
            }
            flushed.map_err(|error| fault.set(error))
        })
    }

    /// Drops the unsubmitted ranges with their bytes in memory. The owner will not use the log again.
    pub fn discard_unsynced(&mut self) {
        self.dirty.take();
    }

    /// Stores the flushed offset that a flush future resolved with.
    pub fn synced(&mut self, flushed_offset: Offset) {
        assert!(flushed_offset <= self.end, "nothing is durable beyond the end of {}", self.id());
        self.flushed_offset = self.flushed_offset.max(flushed_offset);
    }

    /// Begins a sync whose failure a later operation reports.
    fn sync_in_background(&mut self) {
        let flush = self.sync();
        self.background_syncs.push(flush);
    }

    /// The file position of `offset`, a batch boundary such as the high watermark. Exact for the log end offset and
    /// the ends of the last appends. For others, the position may be that of an earlier index entry, since this never
    /// waits for the disk.
    pub fn position_of(&self, offset: Offset) -> FilePosition {
        self.recent.position_of(offset).unwrap_or_else(|| view::indexed_position(&self.segments, offset))
    }

    /// The log as it is now, with the positions of the last appends from offset `from` on. Its owner uses it while an
    /// operation borrows the log.
    pub fn snapshot(&self, from: Offset) -> LogSnapshot {
        let mut boundaries: SmallVec<_> = self.recent.since(from).collect();
        if boundaries.last().is_none_or(|(last, _)| *last < self.end) {
            boundaries.push((self.end, self.position_of(self.end)));
        }
        debug_assert!(boundaries.is_sorted_by(|one, next| one.0 < next.0), "boundaries rise: {boundaries:?}");
        LogSnapshot { view: self.view(), boundaries }
    }

    /// The start of each epoch, rising.
    pub fn epochs(&self) -> &[EpochStart] {
        self.epochs.cache().entries()
    }

    /// The largest epoch up to `epoch` and its end offset; see
    /// [`EpochCache::end_of_epoch`](crate::epoch_cache::EpochCache::end_of_epoch).
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        self.epochs.cache().end_of_epoch(epoch, self.end)
    }

    /// Starts `epoch` at `start`, as this replica becomes its leader. Durable with one of the next group commits,
    /// which the first record of the epoch waits for.
    pub fn start_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        self.begin_operation()?;
        self.epochs.assign(&self.files, epoch, start)?;
        self.in_operation = false;
        Ok(())
    }

    /// The same as [`PartitionLog::start_epoch`].
    pub async fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        self.start_epoch(epoch, start)
    }

    /// Returns whether a new snapshot is due.
    pub fn snapshot_due(&self) -> bool {
        self.snapshots.is_due(self.config.segment_bytes)
    }

    /// Makes a new snapshot due, since the state has changed in a way that no batch shows.
    pub fn make_snapshot_due(&mut self) {
        self.snapshots.make_due();
    }

    /// Returns whether so little was written since the last snapshot that another would not make startup faster.
    pub fn has_short_tail(&self) -> bool {
        self.snapshots.has_short_tail()
    }

    /// Returns whether the latest snapshot was taken at the log end offset, or the log never had a record.
    pub fn is_snapshot_current(&self) -> bool {
        self.snapshots.latest() == Some(self.end) || self.end == Offset::ZERO
    }

    /// Stores the state of the producers at the log end offset, durably.
    pub async fn store_producer_snapshot(&mut self, bytes: Bytes) -> Result<(), LogError> {
        self.begin_operation()?;
        self.snapshots.store(&self.files, self.end, &bytes).await?;
        self.in_operation = false;
        Ok(())
    }

    /// Passes the log's producer snapshot and later batches to `visit`, to rebuild the producer state at startup or after a
    /// truncation. Returns the offset of the snapshot that was used.
    pub async fn replay_producers(&self, visit: Visitor<'_>) -> Result<Option<Offset>, LogError> {
        self.snapshots.replay(&self.files, &self.segments, self.epochs.cache(), visit).await
    }

    /// Durably removes the snapshots that were taken after the record at `offset` was written, and makes a new one due.
    pub async fn discard_snapshots_after(&mut self, offset: Offset) -> Result<(), LogError> {
        self.begin_operation()?;
        self.snapshots.remove(&self.files, |at| at > offset).await?;
        self.files.sync_dir().await?;
        self.snapshots.make_due();
        self.in_operation = false;
        Ok(())
    }

    /// Makes everything durable and completes the index, so that the next startup needs no scan. Returns the log end offset.
    pub async fn close(mut self) -> Result<Offset, LogError> {
        self.begin_operation()?;
        self.epochs.flush(&self.files).await?;
        let end = self.sync().await?;
        self.write_tails().await?;
        self.writer.seal().await;
        self.stop_removals().await;
        log_start::retry_save(&mut self.files, self.start).await?;
        Ok(end)
    }

    /// Returns whether some appended records are not in their segment's file yet.
    pub fn has_tails(&self) -> bool {
        self.segments.iter().any(|segment| segment.file().has_tail_to_write())
    }

    /// Writes those records, so that they survive a kill without the journal.
    pub async fn write_tails(&mut self) -> Result<(), LogError> {
        for file in self.segments.iter().map(|segment| segment.file()) {
            file.write_tail().await.map_err(|e| self.files.failed("write", file.path(), e))?;
        }
        Ok(())
    }

    /// Upgrades the data directory to the format that supports compaction and transactions.
    async fn raise_format(&self) -> Result<(), LogError> {
        let raised = self.format.raise(&self.files.disk).await;
        raised.map_err(|e| self.files.failed("raise the format version for", &self.files.dir, e))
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
        // A flush future that fails sets the fault.
        self.background_syncs.retain_mut(|flush| flush.now_or_never().is_none());
        if self.in_operation {
            self.files.fault.set(SyncError::new("an operation on the log was cancelled before it completed"));
        }
        self.files.fault.check()?;
        self.assert_at_rest();
        self.in_operation = true;
        Ok(())
    }
}
