//! InitProducerId (key 22). An idempotent producer gets a new id, from a block that the controller has allocated to this broker. A
//! transactional one gets the next epoch of its transactional id, which fences earlier producers and aborts their transaction.

use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use norn_coordinators::transactions::{ProducerIds, TxnCoordinators};
use norn_core::{
    acl::{Operation, Resource},
    txn::{Producer, Request},
};
use norn_env::clock::Duration;
use norn_protocol::{ErrorCode, types::ProducerEpoch};

use super::{
    Call,
    common::{
        authorization::access::{Alternative, Need},
        coordinators::txn::{NO_PRODUCER, ask_coordinator, code_of, producer},
    },
};
use crate::server::Reply;

/// How long the allocation of a new block may take. Then the client gets an error, and retries.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(5);
const FENCED_SINCE: i16 = 4;

pub(super) async fn handle(
    call: Call,
    request: InitProducerIdRequest,
    producer_ids: &ProducerIds,
    transactions: &TxnCoordinators,
) -> Reply {
    let responder = call.responder();
    let encode = move |outcome: Result<Producer, ErrorCode>| {
        let Producer { id, epoch } = outcome.unwrap_or(NO_PRODUCER);
        let response = InitProducerIdResponse::default()
            .with_error_code(code_of(&outcome, responder.version >= FENCED_SINCE));
        responder.respond(&response.with_producer_id(ProducerId(id.0)).with_producer_epoch(epoch.0))
    };
    let need = match &request.transactional_id {
        Some(id) => Need::new(Operation::Write, Resource::transactional_id(id)),
        None => Need::new(Operation::IdempotentWrite, Resource::CLUSTER).or(Alternative::WriteAnyTopic),
    };
    if let Err(error) = call.access.require(need).await {
        return Reply::Ready(encode(Err(error)));
    }
    let has_id = request.producer_id.0 != -1;
    let has_epoch = request.producer_epoch != -1;
    if has_id != has_epoch {
        return Reply::Ready(encode(Err(ErrorCode::InvalidRequest)));
    }

    let Some(id) = &request.transactional_id else {
        // A producer that already has an id gets a new one, since only transactions increment the epoch (KIP-360).
        let id = producer_ids.next(call.received + BLOCK_TIMEOUT).await;
        return Reply::Ready(encode(id.map(|id| Producer { id, epoch: ProducerEpoch(0) })));
    };
    let expected =
        Some(producer(request.producer_id, request.producer_epoch)).filter(|named| *named != NO_PRODUCER);
    let init = Request::Init { timeout_ms: request.transaction_timeout_ms, expected };
    ask_coordinator(&call, transactions, id, init, encode).await
}
