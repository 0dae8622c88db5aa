//! A leader's handling of Produce requests: it checks each request, assigns its offsets, writes all batches in one operation,
//! and then waits for their acknowledgement.

use std::sync::Arc;

use norn_core::replica::Event;
use norn_env::{
    budget::Permit,
    clock::{self, Duration},
};
use norn_log::{LogError, PartitionLog, WrittenBatch};
use norn_protocol::{
    batch::Batch,
    types::{LeaderEpoch, Offset},
};

use super::mirror::answer_unwritten;
use crate::{
    partition::{mailbox::message::Produce, state::PartitionState, write::appender::Write},
    DerivedObservation,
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
            answer_unwritten(state, request);
        }
        return None;
    }

    // A shutdown sends its handover only to the partitions that lead when it begins.
    if let Some(handover) = state.leader_status.shutdown() {
        state.step(Event::HandOver(handover));
    }

    let mut write = Write::new(&state.context.config, clock::wall_ms(), requests.len());
    for request in requests {
        state.assign_offsets(request, &mut write);
    }
    LeaderWrite::prepare(state, epoch, write, None)
}

/// A write of batches that have their offsets. Their requests then wait for acknowledgement.
pub(in crate::partition) struct LeaderWrite {
    epoch: LeaderEpoch,
    write: Write,
    /// The written batches, if a follower waits for them.
    for_followers: Option<Vec<WrittenBatch>>,
    /// Covers the memory of a mirror's records.
    _permit: Option<Arc<Permit>>,
}

impl LeaderWrite {
    /// Returns `None` if there is nothing to write. Duplicates then wait for the acknowledgement of their originals.
    pub(super) fn prepare(
        state: &mut PartitionState,
        epoch: LeaderEpoch,
        write: Write,
        permit: Option<Arc<Permit>>,
    ) -> Option<Self> {
        if write.batches.is_empty() {
            state.await_acks();
            return None;
        }
        state.context.observe_derived(|| {
            let after = state.replica.state().last;
            let batches = write.batches.clone();
            DerivedObservation::Appends { epoch, after, batches, log_append_time: write.log_append_time }
        });
        let for_followers = state.replica.unsent().map(|_| Vec::with_capacity(write.batches.len()));
        state.step(Event::WriteStarted);
        Some(LeaderWrite { epoch, write, for_followers, _permit: permit })
    }

    pub async fn run(&mut self, log: &mut PartitionLog) -> Result<(), LogError> {
        let Write { batches, log_append_time, .. } = &self.write;
        let written =
            log.append_showing(batches, self.epoch, *log_append_time, self.for_followers.as_mut()).await;
        if norn_env::buggify!("a write is slow to be told of") {
            clock::idle_for(Duration::from_millis(20)).await;
        }
        written
    }

    /// Must be called once the log has the batches.
    pub fn finish(self, log: &PartitionLog, state: &mut PartitionState) {
        state.replication.keep(&state.context, &self.for_followers.unwrap_or_default());
        appended(log, state, &self.write.batches);
        state.await_acks();
    }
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
    if state.availability.is_offline() {
        norn_env::sometimes!("rare: write ends after its log has failed");
    }
    state.step(Event::Appended { end });
}
