//! A disk's journal: a ring of preallocated files. A group commit copies many small ranges into it and makes them durable with
//! one fdatasync, and the journal records the flushed offsets of what was synced in place. Only startup after a crash reads it.
//!
//! # Design
//!
//! A group commit that needs the journal writes one frame, with ranges of segments, truncations, deletions, flushed offsets,
//! high watermarks and changes of leader epochs. The files are preallocated because an fdatasync after an append
//! would also commit the file system's own journal.
//!
//! Each file begins with a checkpoint of every log's state, so recovery needs nothing from older files but
//! their ranges. Invariant: a file is reused only after all its ranges are durable in their segments. While
//! the ring has no free file, group commits sync their segments in place. The clean-shutdown marker has the
//! same state as a checkpoint, so no log needs a file of its own for it.
//!
//! Replay must not bring back records that were removed after they were copied. That is why truncations and
//! deletions are in the journal too. `replay_plan` decides without I/O what to write, and `segment_writes` writes it.
//!
//! # Limits
//!
//! All files of the ring exist, even unused ones, so startup notices a lost file. A journal that has lost
//! frames may be stale, and is compared with the segments (`outdated`). The journal identifies logs by name,
//! so a recreated log that contradicts nothing then inherits its predecessor's state. A flipped bit in the
//! last frame cannot be distinguished from a torn write.
//!
//! To measure the bytes that a sync writes, use `/proc/diskstats`. `/proc/PID/io` counts whole folios of up
//! to 128 KiB, although the device gets only the changed pages.

mod concurrent;
pub(super) mod dry_run;
pub(super) mod entry;
mod outdated;
pub(super) mod replay;
pub(super) mod replay_plan;
pub(super) mod ring;
pub(super) mod ring_files;
pub(super) mod segment_writes;

/// The size of the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalConfig {
    /// Number of files in the ring, at least 2: one is written while the segments with ranges in the others are
    /// synced.
    pub files: usize,
    /// Length of each file, unless a checkpoint needs more than half of that. Startup after a crash reads them all.
    pub file_bytes: u64,
}

impl JournalConfig {
    /// The length of a file that begins with a checkpoint of this length. Half of it stays for group commits. Lengths double, so
    /// that files seldom grow.
    pub(super) fn file_bytes_for(&self, checkpoint_bytes: usize) -> u64 {
        let wanted = checkpoint_bytes
            * norn_env::limit!("bytes of a journal file for each of its checkpoint", 2, 16..32);
        if wanted as u64 > self.file_bytes {
            norn_env::sometimes!("journal files grow with their checkpoint");
        }
        self.file_bytes * (wanted as u64).div_ceil(self.file_bytes).next_power_of_two()
    }
}

impl Default for JournalConfig {
    /// 64 MiB: more than the journal gets while one file's segments are synced, and replayed in well under a second.
    fn default() -> JournalConfig {
        JournalConfig { files: 4, file_bytes: 16 << 20 }
    }
}
