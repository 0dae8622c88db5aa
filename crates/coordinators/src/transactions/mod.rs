//! The transaction coordinator (`machine`), and its calls: `markers` and `search` find their target brokers in the metadata
//! image, and `service` answers the calls, on this broker or on another.

mod hanging;
mod machine;
mod markers;
mod producer_ids;
mod search;
mod service;

pub use hanging::{HangingTransactions, end_locally};
pub use machine::{TxnContext, TxnMachine};
pub use producer_ids::ProducerIds;
pub use service::TxnCoordinators;
