//! The state of the journal's ring: which file is active, which may be used again, and which ranges are durable
//! nowhere else. Pure: it plans writes, and learns when they are durable.
//!
//! A file may be used again once every segment with ranges in it has been synced. The first frame of each file is a
//! checkpoint, which says from which frame on the journal counts. Until that checkpoint is durable, a start would
//! still replay older frames, so that changes of their files must be recorded.
//!
//! A checkpoint has the states of all logs. The files grow with it.

use super::entry::{self, Change, Entry};
use super::JournalConfig;
use crate::dir::log_state::LogStates;
use crate::durability::FileChange;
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
pub(super) fn segments_of(log: &Arc<str>, from: Offset) -> RangeInclusive<SegmentKey> {
    (log.clone(), from)..=(log.clone(), Offset(i64::MAX))
}

/// The most unsynced frames that may follow the latest valid frame at a start: one with flushed offsets, and the two of a write
/// that begins a file.
pub(super) const SEQUENCES_UNSURE: u64 = 3;

/// One file of the ring.
#[derive(Debug)]
pub(in crate::dir) struct RingFile {
    /// `None` until the file is prepared.
    pub file: Option<File>,
    /// The preallocated bytes.
    len: u64,
    /// Position of the next frame.
    position: u64,
    /// Sequence of the file's checkpoint; 0 while no frame in it counts.
    first_sequence: u64,
    /// Segments with ranges in the file that were not synced since.
    dirty: BTreeMap<SegmentKey, File>,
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
    /// The oldest frame that a start would replay.
    live_from: u64,
    /// The latest frame with an entry about the segment's bytes.
    live: BTreeMap<SegmentKey, u64>,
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
    /// Creates a ring of existing files, without any frame that counts. File `first` becomes active first.
    pub fn new(config: JournalConfig, found: Vec<Option<File>>, first: usize, next_sequence: u64) -> Ring {
        assert!(found.len() >= 2, "a ring of {} files", found.len());
        let file = |file| RingFile {
            file,
            len: config.file_bytes,
            position: 0,
            first_sequence: 0,
            dirty: BTreeMap::new(),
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
            unsyncable: BTreeSet::new(),
        }
    }

    pub fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Whether a replay would write to this segment, so that changes of its file must be recorded.
    pub fn is_live(&self, key: &SegmentKey) -> bool {
        self.live.get(key).is_some_and(|sequence| *sequence >= self.live_from)
    }

    /// As [`Ring::is_live`], for this segment and all later ones of its log.
    pub fn is_live_from(&self, first: SegmentKey) -> bool {
        let (log, _) = &first;
        let last = (log.clone(), Offset(i64::MAX));
        self.live.range(first..=last).any(|(_, sequence)| *sequence >= self.live_from)
    }

    /// Whether the journal has any frame.
    pub fn is_used(&self) -> bool {
        self.active.is_some()
    }

    /// The most bytes of ranges to copy in one group commit: a file must have space for several.
    pub fn copied_bytes_max(&self) -> u64 {
        self.config.file_bytes / 4
    }

    /// Plans the write of a group commit with this payload; `None` if the journal has no space for it now.
    pub fn plan(&mut self, pieces: Vec<Bytes>, logs: &LogStates) -> Option<PlannedWrite> {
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
    pub fn plan_rotation(&mut self, commit: Option<Vec<Bytes>>, logs: &LogStates) -> Option<PlannedWrite> {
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
        let checkpoint = [entry::encode_checkpoint(live_from, logs)];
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

    /// Records that a write is durable, with the entries of its group commit and the segments of their ranges.
    pub fn written(&mut self, write: &PlannedWrite, entries: &[Entry], files: &BTreeMap<SegmentKey, File>) {
        if let Some((first_sequence, live_from)) = write.checkpoint {
            self.active = Some(write.index);
            self.is_rotating = false;
            let file = &mut self.files[write.index];
            assert!(file.dirty.is_empty(), "a ring file is used again with ranges that are nowhere else");
            file.first_sequence = first_sequence;
            file.position = 0;
            self.live_from = live_from;
            self.live.retain(|_, sequence| *sequence >= live_from);
        }

        let active = &mut self.files[write.index];
        active.position += write.len;
        self.next_sequence = write.sequence + 1;
        self.unsynced_tail = false;
        for Entry { log, change } in entries {
            let key = |segment: &Offset| (log.clone(), *segment);
            match change {
                Change::Range { segment, .. } => {
                    let key = key(segment);
                    self.live.insert(key.clone(), write.sequence);
                    active.dirty.insert(key.clone(), files[&key].clone());
                }
                // Replayed without its `Truncated`, this would also truncate later writes.
                Change::File(FileChange::Truncating { segment, .. }) => {
                    self.live.insert(key(segment), write.sequence);
                }
                Change::File(_)
                | Change::Flushed(_)
                | Change::HighWatermark(_)
                | Change::Epochs(_)
                | Change::LogDeleted => {}
            }
        }
    }

    /// Records that a segment was synced. `before` is the next sequence at the time when the sync began.
    pub fn synced(&mut self, key: &SegmentKey, before: u64) {
        for file in self.files.iter_mut().filter(|file| file.first_sequence < before) {
            file.dirty.remove(key);
        }
    }

    /// Records that a segment's sync has failed: the ring keeps the only durable copy of its ranges.
    pub fn sync_failed(&mut self, key: SegmentKey) {
        self.unsyncable.insert(key);
    }

    /// Drops the ranges of a deleted segment, whose disk space is free once nobody has its file open.
    pub fn forget_segment(&mut self, key: &SegmentKey) {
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
        self.unsyncable.retain(|(name, segment)| name != log || *segment < first);
        for file in &mut self.files {
            file.dirty.extract_if(segments_of(log, first), |_, _| true).for_each(drop);
        }
    }

    /// Takes over a prepared file with this length.
    pub fn prepared(&mut self, index: usize, file: File, len: u64) {
        self.files[index].file = Some(file);
        self.files[index].len = len;
    }

    /// The next background task, which prepares or frees the file that follows the active one. The first file is
    /// prepared only if it is `wanted`. A ring always needs a second file, since the checkpoint of a start must not
    /// overwrite the frames that the start has just read.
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
        // The oldest comes first.
        let sealed = self.files[active + 1..].iter().chain(&self.files[..active]);
        let mut keys = sealed.clone().flat_map(|file| file.dirty.keys());
        let key = keys.find(|key| !self.unsyncable.contains(*key) && !is_syncing(key))?;
        let file = sealed.rev().find_map(|file| file.dirty.get(key))?;
        // One sync serves all sealed files. The active one may get further ranges of the segment meanwhile.
        let before = self.files[active].first_sequence;
        Some(BackgroundTask::Sync { before, key: key.clone(), file: file.clone() })
    }

    /// All segments that were not synced since their ranges were copied.
    pub fn dirty(&self) -> BTreeMap<SegmentKey, File> {
        let all = self.files.iter().flat_map(|file| &file.dirty);
        all.filter(|(key, _)| !self.unsyncable.contains(*key))
            .map(|(key, file)| (key.clone(), file.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::inspect::read_ring_file;
    use crate::dir::journal::entry::encode_group_commit;
    use crate::dir::journal::replay_plan::plan;
    use crate::dir::log_state::tests::flushed;
    use crate::dir::log_state::RecoveryPoint;
    use norn_env::disk::{Disk, Open};
    use proptest::prelude::*;

    /// The ring's files by path: as the operating system shows them, and as they were last synced.
    #[derive(Default)]
    struct Files {
        cached: BTreeMap<String, Vec<u8>>,
        durable: BTreeMap<String, Vec<u8>>,
    }

    fn put(files: &mut BTreeMap<String, Vec<u8>>, write: &PlannedWrite, part: usize) {
        let bytes = write.buffers.concat();
        let file = files.entry(write.file.path().to_owned()).or_default();
        let at = write.position as usize;
        file.resize(file.len().max(at + bytes.len()), 0);
        file[at..at + part.min(bytes.len())].copy_from_slice(&bytes[..part.min(bytes.len())]);
    }

    /// The flushed offset of the log that a start would find. A crash never looks like corruption.
    fn found(files: &BTreeMap<String, Vec<u8>>) -> i64 {
        let mut frames = Vec::new();
        for bytes in files.values() {
            let bytes = Bytes::copy_from_slice(bytes);
            let scan = frames::scan(&bytes, 0, None);
            assert!(!matches!(scan.tail, frames::Tail::Corrupt { .. }), "{:?}", scan.tail);
            read_ring_file(&bytes, &mut frames);
        }
        frames.sort_by_key(|(sequence, _)| *sequence);
        plan(frames).logs.get("t-0").map_or(0, |log| log.flushed.end.0)
    }

    fn recovery_point(end: i64) -> RecoveryPoint {
        flushed(end).flushed
    }

    #[test]
    fn a_background_sync_frees_all_sealed_files_but_not_the_active_one() {
        norn_env::testing::run(|| async {
            let root = tempfile::tempdir().unwrap();
            let file = Disk::open(root.path()).unwrap().open_file("any", Open::Create).await.unwrap();
            let config = JournalConfig { files: 4, file_bytes: 1 << 20 };
            let mut ring = Ring::new(config, vec![Some(file.clone()); 4], 0, 1);
            let key: SegmentKey = ("t-0".into(), Offset(0));
            for position in 0..3 {
                let change = Change::Range { segment: key.1, position, bytes: vec![] };
                let write = ring.plan_rotation(None, &LogStates::new()).unwrap();
                ring.written(
                    &write,
                    &[Entry { log: key.0.clone(), change }],
                    &[(key.clone(), file.clone())].into(),
                );
            }
            assert!(ring.background_task(false, |_| true).is_none(), "its sync has begun");

            let Some(BackgroundTask::Sync { before, .. }) = ring.background_task(false, |_| false) else {
                panic!("no sync is due")
            };
            ring.synced(&key, before);
            assert_eq!(ring.files.iter().map(|file| file.dirty.len()).collect::<Vec<_>>(), [0, 0, 1, 0]);
        });
    }

    async fn drive(steps: Vec<(bool, usize, prop::sample::Index)>) {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let mut open = Vec::new();
        for n in 0..2 {
            open.push(Some(disk.open_file(&format!("{n}"), Open::Create).await.unwrap()));
        }

        let config = JournalConfig { files: 2, file_bytes: 1000 };
        let mut ring = Ring::new(config, open, 0, 4);
        let mut files = Files::default();
        let mut flushed_offset = 0;
        for (end, (synced, others, truncate_at)) in (1..).zip(steps) {
            // Entries of other logs make the frames of different lengths.
            let other =
                |n| Entry { log: format!("other-{n}").into(), change: Change::Flushed(recovery_point(1)) };
            let mut entries: Vec<Entry> = (0..others).map(other).collect();
            entries.push(Entry { log: "t-0".into(), change: Change::Flushed(recovery_point(end)) });
            let pieces = encode_group_commit(&entries);
            let logs = [("t-0".into(), flushed(flushed_offset))].into();
            let unsynced = if synced { None } else { ring.plan_unsynced(pieces.clone()) };
            let synced = unsynced.is_none();
            let write = unsynced.or_else(|| ring.plan(pieces, &logs)).expect("nothing is dirty");
            let part = truncate_at.index(write.buffers.concat().len() + 1);

            // The power goes while it is written, with or without what was not synced before.
            for base in [&files.durable, &files.cached] {
                let mut left = base.clone();
                put(&mut left, &write, part);
                assert!(found(&left) >= flushed_offset, "{} of {flushed_offset}", found(&left));
            }
            put(&mut files.cached, &write, usize::MAX);
            assert_eq!(found(&files.cached), end, "a kill leaves what was written last");
            if synced {
                put(&mut files.durable, &write, usize::MAX);
                files.durable.insert(write.file.path().to_owned(), files.cached[write.file.path()].clone());
                ring.written(&write, &[], &BTreeMap::new());
                flushed_offset = end;
            }
        }
    }

    #[test]
    fn a_segment_whose_sync_failed_is_forgotten_with_its_log() {
        norn_env::testing::run(|| async {
            let root = tempfile::tempdir().unwrap();
            let disk = Disk::open(root.path()).unwrap();
            let file = disk.open_file("0", Open::Create).await.unwrap();
            let config = JournalConfig { files: 2, file_bytes: 1000 };
            let mut ring = Ring::new(config, vec![Some(file.clone()), None], 0, 1);
            let log: Arc<str> = "t-0".into();
            let key = (log.clone(), Offset(0));
            let copy = |ring: &mut Ring| {
                let change =
                    Change::Range { segment: Offset(0), position: 0, bytes: vec![Bytes::from_static(b"r")] };
                let entries = [Entry { log: log.clone(), change }];
                let write = ring.plan(encode_group_commit(&entries), &LogStates::new()).unwrap();
                ring.written(&write, &entries, &[(key.clone(), file.clone())].into());
            };
            copy(&mut ring);
            ring.sync_failed(key.clone());
            assert!(ring.dirty().is_empty(), "it is not tried again");
            ring.forget_log(&log);
            copy(&mut ring);
            assert!(ring.dirty().contains_key(&key), "it is another log's");
        });
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

        #[test]
        fn no_recorded_flushed_offset_is_lost_by_a_kill_or_a_power_loss(
            steps in prop::collection::vec((any::<bool>(), 0..5usize, any::<prop::sample::Index>()), 1..60),
        ) {
            norn_env::testing::run(move || drive(steps));
        }
    }
}
