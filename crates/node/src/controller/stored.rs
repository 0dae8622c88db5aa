//! Reads the cluster's metadata from a node's disk, for tools and checks.

use norn_core::metadata::{Batch, Record, Restore, State};
use norn_env::disk::Disk;
use norn_log::dir::{DirError, METADATA_DIR, check_migrated};
use norn_quorum::{Fatal, Members, QuorumError, StoredEntry, StoredLog};

/// Why stored metadata cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum StoredMetadataError {
    #[error(transparent)]
    Log(#[from] QuorumError),
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error("metadata entry {index} cannot be read: {reason}")]
    Entry { index: u64, reason: String },
    #[error("the log has the metadata only as of entries {first} to {last}")]
    NotThere { first: u64, last: u64 },
}

/// A metadata log that was read from a disk.
pub struct StoredMetadata {
    /// The state of the latest snapshot.
    snapshot: State,
    log: StoredLog,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBatch {
    pub index: u64,
    pub term: u64,
    /// Whether the node knew, when it last wrote to its disk, that the entry is committed.
    pub committed: bool,
    /// The entry's records. The list is empty for Raft's internal entries.
    pub records: Vec<Record>,
}

impl StoredMetadata {
    /// Reads the log in the first data directory of a node, and changes nothing there. `None` if there is no log.
    pub async fn read(disk: &Disk) -> Result<Option<StoredMetadata>, StoredMetadataError> {
        check_migrated(disk).await?;
        let mut restore = Restore::default();
        let mut chunk = |chunk: &[u8]| restore.chunk(chunk).map_err(|error| Fatal(error.to_string()));
        let Some(log) = StoredLog::read(disk, METADATA_DIR, &mut chunk).await? else { return Ok(None) };
        let snapshot = restore.finish().map_err(|error| unreadable(log.snapshot, error))?;
        Ok(Some(StoredMetadata { snapshot, log }))
    }

    /// The entries that are still in the log, by index. The first may be older than the latest snapshot.
    pub fn batches(&self) -> impl Iterator<Item = Result<StoredBatch, StoredMetadataError>> {
        self.log.entries.iter().map(|entry| {
            let StoredEntry { index, term, .. } = *entry;
            Ok(StoredBatch {
                index,
                term,
                committed: index <= self.log.committed,
                records: batch(entry)?.records,
            })
        })
    }

    /// Index of the last entry that the node knew to be committed.
    pub fn committed(&self) -> u64 {
        self.log.committed
    }

    /// The members of the quorum after the last committed entry.
    pub fn members(&self) -> &Members {
        &self.log.members
    }

    /// Index of the last entry.
    pub fn last(&self) -> u64 {
        self.log.entries.last().map_or(self.log.snapshot, |entry| entry.index)
    }

    /// Term of the last entry.
    pub fn last_term(&self) -> u64 {
        self.log.last_term
    }

    /// The state after entry `at`.
    pub fn state(&self, at: u64) -> Result<State, StoredMetadataError> {
        let first = self.log.snapshot;
        let last = self.last();
        if !(first..=last).contains(&at) {
            return Err(StoredMetadataError::NotThere { first, last });
        }
        let mut state = self.snapshot.clone();
        for entry in self.log.entries.iter().filter(|entry| (first + 1..=at).contains(&entry.index)) {
            if entry.command.is_some() {
                state.apply(entry.index, &batch(entry)?).map_err(|error| unreadable(entry.index, error))?;
            }
        }
        Ok(state)
    }
}

fn batch(entry: &StoredEntry) -> Result<Batch, StoredMetadataError> {
    let Some(command) = &entry.command else { return Ok(Batch::default()) };
    Batch::decode(command).map_err(|error| unreadable(entry.index, error))
}

fn unreadable(index: u64, reason: impl ToString) -> StoredMetadataError {
    StoredMetadataError::Entry { index, reason: reason.to_string() }
}
