//! Which records of a partition each member of a share group gets (KIP-932), as the partition's leader decides it.
//!
//! `partition` has the state of the records, `acks` the acknowledgements that change it, and `handout` says which records may be
//! delivered together. `writes` decides when that state is stored, and what has to wait for that. The stored form is that of
//! [`share_state`](crate::share_state).

mod acks;
mod handout;
mod partition;
mod runs;
#[cfg(test)]
mod tests;
mod writes;

pub use acks::{AckError, AckType, Acks};
pub use handout::{AcquireRequest, Restriction};
pub use partition::{Acquisition, Change, Holder, IN_FLIGHT_MAX, Outcome, Plan, SharePartition, Span};
pub use runs::{Offsets, count};
pub use writes::{WriteNumber, Writes};
