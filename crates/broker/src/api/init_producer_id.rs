//! InitProducerId (key 22): a new producer id for an idempotent producer, from a block that the controller has allocated to
//! this broker.

use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use norn_env::clock::Duration;
use norn_protocol::ErrorCode;

use super::Call;
use crate::{producer_ids::ProducerIds, server::Reply};

/// How long the allocation of a new block may take. Then the client gets an error, and retries.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn handle(call: Call, request: InitProducerIdRequest, producer_ids: &ProducerIds) -> Reply {
    let id = if request.transactional_id.is_some() {
        // As in FindCoordinator: Norn has no transaction coordinators.
        Err(ErrorCode::UnsupportedVersion)
    } else if (request.producer_id.0 == -1) != (request.producer_epoch == -1) {
        Err(ErrorCode::InvalidRequest)
    } else {
        // A producer that already has an id gets a new one, since only transactions increment the epoch (KIP-360).
        producer_ids.next(call.received + BLOCK_TIMEOUT).await
    };
    let response = InitProducerIdResponse::default();
    call.ready(&match id {
        Ok(id) => response.with_producer_id(ProducerId(id.0)).with_producer_epoch(0),
        Err(error) => {
            response.with_error_code(error.code()).with_producer_id(ProducerId(-1)).with_producer_epoch(-1)
        }
    })
}
