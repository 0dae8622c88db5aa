//! Enforces client quotas on this broker. The rules are in `norn_core::quota`.
//!
//! As in Kafka (KIP-219), a response leaves at once and names a throttle time. Its connection then handles no request for that
//! long, whether or not the client knows to wait. It pauses before a request takes its permits, so it holds no memory of others.
//!
//! - [`Quotas`] has the buckets of the broker, and paces the connections.
//! - [`Throttle`] is the state of one connection.
//! - [`Account`] charges one request.

mod account;
mod broker;
mod metrics;
mod throttle;

pub(crate) use account::{mutate, Account};
pub(crate) use broker::{is_acknowledged_produce, Quotas};
pub(crate) use throttle::Throttle;
