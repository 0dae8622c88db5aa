//! One segment: a file of record batches with its sparse index. The log that owns it writes, other threads read.
//!
//! One short lock guards the size, the index and which bytes are verified, so that no reader sees a size without the
//! index entries below it. The lock is never held across a disk operation.

pub(crate) mod age;
pub(crate) mod batch_scanner;
mod digest;
pub(crate) mod index;
mod name;
pub(crate) mod reader;
pub(crate) mod recovery_scan;
mod repair;
pub(crate) mod timestamps;
pub mod validation;
pub(crate) mod writer;

use std::fmt;
use std::io;
use std::ops::Range;

use norn_env::disk::{Disk, File, Open};
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::Offset;

use crate::error::none_if_missing;
use crate::numbered_name;
use age::Arrivals;
use digest::Digest;
use index::{Entry, Seal, floor_by_position};
use recovery_scan::{KnownState, recovery_scan};

pub(crate) use name::{INDEX_SUFFIX, LOG_SUFFIX};
pub use name::{Rewritten, SegmentName};

/// Largest size of a segment, since the index counts bytes in 32 bits.
pub(crate) const SEGMENT_BYTES_MAX: u64 = u32::MAX as u64;
/// Most offsets of one segment, since the index counts them in 32 bits. Kafka has the same limit.
pub(crate) const OFFSETS_MAX: i64 = i32::MAX as i64 + 1;

/// The path, below the disk's root, of the file with this suffix of a segment that is appended to.
pub(crate) fn path(dir: &str, base: Offset, suffix: &str) -> String {
    format!("{dir}/{}", file_name(base, suffix))
}

pub(crate) fn file_name(base: Offset, suffix: &str) -> String {
    numbered_name::format("", base.0 as u64, suffix)
}

/// The base offset in a file's name; `None` if the file has another suffix or no number.
pub(crate) fn parse_name(name: &str, suffix: &str) -> Option<Offset> {
    i64::try_from(numbered_name::parse("", name, suffix)?).ok().map(Offset)
}

/// A segment of a log.
pub struct Segment {
    base: Offset,
    file: File,
    disk: Disk,
    /// Bytes between two index entries.
    interval: u32,
    state: Mutex<State>,
}

struct State {
    /// Bytes of complete batches.
    size: u64,
    /// Offset after the last record.
    next: Offset,
    /// Largest timestamp; -1 if there is no record.
    max_ts: i64,
    /// Whether it may have batches without records.
    has_empty: bool,
    /// Bytes from this position on were written or verified by this process.
    verified_from: u64,
    /// `None` while the index of a closed segment is not in memory. A reader loads it when needed.
    index: Option<Index>,
    /// When its batches without a timestamp were written, if this process knows of any.
    untimed: Option<Arrivals>,
    /// Stands in for unknown arrival times: the times of the recovered file, or else when this process opened it.
    opened: Arrivals,
    /// Whether a reader has used the index since the last [`Segment::unload_idle_index`].
    used: bool,
    /// How often digests were dropped because pages came from the disk.
    loads: u64,
}

#[derive(Default)]
struct Index {
    entries: Vec<Entry>,
    /// One bit for each entry: whether this process has verified the bytes between it and the next entry. Shorter
    /// than the entries if none is verified from some entry on.
    verified: Vec<u64>,
    /// For each entry, the digest of its interval if this process has written or verified that. May be shorter than the entries.
    digests: Vec<Option<Digest>>,
}

impl Index {
    fn digest_mut(&mut self, slot: usize) -> &mut Option<Digest> {
        if self.digests.len() <= slot {
            self.digests.resize(slot + 1, None);
        }
        &mut self.digests[slot]
    }
}

/// The bytes from one index entry to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interval {
    /// Position in the index of the entry that the interval begins with.
    pub slot: usize,
    pub start: u64,
    pub end: u64,
    /// Offset of its first batch.
    pub first: Offset,
    /// Offset after its last batch.
    pub next: Offset,
    /// Whether this process wrote its bytes or verified their CRCs.
    pub verified: bool,
    pub digest: Option<Digest>,
}

/// The state of a segment that was opened.
pub(crate) struct Opened {
    pub size: u64,
    pub next: Offset,
    pub max_ts: i64,
    pub has_empty: bool,
    pub verified_from: u64,
    pub entries: Option<Vec<Entry>>,
}

impl Opened {
    /// A segment without batches, which ends at `next`.
    pub fn empty(next: Offset) -> Opened {
        Opened { size: 0, next, max_ts: -1, has_empty: false, verified_from: 0, entries: Some(Vec::new()) }
    }
}

impl Segment {
    /// A segment that was just created.
    pub(crate) fn created(disk: Disk, file: File, base: Offset, interval: u32) -> Segment {
        Segment::opened(disk, file, base, interval, Opened::empty(base))
    }

    pub(crate) fn opened(disk: Disk, file: File, base: Offset, interval: u32, opened: Opened) -> Segment {
        let Opened { size, next, max_ts, has_empty, verified_from, entries } = opened;
        let index = entries.map(|entries| Index { entries, ..Index::default() });
        let untimed = None;
        let opened = Arrivals::now();
        // Earlier loads must not drop the digests of later appends.
        file.take_loaded_from();
        let state = State {
            size,
            next,
            max_ts,
            has_empty,
            verified_from,
            index,
            untimed,
            opened,
            used: false,
            loads: 0,
        };
        Segment { base, file, disk, interval, state: Mutex::new(state) }
    }

    /// The state, for a segment of the same bytes in another file.
    pub(crate) fn into_opened(self) -> Opened {
        let State { size, next, max_ts, has_empty, verified_from, index, .. } = self.state.into_inner();
        Opened { size, next, max_ts, has_empty, verified_from, entries: index.map(|index| index.entries) }
    }

    /// A stand-in for a segment of a deleted log: it has the same bounds, and keeps no file open.
    pub fn without_file(&self) -> Segment {
        let Seal { size, next, max_ts, has_empty } = self.seal();
        let opened = Opened { size, next, max_ts, has_empty, verified_from: u64::MAX, entries: None };
        Segment::opened(self.disk.clone(), self.file.closed(), self.base, self.interval, opened)
    }

    /// Offset of the segment's first record. It names the segment within its log.
    pub fn base(&self) -> Offset {
        self.base
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// The directory of the segment's log.
    pub(crate) fn dir(&self) -> &str {
        self.file.path().rsplit_once('/').map_or("", |(dir, _)| dir)
    }

    pub(crate) fn name(&self) -> SegmentName {
        let parsed = self.file.path().rsplit('/').next().and_then(SegmentName::parse);
        parsed.unwrap_or(SegmentName::appended(self.base))
    }

    /// Bytes between two index entries.
    pub(crate) fn index_interval(&self) -> u32 {
        self.interval
    }

    /// Returns whether the segment may have batches without records.
    pub fn has_empty_batches(&self) -> bool {
        self.state().has_empty
    }

    /// Bytes of complete batches in the segment.
    pub fn size(&self) -> u64 {
        self.state().size
    }

    /// Offset after the last record, which is the base offset of the next segment.
    pub fn next_offset(&self) -> Offset {
        self.state().next
    }

    /// Largest timestamp of its records in Unix ms, -1 if it has none.
    pub fn max_timestamp(&self) -> i64 {
        self.state().max_ts
    }

    pub(crate) fn index_path(&self) -> String {
        let stem = self.file.path().trim_suffix(LOG_SUFFIX);
        format!("{stem}{INDEX_SUFFIX}")
    }

    pub(crate) fn seal(&self) -> Seal {
        let state = self.state();
        Seal { size: state.size, next: state.next, max_ts: state.max_ts, has_empty: state.has_empty }
    }

    /// Makes the consecutive batches written at the segment's end visible to readers. Returns the number of index entries.
    pub(crate) fn publish(&self, batches: impl Iterator<Item = BatchHeader>) -> usize {
        let mut guard = self.state();
        let state = &mut *guard;
        let index = state.index.get_or_insert_with(Index::default);
        for header in batches {
            assert!(header.base_offset >= state.next, "offsets increase within a segment");
            let due = index.entries.last().is_none_or(|last| {
                // The bytes written by this process start with their own index entry, so that each interval is either fully
                // verified or unverified.
                state.size == state.verified_from
                    || state.size - u64::from(last.position) >= u64::from(self.interval)
            });
            if due {
                index.entries.push(entry(self.base, header.base_offset, state.size, state.max_ts));
            }
            let slot = index.entries.len() - 1;
            let digest = index.digest_mut(slot);
            let before = if due { Some(Digest::EMPTY) } else { *digest };
            *digest = before.map(|before| before.with(&header));

            state.size += header.total_len() as u64;
            state.next = header.next_offset();
            state.max_ts = state.max_ts.max(header.records_max_timestamp());
            state.has_empty |= header.is_empty();
            state.untimed = Arrivals::after(state.untimed, &header);
        }
        index.entries.len()
    }

    /// Entries in the index; 0 if it is not in memory.
    pub(crate) fn index_len(&self) -> usize {
        self.state().index.as_ref().map_or(0, |index| index.entries.len())
    }

    /// Truncates the segment's size and index. The caller truncates the file.
    pub(crate) fn truncate(&self, size: u64, next: Offset, max_ts: i64) {
        let mut state = self.state();
        state.size = size;
        state.next = next;
        state.max_ts = max_ts;
        state.verified_from = state.verified_from.min(size);
        if let Some(index) = &mut state.index {
            index.entries.retain(|e| u64::from(e.position) < size);
            let len = index.entries.len();
            index.digests.truncate(len);
            index.verified.truncate(len.div_ceil(64));
            let bits_in_last_word = len % 64;
            if bits_in_last_word > 0
                && let Some(last) = index.verified.last_mut()
            {
                *last &= (1 << bits_in_last_word) - 1;
            }
        }
    }

    /// Asserts that the next intervals inherit nothing from truncated ones.
    pub(crate) fn assert_index(&self) {
        let state = self.state();
        let Some(Index { entries, verified, digests }) = &state.index else { return };
        let marked = verified.last().map_or(0, |word| verified.len() * 64 - word.leading_zeros() as usize);
        assert!(marked <= entries.len(), "only intervals that exist count as verified");
        assert!(digests.len() <= entries.len(), "only intervals that exist have digests");
    }

    /// Index entries from number `from` on, for the index file.
    pub(crate) fn entries_from(&self, from: usize) -> Vec<Entry> {
        let state = self.state();
        state.index.as_ref().and_then(|i| i.entries.get(from..)).unwrap_or_default().to_vec()
    }

    /// Drops the index from memory if no reader has used it since the last call. The segment must be closed.
    pub(crate) fn unload_idle_index(&self) {
        let mut state = self.state();
        if !std::mem::take(&mut state.used) {
            state.index = None;
        }
    }

    /// Loads the index into memory: from its file, or by a scan of the segment if the file is missing or corrupt.
    pub(crate) async fn load(&self) -> io::Result<()> {
        let (size, next) = {
            let mut state = self.state();
            state.used = true;
            if state.index.is_some() {
                return Ok(());
            }
            (state.size, state.next)
        };
        let stored = self.stored_index(size, next).await?;
        let entries = match stored {
            Some(entries) => entries,
            None => {
                let epochs = &Default::default();
                let known =
                    KnownState { entries: Vec::new(), flushed: Offset(i64::MAX), bound: next, epochs };
                recovery_scan(&self.file, self.base, size, known, self.interval).await?.entries
            }
        };
        let mut state = self.state();
        if state.index.is_none() && state.size == size {
            state.index = Some(Index { entries, ..Index::default() });
        }
        Ok(())
    }

    async fn stored_index(&self, size: u64, next: Offset) -> io::Result<Option<Vec<Entry>>> {
        let Some(file) = none_if_missing(self.disk.open_cached(&self.index_path(), Open::Read).await)? else {
            return Ok(None);
        };
        let len = file.len().await?;
        let bytes = file.read_at(0, usize::try_from(len).map_err(io::Error::other)?).await?;
        let decoded = index::decode(&bytes);
        let sealed = decoded.seal.is_some_and(|seal| seal.size == size && seal.next == next);
        let covers = match decoded.entries.first() {
            Some(first) => first.position == 0 && first.delta == 0,
            None => size == 0,
        };
        let inside = decoded.entries.last().is_none_or(|last| u64::from(last.position) < size);
        let is_usable = sealed && covers && inside;
        Ok(is_usable.then_some(decoded.entries))
    }

    /// The interval whose index entry `find` picks. `None` if there is none, or the index is not in memory.
    fn interval(&self, find: impl FnOnce(&[Entry]) -> Option<usize>) -> Option<Interval> {
        let state = self.state();
        let slot = find(&state.index.as_ref()?.entries)?;
        state.interval_of(slot, self.base)
    }

    /// Checks intervals from number `slot` on, until one ends at or after byte `to`. Returns the position up to which
    /// all are verified, and the first one that is not.
    fn verified_run(&self, slot: usize, to: u64) -> (u64, Option<Interval>) {
        let state = self.state();
        let mut reached = 0;
        for slot in slot.. {
            match state.interval_of(slot, self.base) {
                Some(interval) if !interval.verified => return (interval.start, Some(interval)),
                // This process wrote everything from here to the end.
                Some(interval) if interval.start >= state.verified_from => return (state.size, None),
                Some(interval) => reached = interval.end,
                None => break,
            }
            if reached >= to {
                break;
            }
        }
        (reached, None)
    }

    fn is_loaded(&self) -> bool {
        self.state().index.is_some()
    }

    /// Returns whether all intervals with these bytes have a digest.
    pub(crate) fn has_digests(&self, bytes: Range<u64>) -> bool {
        let state = self.state_after_loads();
        let Some(Index { entries, digests, .. }) = &state.index else { return false };
        let first = floor_by_position(entries, bytes.start).unwrap_or(0);
        let end = entries.partition_point(|entry| u64::from(entry.position) < bytes.end);
        digests.get(first..end).is_some_and(|digests| digests.iter().all(Option::is_some))
    }

    /// Locks the state, and drops the digests of the bytes that may have come from the disk since the last call.
    fn state_after_loads(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        if let Some(position) = self.file.take_loaded_from() {
            state.loads += 1;
            if let Some(index) = &mut state.index {
                index.digests.truncate(floor_by_position(&index.entries, position).unwrap_or(0));
            }
        }
        state
    }

    /// `loads` is the value of [`State::loads`] after the intervals were read.
    fn mark_verified(&self, intervals: &[Interval], loads: u64) {
        let mut state = self.state();
        let is_current = state.loads == loads;
        let size = state.size;
        let Some(index) = &mut state.index else { return };
        for interval in intervals {
            // The index may have been reloaded or truncated since the bytes were read.
            let same =
                index.entries.get(interval.slot).is_some_and(|e| u64::from(e.position) == interval.start);
            if same {
                let word = interval.slot / 64;
                if index.verified.len() <= word {
                    index.verified.resize(word + 1, 0);
                }
                index.verified[word] |= 1 << (interval.slot % 64);
                // A digest vouches for the whole interval, which may have grown since.
                let end = index.entries.get(interval.slot + 1).map_or(size, |next| u64::from(next.position));
                if is_current && end == interval.end {
                    *index.digest_mut(interval.slot) = interval.digest;
                }
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn interval_of(&self, slot: usize, base: Offset) -> Option<Interval> {
        let index = self.index.as_ref()?;
        let entry = index.entries.get(slot)?;
        let (end, next) = match index.entries.get(slot + 1) {
            Some(after) => (u64::from(after.position), base.plus(i64::from(after.delta))),
            None => (self.size, self.next),
        };
        let start = u64::from(entry.position);
        let is_marked = index.verified.get(slot / 64).is_some_and(|word| word >> (slot % 64) & 1 == 1);
        let verified = start >= self.verified_from || is_marked;
        let digest = index.digests.get(slot).copied().flatten();
        Some(Interval { slot, start, end, first: base.plus(i64::from(entry.delta)), next, verified, digest })
    }
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Segment")
            .field("base", &self.base)
            .field("size", &self.size())
            .finish_non_exhaustive()
    }
}

/// The upper bound of the offsets in a segment; `next` is the base offset of the following one. No CRC covers a base
/// offset: after corrupt bytes, a batch with an offset above the bound is corrupt too.
pub(crate) fn offset_bound(base: Offset, next: Option<Offset>) -> Offset {
    let most = Offset(base.0.saturating_add(OFFSETS_MAX));
    next.map_or(most, |next| next.min(most))
}

/// The index entry of the batch with offset `first` at `position`. Both fit in 32 bits, since the caller closes a
/// segment before it outgrows them.
pub(crate) fn entry(base: Offset, first: Offset, position: u64, max_ts_before: i64) -> Entry {
    let fits = "a segment spans less than 2^32 bytes and offsets";
    Entry {
        delta: u32::try_from(first.0 - base.0).expect(fits),
        position: u32::try_from(position).expect(fits),
        max_ts_before,
    }
}
