//! Blocks of producer ids (Kafka's `ProducerIdControlManager`).

use norn_protocol::types::{BrokerEpoch, NodeId, ProducerId};

use super::draft::Draft;
use super::error::ControllerError;
use super::message::Response;
use crate::metadata::Record;

/// Allocates the next block of producer ids to a broker. No id is ever allocated twice.
pub(super) fn allocate(
    draft: &mut Draft<'_>,
    node: NodeId,
    broker_epoch: BrokerEpoch,
    count: i32,
) -> Result<Response, ControllerError> {
    draft.image().broker_in(node, broker_epoch)?;
    if count <= 0 {
        return Err(ControllerError::ProducerIdsExhausted);
    }

    let first = draft.image().next_producer_id();
    let next = first.0.checked_add(i64::from(count));
    let next = ProducerId(next.ok_or(ControllerError::ProducerIdsExhausted)?);
    draft.write(&[Record::ProducerIds { node, broker_epoch, next }])?;
    Ok(Response::ProducerIds { first, count })
}
