//! Applies to the log the changes that the components decided on during the last operation.

use norn_core::replica::Event;
use norn_log::{FlushMode, LogError, PartitionLog};

use super::{
    compact::{report_cleaned, roll, save_notes, unsaved_notes},
    follow::lack_of_space,
    repair::{finish_replay, repair, rewrite},
    tier::{complete_producers, discard, pad, renew_snapshot},
    truncate::{restart, truncate},
};
use crate::partition::{
    actor::{
        events::serve_during,
        log_state::{LogOrder, LogUpdates},
    },
    settings::replica_settings,
    state::PartitionState,
};

/// Must be called after each event. Applies the changes that need no wait, and submits written records to a group commit. If it returns
/// an order, the caller executes that and calls again.
pub(in crate::partition) fn update_log(
    log: &mut PartitionLog,
    state: &mut PartitionState,
) -> Option<LogOrder> {
    if let Some(partition) = state.leadership.take_deferred() {
        state.assign(partition);
    }

    if state.availability.is_offline() {
        // A truncation or a restart may have failed after it had removed records, to which the updates still refer.
        if state.log.updates().flushed > Some(log.end()) {
            norn_env::sometimes!("rare: failed truncation removed records that were just flushed");
        }
        state.log.truncated(log.end());
    }

    let LogUpdates { epoch, high_watermark, flushed, config } = state.log.take_updates();
    if let Some(config) = config {
        if config.retains_less_than(log.config()) {
            state.log.request_retention();
        }
        let is_async = config.flush == FlushMode::Async;
        log.set_config(*config);
        if is_async && log.has_tails() && !state.availability.is_offline() {
            norn_env::sometimes!("rare: log with a tail changes to flush.mode=async");
            state.log.order(LogOrder::WriteTails);
        } else {
            apply_flush_mode(state);
        }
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
        return None;
    }
    if let Some((epoch, start)) = epoch {
        if let Err(cause) = log.start_epoch(epoch, start) {
            state.log_failed(&cause);
            return None;
        }
        state.log_changed(log);
        state.show_derived(log);
    }
    if let Some(order) = next_order(log, state) {
        return Some(order);
    }

    complete_producers(log, state);
    if state.replica.needs_syncs() && state.log.submit_sync(log) {
        state.step(Event::FlushStarted);
    }
    None
}

fn apply_flush_mode(state: &mut PartitionState) {
    if state.replica.state().flush_mode != state.context.config.flush_mode {
        state.step(Event::Configured(replica_settings(&state.context.config, state.context.limits)));
    }
}

fn next_order(log: &PartitionLog, state: &mut PartitionState) -> Option<LogOrder> {
    if let Some(order) = state.log.next_order() {
        return Some(order);
    }
    if let Some(start) = state.tiering.next_local_start(&state.replica) {
        return Some(LogOrder::DeleteRecords { start });
    }
    report_cleaned(log, state);
    let save = unsaved_notes(log, state.replica.cleaned()).map(LogOrder::SaveNotes);
    // The report may have led to an order.
    save.or_else(|| state.log.next_order())
}

/// Executes this order, and then those that wait. A deferred assignment must not come between them.
pub(in crate::partition) async fn execute_orders(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    first: LogOrder,
) {
    let mut next = Some(first);
    while let Some(order) = next {
        let changes_producers = !matches!(
            order,
            LogOrder::DeleteRecords { .. } | LogOrder::Roll | LogOrder::SaveNotes(_) | LogOrder::WriteTails
        );
        match Box::pin(execute(log, state, order)).await {
            Ok(()) if changes_producers => state.show_derived(log),
            Ok(()) => {}
            Err(cause) => state.log_failed(&cause),
        }
        if state.availability.is_offline() {
            return;
        }
        next = state.log.next_order();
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
        LogOrder::Pad { end, epoch } => pad(log, state, end, epoch).await,
        LogOrder::Repair(found) => repair(log, state, *found).await,
        LogOrder::Rewrite(found) => rewrite(log, state, *found).await,
        LogOrder::Replay => finish_replay(log, state).await,
        LogOrder::Roll => roll(log, state).await,
        LogOrder::SaveNotes(notes) => save_notes(log, state, notes).await,
        LogOrder::WriteTails => {
            let Some(written) = serve_during(state, log.write_tails()).await else { return Ok(()) };
            written.map(|()| apply_flush_mode(state))
        }
        LogOrder::RefuseAppend => Err(lack_of_space(state)),
        LogOrder::DeleteRecords { start } if state.tiering.is_on() => discard(log, state, start).await,
        LogOrder::DeleteRecords { start } => {
            let Some(deleted) = serve_during(state, log.delete_before(start)).await else { return Ok(()) };
            deleted?;
            state.log_start_changed(log);
            renew_snapshot(log, state);
            state.search_missing_now();
            Ok(())
        }
    }
}
