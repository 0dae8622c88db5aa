//! Brings the log up to date with what the components have decided during the last operation.

use norn_core::replica::Event;
use norn_log::{LogError, PartitionLog};

use super::{
    compact::{report_cleaned, roll, save_if_due},
    repair::{finish_replay, repair, rewrite},
    tier::{complete_producers, discard},
    truncate::{restart, truncate},
};
use crate::partition::{
    events::serve_during,
    log_state::{LogOrder, LogUpdates},
    state::PartitionState,
};

/// Must be called after each operation. Applies the changes that arose meanwhile, and submits written records to a group commit.
pub(in crate::partition) async fn update_log(log: &mut PartitionLog, state: &mut PartitionState) {
    if let Some(partition) = state.leadership.take_deferred() {
        state.assign(partition);
    }

    let LogUpdates { epoch, high_watermark, flushed, config } = state.log.take_updates();
    if let Some(config) = config {
        log.set_config(config);
    }
    if let Some(end) = flushed {
        log.synced(end);
    }
    if let Some(to) = high_watermark {
        log.record_high_watermark(to);
    }
    if state.availability.is_offline() {
        log.discard_unsynced();
        state.producer_query.cancel();
        return;
    }
    if let Some((epoch, start)) = epoch {
        match log.assign_epoch(epoch, start).await {
            Ok(()) => state.log_changed(log),
            Err(cause) => return state.log_failed(&cause),
        }
        state.show_derived(log);
    }
    execute_orders(log, state).await;
    if !state.availability.is_offline() {
        report_cleaned(log, state);
        if let Err(cause) = save_if_due(log, state).await {
            return state.log_failed(&cause);
        }
        // The replica may have given orders meanwhile.
        execute_orders(log, state).await;
    }
    complete_producers(log, state);
    if state.replica.needs_syncs() && state.log.submit_sync(log) {
        state.availability.sync_began();
        state.step(Event::FlushStarted);
    }
}

/// Executes the orders of the replica core. They may lead to further ones.
pub(in crate::partition) async fn execute_orders(log: &mut PartitionLog, state: &mut PartitionState) {
    while !state.availability.is_offline() {
        let local_start = |start| LogOrder::DeleteRecords { start };
        let order = state
            .log
            .next_order()
            .or_else(|| state.tiering.next_local_start(&state.replica).map(local_start));
        let Some(order) = order else { return };
        let changes_producers = !matches!(order, LogOrder::DeleteRecords { .. } | LogOrder::Roll);
        match Box::pin(execute(log, state, order)).await {
            Ok(()) if changes_producers => state.show_derived(log),
            Ok(()) => {}
            Err(cause) => state.log_failed(&cause),
        }
    }
}

async fn execute(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    order: LogOrder,
) -> Result<(), LogError> {
    match order {
        LogOrder::Truncate { end, high_watermark, lost } => {
            truncate(log, state, end, high_watermark, lost).await
        }
        LogOrder::Restart { start, lost } => restart(log, state, start, lost).await,
        LogOrder::Repair(found) => repair(log, state, *found).await,
        LogOrder::Rewrite(found) => rewrite(log, state, *found).await,
        LogOrder::Replay => finish_replay(log, state).await,
        LogOrder::Roll => roll(log, state).await,
        LogOrder::DeleteRecords { start } if state.tiering.is_on() => discard(log, state, start).await,
        LogOrder::DeleteRecords { start } => {
            let Some(deleted) = serve_during(state, log.delete_before(start)).await else { return Ok(()) };
            deleted?;
            state.log_start_changed(log);
            state.search_missing_now();
            Ok(())
        }
    }
}
