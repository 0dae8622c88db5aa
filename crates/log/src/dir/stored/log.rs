//! One stored log: its checkpoints, and the segments that startup would keep.

use std::cmp::Reverse;
use std::io;
use std::ops::ControlFlow;

use norn_env::disk::{DirEntry, Disk, Open};
use norn_protocol::types::Offset;

use super::content::{Content, replayed_len};
use super::scan::{ScanItem, SegmentScan};
use crate::checkpoint_file;
use crate::cleaning::checkpoint::{CLEANER_FILE, CleanerCheckpoint};
use crate::dir::error::DirError;
use crate::dir::files::Files;
use crate::dir::journal::replay_plan::{FileOperation, ReplayPlan};
use crate::epoch_cache::EpochCache;
use crate::partition::{EPOCHS_FILE, METADATA_FILE, START_FILE, is_unfinished, log_start, read_topic_id};
use crate::segment::recovery_scan::CorruptRange;
use crate::segment::{LOG_SUFFIX, SegmentName, offset_bound};

/// A log whose segments have not been read yet.
pub struct StoredLog<'a> {
    files: &'a Files,
    name: String,
    segments: Vec<StoredSegment<'a>>,
    epochs: EpochCache,
    /// The log start offset. The first segment may have earlier records.
    pub start: Offset,
    /// Records below this offset were durable.
    pub flushed: Offset,
    /// The names of the small files that are corrupt.
    pub corrupt_files: Vec<&'static str>,
}

struct StoredSegment<'a> {
    base: Offset,
    path: String,
    file_len: u64,
    operations: &'a [FileOperation],
}

impl<'a> StoredLog<'a> {
    pub(super) async fn read(
        files: &'a Files,
        plan: &'a ReplayPlan,
        name: &str,
        has_epochs: bool,
    ) -> io::Result<StoredLog<'a>> {
        let disk = &files.disk;
        let state = plan.logs.get(name).cloned().unwrap_or_default();
        let entries = disk.list(name).await?;
        let mut small = SmallFiles { disk, dir: name, corrupt: Vec::new() };
        if read_topic_id(disk, name).await?.is_none() && !is_unfinished(&entries) {
            small.corrupt.push(METADATA_FILE);
        }
        let cleaner = small.read(CLEANER_FILE, CleanerCheckpoint::decode).await?.unwrap_or_default();
        let saved = small.read(START_FILE, log_start::decode_start).await?.unwrap_or(Offset::ZERO);
        let start = log_start::recovered(saved, cleaner.restart_at, &entries);
        let epochs = if state.epochs.replaces_file() {
            Some(EpochCache::default())
        } else {
            small.read(EPOCHS_FILE, EpochCache::decode).await?
        };
        let epochs = match epochs {
            Some(mut epochs) if has_epochs => {
                state.epochs.apply(&mut epochs);
                epochs
            }
            _ => EpochCache::default(),
        };

        let named = if cleaner.restart_at.is_some() { Vec::new() } else { kept_segments(&entries, start) };
        let ends = named.iter().filter_map(|(segment, _)| segment.rewritten).map(|rewritten| rewritten.end);
        let flushed = ends.fold(state.flushed.end.max(cleaner.reach), Offset::max);

        let segment = |(segment, file_len): (SegmentName, u64)| {
            let operations = match plan.segments.get(&(name.into(), segment.base)) {
                Some(operations) if segment.rewritten.is_none() => operations.as_slice(),
                _ => &[],
            };
            StoredSegment { base: segment.base, path: segment.path(name, LOG_SUFFIX), file_len, operations }
        };
        Ok(StoredLog {
            files,
            name: name.to_owned(),
            segments: named.into_iter().map(segment).collect(),
            epochs,
            start,
            flushed: cleaner.restart_at.unwrap_or(flushed),
            corrupt_files: small.corrupt,
        })
    }

    /// The length of all segments.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| replayed_len(segment.file_len, segment.operations)).sum()
    }

    /// Passes all batches, and every defect between them, to `visit`, starting at the segment with offset `from`. Returns the
    /// offset that the scan reached, which is the log end offset unless `visit` stopped it.
    pub async fn scan(
        &self,
        from: Offset,
        mut visit: impl FnMut(ScanItem<'_>) -> ControlFlow<()>,
    ) -> Result<Offset, DirError> {
        let first = self.segments.first().map_or(self.flushed, |segment| segment.base);
        let mut reached = first.max(self.start);
        if self.start.max(from) < first {
            let missing =
                CorruptRange { file: self.name.clone(), position: 0, end: 0, first: self.start, next: first };
            if visit(ScanItem::Corrupt(missing)).is_break() {
                return Ok(reached);
            }
        }

        let mut has_ended = false;
        for (at, segment) in self.segments.iter().enumerate() {
            let next = self.segments.get(at + 1).map(|next| next.base);
            if has_ended {
                let bytes = replayed_len(segment.file_len, segment.operations);
                if visit(ScanItem::Unfinished { file: &segment.path, position: 0, bytes }).is_break() {
                    break;
                }
            } else if next.is_none_or(|next| next > from) {
                let scanned = self.scan_segment(segment, next, &mut visit).await;
                match scanned.map_err(self.files.error("reading", &segment.path))? {
                    ControlFlow::Break(offset) => return Ok(offset),
                    ControlFlow::Continue(offset) => reached = offset,
                }
                // After a segment that was not finished, later ones would leave a gap.
                has_ended = next.is_some_and(|next| reached < next);
            }
        }
        Ok(reached.max(self.start))
    }

    async fn scan_segment(
        &self,
        segment: &StoredSegment<'_>,
        next: Option<Offset>,
        visit: &mut dyn FnMut(ScanItem<'_>) -> ControlFlow<()>,
    ) -> io::Result<ControlFlow<Offset, Offset>> {
        let file = self.files.disk.open_file(&segment.path, Open::Read).await?;
        let scan = SegmentScan {
            content: Content::new(file, segment.file_len, segment.operations),
            file: &segment.path,
            epochs: &self.epochs,
            bound: offset_bound(segment.base, next),
            flushed: next.map_or(self.flushed, |next| next.min(self.flushed)),
        };
        scan.run(segment.base, visit).await
    }
}

/// The names and lengths of the segments that are neither replaced nor wholly before `start`, in order.
fn kept_segments(entries: &[DirEntry], start: Offset) -> Vec<(SegmentName, u64)> {
    let mut named: Vec<_> =
        entries.iter().filter_map(|entry| Some((SegmentName::parse(&entry.name)?, entry.len))).collect();
    named.sort_by_key(|(segment, _)| (segment.base, Reverse(segment.generation())));
    named.dedup_by(|(later, _), (earlier, _)| later.is_replaced_by(earlier) || later.base == earlier.base);

    let deleted = named.iter().skip(1).take_while(|(next, _)| next.base <= start).count();
    named.drain(..deleted);
    named
}

/// Reads the checkpoints of a log, and notes those that are corrupt.
struct SmallFiles<'a> {
    disk: &'a Disk,
    dir: &'a str,
    corrupt: Vec<&'static str>,
}

impl SmallFiles<'_> {
    async fn read<T>(
        &mut self,
        name: &'static str,
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let decoded = match checkpoint_file::read(self.disk, self.dir, name).await? {
            checkpoint_file::CheckpointContent::Missing => return Ok(None),
            checkpoint_file::CheckpointContent::Corrupt => None,
            checkpoint_file::CheckpointContent::Body(text) => decode(&text),
        };
        if decoded.is_none() {
            self.corrupt.push(name);
        }
        Ok(decoded)
    }
}
