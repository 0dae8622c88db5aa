//! Enforces client quotas on this broker. The rules are in `norn_core::quota`.
//!
//! As in Kafka (KIP-219), a response is sent immediately with a throttle time. Its connection then handles no request for that
//! long, whether or not the client honours it. The connection pauses before a request acquires its memory permits, so it holds no
//! shared memory meanwhile.
//!
//! - [`Quotas`] has the buckets of the broker, and paces the connections.
//! - [`Throttle`] is the state of one connection.
//! - [`Account`] charges one request.

mod account;
mod broker;
mod metrics;
mod throttle;

pub use account::{Account, mutate};
pub use broker::{Quotas, is_acknowledged_produce};
pub use throttle::Throttle;
