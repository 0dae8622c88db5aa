//! Transactions: the coordinator of transactional ids as a pure state machine (KIP-98, KIP-360, KIP-890).
//!
//! A [`Coordinator`] keeps the ids of one partition of `__transaction_state`. Its interface is `step`, which turns [`Event`]s into
//! [`Action`]s, and `next_deadline`. `rules` decides what a request does to a transaction, and `entry` orders the writes, markers
//! and waiting requests of one id. docs/internals/transactions.md has the differences from Kafka's `TransactionCoordinator`.

mod aborts;
mod action;
mod calls;
mod config;
mod context;
mod coordinator;
mod coordinator_state;
mod entry;
mod event;
mod invariants;
mod records;
mod rules;
mod state;

#[cfg(test)]
mod tests;

pub use aborts::Aborts;
pub use action::{Action, Note, Response, TxnReply};
pub use calls::{Marker, Verification};
pub use config::{TRANSACTION_STATE_SETTINGS, TRANSACTION_STATE_TOPIC, TxnConfig};
pub use coordinator::{Coordinator, Loader};
pub use coordinator_state::TxnCoordinatorState;
pub use event::{Event, Request};
pub use records::Record;
pub use state::{Producer, State, TopicPartition, Transaction};
