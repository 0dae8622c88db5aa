//! The events that a node's quorum reports to the simulator, which checks Raft's safety properties across all nodes.

use bytes::Bytes;

use crate::{Members, Status};

/// The value of an `observe!` in this crate.
#[derive(Debug)]
pub enum Observation {
    /// The status has changed.
    Status(Status),
    /// The published members, at the start and after each change. At the start they may be committed but not yet applied.
    Members(Members),
    /// A caller proposes a command: for this term only, or for any.
    Proposed { term: Option<u64>, command: Bytes },
    /// The node applies an entry.
    Applied { index: u64, term: u64, data: Bytes },
    /// The snapshot at this index has arrived from a leader.
    SnapshotReceived { index: u64 },
}
