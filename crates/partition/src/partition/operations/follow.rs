//! A follower's append of the records that it receives from its leader.

use std::io;

use norn_core::{
    Millis,
    replica::{Append, Body, Cleaned, Event},
};
use norn_env::{
    budget::Permit,
    clock::{self, Duration},
};
use norn_log::{LogError, PartitionLog};
use norn_protocol::{
    batch::{Batch, BatchHeader, EndMarker},
    types::Offset,
};
use tracing::{trace, warn};

use super::{compact::unsaved_notes, tier::note_empty_batch};
use crate::partition::{actor::log_state::LogOrder, mailbox::message::ReceivedAppend, state::PartitionState};

/// A write of the leader's batches.
pub(in crate::partition) struct FollowerWrite {
    batches: Vec<(Batch, Offset)>,
    /// The compaction state that the leader sent. It must be durable before the records are.
    cleaned: Cleaned,
    producer_ttl: Duration,
    /// These cover the memory of the batches.
    _permits: (Option<Permit>, Vec<Permit>),
}

/// Prepares the write of the leader's records, if they continue this log.
pub(in crate::partition) fn append_received(
    state: &mut PartitionState,
    received: ReceivedAppend,
    permits: Vec<Permit>,
    producer_ttl: Duration,
) -> Option<FollowerWrite> {
    let ReceivedAppend { from, message, batches, permit } = received;
    trace!(log = %state.context.id, %from, ?message, "received records from the leader");
    if matches!(&message.body, Body::Append(append) if !append.has_valid_epochs(message.id.leader_epoch)) {
        warn!(log = %state.context.id, "rejected records with a corrupt leader epoch: restart node {from}, which then repairs them");
    }
    let Body::Append(Append { log_start, .. }) = message.body else { return None };
    if !state.accepts_append(from, message) {
        return None;
    }
    if !state.context.free_space.admits_brokers() {
        refuse_append(state, log_start);
        return None;
    }

    let with_offset = |batch: Batch| {
        let at = batch.header.base_offset;
        (batch, at)
    };
    let batches: Vec<(Batch, Offset)> = batches.into_iter().map(with_offset).collect();
    Some(FollowerWrite {
        batches,
        cleaned: state.replica.cleaned(),
        producer_ttl,
        _permits: (permit, permits),
    })
}

/// Takes the log offline instead of writing an accepted Append. The remaining space is for the metadata log and for work that
/// frees space. The partition continues with its other replicas.
///
/// The replica adopts the leader's log start offset only after a write, so the records before it are deleted here first. They
/// may be what fills the disk. The local high watermark is no limit, since it may be outdated: this log is a prefix of the
/// leader's, which deletes only committed records.
fn refuse_append(state: &mut PartitionState, leader_start: Offset) {
    let bounds = state.replica.bounds();
    let start = leader_start.min(bounds.end);
    if start > bounds.start {
        state.log.order(LogOrder::DeleteRecords { start });
        state.log.order(LogOrder::RefuseAppend);
    } else {
        state.log_failed(&lack_of_space(state));
    }
}

/// The error with which a follower refuses its leader's records.
pub(super) fn lack_of_space(state: &PartitionState) -> LogError {
    let operation = "leave space for metadata beside";
    let path = state.context.id.to_string();
    LogError::Io { operation, path, source: io::ErrorKind::StorageFull.into() }
}

impl FollowerWrite {
    pub async fn run(&self, log: &mut PartitionLog) -> Result<(), LogError> {
        if let Some(notes) = unsaved_notes(log, self.cleaned) {
            Box::pin(log.save_replica_notes(notes)).await?;
        }
        write_received(log, &self.batches).await
    }

    /// Must be called once the log has the batches.
    pub fn finish(self, log: &PartitionLog, state: &mut PartitionState) {
        let FollowerWrite { batches, producer_ttl, .. } = self;
        let now = Millis(clock::wall_ms());
        let bytes = batches.iter().map(|(batch, _)| batch.bytes.len() as u64).sum();
        state.context.free_space.appended(bytes);
        for (batch, _) in &batches {
            match EndMarker::of_batch(&batch.header, &batch.bytes) {
                Some(marker) => state.producers.record_marker(&batch.header, &marker, now),
                None => state.producers.visit(&batch.header, now),
            }
            if batch.header.is_empty() {
                note_empty_batch(state, batch.header.next_offset());
            }
        }
        if batches.iter().any(|(batch, _)| may_have_expired(state, &batch.header, now, producer_ttl)) {
            // This replica may become the leader before its next check, and would then have no leader to ask.
            state.expiry.ask(&state.context, &state.replica);
        }
        state.appender.continue_at(log.end());
        state.log_changed(log);
        state.step(Event::Appended { end: log.end() });
    }
}

/// Whether the batch is an old one that this replica catches up on, and only the leader knows if its producer has expired.
fn may_have_expired(state: &PartitionState, batch: &BatchHeader, now: Millis, ttl: Duration) -> bool {
    batch.producer_id.is_some()
        && i128::from(now.since(Millis(batch.max_timestamp))) >= ttl.as_millis() as i128
        && batch.base_offset >= state.expiry.active_from()
        && state.replica.followed().is_some_and(|leader| batch.base_offset < leader.high_watermark)
}

/// Writes batches of the leader at the end of a follower's log. The rare steps are boxed, so that the future of each write is small.
async fn write_received(log: &mut PartitionLog, batches: &[(Batch, Offset)]) -> Result<(), LogError> {
    if log.epochs().last().is_some_and(|last| last.start >= log.end()) {
        // This replica was the leader of an epoch in which it wrote no record. That epoch may be higher than that of the
        // following records.
        Box::pin(log.truncate_to(log.end())).await?;
    }

    let start = log.start();
    let end = log.end();
    let first = batches.first().map_or(end, |(batch, _)| batch.header.base_offset);
    if first < end {
        // Records were deleted up to an offset within the first batch. The log has no part of that batch yet, and gets the
        // whole batch.
        if start < end {
            return Err(LogError::OutOfRange { offset: first, start, end });
        }
        Box::pin(log.restart(first)).await?;
    }
    for run in batches.chunk_by(|(one, _), (next, _)| one.header.leader_epoch == next.header.leader_epoch) {
        log.append(run, run[0].0.header.leader_epoch, None).await?;
    }
    if first < end {
        Box::pin(log.delete_before(start)).await?;
    }
    Ok(())
}
