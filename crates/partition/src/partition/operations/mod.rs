//! The operations on a partition's log, of which one runs at a time.
//!
//! An append is prepared, written and finished within the shard; `write` has that of a leader.
//! Each other operation has a task. It awaits the log through
//! `events::serve_during`, so that other events are handled meanwhile, and then informs the components of the result.

pub(super) mod compact;
pub(super) mod follow;
pub(super) mod kind;
pub(super) mod mirror;
pub(super) mod orders;
pub(super) mod producers;
pub(super) mod repair;
pub(super) mod retention;
pub(super) mod tier;
pub(super) mod truncate;
