//! A follower's append of the records that it receives from its leader.

use std::io;

use norn_core::{
    replica::{Body, Event},
    Millis,
};
use norn_env::clock::{self, Duration};
use norn_log::{LogError, PartitionLog};
use norn_protocol::{
    batch::{Batch, BatchHeader, EndMarker},
    types::Offset,
};
use tracing::{trace, warn};

use super::{
    compact::save_if_due,
    tier::{lacks_producers, seed_producers},
};
use crate::partition::{events::serve_during, message::ReceivedAppend, state::PartitionState};

/// Appends the leader's records, if they continue this log.
pub(in crate::partition) async fn append_received(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    received: ReceivedAppend,
    producer_ttl: Duration,
) {
    if lacks_producers(log, state) && !Box::pin(seed_producers(log, state, &received)).await {
        return;
    }

    let ReceivedAppend { from, message, batches, permit: _permit } = received;
    trace!(log = %state.context.id, %from, ?message, "records of the leader");
    if matches!(&message.body, Body::Append(append) if !append.has_valid_epochs(message.id.leader_epoch)) {
        warn!(log = %state.context.id, "rejected records with a corrupt leader epoch: restart node {from}, which then repairs them");
    }
    if !state.accepts_append(from, message) {
        return;
    }
    if !state.context.free_space.admits_brokers() {
        // The remaining space is for the metadata log and for work that frees space. The partition goes on with its other
        // replicas.
        let operation = "leave space for metadata beside";
        let path = state.context.id.to_string();
        let full = LogError::Io { operation, path, source: io::ErrorKind::StorageFull.into() };
        return state.log_failed(&full);
    }
    if let Err(cause) = save_if_due(log, state).await {
        return state.log_failed(&cause);
    }

    let with_offset = |batch: Batch| {
        let at = batch.header.base_offset;
        (batch, at)
    };
    let batches: Vec<(Batch, Offset)> = batches.into_iter().map(with_offset).collect();
    let written = serve_during(state, write_received(log, &batches)).await;
    match written {
        Some(Ok(())) => {
            let now = Millis(clock::wall_ms());
            let bytes = batches.iter().map(|(batch, _)| batch.bytes.len() as u64).sum();
            state.context.free_space.appended(bytes);
            for (batch, _) in &batches {
                match EndMarker::of_batch(&batch.header, &batch.bytes) {
                    Some(marker) => state.producers.record_marker(&batch.header, &marker, now),
                    None => state.producers.visit(&batch.header, now),
                }
            }
            if batches.iter().any(|(batch, _)| may_have_expired(state, &batch.header, now, producer_ttl)) {
                // This replica may lead before its next check, and would then have nobody to ask.
                state.expiry.ask(&state.context, &state.replica);
            }
            state.appender.continue_at(log.end());
            state.log_changed(log);
            state.step(Event::Appended { end: log.end() });
        }
        Some(Err(cause)) => state.log_failed(&cause),
        None => {}
    }
}

/// Whether the batch is an old one that this replica catches up on, and only the leader knows if its producer has expired.
fn may_have_expired(state: &PartitionState, batch: &BatchHeader, now: Millis, ttl: Duration) -> bool {
    batch.producer_id.is_some()
        && i128::from(now.since(Millis(batch.max_timestamp))) >= ttl.as_millis() as i128
        && batch.base_offset >= state.expiry.active_from()
        && state.replica.followed().is_some_and(|leader| batch.base_offset < leader.high_watermark)
}

/// Writes batches of the leader at the end of a follower's log.
async fn write_received(log: &mut PartitionLog, batches: &[(Batch, Offset)]) -> Result<(), LogError> {
    if log.epochs().last().is_some_and(|last| last.start >= log.end()) {
        // This replica led without a record, in an epoch that may be above that of the records that follow.
        log.truncate_to(log.end()).await?;
    }

    let start = log.start();
    let end = log.end();
    let first = batches.first().map_or(end, |(batch, _)| batch.header.base_offset);
    if first < end {
        // Records were deleted up to an offset within the first batch. The log has nothing of it yet, and gets all of it.
        if start < end {
            return Err(LogError::OutOfRange { offset: first, start, end });
        }
        log.restart(first).await?;
    }
    for run in batches.chunk_by(|(one, _), (next, _)| one.header.leader_epoch == next.header.leader_epoch) {
        log.append(run, run[0].0.header.leader_epoch, None).await?;
    }
    log.delete_before(start).await?;
    Ok(())
}
