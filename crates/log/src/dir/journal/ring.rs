//! The state of the journal's ring: which file is active, which may be used again, and which ranges are durable
//! nowhere else. Pure: it plans writes, and learns when they are durable.
//!
//! A file may be reused once every segment with ranges in it has been fsynced. The first frame of each file is a checkpoint,
//! which names the oldest frame that must be replayed. Until that checkpoint is durable, startup would still replay older frames,
//! and write their ranges into the segment files. So the journal must record when such a segment is truncated or created again,
//! and when its whole log is deleted.
//!
//! A checkpoint also contains the states of all logs, so the journal's files are enlarged when there are many logs.

use super::JournalConfig;
use super::entry;
use crate::dir::key_map::KeyMap;
use crate::dir::log_state::LogStates;
use crate::durability::LogKey;
use crate::frames;
use bytes::Bytes;
use norn_env::disk::File;
use norn_protocol::types::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// Identifies a segment's file: the log's directory name and the segment's base offset.
pub(in crate::dir) type SegmentKey = (Arc<str>, Offset);

/// The keys of a log's segments from this one on.
pub(in crate::dir) fn segments_of(log: &Arc<str>, from: Offset) -> RangeInclusive<SegmentKey> {
    (log.clone(), from)..=(log.clone(), Offset(i64::MAX))
}

/// The most unsynced frames that may follow the latest valid frame at startup: one with flushed offsets, and the two of a write
/// that begins a file.
pub(super) const SEQUENCES_UNSURE: u64 = 3;

/// The most segments of a sealed file that are synced at once. With more, the mean range is below 64 KiB.
const EAGER_SEGMENTS_MAX: usize = 256;

/// One file of the ring.
#[derive(Debug)]
pub(in crate::dir) struct RingFile {
    /// `None` until the file is prepared.
    pub file: Option<File>,
    /// The preallocated bytes.
    len: u64,
    /// Position of the next frame.
    position: u64,
    /// The sequence of the file's checkpoint, or 0 if the file has no live frame.
    first_sequence: u64,
    /// Segments with ranges in the file that were not synced since.
    dirty: BTreeMap<SegmentKey, File>,
    /// The length of `dirty` when the file was sealed, or 0 while it is active.
    sealed_segments: usize,
}

/// The journal's ring.
#[derive(Debug)]
pub(in crate::dir) struct Ring {
    config: JournalConfig,
    /// The length that files need for the latest checkpoint.
    wanted_len: u64,
    /// The next file is being prepared. It must not become active meanwhile: a failed sync of the zeros would lose frames.
    pub is_preparing: bool,
    /// The write that begins the next file is in flight, so that the file must not grow.
    is_rotating: bool,
    files: Vec<RingFile>,
    active: Option<usize>,
    /// The file that becomes active first.
    first: usize,
    next_sequence: u64,
    /// The active file ends with an unsynced frame, which has the next sequence and will be overwritten.
    unsynced_tail: bool,
    /// The oldest frame that startup would replay.
    live_from: u64,
    /// For each segment, a frame in the latest file that has an entry about its bytes. A replay always starts at the beginning of a
    /// file.
    live: BTreeMap<SegmentKey, u64>,
    /// A cache of the segments that are already dirty in the active file, so that further ranges need no update. It may be
    /// incomplete.
    known_dirty: KeyMap<(Offset, File)>,
    /// Segments whose sync failed. The ring files with their ranges are never used again.
    unsyncable: BTreeSet<SegmentKey>,
}

/// A write of a frame, to be followed by one fdatasync.
#[derive(Debug)]
pub(in crate::dir) struct PlannedWrite {
    pub file: File,
    pub position: u64,
    pub buffers: Vec<Bytes>,
    index: usize,
    len: u64,
    sequence: u64,
    /// If the write begins a file with a checkpoint: the checkpoint's sequence, and the oldest frame to replay.
    checkpoint: Option<(u64, u64)>,
}

impl PlannedWrite {
    pub fn has_checkpoint(&self) -> bool {
        self.checkpoint.is_some()
    }
}

/// Background work that makes the next file of the ring usable.
#[derive(Debug)]
pub(in crate::dir) enum BackgroundTask {
    /// Preallocate these bytes of the file with this index. The bytes before them stay as they are.
    Prepare(usize, Range<u64>),
    /// Sync a segment with ranges in sealed files of the ring: those that begin before this sequence.
    Sync { before: u64, key: SegmentKey, file: File },
}

impl Ring {
    /// Creates a ring from existing files, with no live frames. File `first` becomes active first.
    pub fn new(config: JournalConfig, found: Vec<Option<File>>, first: usize, next_sequence: u64) -> Ring {
        assert!(found.len() >= 2, "a ring of {} files", found.len());
        let file = |file| RingFile {
            file,
            len: config.file_bytes,
            position: 0,
            first_sequence: 0,
            dirty: BTreeMap::new(),
            sealed_segments: 0,
        };
        Ring {
            config,
            wanted_len: config.file_bytes,
            is_preparing: false,
            is_rotating: false,
            files: found.into_iter().map(file).collect(),
            active: None,
            first,
            next_sequence,
            unsynced_tail: false,
            live_from: next_sequence,
            live: BTreeMap::new(),
            known_dirty: KeyMap::default(),
            unsyncable: BTreeSet::new(),
        }
    }

    pub fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Returns whether a replay would write to this segment, so that changes of its file must be recorded.
    pub fn is_live(&self, key: &SegmentKey) -> bool {
        self.live.get(key).is_some_and(|sequence| *sequence >= self.live_from)
    }

    /// Like [`Ring::is_live`], for this segment and all later ones of its log.
    pub fn is_live_from(&self, first: SegmentKey) -> bool {
        let (log, _) = &first;
        let last = (log.clone(), Offset(i64::MAX));
        self.live.range(first..=last).any(|(_, sequence)| *sequence >= self.live_from)
    }

    /// Returns whether the journal has any frame.
    pub fn is_used(&self) -> bool {
        self.active.is_some()
    }

    /// The most bytes of ranges to copy in one group commit: a file must have space for several.
    pub fn copied_bytes_max(&self) -> u64 {
        self.config.file_bytes / 4
    }

    /// Plans the write of a group commit with this payload; `None` if the journal has no space for it now.
    pub fn plan(&mut self, pieces: Vec<Bytes>, logs: impl FnOnce() -> LogStates) -> Option<PlannedWrite> {
        match self.plan_here(&pieces) {
            Some(write) => Some(write),
            None => self.plan_rotation(Some(pieces), logs),
        }
    }

    /// Plans the write of a frame that will not be synced; `None` if the active file has no space. The next frame overwrites
    /// it: an unsynced frame before a synced one would look like corruption after a power loss. So the frame may contain only
    /// entries that recovery does not depend on.
    pub fn plan_unsynced(&mut self, pieces: Vec<Bytes>) -> Option<PlannedWrite> {
        let write = self.plan_here(&pieces)?;
        self.unsynced_tail = true;
        Some(write)
    }

    /// Plans the write of a frame at the end of the active file, if it has space.
    fn plan_here(&self, pieces: &[Bytes]) -> Option<PlannedWrite> {
        let index = self.active?;
        let active = &self.files[index];
        let payload: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
        let len = payload + frames::HEADER_LEN as u64;
        if active.position + len > active.len {
            return None;
        }
        let sequence = self.next_sequence;
        let mut buffers = vec![frames::header(sequence, pieces)];
        buffers.extend(pieces.iter().cloned());
        let file = active.file.clone()?;
        let position = active.position;
        Some(PlannedWrite { file, position, buffers, index, len, sequence, checkpoint: None })
    }

    /// The file that becomes active when the current one is full.
    fn next_index(&self) -> usize {
        self.active.map_or(self.first, |active| (active + 1) % self.files.len())
    }

    /// Plans the write that begins the next file: a checkpoint, and the group commit after it.
    pub fn plan_rotation(
        &mut self,
        commit: Option<Vec<Bytes>>,
        logs: impl FnOnce() -> LogStates,
    ) -> Option<PlannedWrite> {
        let index = self.next_index();
        let next = &self.files[index];
        if !next.dirty.is_empty() || self.is_preparing {
            return None;
        }

        let file = next.file.clone()?;
        let file_len = next.len;
        // An unsynced frame at the end of the active file keeps its sequence.
        let sequence = self.next_sequence + u64::from(self.unsynced_tail);
        let others =
            self.files.iter().enumerate().filter(|(other, file)| *other != index && !file.dirty.is_empty());
        let live_from = others.map(|(_, file)| file.first_sequence).min().unwrap_or(sequence);
        let checkpoint = [entry::encode_checkpoint(live_from, &logs())];
        self.wanted_len = self.config.file_bytes_for(checkpoint[0].len());

        let mut buffers = vec![frames::header(sequence, &checkpoint)];
        buffers.extend(checkpoint);
        if let Some(pieces) = &commit {
            buffers.push(frames::header(sequence + 1, pieces));
            buffers.extend(pieces.iter().cloned());
        }

        let len: u64 = buffers.iter().map(|piece| piece.len() as u64).sum();
        let last = sequence + u64::from(commit.is_some());
        let checkpoint = Some((sequence, live_from));
        self.is_rotating = len <= file_len;
        self.is_rotating.then_some(PlannedWrite {
            file,
            position: 0,
            buffers,
            index,
            len,
            sequence: last,
            checkpoint,
        })
    }

    /// Records that a write is durable. Calls of [`Ring::copied`] and [`Ring::make_live`] for its entries follow.
    pub fn written(&mut self, write: &PlannedWrite) {
        if let Some((first_sequence, live_from)) = write.checkpoint {
            if let Some(sealed) = self.active.replace(write.index) {
                self.files[sealed].sealed_segments = self.files[sealed].dirty.len();
            }
            self.is_rotating = false;
            let file = &mut self.files[write.index];
            assert!(
                file.dirty.is_empty(),
                "a journal file is reused although it holds the only durable copy of some ranges"
            );
            file.first_sequence = first_sequence;
            file.position = 0;
            file.sealed_segments = 0;
            self.known_dirty.clear();
            self.live_from = live_from;
            self.live.retain(|_, sequence| *sequence >= live_from);
        }

        let active = &mut self.files[write.index];
        active.position += write.len;
        self.next_sequence = write.sequence + 1;
        self.unsynced_tail = false;
    }

    /// Records that the last write has a range of this segment.
    pub fn copied(&mut self, log: LogKey, name: &Arc<str>, segment: Offset, file: &File) {
        if self.known_dirty.get(&log).is_some_and(|(base, known)| *base == segment && known.is_clone_of(file))
        {
            return;
        }
        self.make_live((name.clone(), segment));
        let active = self.active.expect("a ring that was written has an active file");
        let former = self.files[active].dirty.insert((name.clone(), segment), file.clone());
        if former.is_some_and(|former| !former.is_clone_of(file)) {
            self.known_dirty.clear();
        }
        self.known_dirty.insert(log, (segment, file.clone()));
    }

    /// Records that a replay of the last write would change this segment.
    pub fn make_live(&mut self, key: SegmentKey) {
        self.live.insert(key, self.next_sequence - 1);
    }

    /// Records that a segment was synced. `before` is the next sequence at the time when the sync began.
    pub fn synced(&mut self, key: &SegmentKey, before: u64) {
        for (index, file) in
            self.files.iter_mut().enumerate().filter(|(_, file)| file.first_sequence < before)
        {
            let was_dirty = file.dirty.remove(key).is_some();
            if was_dirty && self.active == Some(index) {
                self.known_dirty.clear();
            }
        }
    }

    /// Records that a segment's sync has failed: the ring keeps the only durable copy of its ranges.
    pub fn sync_failed(&mut self, key: SegmentKey) {
        self.unsyncable.insert(key);
    }

    /// Returns the segments of a log that have ranges in the ring, and whose handle has failed a sync.
    pub fn with_failed_sync(&self, log: &Arc<str>) -> BTreeSet<SegmentKey> {
        let dirty = self.files.iter().flat_map(|file| file.dirty.range(segments_of(log, Offset(i64::MIN))));
        dirty.filter(|(_, file)| file.has_failed_sync()).map(|(key, _)| key.clone()).collect()
    }

    /// Drops the ranges of a deleted segment, whose disk space is free once nobody has its file open.
    pub fn forget_segment(&mut self, key: &SegmentKey) {
        self.known_dirty.clear();
        self.unsyncable.remove(key);
        for file in &mut self.files {
            file.dirty.remove(key);
        }
    }

    /// Drops the ranges of a removed log.
    pub fn forget_log(&mut self, log: &Arc<str>) {
        self.forget_from(log, Offset(i64::MIN));
    }

    /// Drops the ranges of a log's segments from the base offset `first` on, whose files are removed.
    pub fn forget_from(&mut self, log: &Arc<str>, first: Offset) {
        self.known_dirty.clear();
        self.unsyncable.retain(|(name, segment)| name != log || *segment < first);
        for file in &mut self.files {
            file.dirty.extract_if(segments_of(log, first), |_, _| true).for_each(drop);
        }
    }

    /// Adds a preallocated file of this length to the ring.
    pub fn prepared(&mut self, index: usize, file: File, len: u64) {
        self.files[index].file = Some(file);
        self.files[index].len = len;
    }

    /// The next background task, which prepares or frees the file that follows the active one. The first file is prepared only if
    /// it is `wanted`. A ring always needs a second file, since the checkpoint of startup must not overwrite the frames that the
    /// start has just read.
    pub fn background_task(
        &self,
        wanted: bool,
        is_syncing: impl Fn(&SegmentKey) -> bool,
    ) -> Option<BackgroundTask> {
        let next = self.next_index();
        if self.files[next].file.is_none() && (wanted || self.active.is_some()) {
            return Some(BackgroundTask::Prepare(next, 0..self.wanted_len));
        }

        // Only a free file grows, so that a failure does not keep its segments from being synced.
        let RingFile { file, len, dirty, .. } = &self.files[next];
        if file.is_some() && *len < self.wanted_len && dirty.is_empty() && !self.is_rotating {
            return Some(BackgroundTask::Prepare(next, *len..self.wanted_len));
        }

        let active = self.active?;
        // With many segments, the number of fsyncs matters more than their length. So they wait until the ring needs the space, and
        // each serves two files.
        let segments_max =
            norn_env::limit!("segments that are synced after each journal file", EAGER_SEGMENTS_MAX, 1..4);
        let is_free = |ahead: usize| self.files[(active + ahead) % self.files.len()].dirty.is_empty();
        if self.segments_per_file() > segments_max && is_free(1) && is_free(2) {
            return None;
        }
        // The oldest comes first.
        let sealed = self.files[active + 1..].iter().chain(&self.files[..active]);
        let mut keys = sealed.clone().flat_map(|file| file.dirty.keys());
        let key = keys.find(|key| !self.unsyncable.contains(*key) && !is_syncing(key))?;
        let file = sealed.rev().find_map(|file| file.dirty.get(key))?;
        // One sync serves all sealed files. The active one may get further ranges of the segment meanwhile.
        let before = self.files[active].first_sequence;
        Some(BackgroundTask::Sync { before, key: key.clone(), file: file.clone() })
    }

    /// The most segments that one of the sealed files had when it was sealed, if it still has any.
    pub fn segments_per_file(&self) -> usize {
        let sealed = self.files.iter().filter(|file| !file.dirty.is_empty());
        sealed.map(|file| file.sealed_segments).max().unwrap_or(0)
    }

    /// All segments that were not synced since their ranges were copied, each with its newest handle. An older handle may
    /// belong to a replaced file, or to an earlier opening of the log, and syncing it would miss the later writes.
    pub fn dirty(&self) -> BTreeMap<SegmentKey, File> {
        let (newer, older) = self.files.split_at(self.next_index());
        let all = older.iter().chain(newer).flat_map(|file| &file.dirty);
        all.filter(|(key, _)| !self.unsyncable.contains(*key))
            .map(|(key, file)| (key.clone(), file.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests;
