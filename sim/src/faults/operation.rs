//! The kinds of disk operations at which a permanent fault can begin.

use norn_env::sim::disk::{self, DiskCall};
use serde::{Deserialize, Serialize};
use strum::VariantArray;

/// A kind of disk operation of a broker. Most kinds consist of several system calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, VariantArray)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// A write to a segment.
    Append,
    /// A write to the journal, or the sync of the journal or of a segment.
    Flush,
    /// The creation of a segment.
    Roll,
    /// A new log start offset, or the removal of a segment.
    Deletion,
    Truncation,
    /// A snapshot of producers or of the metadata.
    Snapshot,
    Cleaning,
    /// Any other call on the metadata log.
    Metadata,
    /// The creation or the removal of a log.
    Lifecycle,
}

impl Operation {
    /// The operation to which a call on this path belongs.
    fn from_call(call: DiskCall, path: &str) -> Option<Self> {
        let name = path.rsplit('/').next().unwrap_or_default();
        let operation = match call {
            _ if name.starts_with("cleaned-") || name.starts_with("cleaner-checkpoint") => Self::Cleaning,
            _ if name.contains("snapshot") => Self::Snapshot,
            _ if name.starts_with("log-start-offset-checkpoint") => Self::Deletion,
            _ if name.starts_with("partition.metadata") => Self::Lifecycle,
            DiskCall::Truncate if name.ends_with(".log") || name.ends_with(".wal") => Self::Truncation,
            _ if path.contains("/__cluster_metadata/") => Self::Metadata,
            _ if path.contains("/.journal/") => Self::Flush,
            DiskCall::Rename if !name.contains('.') => Self::Lifecycle,
            _ if !name.ends_with(".log") => return None,
            DiskCall::Write => Self::Append,
            DiskCall::Sync => Self::Flush,
            DiskCall::Create => Self::Roll,
            DiskCall::Remove => Self::Deletion,
            DiskCall::Rename | DiskCall::Truncate => return None,
        };
        Some(operation)
    }

    /// Waits until the node begins a call of this kind, after `skipped` others. Returns the call's path.
    pub async fn next_call(self, node: u64, mut skipped: u64) -> Option<String> {
        let selects = move |call, path: &str| {
            if Self::from_call(call, path) != Some(self) {
                return false;
            }
            let is_due = skipped == 0;
            skipped = skipped.saturating_sub(1);
            is_due
        };
        disk::next_call(node, selects).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_and_its_file_name_the_operation() {
        for (call, path, expected) in [
            (DiskCall::Write, "t-0/00.log", Some(Operation::Append)),
            (DiskCall::Sync, ".journal/3", Some(Operation::Flush)),
            (DiskCall::Create, "t-0/09.log", Some(Operation::Roll)),
            (DiskCall::Remove, "t-0/00.log", Some(Operation::Deletion)),
            (DiskCall::Write, "t-0/log-start-offset-checkpoint", Some(Operation::Deletion)),
            (DiskCall::Truncate, "t-0/00.log", Some(Operation::Truncation)),
            (DiskCall::Rename, "__cluster_metadata/snapshot.tmp", Some(Operation::Snapshot)),
            (DiskCall::Write, "t-0/cleaned-00.log", Some(Operation::Cleaning)),
            (DiskCall::Sync, "__cluster_metadata/01.wal", Some(Operation::Metadata)),
            (DiskCall::Rename, "t-0", Some(Operation::Lifecycle)),
            (DiskCall::Write, "t-0/00.index", None),
        ] {
            assert_eq!(Operation::from_call(call, &format!("/data/0/{path}")), expected, "{call:?} {path}");
        }
    }
}
