//! The content of a simulated file: as the page cache has it, as the disk has it, and the changes in between.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;

use super::crash::{self, Loss};
use super::image::{Image, PAGE, ZEROS, is_preallocation};
use super::inspection::ChangeKind;
use crate::sim::Stream;

/// With more unwritten changes than this, the kernel writes some back by itself.
const DIRTY_BYTES_MAX: u64 = 8 << 20;
const DIRTY_CHANGES_MAX: usize = 4096;

/// A change of a file that may not have reached the disk.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Write {
        pos: u64,
        bytes: Bytes,
    },
    /// A new length: a truncation, or an allocation that extended the file.
    Len(u64),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    pub(super) cache: Image,
    pub(super) durable: Image,
    /// The unsynced changes, oldest first. Applied to `durable` they give `cache`, unless a failed sync has dropped some.
    dirty: Vec<Change>,
    /// The number of changes ever removed from the front of `dirty`. With its length, this is the sequence number of
    /// the next change.
    completed: u64,
    dirty_bytes: u64,
    /// The allocated space, in bytes from the start of the file.
    reserved: u64,
    /// The time of the first change after the last sync.
    dirty_since: Option<Instant>,
    /// The sequence number, the kind and the time of the last change that was no append.
    overwritten: Option<(u64, ChangeKind, Instant)>,
    /// Where the last append began, if it has failed. The bytes that it has left belong to nobody, so its repetition appends too.
    pub(super) failed_append: Option<u64>,
    /// The kind of the last write that was reported to observers, and the number of directory changes on the disk before it.
    pub(super) observed: Option<(ChangeKind, usize)>,
    /// The positions of the flipped bytes that no write has replaced.
    pub(super) flipped: Vec<u64>,
    /// How many reads of processes have returned such a byte.
    pub(super) flipped_reads: u64,
    /// The positions of the pages that have left the page cache. `cache` has the bytes that their next load will return.
    evicted: BTreeSet<u64>,
    /// The lowest position of a page that was loaded since a process last asked.
    pub(super) loaded_from: Option<u64>,
}

impl Content {
    /// Serves a read by a simulated process.
    pub(super) fn serve(&mut self, pos: u64, len: usize) -> Bytes {
        self.load(pos, len as u64);
        let bytes: Bytes = self.cache.read(pos, len).into();
        let is_flipped = self.flipped.iter().any(|at| (pos..pos + bytes.len() as u64).contains(at));
        self.flipped_reads += u64::from(is_flipped);
        bytes
    }

    /// Flips a bit on the disk. A cached page would hide the flip, so the page is evicted too, as the kernel may do at any time.
    pub(super) fn flip_bit(&mut self, pos: u64, bit: u8) {
        self.durable.flip_bit(pos, bit);
        self.cache.flip_bit(pos, bit);
        self.flipped.push(pos);
        self.evicted.insert(pos - pos % PAGE);
    }

    /// Returns the first page of a range that has left the page cache, and reports it as loaded.
    pub(super) fn probe(&mut self, pos: u64, len: u64) -> Option<u64> {
        let missing = *self.evicted.range(pos - pos % PAGE..pos.saturating_add(len)).next()?;
        self.loaded_from = Some(self.loaded_from.map_or(missing, |earlier| earlier.min(missing)));
        Some(missing)
    }

    /// Loads the missing pages of a range, and reads ahead to the end of the file. Returns whether any page was missing.
    pub(super) fn load(&mut self, pos: u64, len: u64) -> bool {
        let Some(missing) = self.probe(pos, len) else { return false };
        self.evicted.retain(|page| *page < missing);
        true
    }

    pub(super) fn write(&mut self, pos: u64, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        self.load(pos, bytes.len() as u64);
        self.flipped.retain(|at| !(pos..pos + bytes.len() as u64).contains(at));
        self.note(self.kind_of_write(pos));
        self.cache.write(pos, &bytes);
        self.dirty_bytes += bytes.len() as u64;
        // Copied, as the kernel does: the writer's buffer may be larger, or used again.
        let bytes = if is_preallocation(&bytes) {
            Bytes::from_static(&ZEROS[..bytes.len()])
        } else {
            Bytes::copy_from_slice(&bytes)
        };
        self.dirty.push(Change::Write { pos, bytes });
        if self.dirty_bytes > DIRTY_BYTES_MAX || self.dirty.len() > DIRTY_CHANGES_MAX {
            self.write_back(self.dirty.len() / 2 + 1);
        }
    }

    pub(super) fn truncate(&mut self, len: u64) {
        if len == self.cache.len() {
            return;
        }
        self.cache.set_len(len);
        self.failed_append = None;
        self.reserved = self.reserved.min(len);
        self.note(ChangeKind::Truncation);
        self.dirty.push(Change::Len(len));
    }

    pub(super) fn allocate(&mut self, len: u64) {
        if len > self.cache.len() {
            self.truncate(len);
        }
        self.reserved = self.reserved.max(len);
    }

    pub(super) fn kind_of_write(&self, pos: u64) -> ChangeKind {
        let end = self.cache.len();
        let is_at_end = (self.failed_append.unwrap_or(end)..=end).contains(&pos);
        if is_at_end { ChangeKind::Append } else { ChangeKind::Overwrite }
    }

    /// Notes the time of the next change.
    fn note(&mut self, kind: ChangeKind) {
        if self.dirty.is_empty() {
            self.dirty_since = Some(Instant::now());
        }
        if kind != ChangeKind::Append {
            self.overwritten = Some((self.changes(), kind, Instant::now()));
        }
    }

    /// The last unsynced change that was no append, or else the first unsynced append.
    pub(super) fn unsynced(&self) -> Option<(ChangeKind, Instant)> {
        if self.dirty.is_empty() {
            return None;
        }
        match self.overwritten {
            Some((sequence, kind, made)) if sequence >= self.completed => Some((kind, made)),
            _ => Some((ChangeKind::Append, self.dirty_since?)),
        }
    }

    /// The number of changes so far, which a sync that begins now must make durable.
    pub(super) fn changes(&self) -> u64 {
        self.completed + self.dirty.len() as u64
    }

    /// The bytes that a sync has to write.
    pub(super) fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes
    }

    /// Makes the first `changes` durable, and a random part of the later ones.
    pub(super) fn sync(&mut self, changes: u64, rng: &Stream) {
        let due = (changes.saturating_sub(self.completed) as usize).min(self.dirty.len());
        let due = if due < self.dirty.len() && rng.chance(0.5) { self.dirty.len() } else { due };
        self.write_back(due);
    }

    /// Acts as Linux after a failed sync. Some of the dirty pages have reached the disk, and all count as clean from
    /// now on, so that the next sync succeeds without them. The cache may still show them, or not.
    pub(super) fn sync_failed(&mut self, rng: &Stream) -> Loss {
        let len = self.cache.len();
        let dirty = self.take_dirty();
        let loss = crash::persist_some(&mut self.durable, dirty, rng);
        if rng.chance(0.5) {
            self.cache = self.durable.clone();
            self.cache.set_len(len);
        }
        // The length is stored in the inode, which stays dirty.
        if self.durable.len() != len {
            self.note(ChangeKind::Truncation);
            self.dirty.push(Change::Len(len));
        }
        loss
    }

    /// Acts as after a power loss: a part of the unwritten changes is lost, and the cache is empty.
    pub(super) fn power_lost(&mut self, rng: &Stream) -> Loss {
        let dirty = self.take_dirty();
        let loss = crash::persist_some(&mut self.durable, dirty, rng);
        self.cache = self.durable.clone();
        self.failed_append = None;
        self.reserved = self.reserved.min(self.cache.len());
        loss
    }

    /// The length of the beginning of the file that is identical on the disk and in the cache.
    pub(super) fn durable_len(&self) -> u64 {
        let touched = self.dirty.iter().map(|change| match change {
            Change::Write { pos, .. } => *pos,
            Change::Len(len) => *len,
        });
        touched.chain([self.durable.len(), self.cache.len()]).min().unwrap_or(0)
    }

    /// Bytes of storage in use.
    pub(super) fn used(&self) -> u64 {
        let reserved = self.reserved.next_multiple_of(PAGE);
        reserved + self.cache.pages_from(reserved) * PAGE
    }

    /// Additional bytes of storage that a write would need.
    pub(super) fn needed(&self, pos: u64, len: u64) -> u64 {
        let start = pos.max(self.reserved.next_multiple_of(PAGE));
        self.cache.holes(start..pos + len) * PAGE
    }

    fn take_dirty(&mut self) -> Vec<Change> {
        self.completed = self.changes();
        self.dirty_bytes = 0;
        std::mem::take(&mut self.dirty)
    }

    /// Writes the oldest `count` changes to the disk.
    fn write_back(&mut self, count: usize) {
        let whole = count == self.dirty.len();
        for change in self.dirty.drain(..count) {
            self.completed += 1;
            match change {
                Change::Len(len) => self.durable.set_len(len),
                Change::Write { pos, bytes } => {
                    let end = pos + bytes.len() as u64;
                    self.dirty_bytes -= bytes.len() as u64;
                    // Complete pages are written, but without later changes.
                    if whole {
                        self.durable.take_pages(&self.cache, pos..end)
                    } else {
                        self.durable.write(pos, &bytes)
                    }
                }
            }
        }
        if whole {
            self.durable.set_len(self.cache.len());
        } else if count > 0 {
            self.dirty_since = Some(Instant::now());
        }
    }
}
