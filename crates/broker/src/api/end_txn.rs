//! EndTxn (key 26): commits or aborts a transaction. The response is sent once the outcome is durable, before the markers.

use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse, ProducerId};
use norn_coordinators::transactions::TxnCoordinators;
use norn_core::txn::{Producer, Request};

use super::{
    Call,
    common::coordinators::txn::{NO_PRODUCER, ask_coordinator, code_of, producer},
};
use crate::server::Reply;

const FENCED_SINCE: i16 = 2;
/// From this version on, the producer epoch is bumped after each transaction, and the response contains the new epoch (KIP-890).
const EPOCH_RISES_SINCE: i16 = 5;

pub(super) async fn handle(call: Call, request: EndTxnRequest, transactions: &TxnCoordinators) -> Reply {
    let responder = call.responder();
    let is_version_2 = call.version >= EPOCH_RISES_SINCE;
    let producer = producer(request.producer_id, request.producer_epoch);
    let end = Request::End { producer, is_commit: request.committed, is_version_2 };
    ask_coordinator(&call, transactions, &request.transactional_id, end, move |outcome| {
        let Producer { id, epoch } = match outcome {
            Ok(next) if is_version_2 => next,
            _ => NO_PRODUCER,
        };
        let response =
            EndTxnResponse::default().with_error_code(code_of(&outcome, responder.version >= FENCED_SINCE));
        responder.respond(&response.with_producer_id(ProducerId(id.0)).with_producer_epoch(epoch.0))
    })
    .await
}
