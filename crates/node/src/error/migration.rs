//! Why data directories of format 1 were not migrated, and what the operator can do about it.

use norn_env::disk::Disk;

/// A failed migration. The next startup retries it.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    #[error(
        "{path} is corrupt: {what}. Its data directory has format 1 and was not migrated. Restore the \
         directory from a copy. If the release that wrote it still starts, shut that release down cleanly, \
         and then start this release again"
    )]
    Corrupt { path: String, what: String },
    #[error(
        "{dir}/__cluster_metadata is missing or empty, so the data directories of format 1 were not migrated: restore it, or put \
         the directory that has it first in log.dirs"
    )]
    MetadataMissing { dir: String },
    #[error(
        "{dir}/__cluster_metadata belongs to cluster {found}, and its data directory to {expected}, so it was not migrated from \
         format 1: restore the metadata of this cluster"
    )]
    OtherCluster { dir: String, found: String, expected: String },
    #[error(
        "the migration of {dir} from format 1 has stopped: {cause}. Nothing is lost. Free some space if the disk is full, and start \
         again: the migration then continues"
    )]
    Stopped { dir: String, cause: String },
}

impl MigrationError {
    /// Returns the error for a failure of this disk.
    pub fn stopped(disk: &Disk, cause: impl ToString) -> MigrationError {
        MigrationError::Stopped { dir: disk.root().display().to_string(), cause: cause.to_string() }
    }

    /// Returns the error for a corrupt file or directory on this disk.
    pub fn corrupt(disk: &Disk, name: &str, what: impl ToString) -> MigrationError {
        MigrationError::Corrupt { path: format!("{}/{name}", disk.root().display()), what: what.to_string() }
    }
}
