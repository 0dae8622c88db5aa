//! Opens a log: creates it, takes it over after a clean shutdown, or recovers it after a crash.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_env::budget::Budget;
use norn_env::disk::{DirEntry, Disk, Open, TEMPORARY_SUFFIX};
use norn_protocol::types::Offset;

use super::batch_search::first_timestamp;
use super::cleaner_state::CleanerState;
use super::cleaning_recovery::FoundCleaning;
use super::dirty_ranges::DirtyRanges;
use super::epoch_recovery::{EpochRecovery, EpochSource};
use super::files::LogFiles;
use super::leader_epochs::LeaderEpochs;
use super::producer_snapshots::{ProducerSnapshots, SNAPSHOT_SUFFIX, Visitor};
use super::recent_ends::RecentEnds;
use super::removal::SegmentRemover;
use super::segment_recovery::{RecoveredSegment, SegmentRecovery};
use super::truncation_history::TruncationHistory;
use super::{EPOCHS_FILE, METADATA_FILE, PartitionLog, START_FILE, log_start, metadata};
use crate::checkpoint_file::{self, CheckpointContent};
use crate::config::LogConfig;
use crate::durability::{GroupCommitHandle, LogKey};
use crate::epoch_cache::EpochCache;
use crate::epoch_changes::EpochChanges;
use crate::error::{LogError, none_if_missing};
use crate::format_version::DirFormat;
use crate::log_id::LogId;
use crate::segment::recovery_scan::CorruptRange;
use crate::segment::writer::Writer;
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, SegmentName, file_name, parse_name, path};

/// The parameters of opening a log.
#[derive(Clone, Debug)]
pub struct OpenLog {
    pub disk: Disk,
    /// The log's directory, below the disk's root.
    pub dir: Arc<str>,
    pub id: LogId,
    pub key: LogKey,
    pub config: LogConfig,
    pub group_commit: GroupCommitHandle,
    /// Limits the number of logs that the disk creates concurrently.
    pub creations: Budget,
    /// Limits the number of logs whose deleted segments the disk removes concurrently.
    pub removals: Budget,
    pub format: DirFormat,
    pub last_shutdown: LastShutdown,
    /// The high watermark that the last process recorded.
    pub high_watermark: Offset,
    /// An offset that the log is known to have reached, perhaps without an fsync, with no power loss since.
    pub written: Offset,
    /// Changes of the log's epochs since their checkpoint file was written.
    pub epochs: EpochChanges,
    /// Some of these changes may be missing, since the journal is corrupt.
    pub is_journal_corrupt: bool,
    /// Other brokers have replicas, from which lost records can be copied, and to which a loss could spread.
    pub is_replicated: bool,
}

/// How the last process left the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastShutdown {
    /// The process closed the log: everything was durable, up to this offset if that is known.
    Clean(Option<Offset>),
    /// The process did not close the log, whose records below this offset were durable. An offset that is too low makes
    /// recovery scan more, and truncate corrupt records as a torn write.
    Unclean { flushed: Offset },
}

/// The result of opening a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The log was created, or its interrupted creation completed.
    pub created: bool,
    /// Offset of the producer snapshot that was passed to the visitor.
    pub producer_snapshot: Option<Offset>,
    /// Bytes that were scanned to find the end or to rebuild an index.
    pub scanned_bytes: u64,
    /// Bytes that were truncated at the end. They were never acknowledged.
    pub truncated_bytes: u64,
    /// Corrupt ranges below the flushed offset that the scan has found. Reads find the others.
    pub corrupt: Vec<CorruptRange>,
    /// A segment lacks durable records. They are among the corrupt ranges.
    pub has_lost_records: bool,
    /// The high watermark that the last process recorded. Records below it were committed and durable on this disk.
    pub high_watermark: Offset,
    /// The leader epochs were read from the records, since their file or entries of the journal are missing or
    /// corrupt.
    pub epochs_from_records: bool,
}

/// Implements [`PartitionLog::open`].
pub(super) async fn open(open: OpenLog, visit: Visitor<'_>) -> Result<(PartitionLog, Recovered), LogError> {
    let is_quick = matches!(open.last_shutdown, LastShutdown::Clean(_));
    let disk = open.disk.clone();
    let dir = open.dir.clone();
    let opening = LogOpener { open, cleaning: FoundCleaning::default(), report: Recovered::default() }.run();
    let opened = if is_quick {
        disk.run_together(opening).await.map_err(LogError::io("open", &*dir))?
    } else {
        opening.await
    };
    let (mut log, mut report) = opened?;

    log.assert_at_rest();
    report.producer_snapshot = log.replay_producers(visit).await?;
    // Without a new snapshot, each startup of an idle log would read its records again.
    if report.producer_snapshot != log.snapshots.latest() {
        log.snapshots.make_due();
    }
    Ok((log, report))
}

struct LogOpener {
    open: OpenLog,
    cleaning: FoundCleaning,
    report: Recovered,
}

impl LogOpener {
    async fn run(mut self) -> Result<(PartitionLog, Recovered), LogError> {
        let mut entries = self.directory().await?;
        self.open.check_is_verified(&entries).await?;
        let files = self.cleaning.recover(&mut self.open, &mut entries).await?;
        let restart_at = self.cleaning.checkpoint.restart_at;
        let exists = |name: &str| entries.iter().any(|e| e.name == name);
        let epochs = self.recorded_epochs(exists(EPOCHS_FILE)).await?;

        let saved = if exists(START_FILE) { log_start::read(&self.open).await? } else { Offset::ZERO };
        let start = log_start::recovered(saved, restart_at, &entries);
        let files = self.remove_reappeared(files, start).await?;
        let mut files = self.open.replace_first_segments(&entries, files, start).await?;
        self.cleaning.replace_lost(&self.open, &mut files).await?;
        self.remove_indexes_without_segment(&entries, &files).await?;

        let trusted = match &epochs {
            Stored::Valid(epochs) if !self.open.is_journal_corrupt => epochs,
            Stored::Valid(_) | Stored::Missing | Stored::Corrupt => &EpochCache::default(),
        };
        let mut segments = self.recover_segments(&files, trusted).await?;
        if self.open.expect_written(&segments) {
            let files: Vec<_> =
                segments.iter().map(|segment| (segment.segment.base(), segment.segment.size())).collect();
            self.report.corrupt.clear();
            segments = self.recover_segments(&files, trusted).await?;
        }
        let epochs = self.open.check_epochs(epochs, &segments, start).await?;
        self.report.has_lost_records = segments.iter().any(|recovered| recovered.is_incomplete);

        // The previous process may have died before it synced the files that it created, renamed or removed. Records that depend
        // on those files are about to be acknowledged, and must survive a power loss.
        if matches!(self.open.last_shutdown, LastShutdown::Unclean { .. }) && !self.report.created {
            let synced = self.open.disk.sync_dir(&self.open.dir).await;
            synced.map_err(LogError::io("sync", &*self.open.dir))?;
        }

        let snapshots = entries.iter().filter_map(|e| parse_name(&e.name, SNAPSHOT_SUFFIX)).collect();
        let mut log = self.assemble(&segments, start, snapshots).await?;
        // The disk may have been full at the first roll, which creates this checkpoint.
        let lacks_checkpoint = !exists(START_FILE) && log.start == Offset::ZERO && log.segments.len() > 1;
        log.files.start_markers = log_start::markers(&entries);
        log.files.has_unsaved_start = lacks_checkpoint || !log.files.start_markers.is_empty();
        self.recover_epochs(&mut log, epochs).await?;
        if let Some(start) = restart_at {
            log.restart(start).await?;
        }
        self.report.high_watermark = self.open.high_watermark;
        Ok((log, self.report))
    }

    async fn recover_epochs(
        &mut self,
        log: &mut PartitionLog,
        stored: Stored<EpochCache>,
    ) -> Result<(), LogError> {
        let recovery =
            EpochRecovery { id: &self.open.id, segments: &log.segments, start: log.start, end: log.end };
        let (cache, source) = recovery.run(stored, &self.open.epochs, self.open.is_journal_corrupt).await?;
        self.report.epochs_from_records = source == EpochSource::Records;
        if self.report.epochs_from_records && self.report.has_lost_records && self.open.is_replicated {
            norn_env::sometimes!("rare: records are lost with the journal's leader epochs");
            // An epoch may begin anywhere in the missing records, so neither a repair nor the leader can verify this log.
            return Err(self.open.lost("records are missing, and the journal has lost leader epochs"));
        }
        log.epochs.restore(&log.files, cache, source, log.start..log.end).await
    }

    /// Recovers the segments with these base offsets and lengths, up to the first that ends in a torn write.
    async fn recover_segments(
        &mut self,
        files: &[(Offset, u64)],
        trusted: &EpochCache,
    ) -> Result<Vec<RecoveredSegment>, LogError> {
        let mut segments: Vec<RecoveredSegment> = Vec::new();
        for (at, &(base, len)) in files.iter().enumerate() {
            let next = files.get(at + 1).map(|(next, _)| *next);
            let recovery = SegmentRecovery {
                open: &self.open,
                name: self.cleaning.name(base),
                epochs: trusted,
                report: &mut self.report,
            };
            let recovered = recovery.segment(base, len, next).await?;
            let aged = recovered.segment.recover_age().await;
            aged.map_err(LogError::io("look up", recovered.segment.file().path()))?;
            let reached = recovered.segment.next_offset();
            segments.push(recovered);

            // After a truncated segment, later ones would leave a gap.
            if next.is_some_and(|next| reached < next) {
                self.remove_segments(&files[at + 1..]).await?;
                break;
            }
        }
        Ok(segments)
    }

    /// Removes the last segments together with their indexes, which a new segment at the same offset would otherwise adopt. The
    /// last segment is removed first, so that a crash leaves no gap.
    async fn remove_segments(&mut self, segments: &[(Offset, u64)]) -> Result<(), LogError> {
        let OpenLog { disk, dir, .. } = &self.open;
        for &(base, len) in segments.iter().rev() {
            self.report.truncated_bytes += len;
            for suffix in [INDEX_SUFFIX, LOG_SUFFIX] {
                let removed = none_if_missing(disk.remove(&self.cleaning.name(base).path(dir, suffix)).await);
                removed.map_err(LogError::io("remove a segment of", &**dir))?;
            }
        }
        disk.sync_dir(dir).await.map_err(LogError::io("sync", &**dir))
    }

    /// Lists the directory's files, after completing an interrupted creation and removing what a crash has left over.
    async fn directory(&mut self) -> Result<Vec<DirEntry>, LogError> {
        let OpenLog { disk, dir, id, .. } = &self.open;
        let io = |operation| LogError::io(operation, &**dir);
        let topic_id = metadata::read_topic_id(disk, dir).await.map_err(io("read the metadata of"))?;
        if let Some(found) = topic_id.filter(|found| *found != id.topic_id) {
            return Err(LogError::OtherTopic { path: dir.to_string(), found, expected: id.topic_id });
        }

        let entries = match topic_id {
            Some(_) => disk.list(dir).await.map_err(io("list"))?,
            None => self.create().await?,
        };
        let OpenLog { disk, dir, .. } = &self.open;
        let io = |operation| LogError::io(operation, &**dir);
        let (left_over, entries): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|e| e.name.ends_with(TEMPORARY_SUFFIX));
        for file in &left_over {
            disk.remove(&format!("{dir}/{}", file.name)).await.map_err(io("clean up"))?;
        }
        Ok(entries)
    }

    /// Removes orphaned indexes: after a power loss, an old one must not reappear beside the next segment with its name.
    async fn remove_indexes_without_segment(
        &self,
        entries: &[DirEntry],
        files: &[(Offset, u64)],
    ) -> Result<(), LogError> {
        let OpenLog { disk, dir, .. } = &self.open;
        let segments: BTreeSet<Offset> = files.iter().map(|(base, _)| *base).collect();
        let has_segment =
            |name: &SegmentName| segments.contains(&name.base) && self.cleaning.name(name.base) == *name;
        let indexes = entries.iter().filter_map(|e| SegmentName::parse_with(&e.name, INDEX_SUFFIX));
        let left_over: Vec<SegmentName> = indexes.filter(|name| !has_segment(name)).collect();
        for name in &left_over {
            let removed = none_if_missing(disk.remove(&name.path(dir, INDEX_SUFFIX)).await);
            removed.map_err(LogError::io("clean up", &**dir))?;
        }
        if left_over.is_empty() {
            Ok(())
        } else {
            disk.sync_dir(dir).await.map_err(LogError::io("sync", &**dir))
        }
    }

    /// Creates the log, or completes an interrupted creation. Returns its files without the metadata file.
    async fn create(&mut self) -> Result<Vec<DirEntry>, LogError> {
        let OpenLog { disk, dir, id, creations, .. } = &self.open;
        let io = |operation| LogError::io(operation, &**dir);
        let _permit = creations.acquire(1).await;
        let mut entries = none_if_missing(disk.list(dir).await).map_err(io("list"))?.unwrap_or_default();
        if !metadata::is_unfinished(&entries) {
            return Err(LogError::Unidentified { path: dir.to_string() });
        }
        self.open.check_is_new(&entries)?;
        disk.create_dir_all(dir).await.map_err(io("create"))?;
        self.report.created = true;
        if !entries.iter().any(|e| e.name.ends_with(LOG_SUFFIX)) {
            let first = path(dir, Offset::ZERO, LOG_SUFFIX);
            disk.open_file(&first, Open::Create).await.map_err(io("create a segment in"))?;
            entries.push(DirEntry { name: file_name(Offset::ZERO, LOG_SUFFIX), is_dir: false, len: 0 });
        }
        norn_env::sometimes!("first segment created, before the log's metadata");

        // The log's own directory entry must be durable too, or a power loss leaves nothing of it. The segment's
        // entry is synced together with that of the metadata file, which is renamed later.
        let (named, written) = futures::join!(disk.sync_dir(""), metadata::write(disk, dir, id.topic_id));
        named.map_err(io("sync the parent of"))?;
        written.map_err(io("write the metadata of"))?;

        // The temporary metadata file of an interrupted creation has been replaced.
        entries.retain(|e| e.name != format!("{METADATA_FILE}{TEMPORARY_SUFFIX}"));
        // The recorded state belongs to an earlier log with this name.
        (self.open.high_watermark, self.open.epochs) = Default::default();
        Ok(entries)
    }

    /// The epochs according to the checkpoint file and the journal.
    async fn recorded_epochs(&self, has_file: bool) -> Result<Stored<EpochCache>, LogError> {
        let OpenLog { disk, dir, epochs: changes, .. } = &self.open;
        let mut epochs = if changes.replaces_file() {
            Stored::Valid(EpochCache::default())
        } else if has_file {
            let found = checkpoint_file::read(disk, dir, EPOCHS_FILE).await;
            match found.map_err(LogError::io("read the epochs of", &**dir))? {
                CheckpointContent::Missing => Stored::Missing,
                CheckpointContent::Corrupt => Stored::Corrupt,
                CheckpointContent::Body(text) => {
                    EpochCache::decode(&text).map_or(Stored::Corrupt, Stored::Valid)
                }
            }
        } else {
            Stored::Missing
        };
        if let Stored::Valid(epochs) = &mut epochs {
            changes.apply(epochs);
        }
        Ok(epochs)
    }

    /// Removes segments that lie before the log start offset: their removal was interrupted, or a power loss has
    /// undone it. Returns the others.
    async fn remove_reappeared(
        &self,
        mut files: Vec<(Offset, u64)>,
        start: Offset,
    ) -> Result<Vec<(Offset, u64)>, LogError> {
        let OpenLog { disk, dir, .. } = &self.open;
        let count = files.iter().skip(1).take_while(|(next, _)| *next <= start).count();
        if count > 0 {
            // A killed process may not have synced the log start offset, without which the segments would count as lost.
            disk.sync_dir(dir).await.map_err(LogError::io("sync", &**dir))?;
        }
        let hides_records = files.first().is_some_and(|(base, _)| *base < start);
        if hides_records && matches!(self.open.last_shutdown, LastShutdown::Unclean { .. }) {
            log_start::sync(&self.open).await.map_err(LogError::io("sync the start of", &**dir))?;
        }

        for (base, _) in files.drain(..count) {
            for suffix in [LOG_SUFFIX, INDEX_SUFFIX] {
                let removed = none_if_missing(disk.remove(&self.cleaning.name(base).path(dir, suffix)).await);
                removed.map_err(LogError::io("remove a segment of", &**dir))?;
            }
        }
        if count > 0 {
            disk.sync_dir(dir).await.map_err(LogError::io("sync", &**dir))?;
        }
        Ok(files)
    }

    async fn assemble(
        &self,
        recovered: &[RecoveredSegment],
        start: Offset,
        snapshots: Vec<Offset>,
    ) -> Result<PartitionLog, LogError> {
        let OpenLog { disk, dir, config, high_watermark, format, epochs: epoch_changes, .. } = &self.open;
        let io = || LogError::io("open", &**dir);
        let segments: Vec<_> = recovered.iter().map(|r| r.segment.clone()).collect();
        let last = recovered.last().expect("a missing segment was replaced");
        let RecoveredSegment { segment, index_kept: (entries, len), lost_tail, .. } = last;
        let first_ts = first_timestamp(segment).await.map_err(io())?;
        let writer = Writer::resume(segment.clone(), disk, first_ts, *entries, *len);
        let end = writer.segment().next_offset();

        let mut log = PartitionLog {
            files: LogFiles::new(&self.open),
            config: config.clone(),
            format: format.clone(),
            start: start.max(segments[0].base()),
            end,
            flushed_offset: end,
            high_watermark: *high_watermark,
            segments: segments.into(),
            writer,
            dirty: DirtyRanges::default(),
            recent: RecentEnds::default(),
            background_syncs: Vec::new(),
            epochs: LeaderEpochs::new(epoch_changes.started().len()),
            snapshots: ProducerSnapshots::new(snapshots),
            cleaner: CleanerState::new(self.cleaning.checkpoint.clone(), format.clone()),
            truncations: TruncationHistory::default(),
            remover: SegmentRemover::default(),
            in_operation: false,
        };

        // A snapshot of removed records must not be used for the next ones at their offsets.
        if log.snapshots.offsets().iter().any(|at| *at > end) {
            log.snapshots.remove(&log.files, |at| at > end).await?;
            disk.sync_dir(dir).await.map_err(io())?;
        }
        log.begin_after_loss(*lost_tail).await?;
        Ok(log)
    }
}

/// The content of a checkpoint file.
pub(super) enum Stored<T> {
    Missing,
    Corrupt,
    Valid(T),
}
