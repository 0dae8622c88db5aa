//! The checkers of transactions. Transactional clients use separate topics and events, so no other checker sees markers or
//! aborted records.

pub(super) mod atomic;
pub(super) mod event;
mod offsets;
mod outcomes;
pub(super) mod progress;
pub(super) mod read_committed;
#[cfg(test)]
mod testing;
