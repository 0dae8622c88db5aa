//! The transaction coordinator (`machine`), and its calls: `markers` and `search` find their target brokers in the metadata
//! image, and `service` answers the calls, on this broker or on another.

mod hanging;
mod machine;
mod markers;
mod producer_ids;
mod search;
mod service;

pub(crate) use hanging::{end_locally, HangingTransactions};
pub(crate) use machine::{TxnContext, TxnMachine};
pub(crate) use producer_ids::ProducerIds;
pub(crate) use service::TxnCoordinators;
