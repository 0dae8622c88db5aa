//! The operations on a partition's log. They have no state of their own, and the task runs one at a time.
//!
//! Each awaits the log through `events::serve_during`, so that other events are handled meanwhile, and then informs
//! the components of the result.

pub(super) mod append;
pub(super) mod compact;
pub(super) mod follow;
pub(super) mod mirror;
pub(super) mod orders;
pub(super) mod producers;
pub(super) mod repair;
pub(super) mod retention;
pub(super) mod tier;
pub(super) mod truncate;
