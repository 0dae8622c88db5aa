//! Tracks whether a partition's disk works.
//!
//! `health` times each operation on the log, `stall` detects one that hangs, and `availability` says whether the log can be used.
//! `shared_dir` is the state that all partitions on one disk share.

pub(super) mod availability;
pub(super) mod health;
pub(super) mod shared_dir;
pub(super) mod stall;
