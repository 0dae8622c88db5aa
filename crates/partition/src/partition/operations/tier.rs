//! Shortens and pads the local log of a tiered partition, and keeps its producer state complete. Records that only the object
//! store has still count for duplicate detection.

use std::pin::pin;

use norn_core::{
    Millis,
    producer::ProducerTable,
    replica::{Body, Event},
};
use norn_env::{
    clock::{self, Duration},
    select,
};
use norn_log::{LogError, PartitionLog};
use norn_node::rpc::ReadProducersRequest;
use norn_protocol::{
    batch::empty_batch,
    types::{LeaderEpoch, NodeId, Offset},
};
use tracing::{debug, info};

use crate::partition::{
    actor::events::{serve_during, serve_next},
    mailbox::message::ReceivedAppend,
    state::PartitionState,
};

/// The timeout for the leader's response. If there is none, the leader's next Append triggers another request.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of offsets in one batch.
const BATCH_OFFSETS_MAX: i64 = 1 << 31;

/// Appends empty batches up to `end`, in place of the records that the partition has adopted from the object store.
pub(super) async fn pad(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    end: Offset,
    epoch: LeaderEpoch,
) -> Result<(), LogError> {
    let from = log.end();
    while log.end() < end {
        let first = log.end();
        let batch = empty_batch(first, end.min(first.plus(BATCH_OFFSETS_MAX)), epoch);
        let header = batch.header;
        let batches = [(batch, first)];
        let Some(written) = serve_during(state, log.append(&batches, epoch, None)).await else {
            return Ok(());
        };
        written?;
        state.producers.visit(&header, Millis(clock::wall_ms()));
    }
    info!(
        log = %state.context.id, %from, %end,
        "continuing after the records that another copy of this cluster has uploaded; the earlier records stay on the disks"
    );

    await_adopted_producers(state, end);
    state.appender.continue_at(end);
    state.log_changed(log);
    state.step(Event::Appended { end });
    Ok(())
}

/// Must be called after a follower has appended an empty batch that ends at `end`, since that batch may be padding.
pub(super) fn note_empty_batch(state: &mut PartitionState, end: Offset) {
    if state.tiering.tier().is_some_and(|tier| end <= tier.adopted_end) {
        await_adopted_producers(state, end);
    }
}

/// Makes [`complete_producers`] load the producer state of the adopted records before `end`. They may include later batches of
/// this log's producers.
fn await_adopted_producers(state: &mut PartitionState, end: Offset) {
    state.producers.accept_gaps();
    state.producers.set_unknown_below(Some(end));
}

/// Deletes the local records before `start`, after saving their producer state in a snapshot.
pub(super) async fn discard(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    start: Offset,
) -> Result<(), LogError> {
    if state.replica.leads_in().is_some() {
        state.step(Event::DiscardStarted { start });
    }

    // A full disk must not prevent this deletion, which frees space.
    let may_store = state.context.free_space.admits_brokers() && !state.repairs.blocks_producers();
    if may_store && !log.has_snapshot_from(start) {
        let stored = log.store_producer_snapshot(state.producer_snapshot());
        serve_during(state, stored).await.transpose()?;
    }
    if serve_during(state, log.delete_before(start)).await.transpose()?.is_some() {
        norn_env::sometimes!("local records of a tier deleted");
        debug!(log = %state.context.id, %start, "local start moved");
        state.log_start_changed(log);
        state.search_missing_now();
    }
    Ok(())
}

/// Schedules a snapshot if none has the producer state of the deleted records. A restart would otherwise forget their producers,
/// and accept a retried batch again.
pub(super) fn renew_snapshot(log: &mut PartitionLog, state: &PartitionState) {
    let has_state = state.tiering.is_on() || !state.producers.is_empty();
    let is_needed = has_state && log.first_stored() > Offset::ZERO && !lacks_producers(log, state);
    if is_needed && !log.has_snapshot_from(log.first_stored()) && state.context.free_space.admits_clients() {
        log.make_snapshot_due();
    }
}

/// Returns whether the log was reset, and lacks the producer state from before its start offset.
pub(in crate::partition) fn lacks_producers(log: &PartitionLog, state: &PartitionState) -> bool {
    state.tiering.is_on() && log.start() == log.end() && state.producers.end() < log.end()
}

/// Must be called before the log accepts a batch, and before its first snapshot. Records in the producer state whether it lacks
/// batches that are in the object store. A follower then asks its leader for them, and a leader gets them from `norn_tier`.
pub(in crate::partition) fn complete_producers(log: &mut PartitionLog, state: &mut PartitionState) {
    let is_reset = lacks_producers(log, state);
    let noted = state.producers.unknown_below();
    let lacking = if is_reset { Some(log.end()) } else { noted };
    let awaited = lacking.filter(|below| may_store_have_producers(state, *below));
    if awaited.or(noted).is_some() {
        show_wait(state, awaited.is_some());
    }
    if awaited != noted {
        state.producers.set_unknown_below(awaited);
        state.publisher.invalidate();
        // After a crash, that snapshot would be mistaken for a complete one.
        if awaited.is_some_and(|below| log.has_snapshot_from(below)) {
            request_snapshot(log, state);
        }
    }

    match awaited {
        // A log that was reset is seeded with its first Append, which shows where its first batch begins.
        Some(below) if !is_reset => {
            if let Some(earlier) = state.producer_query.ask(&state.context, &state.replica, below) {
                inherit_producers(log, state, &earlier);
            }
        }
        _ => state.producer_query.cancel(),
    }
}

fn show_wait(state: &PartitionState, is_awaited: bool) {
    norn_env::observe!(norn_node::observation::ProducersAwaited {
        log: state.context.id.clone(),
        is_awaited
    });
}

/// Whether the partition's manifest may have producers of records below this offset.
fn may_store_have_producers(state: &PartitionState, below: Offset) -> bool {
    state.tiering.log_start(below) < below && !state.context.is_mirrored()
}

/// Merges in the producer state from the object store, which ends the wait for it. A crash before the next snapshot only
/// repeats that wait.
pub(super) fn inherit_producers(log: &mut PartitionLog, state: &mut PartitionState, earlier: &ProducerTable) {
    state.producers.inherit(earlier);
    show_wait(state, false);
    if state.repairs.hidden_from().is_some() {
        state.producers.accept_gaps();
    }
    debug!(log = %state.context.id, producers = earlier.len(), "inherited the producer state of tiered records");
    request_snapshot(log, state);
    state.publisher.invalidate();
    state.show_derived(log);
}

/// Makes a snapshot due, unless it would fail on a full disk.
fn request_snapshot(log: &mut PartitionLog, state: &PartitionState) {
    if state.context.free_space.admits_clients() {
        log.make_snapshot_due();
    }
}

/// Fetches the producer state from before the log start offset from the leader, before the leader's Append is written or
/// acknowledged. Returns false if the Append must be dropped.
pub(in crate::partition) async fn seed_producers(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    received: &ReceivedAppend,
) -> bool {
    let epoch = received.message.id.leader_epoch;
    let continues = matches!(&received.message.body, Body::Append(append) if append.prev.end == log.end());
    if !continues || !is_following(state, epoch) {
        // The replica takes no records from this Append.
        return !continues;
    }

    let first = received.batches.first().map_or(log.end(), |batch| batch.header.base_offset);
    let Some(producers) = ask_leader(state, received.from, epoch, first).await else { return false };
    norn_env::sometimes!("producers of a tier seeded from the leader");
    state.producers = producers;
    if first < log.end() {
        // The log starts within that batch, and will be reset to the batch's first offset.
        log.make_snapshot_due();
    } else {
        let stored = log.store_producer_snapshot(state.producer_snapshot());
        if let Some(Err(cause)) = serve_during(state, stored).await {
            state.log_failed(&cause);
        }
    }
    is_following(state, epoch)
}

/// Asks the leader for its producers. Handles other events while it waits, and gives up as soon as one of them needs the log.
async fn ask_leader(
    state: &mut PartitionState,
    leader: NodeId,
    epoch: LeaderEpoch,
    before: Offset,
) -> Option<ProducerTable> {
    let topic = state.context.id.topic_id.0.as_bytes().to_vec();
    let partition = state.context.id.partition;
    let request = ReadProducersRequest { topic, partition, leader_epoch: epoch.0, before: before.0 };
    let calls = state.context.controller.calls().clone();
    let mut call = pin!(calls.call(leader, request, clock::now() + ASK_TIMEOUT));
    while is_following(state, epoch) {
        select! {
            response = &mut call => {
                return ProducerTable::decode(&response.ok()?.snapshot).ok().filter(|producers| producers.end() == before);
            }
            () = serve_next(state) => state.publish(),
        }
    }
    None
}

/// Whether the replica can take an Append of this epoch now.
fn is_following(state: &PartitionState, epoch: LeaderEpoch) -> bool {
    let is_usable =
        !state.availability.is_offline() && !state.availability.is_stopping() && !state.replica.is_writing();
    is_usable && state.replica.partition().is_some_and(|partition| partition.leader_epoch == epoch)
}

/// Returns the producer state of the records before `end`, if the local log may not have all of those records.
pub(super) fn earlier_producers(state: &PartitionState, end: Offset) -> Option<ProducerTable> {
    state.tiering.is_on().then(|| state.producers.before(end))
}

/// Adds the earlier producers to a producer state that was rebuilt from the log.
pub(super) fn keep_producers(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    earlier: Option<ProducerTable>,
) {
    if earlier.is_some_and(|earlier| state.producers.keep_earlier(earlier, log.first_stored())) {
        log.make_snapshot_due();
    }
}
