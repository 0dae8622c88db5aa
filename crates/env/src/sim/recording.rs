//! Timed records of the messages and disk operations of a run's nodes, for the run's report. Recording does not affect the run.

use std::sync::Arc;
use std::time::Duration;

use super::disk::DiskOp;

/// An observation, at the time of its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recorded {
    /// A process wrote bytes to a connection, from the node `src` to the node `dst`. `side` tells the connection's two directions
    /// apart.
    Sent { conn: u64, side: usize, src: u64, dst: u64, len: u64 },
    /// Bytes of a connection reached the receiver. They arrive in the order in which they were sent.
    Arrived { conn: u64, side: usize, len: u64 },
    /// An operation on a node's disk took this time.
    Disk { node: u64, op: DiskOp, path: Arc<str>, took: Duration, ended: DiskEnd },
}

/// How an operation on a disk ended for its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskEnd {
    Done,
    Failed,
    /// The caller did not wait for its end, or has died.
    Abandoned,
}
