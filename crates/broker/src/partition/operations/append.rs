//! A leader's append of Produce requests: check each, assign its offsets, write all with one operation, then wait for
//! acknowledgement.

use norn_core::replica::Event;
use norn_env::clock::{self, Duration};
use norn_log::PartitionLog;
use norn_protocol::{
    batch::Batch,
    types::{LeaderEpoch, Offset},
};

use super::mirror::answer_unwritten;
use crate::partition::{appender::Write, events::serve_during, message::Produce, state::PartitionState};
use crate::DerivedObservation;

/// Appends the batches of `requests` in their order. Each request is rejected, or waits for its acknowledgement.
pub(in crate::partition) async fn append(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    requests: Vec<Produce>,
) {
    let epoch = match state.leader_epoch() {
        Ok(epoch) => epoch,
        Err(error) => {
            for request in requests {
                state.appender.reject(&state.producers, request, error);
            }
            return;
        }
    };
    if state.context.is_mirrored() {
        for request in requests {
            answer_unwritten(state, request);
        }
        return;
    }

    // A shutdown sends its handover only to the partitions that lead when it begins.
    if let Some(handover) = state.standing.shutdown() {
        state.step(Event::HandOver(handover));
    }

    let mut write = Write::new(&state.context.config, clock::wall_ms(), requests.len());
    for request in requests {
        state.assign_offsets(request, &mut write);
    }
    write_and_await(log, state, epoch, write).await;
}

/// Writes batches that have their offsets. Their requests then wait for acknowledgement.
pub(super) async fn write_and_await(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    epoch: LeaderEpoch,
    write: Write,
) {
    let Write { batches, log_append_time, .. } = write;
    if !batches.is_empty() {
        state.context.observe_derived(|| {
            let after = state.replica.state().last;
            let batches = batches.clone();
            DerivedObservation::Appends { epoch, after, batches, log_append_time }
        });
        let mut for_followers = state.replica.unsent().map(|_| Vec::with_capacity(batches.len()));
        let writing = async {
            let written = log.append_showing(&batches, epoch, log_append_time, for_followers.as_mut()).await;
            if norn_env::buggify!("a write is slow to be told of") {
                clock::idle_for(Duration::from_millis(20)).await;
            }
            written
        };
        state.step(Event::WriteStarted);

        let written = serve_during(state, writing).await;
        state.replication.keep(&state.context, &for_followers.unwrap_or_default());
        match written {
            Some(Ok(())) => appended(log, state, &batches),
            Some(Err(cause)) => return state.log_failed(&cause),
            None => return,
        }
    }
    state.await_acks();
}

/// Appends the batches whose transactions are verified, and rejects those whose verification has failed.
pub(in crate::partition) async fn append_verified(log: &mut PartitionLog, state: &mut PartitionState) {
    let mut requests = vec![];
    for (request, error) in state.verifications.release(&state.context) {
        match error {
            Some(error) => state.appender.reject(&state.producers, request, error),
            None => requests.push(request),
        }
    }
    append(log, state, requests).await;
}

/// Updates metrics and state after a successful write.
fn appended(log: &PartitionLog, state: &mut PartitionState, batches: &[(Batch, Offset)]) {
    let records = batches.iter().map(|(batch, _)| batch.header.record_count.max(0) as u64).sum();
    let bytes = batches.iter().map(|(batch, _)| batch.bytes.len() as u64).sum();
    let first = batches.first().map(|(_, first)| first.0);
    let end = log.end();
    let context = &state.context;
    tracing::debug!(log = %context.id, first, %end, records, bytes, "records appended");
    context.metrics.produced(records, bytes);
    state.publisher.count_produced(records, bytes);
    context.free_space.appended(bytes);
    state.replication.paces().credit_moves(context, bytes);
    state.log_changed(log);
    state.step(Event::Appended { end });
}
