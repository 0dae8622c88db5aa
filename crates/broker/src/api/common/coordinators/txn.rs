//! Sends the requests of transactional producers to their coordinator.

use kafka_protocol::messages::{self, TransactionalId};
use norn_coordinators::transactions::TxnCoordinators;
use norn_core::txn::{Producer, Request};
use norn_protocol::{
    ErrorCode,
    types::{ProducerEpoch, ProducerId},
};

use super::group::COORDINATOR_TIMEOUT;
use crate::{
    api::{Call, common::request::strings::shared_str},
    server::{Reply, Response},
};

/// Sends one request to the coordinator of its transactional id. `encode` builds the client's response from the producer that
/// owns the id, or from the error.
pub(in crate::api) async fn ask_coordinator(
    call: &Call,
    transactions: &TxnCoordinators,
    id: &TransactionalId,
    request: Request,
    encode: impl FnOnce(Result<Producer, ErrorCode>) -> Response + Send + 'static,
) -> Reply {
    match transactions.submit(shared_str(id), request, call.received + COORDINATOR_TIMEOUT).await {
        Ok(submitted) => Reply::Pending(Box::pin(async move { encode(submitted.owner().await) })),
        Err(error) => Reply::Ready(encode(Err(error))),
    }
}

pub(in crate::api) fn producer(id: messages::ProducerId, epoch: i16) -> Producer {
    Producer { id: ProducerId(id.0), epoch: ProducerEpoch(epoch) }
}

/// Returns the error code of an outcome. Clients that predate PRODUCER_FENCED (KIP-588) get INVALID_PRODUCER_EPOCH instead.
pub(in crate::api) fn code_of<T>(outcome: &Result<T, ErrorCode>, knows_fenced: bool) -> i16 {
    match outcome {
        Ok(_) => 0,
        Err(ErrorCode::ProducerFenced) if !knows_fenced => ErrorCode::InvalidProducerEpoch.code(),
        Err(error) => error.code(),
    }
}

/// The fields of a response that has no producer.
pub(in crate::api) const NO_PRODUCER: Producer =
    Producer { id: ProducerId::NONE, epoch: ProducerEpoch::NONE };
