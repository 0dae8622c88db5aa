//! Why a data directory cannot be used, and what the operator can do about it.

use std::io;

/// Opening or closing a data directory failed.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// Another process holds the exclusive lock.
    #[error("the data directory {dir} is in use by another process; stop that one, or set another log.dirs")]
    InUse { dir: String },
    /// An operation of the disk failed.
    #[error("{operation} {file} in the data directory {dir} failed: {source}")]
    Disk { operation: &'static str, file: String, dir: String, source: io::Error },
    /// `meta.properties` is invalid.
    #[error("{dir}/meta.properties line {line}: {what}; restore the file, or set another log.dirs")]
    Meta { dir: String, line: usize, what: String },
    /// The directory has data, but no `meta.properties`.
    #[error(
        "{dir}/meta.properties is missing, although the directory has data ({beside}); restore the file, or set another log.dirs"
    )]
    MetaMissing { dir: String, beside: String },
    /// A newer Norn has written the directory.
    #[error(
        "the data directory {dir} has format version {found}, this build reads up to {known}; start a newer Norn"
    )]
    NewerFormat { dir: String, found: u32, known: u32 },
    /// The directory's format is older than any that this build can migrate.
    #[error(
        "the data directory {dir} has format version {found}, which this build does not read: start the build that wrote it, \
         or set another log.dirs"
    )]
    OlderFormat { dir: String, found: u32 },
    /// The directory has format 1, or its migration is not complete.
    #[error(
        "the data directory {dir} has format version 1: start `norn serve` with it once, which migrates it"
    )]
    NotMigrated { dir: String },
    /// The directory belongs to another cluster.
    #[error(
        "the data directory {dir} belongs to cluster {found}, not {expected}; set the log.dirs of this cluster"
    )]
    OtherCluster { dir: String, found: String, expected: String },
    /// The directory belongs to another node.
    #[error(
        "the data directory {dir} belongs to node.id {found}, not {expected}; check node.id and log.dirs"
    )]
    OtherNode { dir: String, found: i32, expected: i32 },
    /// A newer Norn has written a journal file.
    #[error("the journal file {file} in {dir} has format version {version}; start a newer Norn")]
    NewerJournal { dir: String, file: String, version: u8 },
    /// A newer Norn has written a journal entry. Skipping it could lose acknowledged records.
    #[error("the journal file {file} in {dir} has an entry of the unknown kind {kind}; start a newer Norn")]
    NewerJournalEntry { dir: String, file: String, kind: u8 },
    /// The directory went offline.
    #[error("the data directory {dir} is offline: {reason}")]
    Offline { dir: String, reason: String },
}
