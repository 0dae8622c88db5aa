//! The clients of transactions: writers, copiers and `read_committed` readers. They have two topics of their own.
//!
//! The topics are `txn-in` and `txn-out`. Each new producer uses transaction version 1 or 2 (KIP-890).
//! Writers commit, abort, stall beyond their timeout, or are replaced during an open transaction. In half of
//! the worlds their epochs begin near 32,767.
//!
//! # Not covered
//!
//! - No producer writes to these topics outside a transaction.

mod calls;
mod copier;
mod lasting;
mod offsets;
mod producer;
pub mod read_back;
mod reader;
pub(super) mod requests;
mod writer;

pub(super) use self::requests::Identity;
use super::actor::Actor;
use super::txn_plan::{LASTING_TIMEOUT_MS, TxnRole};

/// Runs one process of a client.
pub async fn run(actor: &mut Actor, role: TxnRole) {
    match role {
        TxnRole::Write(producer) if producer.timeout_ms == LASTING_TIMEOUT_MS => {
            lasting::run(actor, producer).await
        }
        TxnRole::Write(producer) => writer::run(actor, producer).await,
        TxnRole::Copy(producer) => copier::run(actor, producer).await,
        TxnRole::Read { sessions } => reader::run(actor, sessions).await,
    }
}
