//! The broker, which combines the other crates into a server for Kafka clients.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

mod api;
mod health;
mod inspector;
mod lifecycle;
mod log_filter;
mod lost_majority;
mod nodes;
mod server;

pub use api::Loggers;
pub use health::{CONTROLLERS_TAG, HEALTH_ISSUES_TAG, Monitor, NodeSnapshot, StartStep};
pub use inspector::{InspectError, Inspector};
pub use lifecycle::{Broker, clear_refusal, start, start_with_loggers};
pub use log_filter::expand_log_filter;
pub use lost_majority::{CarriedOut, RecoveryError, Survivor};
pub use norn_config as config;
pub use norn_node::error::BrokerError;
