//! Tracks whether a partition's disk works.
//!
//! `health` connects the replica, which times the log's operations, with the data directory's health. `availability` says whether
//! the log can be used. `shared_dir` is the state that all partitions on one disk share.

pub(super) mod availability;
pub(super) mod health;
pub(super) mod shared_dir;
