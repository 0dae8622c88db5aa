//! Mirrors, which copy topics from another cluster with the same offsets. `copy` moves the records, and `control` all else.

pub mod control;
pub mod copy;
mod profile;
pub mod source;
