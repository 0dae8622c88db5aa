//! The operations that a partition runs for its cleaner. The cleaner never changes the log's files itself.

use norn_core::replica::{Cleaned, Event};
use norn_log::{Applied, CleaningStep, LogError, LogView, PartitionLog, ReplicaNotes};
use norn_node::observation::ReplicaObservation;
use norn_protocol::types::Offset;

use crate::partition::{
    actor::events::serve_during,
    cleanup::compaction::stored_cleaned,
    mailbox::message::{CleanerRequest, PassStart},
    state::PartitionState,
};

/// Executes a request. Its reply channel closes if the log cannot be cleaned now.
pub(in crate::partition) async fn serve_cleaner(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    request: CleanerRequest,
) {
    // A truncation may have been requested but not started yet.
    let is_ready = !state.availability.is_offline() && !state.replica.is_writing();
    if !is_ready || state.repairs.is_active() || !state.context.config.cleanup_policy.compact {
        return;
    }
    // The cleaner may have timed out, so that nobody gets the reply.
    let served = match request {
        CleanerRequest::Roll { reply } => roll(log, state).await.map(|()| {
            let _ = reply.send(());
        }),
        CleanerRequest::Begin { view, end, reply } => match begin_pass(log, state, &view, end).await {
            Ok(None) => Ok(()),
            Ok(Some(start)) => reply.send(Some(start)).or(Ok(())),
            Err(cause) if cause.is_full() && log.fault().is_none() => reply.send(None).or(Ok(())),
            Err(cause) => Err(cause),
        },
        CleanerRequest::Apply { step, reply } => apply(log, state, step).await.map(|applied| {
            let _ = applied.map(|applied| reply.send(applied));
        }),
    };
    if let Err(cause) = served {
        state.log_failed(&cause);
    }
}

/// Closes the active segment.
pub(super) async fn roll(log: &mut PartitionLog, state: &mut PartitionState) -> Result<(), LogError> {
    // A failed roll takes the log offline, so this optional roll is skipped while disk space is low.
    if !state.context.free_space.admits_clients() {
        return Ok(());
    }
    let Some(rolled) = serve_during(state, log.roll()).await else { return Ok(()) };
    rolled?;
    state.log_changed(log);
    state.publish();
    Ok(())
}

async fn begin_pass(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    view: &LogView,
    end: Offset,
) -> Result<Option<PassStart>, LogError> {
    state.context.observe(|| ReplicaObservation::Cleans(end));
    Ok(make_sparse(log, state, view, end)
        .await?
        .then(|| PassStart { producers: state.producers.ids().collect(), config: log.config().clone() }))
}

/// Notes that records below `end` are about to replace older ones. Returns false if the log is no longer that of `view`.
pub(super) async fn make_sparse(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    view: &LogView,
    end: Offset,
) -> Result<bool, LogError> {
    if view.is_truncated() {
        return Ok(false);
    }

    // The minimum cleaned offset of all replicas must be durable before tombstones are removed on the basis of it.
    let cleaned = state.replica.cleaned();
    let noted = Cleaned { sparse_end: cleaned.sparse_end.max(end), ..cleaned };
    if noted.is_any() && noted != stored_cleaned(log) {
        save_notes(log, state, notes_of(noted)).await?;
    }

    let is_unchanged = !state.replica.is_writing();
    if is_unchanged {
        state.step(Event::Cleaned { offset: log.cleaning().cleaned, sparse_end: end });
    }
    Ok(is_unchanged)
}

/// Makes the files of a pass or a repair part of the log. `None` if the partition stops.
pub(super) async fn apply(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    step: CleaningStep,
) -> Result<Option<Applied>, LogError> {
    if step.wants_snapshot() && !log.is_snapshot_current() && !state.repairs.blocks_producers() {
        let stored = log.store_producer_snapshot(state.producer_snapshot());
        let Some(stored) = serve_during(state, stored).await else { return Ok(None) };
        stored?;
    }
    let Some(applied) = serve_during(state, log.apply_cleaning(step)).await else { return Ok(None) };
    let applied = applied?;
    state.log_changed(log);
    report_cleaned(log, state);
    state.publish();
    Ok(Some(applied))
}

/// Tells the replica how far the log is cleaned, if that has changed.
pub(super) fn report_cleaned(log: &PartitionLog, state: &mut PartitionState) {
    let offset = log.cleaning().cleaned;
    let sparse_end = log.cleaning().reach;
    let known = state.replica.cleaned();
    if (offset != known.offset || sparse_end > known.sparse_end) && !state.replica.is_writing() {
        state.step(Event::Cleaned { offset, sparse_end });
    }
}

/// Returns the replica's compaction state if the log has not stored it yet and it must survive a restart.
pub(super) fn unsaved_notes(log: &PartitionLog, cleaned: Cleaned) -> Option<ReplicaNotes> {
    cleaned.must_replace(&stored_cleaned(log)).then(|| notes_of(cleaned))
}

fn notes_of(cleaned: Cleaned) -> ReplicaNotes {
    let Cleaned { sparse_end, everywhere, unclean_epoch: copied_in, .. } = cleaned;
    ReplicaNotes { sparse_end, everywhere, copied_in }
}

pub(super) async fn save_notes(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    notes: ReplicaNotes,
) -> Result<(), LogError> {
    serve_during(state, log.save_replica_notes(notes)).await.unwrap_or(Ok(()))
}
