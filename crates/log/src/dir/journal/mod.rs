//! A disk's journal: a ring of preallocated files. A group commit copies many small ranges into it and makes them
//! durable with one fdatasync, and the journal records the flushed offsets of what was synced in place. Only a start
//! after a crash reads it.

pub(super) mod entry;
mod outdated;
pub(super) mod replay;
pub(super) mod replay_plan;
pub(super) mod ring;
pub(super) mod ring_files;

/// The size of the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalConfig {
    /// Number of files in the ring, at least 2: one is written while the segments with ranges in the others are
    /// synced.
    pub files: usize,
    /// Length of each file. A start after a crash reads them all.
    pub file_bytes: u64,
}

impl Default for JournalConfig {
    /// 64 MiB: more than the journal gets while one file's segments are synced, and replayed in well under a second.
    fn default() -> JournalConfig {
        JournalConfig { files: 4, file_bytes: 16 << 20 }
    }
}
