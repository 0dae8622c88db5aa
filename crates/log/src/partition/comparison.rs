//! Compares an open log with its files, for the simulator, which observes each log between its operations.
//!
//! Indexes and epochs are compared with the batches themselves. The caller knows whether a fault has changed those.

use std::fmt::Debug;
use std::path::Path;

use bytes::Bytes;
use norn_protocol::batch::BatchIter;
use norn_protocol::types::Offset;

use super::{PartitionLog, SNAPSHOT_SUFFIX, START_FILE, log_start};
use crate::checkpoint_file::unseal;
use crate::cleaning::checkpoint::{CLEANER_FILE, CleanerCheckpoint};
use crate::segment::index::{self, Entry, Seal};
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, Segment, SegmentName, parse_name};

/// Gives the content of the file with this name in the log's directory.
type Read<'a> = &'a dyn Fn(&str) -> Option<Bytes>;

/// The first difference, as its subject and a description.
type Compared = Result<(), (&'static str, String)>;

impl PartitionLog {
    /// The data directory, and the log's directory below it.
    pub fn directory(&self) -> (&Path, &str) {
        (self.files.disk.root(), &*self.files.dir)
    }

    /// Returns the `stored` content of the file with this name, with the bytes of its tail.
    pub fn with_tail(&self, name: &str, stored: Bytes) -> Bytes {
        let mut files = self.segments.iter().map(|segment| segment.file());
        let file = files.rfind(|file| file.path().ends_with(name));
        match file.and_then(|file| file.split_at_tail(0, u64::MAX)) {
            // The tail's write may be in progress.
            Some(split) if stored.len() as u64 >= split.written => {
                let written = stored.slice(..split.written as usize);
                split.join(written)
            }
            _ => stored,
        }
    }

    /// Compares the log with the files of these sorted names. `may_lag` says that the disk has ever failed a write of a checkpoint.
    pub fn compare_with_files(&self, names: &[&str], read: Read<'_>, may_lag: bool) -> Compared {
        // Recovery is about to complete an interrupted restart.
        if self.cleaning().restart_at.is_some() {
            return Ok(());
        }

        let segments: Vec<_> = self.segments.iter().map(|segment| segment.name()).collect();
        // The files of deleted segments stay until the remover has ended.
        let is_removing = self.remover.is_running();
        let counts = |name: &SegmentName| !is_removing || name.base >= self.first_stored();
        let stored: Vec<_> = names.iter().copied().filter_map(SegmentName::parse).filter(counts).collect();
        compare("segments", &segments, &stored)?;
        let mut indexes = names.iter().filter_map(|name| SegmentName::parse_with(name, INDEX_SUFFIX));
        let orphan = indexes.find(|index| counts(index) && !segments.contains(index));
        compare("an index without a segment", None, orphan)?;
        let snapshots: Vec<_> = names.iter().filter_map(|name| parse_name(name, SNAPSHOT_SUFFIX)).collect();
        compare("producer snapshots", self.snapshots.offsets(), snapshots.as_slice())?;
        self.compare_checkpoints(read, may_lag)?;

        for segment in &self.segments[..] {
            let compared = self.compare_segment(segment, read);
            compared.map_err(|(subject, how)| (subject, format!("in segment {}, {how}", segment.base())))?;
        }
        Ok(())
    }

    fn compare_checkpoints(&self, read: Read<'_>, may_lag: bool) -> Compared {
        let start =
            read(START_FILE).map_or(Some(Offset::ZERO), |file| log_start::decode_start(&unseal(file)?));
        if may_lag {
            let start = start.map_or(self.start, |start| start.max(self.first_stored()));
            return compare("log start offset", self.start, start);
        }
        compare("log start offset", Some(self.start), start)?;

        let cleaning = match read(CLEANER_FILE) {
            Some(file) => unseal(file).and_then(|text| CleanerCheckpoint::decode(&text)),
            None => Some(CleanerCheckpoint::default()),
        };
        compare("cleaner's checkpoint", Some(self.cleaning()), cleaning.as_ref())
    }

    fn compare_segment(&self, segment: &Segment, read: Read<'_>) -> Compared {
        let live = segment.seal();
        let name = segment.name();
        let bytes = read(&name.file_name(LOG_SUFFIX)).unwrap_or_default();
        compare("bytes of a segment", live.size, bytes.len() as u64)?;

        let mut found = Seal { size: 0, next: name.base, max_ts: -1, has_empty: false };
        let mut batches = vec![];
        let mut is_timed = true;
        for (header, batch) in BatchIter::new(&bytes).map_while(Result::ok) {
            let offset = header.base_offset;
            compare("base offset of a batch", found.next, offset)?;
            if offset >= self.start {
                let epoch = self.epochs.cache().epoch_at(offset);
                compare("leader epoch of an offset", (offset, epoch), (offset, Some(header.leader_epoch)))?;
            }
            let delta = (offset.0 - name.base.0) as u32;
            batches.push(Entry { delta, position: found.size as u32, max_ts_before: found.max_ts });
            found.size += batch.len() as u64;
            found.next = header.next_offset();
            found.max_ts = found.max_ts.max(header.records_max_timestamp());
            found.has_empty |= header.is_empty();
            is_timed &= header.is_empty() || header.max_timestamp >= 0;
        }
        // A closed segment may be a placeholder for records that a repair has yet to restore.
        if found.next < live.next && name.base < self.writer.segment().base() {
            return Ok(());
        }

        // A truncation leaves the flag for empty batches set.
        let expected = |seal: Seal| Seal { has_empty: found.has_empty || seal.has_empty, ..found };
        compare("summary of a segment", live, expected(live))?;
        // A truncation also leaves the arrival times of batches without a timestamp.
        if is_timed && found.max_ts >= 0 && self.truncations.begun() == 0 {
            compare("age of a segment", segment.newest_time(), found.max_ts)?;
        }
        compare_index("index in memory", &segment.entries_from(0), &batches)?;

        let stored = index::decode(&read(&name.file_name(INDEX_SUFFIX)).unwrap_or_default());
        // Startup ignores the seal of a segment that has grown since.
        if let Some(seal) = stored.seal.filter(|seal| seal.size >= live.size) {
            compare("seal of an index file", seal, expected(seal))?;
        }
        compare_index("index file", &stored.entries, &batches)
    }
}

/// Compares each entry of an index with the batch at its position.
fn compare_index(subject: &'static str, entries: &[Entry], batches: &[Entry]) -> Compared {
    for entry in entries {
        let batch = index::floor_by_position(batches, u64::from(entry.position)).map(|at| batches[at]);
        compare(subject, Some(*entry), batch)?;
    }
    Ok(())
}

fn compare<T: PartialEq + Debug>(subject: &'static str, used: T, stored: T) -> Compared {
    if used == stored {
        Ok(())
    } else {
        Err((subject, format!("the log's state in memory is {used:?}, but its files give {stored:?}")))
    }
}
