//! The calls between transaction coordinators and the leaders of partitions, as their senders make them: each finds its addressees
//! in the metadata image. `coordinator::TxnCoordinators` answers them, on this broker or on another.

mod hanging;
mod markers;
mod search;

pub(crate) use hanging::{end_locally, HangingTransactions};
pub(crate) use markers::write_markers;
