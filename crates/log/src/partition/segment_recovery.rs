//! Recovers one segment.
//!
//! Records below the flushed offset were durable. They are not read, and those that turn out to be corrupt are
//! reported and skipped, never truncated. Records above it are verified batch by batch. The first that is not valid
//! was never acknowledged, and the log is truncated there.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use norn_env::disk::{File, Open};
use norn_protocol::types::Offset;

use super::open::{LastShutdown, OpenLog, Recovered};
use crate::epoch_cache::EpochCache;
use crate::error::{LogError, none_if_missing};
use crate::segment::index::{self, SEAL_LEN, Seal};
use crate::segment::recovery_scan::{CorruptRange, KnownState, ScanResult, recovery_scan};
use crate::segment::writer::Writer;
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, Opened, Segment, SegmentName, offset_bound};

/// A recovered tail up to this length is rewritten before it is fsynced. After a failed fsync, the page cache may hold pages that
/// are marked clean but are not on disk, and an fsync alone would skip them. A log that fsyncs before it acknowledges never has a
/// longer tail, and rewriting one would delay startup.
const REWRITE_BYTES_MAX: u64 = 64 << 20;
const REWRITE_CHUNK: usize = 1 << 20;

/// A recovered segment, with what is needed to continue it if it is the last.
pub(super) struct RecoveredSegment {
    pub segment: Arc<Segment>,
    /// The number of valid entries in its index file, and their bytes.
    pub index_kept: (usize, u64),
    /// Durable records at its end are missing.
    pub lost_tail: bool,
    /// The segment has lost its tail, or other replicas may have records that are corrupt here.
    pub is_incomplete: bool,
    /// Whether the segment was scanned, since its index did not describe it.
    pub was_scanned: bool,
}

/// Recovers one segment of a log.
pub(super) struct SegmentRecovery<'a> {
    pub open: &'a OpenLog,
    pub name: SegmentName,
    /// The log's recorded epochs; empty if they are unknown.
    pub epochs: &'a EpochCache,
    pub report: &'a mut Recovered,
}

impl SegmentRecovery<'_> {
    /// Recovers the segment with this base offset, whose file has `len` bytes. `next` is the base offset of the
    /// segment after it.
    pub async fn segment(
        mut self,
        base: Offset,
        len: u64,
        next: Option<Offset>,
    ) -> Result<RecoveredSegment, LogError> {
        let path = self.name.path(&self.open.dir, LOG_SUFFIX);
        let io = || LogError::io("recover", path.as_str());
        let file = self.open.disk.open_cached(&path, Open::Write).await.map_err(io())?;
        // The whole segment was durable if it lies below the flushed offset, or if the log was closed.
        let was_flushed = match self.open.last_shutdown {
            LastShutdown::Clean(_) => true,
            LastShutdown::Unclean { flushed } => next.is_some_and(|next| next <= flushed),
        };
        let known =
            if was_flushed { self.recover_by_index(base, len, next).await.map_err(io())? } else { None };
        match known {
            Some((opened, index_kept)) => {
                let segment = self.opened(file, base, opened);
                Ok(RecoveredSegment {
                    segment,
                    index_kept,
                    lost_tail: false,
                    is_incomplete: false,
                    was_scanned: false,
                })
            }
            None => self.recover_by_scan(file, base, len, next, was_flushed).await.map_err(io()),
        }
    }

    fn opened(&self, file: File, base: Offset, opened: Opened) -> Arc<Segment> {
        let interval = self.open.config.index_interval_bytes;
        Arc::new(Segment::opened(self.open.disk.clone(), file, base, interval, opened))
    }

    /// Takes the segment's state from the seal of its index file, if that matches the segment. The index itself is
    /// loaded only for the last segment, which continues to grow.
    async fn recover_by_index(
        &self,
        base: Offset,
        len: u64,
        next: Option<Offset>,
    ) -> io::Result<Option<(Opened, (usize, u64))>> {
        let expected = next.or(match self.open.last_shutdown {
            LastShutdown::Clean(end) => end,
            LastShutdown::Unclean { .. } => None,
        });
        if len == 0 && next.is_none() && expected.is_none_or(|end| end == base) {
            return Ok(Some((Opened::empty(base), (0, 0))));
        }

        let fits = |seal: &Seal| seal.size == len && expected.is_none_or(|end| seal.next == end);
        if next.is_some() {
            let seal = self.stored_seal().await?.filter(fits);
            return Ok(seal.map(|Seal { size, next, max_ts, has_empty }| {
                (Opened { size, next, max_ts, has_empty, verified_from: u64::MAX, entries: None }, (0, 0))
            }));
        }

        let decoded = index::decode(&self.stored_index().await?);
        let has_first_entry =
            decoded.entries.first().is_some_and(|first| first.delta == 0 && first.position == 0);
        if !has_first_entry {
            return Ok(None);
        }
        let Some(Seal { size, next, max_ts, has_empty }) = decoded.seal.filter(fits) else { return Ok(None) };

        let kept = (decoded.entries.len(), decoded.blocks_len);
        let opened =
            Opened { size, next, max_ts, has_empty, verified_from: size, entries: Some(decoded.entries) };
        Ok(Some((opened, kept)))
    }

    async fn stored_seal(&self) -> io::Result<Option<Seal>> {
        let Some(file) = self.index_file().await? else { return Ok(None) };
        let Some(at) = file.len().await?.checked_sub(SEAL_LEN as u64) else { return Ok(None) };
        Ok(index::decode_seal(&file.read_at(at, SEAL_LEN).await?))
    }

    async fn stored_index(&self) -> io::Result<Bytes> {
        let Some(file) = self.index_file().await? else { return Ok(Bytes::new()) };
        let len = usize::try_from(file.len().await?).map_err(io::Error::other)?;
        file.read_at(0, len).await
    }

    async fn index_file(&self) -> io::Result<Option<File>> {
        none_if_missing(
            self.open.disk.open_file(&self.name.path(&self.open.dir, INDEX_SUFFIX), Open::Read).await,
        )
    }

    /// Scans the segment to find its state.
    async fn recover_by_scan(
        &mut self,
        file: File,
        base: Offset,
        len: u64,
        next: Option<Offset>,
        was_flushed: bool,
    ) -> io::Result<RecoveredSegment> {
        let flushed = match self.open.last_shutdown {
            LastShutdown::Unclean { flushed } if !was_flushed => flushed,
            LastShutdown::Unclean { .. } => next.unwrap_or(base),
            // The next segment's base offset is the end of this one.
            LastShutdown::Clean(end) => next.or(end).unwrap_or(base),
        };
        let bound = offset_bound(base, next);
        let interval = self.open.config.index_interval_bytes;

        let index::Decoded { entries: mut stored, seal, has_empty, .. } =
            index::decode(&self.stored_index().await?);
        let last_stored = stored.last().copied();
        let begins = stored.first().is_some_and(|e| e.delta == 0 && e.position == 0);
        // Entries above the flushed offset may belong to lost batches. An index that should have a seal and lacks it
        // is in an unknown state.
        stored.retain(|e| {
            begins && !was_flushed && u64::from(e.position) < len && base.plus(i64::from(e.delta)) <= flushed
        });

        let from_start = stored.is_empty();
        let known = |entries| KnownState { entries, flushed, bound, epochs: self.epochs };
        let mut scanned = recovery_scan(&file, base, len, known(stored), interval).await?;
        if !from_start && (!scanned.corrupt.is_empty() || scanned.scanned == 0) {
            // The index may be wrong instead of the segment.
            scanned = recovery_scan(&file, base, len, known(Vec::new()), interval).await?;
        }
        self.report.scanned_bytes += scanned.scanned;

        let has_empty = has_empty || scanned.has_empty;
        let ScanResult { entries, size, next: reached, max_ts, verified_from, lost_tail, corrupt, .. } =
            scanned;
        let is_incomplete = lost_tail || (self.open.is_replicated && !corrupt.is_empty());
        self.report_corrupt(corrupt);

        let is_index_longer = last_stored.is_some_and(|e| u64::from(e.position) >= size)
            || seal.is_some_and(|seal| seal.size > size);
        // A killed process may not have synced a repair's batches. The sign of that is a missing index for a closed segment, and
        // an extra byte for the active one, which may be part of a lost tail. The fsync must precede the truncation, which
        // removes that sign.
        let is_closed_and_flushed = was_flushed && next.is_some();
        if is_closed_and_flushed || size < len || lost_tail {
            file.sync_data().await?;
        }
        if is_closed_and_flushed && size < len {
            norn_env::sometimes!("rare: closed segment has surplus bytes");
        }
        // A closed segment has surplus bytes if a journal that lost the record of a truncation has restored them.
        if !is_closed_and_flushed || size < len {
            self.truncate_and_sync_tail(&file, len, size, verified_from).await?;
        }
        if is_index_longer {
            norn_env::sometimes!("rare: index reaches beyond the end of its segment");
            // The index has entries or a seal beyond the segment's end. They would be mistaken for the entries of the next
            // batches at those positions, since retried batches have the same lengths but different append times.
            none_if_missing(self.open.disk.remove(&self.name.path(&self.open.dir, INDEX_SUFFIX)).await)?;
            self.open.disk.sync_dir(&self.open.dir).await?;
        }

        let opened = Opened { size, next: reached, max_ts, has_empty, verified_from, entries: Some(entries) };
        let segment = self.opened(file, base, opened);
        // A sealed index would hide the loss from the next startup.
        if next.is_some() && !is_incomplete {
            Writer::new(segment.clone(), &self.open.disk).seal().await;
        }
        Ok(RecoveredSegment { segment, index_kept: (0, 0), lost_tail, is_incomplete, was_scanned: true })
    }

    fn report_corrupt(&mut self, ranges: Vec<CorruptRange>) {
        for range in &ranges {
            let first = range.first.0;
            let next = range.next.0;
            norn_env::sometimes!("corrupt records found at a start");
            tracing::error!(
                code = "segment-corrupt",
                log = %self.open.id,
                file = range.file,
                position = range.position,
                first,
                next,
                "records are corrupt: another replica may have them; otherwise consumers get CORRUPT_MESSAGE for these offsets"
            );
        }
        self.report.corrupt.extend(ranges);
    }

    /// Truncates a torn tail after the first `size` bytes, and makes those durable from `verified_from` on.
    async fn truncate_and_sync_tail(
        &mut self,
        file: &File,
        len: u64,
        size: u64,
        verified_from: u64,
    ) -> io::Result<()> {
        if size < len {
            norn_env::sometimes!("segments recovered by truncating a torn tail");
            tracing::info!(
                file = file.path(),
                bytes = len - size,
                at = size,
                "truncated an unfinished write, which was never acknowledged"
            );
            self.report.truncated_bytes += len - size;
            file.truncate(size).await?;
        }

        let rewrites = size - verified_from <= REWRITE_BYTES_MAX;
        let mut at = if rewrites { verified_from } else { size };
        while at < size {
            let chunk = file.read_at(at, REWRITE_CHUNK.min((size - at) as usize)).await?;
            let read = chunk.len() as u64;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            file.write_at(at, vec![chunk]).await?;
            at += read;
        }
        if size < len || verified_from < size {
            file.sync_data().await?;
        }
        Ok(())
    }
}
