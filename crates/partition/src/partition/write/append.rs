//! Turns the Produce requests that a partition has taken from its queue into one write.

use norn_core::{producer::ProduceError, replica::Event};
use norn_env::clock;
use norn_protocol::ErrorCode;

use super::{
    appender::{Conditions, Write},
    log_write::LeaderWrite,
    pending_acks::PendingResponse,
};
use crate::partition::{
    mailbox::message::{Origin, Produce},
    state::PartitionState,
};

/// Prepares the write of the batches of `requests`, in their order. Each request is rejected, or waits for its acknowledgement.
pub(in crate::partition) fn append(
    state: &mut PartitionState,
    requests: Vec<Produce>,
) -> Option<LeaderWrite> {
    let epoch = match state.leader_epoch() {
        Ok(epoch) => epoch,
        Err(error) => {
            for request in requests {
                state.appender.reject(&state.producers, request, error);
            }
            return None;
        }
    };
    if state.context.is_mirrored() {
        for request in requests {
            respond_unwritten(state, request);
        }
        return None;
    }

    // A shutdown sends its handover only to the partitions that lead when it begins.
    if let Some(handover) = state.leader_status.shutdown() {
        state.step(Event::HandOver(handover));
    }

    let mut write = Write::new(&state.context.config, clock::wall_ms(), requests.len());
    for request in requests {
        assign_offsets(state, request, &mut write);
    }
    LeaderWrite::prepare(state, epoch, write, None)
}

/// Appends the batches whose transactions are verified, and rejects those whose verification has failed.
pub(in crate::partition) fn append_verified(state: &mut PartitionState) -> Option<LeaderWrite> {
    let mut requests = vec![];
    for (request, error) in state.verifications.release(&state.context) {
        match error {
            Some(error) => state.appender.reject(&state.producers, request, error),
            None => requests.push(request),
        }
    }
    append(state, requests)
}

/// See [`super::appender::Appender::assign_offsets`]. A batch that would open a transaction waits for its verification instead.
pub(in crate::partition) fn assign_offsets(state: &mut PartitionState, request: Produce, write: &mut Write) {
    // The batch may be the retry of one that only the object store has.
    let header = &request.batch.header;
    if state.producers.unknown_below().is_some() && header.producer_id.is_some() && !header.is_control() {
        return state.appender.reject(&state.producers, request, ErrorCode::NotLeaderOrFollower);
    }
    // The topic is about to be deleted, and a restore would lack a record that follows its last upload.
    let is_flushing =
        state.tiering.is_on() && state.context.shared_status.tier.is_flushing(state.context.id.topic_id);
    if is_flushing && !header.is_control() {
        return state.appender.reject(&state.producers, request, ErrorCode::NotLeaderOrFollower);
    }

    let next_offset = state.appender.next_offset();
    let request = match state.verifications.hold(&state.context, &state.producers, request, next_offset) {
        Some((request, None)) => request,
        Some((request, Some(error))) => return state.appender.reject(&state.producers, request, error),
        None => return,
    };
    let conditions = Conditions {
        context: &state.context,
        replica: &state.replica,
        service: state.leader_status.service(),
        blocks_producers: state.repairs.blocks_producers(),
    };
    match state.appender.assign_offsets(&conditions, &mut state.producers, request, write) {
        Some(request) => state.acks.add_writing(request),
        None => state.publisher.invalidate_if(state.appender.suspects().is_any(&state.producers)),
    }
}

/// Answers a local write without appending it, because it would use up an offset of the source. A marker has no transaction to
/// end here, and its coordinator would retry it after any error.
fn respond_unwritten(state: &mut PartitionState, request: Produce) {
    if matches!(request.origin, Origin::Marker(_)) {
        let bounds = state.replica.bounds();
        let response = PendingResponse { reply: request.reply, log_append_time: None, is_duplicate: true };
        response.send(Ok(bounds.high_watermark), bounds.start);
    } else {
        state.appender.reject(&state.producers, request, ProduceError::Mirrored);
    }
}
