//! Truncates a follower's log to match its leader, and rolls the producer state back with it.

use std::collections::BTreeSet;

use norn_core::{metadata::FlushMode, producer::Rollback, replica::Event};
use norn_log::{LogError, PartitionLog};
use norn_protocol::types::Offset;
use tracing::{error, info, warn};

use super::tier::{complete_producers, earlier_producers, keep_producers, renew_snapshot};
use crate::partition::{actor::events::serve_during, producers::replay::replay, state::PartitionState};

/// Removes the records from `end` on, of which `lost` were committed.
pub(super) async fn truncate(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    end: Offset,
    high_watermark: Offset,
    lost: i64,
) -> Result<(), LogError> {
    if end < log.start() {
        // Records were deleted in the meantime, up to an offset that the leader does not have.
        restart(log, state, end, lost).await?;
        state.log_start_changed(log);
        return Ok(());
    }

    let from = log.end();
    let removes_all = end == log.start();
    let Some(reached) = serve_during(state, log.truncate_to(end)).await else { return Ok(()) };
    let reached = reached?;
    if reached < end && removes_all {
        norn_env::sometimes!("rare: truncation to a log start within a batch");
        // Records were deleted up to an offset within a batch, and the truncation has removed the whole batch. The log is
        // restarted only in this case, because a restart drops the producer state of the deleted records.
        return restart(log, state, end, lost).await;
    }
    if reached < end {
        // `end` was within a batch, where no epoch of a valid log ends. The next startup determines what the log contains.
        return Err(LogError::OutOfRange { offset: end, start: log.start(), end: reached });
    }
    log.record_high_watermark(high_watermark);
    truncated(log, state, from, end, lost).await
}

/// Removes all records; the next one gets the offset `start`.
pub(super) async fn restart(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    start: Offset,
    lost: i64,
) -> Result<(), LogError> {
    let from = log.end();
    let node = state.context.node;
    let partition = state.replica.partition();
    let is_elected = partition.is_some_and(|partition| partition.leader == Some(node));
    // A replica that may be elected next has the same history as the leader, and may not have time to ask for the producer
    // state.
    let is_prefix = !is_elected
        && partition.is_some_and(|partition| partition.is_electable(node))
        && (log.start()..=from).contains(&start);
    let knows_producers = is_prefix && state.producers.end() >= start;
    let earlier = if knows_producers { earlier_producers(state, start) } else { None };

    // The empty log of a restored topic has lost nothing.
    if is_elected && state.tiering.is_on() && from > Offset::ZERO {
        norn_env::sometimes!("log begins anew at the tier");
        warn!(
            log = %state.context.id,
            %from,
            %start,
            "the local log does not continue from the remote log, so it restarts at the remote log end \
             offset"
        );
    }

    let Some(restarted) = serve_during(state, log.restart(start)).await else { return Ok(()) };
    restarted?;
    log.record_high_watermark(start);
    state.producers = earlier.unwrap_or_default();
    complete_producers(log, state);
    truncated(log, state, from, start, lost).await?;
    if let Some(epoch) = state.replica.leads_in() {
        // The election was waiting for this restart.
        let Some(assigned) = serve_during(state, log.assign_epoch(epoch, start)).await else { return Ok(()) };
        assigned?;
        state.log_changed(log);
    }
    Ok(())
}

/// Updates the components with the log's new end offset after a truncation.
async fn truncated(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    from: Offset,
    end: Offset,
    lost: i64,
) -> Result<(), LogError> {
    let id = &state.context.id;
    match lost {
        0 => info!(log = %id, %from, %end, "truncated the log to match the leader"),
        _ if state.context.config.flush_mode == FlushMode::Async => warn!(
            log = %id, %from, %end, lost,
            "truncated acknowledged records, which were lost from the leader's page cache under \
             flush.mode=async"
        ),
        _ => error!(
            code = "committed-records-truncated",
            log = %id, %from, %end, lost,
            "truncated committed records, which were lost in an unclean election"
        ),
    }
    norn_env::sometimes!("follower truncated its log");
    if state.repairs.is_restoring() {
        norn_env::sometimes!("rare: log that has lost records is truncated");
    }

    let mut hidden = BTreeSet::new();
    state.expiry.raise(state.producers_active_from());
    state.expiry.truncated(end);
    let earlier = earlier_producers(state, end);
    if matches!(state.producers.truncate_to(end), Rollback::Rebuild) {
        norn_env::sometimes!("producers rebuilt after a truncation");
        let Some(replayed) = serve_during(state, replay(log)).await else {
            // The producer state is incomplete, so the shutdown must not store it.
            return Err(LogError::Offline { reason: "its disk did not respond during the shutdown".into() });
        };
        (state.producers, hidden) = replayed?;
        keep_producers(log, state, earlier);
    }
    renew_snapshot(log, state);
    state.log.truncated(end);
    state.appender.continue_at(log.end());
    state.log_changed(log);
    state.hide_producers(hidden);
    state.step(Event::Truncated);
    state.search_missing_now();
    Ok(())
}
