//! Deletes records at the start of the log: when they expire, or on a DeleteRecords request.

use norn_core::{Millis, replica::Service};
use norn_env::clock::{self, Duration};
use norn_log::PartitionLog;
use norn_node::observation::DerivedObservation;
use norn_protocol::{ErrorCode, types::Offset};
use tracing::info;

use super::tier::renew_snapshot;
use crate::partition::{
    actor::events::serve_during, state::PartitionState, write::pending_acks::DeletionReply,
};

/// Advances the log start offset. The reply waits until all replicas in sync have done so.
pub(in crate::partition) async fn delete_records(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    before: Offset,
    reply: DeletionReply,
) {
    let is_stale =
        state.replica.epoch_start().is_some_and(|start| state.replica.bounds().is_stale_for(before, start));
    // An isolated leader may have been replaced, and would wait for its followers until the request's timeout.
    if is_stale || state.leader_status.service() != Service::Full {
        // The sender may have timed out.
        let _ = reply.send(Err(ErrorCode::NotLeaderOrFollower));
        return;
    }
    if state.tiering.is_on() {
        return delete_tiered(state, before, reply);
    }

    // The request is pending from here on, so that it gets a response if the deletion hangs and the leader resigns.
    let slot = state.acks.await_deletion(reply);
    let deleted = delete_before(log, state, before).await;
    state.publish();
    match deleted {
        Ok(start) => state.await_log_start(start, slot),
        Err(error) => state.acks.respond(&state.context, slot, Err(error), log.start()),
    }
}

/// Handles DeleteRecords for a tiered partition, whose log start is in the metadata. The logs apply the new start offset once
/// it is committed, and the store does so later.
fn delete_tiered(state: &mut PartitionState, before: Offset, reply: DeletionReply) {
    let mut bounds = state.replica.bounds();
    bounds.start = state.tiering.log_start(bounds.start);
    match (state.leader_epoch(), bounds.delete_before(before)) {
        (Ok(epoch), Ok(start)) => state.tiering.commit_start(&state.context, epoch, start, reply),
        // The sender may have timed out.
        (Err(error), _) | (_, Err(error)) => {
            let _ = reply.send(Err(error));
        }
    }
}

async fn delete_before(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    before: Offset,
) -> Result<Offset, ErrorCode> {
    state.leader_epoch()?;
    // With an empty policy nothing expires, and this is the only way to trim the log.
    let policy = &state.context.config.cleanup_policy;
    if policy.compact && !policy.delete && !state.context.is_mirrored() {
        return Err(ErrorCode::PolicyViolation);
    }

    let start = state.replica.bounds().delete_before(before)?;
    let deleted = serve_during_deletion(state, log.delete_before(start)).await;
    match deleted {
        Some(Ok(_)) => {
            state.log_start_changed(log);
            renew_snapshot(log, state);
            Ok(log.start())
        }
        Some(Err(cause)) => {
            state.log_failed(&cause);
            Err(ErrorCode::KafkaStorageError)
        }
        None => Err(ErrorCode::NotLeaderOrFollower),
    }
}

/// Handles other events during a deletion. If the topic becomes tiered meanwhile, its copier learns that only afterwards. It
/// would otherwise upload the records that are being deleted, and so resurrect them.
async fn serve_during_deletion<T>(
    state: &mut PartitionState,
    deletion: impl Future<Output = T>,
) -> Option<T> {
    state.tiering.is_hidden = !state.tiering.is_on();
    let deleted = serve_during(state, deletion).await;
    if std::mem::take(&mut state.tiering.is_hidden) && state.tiering.is_on() {
        norn_env::sometimes!("a topic becomes tiered during a deletion");
        state.publisher.invalidate();
    }
    deleted
}

/// Does the part of retention that needs no disk. Returns whether [`delete_expired`] has to follow.
pub(in crate::partition) fn check_retention(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    producer_ttl: Duration,
) -> bool {
    if let Err(cause) = log.check_write_backs()
        && !state.availability.is_offline()
    {
        state.log_failed(&cause);
    }
    if is_retention_paused(state) {
        return false;
    }

    expire_producers(log, state, producer_ttl);
    renew_snapshot(log, state);

    let limit = retention_limit(log, state);
    match log.check_retention(clock::wall_ms(), limit) {
        Ok(has_expired) => has_expired,
        Err(cause) => {
            state.log_failed(&cause);
            false
        }
    }
}

fn expire_producers(log: &mut PartitionLog, state: &mut PartitionState, producer_ttl: Duration) {
    let ttl_ms = i64::try_from(producer_ttl.as_millis()).unwrap_or(i64::MAX);
    let now = clock::wall_ms();
    let mut expired = state.producers.expire_below(state.expiry.active_from(), Millis(now), ttl_ms);
    if state.context.shared_status.early_expiry.is_on() {
        let early = state.producers.expire_early(state.replica.bounds().high_watermark, Millis(now));
        state.appender.expire_markers_early(Millis(now));
        state.context.shared_status.early_expiry.report(early);
        expired += early;
    }
    if expired > 0 {
        state.context.observe_derived(|| DerivedObservation::Expired(log.end()));
        norn_env::sometimes!("idle producers expired");
        state.publisher.invalidate();
        // A startup after a crash would replay the expired producers' batches, and restart their expiry timers. On a full disk,
        // the snapshot is skipped.
        if state.context.free_space.admits_clients() {
            log.make_snapshot_due();
        }
    }
    if state.replica.followed().is_some() && state.producers.has_seemingly_idle(Millis(now), ttl_ms) {
        state.expiry.ask(&state.context, &state.replica);
    }
    state.appender.expire_markers(Millis(now));
}

/// Deletes expired segments. The partition may have changed since [`check_retention`].
pub(in crate::partition) async fn delete_expired(log: &mut PartitionLog, state: &mut PartitionState) {
    if is_retention_paused(state) {
        return;
    }

    let now = clock::wall_ms();
    let limit = retention_limit(log, state);
    let deleted = serve_during_deletion(state, log.retain(now, limit)).await;
    match deleted {
        Some(Ok(deleted)) if deleted.segments > 0 => {
            let id = &state.context.id;
            let log_start = log.start();
            norn_env::sometimes!("retention deleted segments");
            info!(
                log = %id, segments = deleted.segments, bytes = deleted.bytes, %log_start,
                "retention deleted segments"
            );
            state.log_start_changed(log);
            renew_snapshot(log, state);
        }
        Some(Err(cause)) => state.log_failed(&cause),
        // The active segment may have rolled.
        Some(Ok(_)) => state.log_changed(log),
        None => {}
    }
}

/// Returns whether retention is paused. It also pauses while lost records are being restored, because a segment that lacks its
/// newest records seems older than it is.
fn is_retention_paused(state: &PartitionState) -> bool {
    state.availability.is_offline() || state.repairs.is_restoring()
}

/// Returns the offset from which all records must be kept. In a tiered partition, only the leader decides what expires, in
/// `norn_tier`.
fn retention_limit(log: &PartitionLog, state: &PartitionState) -> Offset {
    if state.tiering.is_on() { log.start() } else { state.replica.bounds().high_watermark }
}
