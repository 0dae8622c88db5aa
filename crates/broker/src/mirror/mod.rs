//! Mirrors, which copy topics from another cluster with the same offsets. `copy` moves the records, and `control` all else.

pub(crate) mod control;
pub(crate) mod copy;
mod profile;
pub(crate) mod source;
