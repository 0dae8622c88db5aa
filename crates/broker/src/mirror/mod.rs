//! Mirrors, which copy topics from another cluster with the same offsets. `copy` moves the records, and `control` all else.

pub(crate) mod control;
pub(crate) mod copy;
pub(crate) mod source;
