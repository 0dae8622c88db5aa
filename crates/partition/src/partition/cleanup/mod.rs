//! A partition's side of the background work that shrinks its local log: compaction and tiered storage.
//!
//! `crate::cleaner` and `norn_tier` do that work in their own tasks. `compaction` and `tiering` hold the partition's state for them,
//! and `cleaner_inbox` wakes a cleaner.

pub(super) mod cleaner_inbox;
pub(super) mod compaction;
pub(super) mod tiering;
