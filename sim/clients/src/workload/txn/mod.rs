//! The clients of transactions: writers, copiers and `read_committed` readers. They have two topics of their own.

mod calls;
mod copier;
mod offsets;
mod producer;
pub mod read_back;
mod reader;
mod requests;
mod writer;

pub(super) use self::requests::Identity;
use super::actor::Actor;
use super::txn_plan::TxnRole;

/// Runs one process of a client.
pub async fn run(actor: &mut Actor, role: TxnRole) {
    match role {
        TxnRole::Write(producer) => writer::run(actor, producer).await,
        TxnRole::Copy(producer) => copier::run(actor, producer).await,
        TxnRole::Read { sessions } => reader::run(actor, sessions).await,
    }
}
