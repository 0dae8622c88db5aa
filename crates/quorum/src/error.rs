//! The quorum's errors: startup errors, fatal errors while running, and errors of single proposals and reads.

use crate::members::Refusal;
use norn_log::wal::{REMEDY, WalError};
use std::io;

/// An error of the state machine that ends the quorum: a command or snapshot that this build does not know, or that
/// contradicts the state. It is never skipped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Fatal(pub String);

/// The reason why the quorum failed to start or has stopped. A node cannot serve metadata without its quorum.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The disk failed to read or write a snapshot.
    #[error("{operation} of the metadata snapshot {file} failed: {source}")]
    SnapshotDisk { operation: &'static str, file: String, source: io::Error },
    /// A snapshot file is corrupt.
    #[error("the metadata snapshot {file} is corrupt ({what}). {REMEDY}")]
    SnapshotCorrupt { file: String, what: &'static str },
    /// A newer Norn has written the snapshot.
    #[error("the metadata snapshot {file} has format version {version}; start a newer Norn")]
    SnapshotNewer { file: String, version: u8 },
    /// The WAL's frames are valid, but their records contradict each other.
    #[error("the metadata WAL in {dir} cannot be replayed at index {index}: {what}. {REMEDY}")]
    Replay { dir: String, index: u64, what: &'static str },
    /// The log does not list this directory of this node.
    #[error(
        "the metadata log in {dir} belongs to the nodes {found:?}, not to this data directory of node {node_id}: check node.id \
         and log.dirs, and put the log back into the data directory that it was written in"
    )]
    NotAMember { dir: String, found: Vec<u64>, node_id: u64 },
    /// The log is missing, although the data directory once contained one.
    #[error(
        "the metadata log {dir} is missing. {REMEDY}. To start an empty cluster, move the contents of all log.dirs away"
    )]
    LogMissing { dir: String },
    /// The WAL ends before frames that this node has synced.
    #[error(
        "the metadata log {dir} lacks its last {missing} synced writes: it is truncated, corrupt at its end, or an old copy. \
         {REMEDY}. To continue with this log, and lose the changes that no other voter has, run `norn metadata recover --force` \
         with this node's settings"
    )]
    Shortened { dir: String, missing: u64 },
    /// This node lacks entries that it has acknowledged to the leader.
    #[error(
        "the metadata log ends at entry {last}, but this node has acknowledged entry {confirmed} before: the log is an old \
         copy, or its disk has lost synced writes. {REMEDY}"
    )]
    RolledBack { last: u64, confirmed: u64 },
    /// Another data directory of this node has replaced this one in the quorum.
    #[error(
        "another data directory of this node has replaced this one in the metadata quorum: restart the node, and it rejoins the \
         quorum. If another process uses the same node.id, give that process a different one"
    )]
    Removed,
    /// An operator has removed this node from the cluster.
    #[error(
        "this node was removed from its cluster, and cannot return with its data. To add it again as a new node, empty all its \
         log.dirs, and start it with controller.quorum.bootstrap.servers"
    )]
    MembershipEnded,
    /// The log predates the disaster recovery with this number.
    #[error(
        "the cluster was recovered from a lost majority without this node, so its metadata log is outdated. To let it join as a \
         learner, run `norn metadata recover` with its settings, and start it again: it may lose records that only it has. To add it \
         as a new node, empty all its log.dirs"
    )]
    Outdated { recovery: u32 },
    /// The state machine rejected a committed command.
    #[error("the metadata command at index {index} halts this node: {reason}")]
    Halted { index: u64, reason: Fatal },
    /// The state machine rejected a snapshot.
    #[error("the metadata snapshot at index {index} cannot be restored: {reason}")]
    Restore { index: u64, reason: Fatal },
    /// raft-rs failed.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// The task that writes the WAL ended without an error.
    #[error("the metadata WAL writer ended unexpectedly")]
    WriterEnded,
}

impl QuorumError {
    /// Returns whether this node's log has lost votes or entries, so that the node needs a new log and a new Raft id. A failing
    /// disk, or a log written by a newer version, does not count as such a loss.
    pub fn is_loss(&self) -> bool {
        match self {
            QuorumError::Replay { what, .. } => !crate::record::is_of_newer_build(what),
            QuorumError::Wal(WalError::Corrupt { .. })
            | QuorumError::SnapshotCorrupt { .. }
            | QuorumError::LogMissing { .. }
            | QuorumError::Shortened { .. }
            | QuorumError::RolledBack { .. } => true,
            _ => false,
        }
    }

    /// Returns whether a snapshot's file is the cause, so that a new file helps.
    pub fn is_unreadable_snapshot(&self) -> bool {
        matches!(
            self,
            QuorumError::SnapshotCorrupt { .. } | QuorumError::SnapshotDisk { operation: "reading", .. }
        )
    }

    /// The message without its advice to the operator, for a caller that does the repair itself.
    pub fn without_remedy(&self) -> String {
        let message = self.to_string();
        message.split(REMEDY).next().unwrap_or_default().trim_end_matches(['.', ' ']).to_owned()
    }

    /// Returns whether the disk had no space for a snapshot.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, QuorumError::SnapshotDisk { source, .. } if norn_env::disk::is_full(source))
    }
}

/// Why a read failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// By the caller's deadline, no leader had confirmed the commit index, or this node had not applied it.
    #[error("the metadata could not be confirmed to be up to date by the deadline")]
    DeadlineExceeded,
    /// The quorum has ended or is closing.
    #[error("the metadata quorum has stopped")]
    Stopped,
    /// Too many reads are pending.
    #[error("too many metadata reads are pending")]
    Busy,
}

/// Why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader. If it lost leadership while the proposal was pending, the outcome is unknown.
    #[error("this node is not the metadata leader (the leader is {leader:?})")]
    NotLeader { leader: Option<u64> },
    /// The caller's deadline has passed. The outcome is unknown, since the command may be applied later.
    #[error("the metadata change did not complete by its deadline")]
    DeadlineExceeded,
    /// The quorum has ended or is closing. The outcome is unknown.
    #[error("the metadata quorum has stopped")]
    Stopped,
    /// Too many proposals are pending. This one was not proposed.
    #[error("too many metadata changes are pending")]
    Busy,
    /// The command is larger than [`crate::QuorumConfig::proposal_bytes_max`], and was not proposed.
    #[error("a metadata change of {bytes} bytes is over the limit of {max}")]
    TooLarge { bytes: usize, max: usize },
    /// A change of the members is impossible, or not safe now.
    #[error(transparent)]
    Refused(#[from] Refusal),
}
