//! The checkers of transactions. Their clients have topics and events of their own, so no other checker meets markers or aborted
//! records.

pub(super) mod atomic;
pub(super) mod event;
mod offsets;
mod outcomes;
pub(super) mod progress;
pub(super) mod read_committed;
#[cfg(test)]
mod testing;
