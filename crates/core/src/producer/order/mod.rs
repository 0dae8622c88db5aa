//! Keeps a producer's batches in order while the table cannot check their sequences.
//!
//! A producer without state may start with any sequence (KIP-360). If its first batch is rejected, or went to the previous
//! leader, the second would be appended and the first never could be. Apache Kafka behaves that way. Norn rejects the second
//! batch and all later ones, until the client retries from its oldest unacknowledged batch.
//!
//! The table does reject the second batch of a known producer, but with OUT_OF_ORDER_SEQUENCE_NUMBER. librdkafka then bumps its epoch,
//! and duplicates the unacknowledged batches of its other partitions. So that batch gets the transient error of the first instead.
//!
//! An earlier batch can go missing in three places. Each has its own state and owner, so that partitions need no lock:
//!
//! | state | owner | knows |
//! | --- | --- | --- |
//! | [`Gaps`] | a connection | the batches that the handler has rejected before they reached their partition |
//! | [`Arrivals`] | the broker | since when a producer sends to this broker, and no longer to a previous leader |
//! | [`Rejections`] | a partition | the batches that the partition has rejected, and the time of its election |
//!
//! The handler sends the knowledge of the first two along with each batch, as a [`Predecessor`]. Only [`Rejections`] decides.

mod arrivals;
mod gaps;
mod rejections;
#[cfg(test)]
mod tests;

use std::time::Instant;

pub use arrivals::Arrivals;
pub use gaps::Gaps;
pub use rejections::Rejections;

/// The handler's knowledge of the batch that a producer has sent to a partition before the current one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Predecessor {
    /// That batch may have gone to the previous leader.
    Unknown,
    /// That batch was rejected before it reached the partition.
    Rejected,
    /// That batch is not in flight to the previous leader, if this broker was elected by this time.
    NotInFlight { elected_by: Instant },
}
