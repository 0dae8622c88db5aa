//! Replaces corrupt records with valid ones from another replica.

use norn_core::{Millis, replica::Event};
use norn_env::clock;
use norn_log::{CleaningStep, LogError, PartitionLog};
use norn_protocol::types::Offset;
use tracing::{info, warn};

use super::{
    compact::{apply, make_sparse},
    tier::{earlier_producers, keep_producers},
};
use crate::partition::{
    actor::events::serve_during,
    producers::replay::replay,
    repair::search::{Repair, Rewrite},
    state::PartitionState,
};

pub(super) async fn repair(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    repair: Repair,
) -> Result<(), LogError> {
    let Repair { offset, replacement, rest, source, _permit } = repair;
    let next = replacement.next_offset();
    let headers = replacement.headers();
    let is_hidden = state.repairs.is_hidden(next.plus(-1));
    let needs_replay = state.producers.transactions().needs_replay(&headers, is_hidden);
    if needs_replay && let Some(first) = headers.first() {
        prepare_replay(log, state, first.base_offset).await?;
    }

    let Some(repaired) = serve_during(state, log.repair(replacement)).await else { return Ok(()) };
    if repaired? {
        norn_env::sometimes!("corrupt records replaced by those of another replica");
        info!(log = %state.context.id, %next, %source, "replaced corrupt records with a copy from another replica");
        state.repairs.replaced(next, rest);
        state.compaction.count_repair();
        for header in
            headers.iter().filter(|header| !needs_replay && state.repairs.is_hidden(header.base_offset))
        {
            state.producers.restore(header, Millis(clock::wall_ms()));
        }
        state.log_changed(log);
    } else {
        // The log has changed since the search.
        state.repairs.search_again(offset);
    }
    state.repairs.stop();
    state.search_replicas();
    Ok(())
}

/// Must be called before repairing batches from `first` onward that the transaction state does not include. Until the replay,
/// consumers would otherwise treat aborted batches among them as committed, and so would a startup from a later snapshot.
async fn prepare_replay(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    first: Offset,
) -> Result<(), LogError> {
    state.producers.expect_transactions(first);
    state.repairs.hide(&state.context, &state.replica, first);
    if !state.repairs.need_replay(first) {
        return Ok(());
    }
    state.publisher.invalidate();
    state.publish();
    serve_during(state, log.discard_snapshots_after(first)).await.unwrap_or(Ok(()))
}

/// Rebuilds the producer state after repairs of batches that it did not include, and resumes the searches.
pub(super) async fn finish_replay(
    log: &mut PartitionLog,
    state: &mut PartitionState,
) -> Result<(), LogError> {
    let Some(replayed) = serve_during(state, replay(log)).await else { return Ok(()) };
    let (producers, hidden) = match replayed {
        // A failed read has changed nothing. Going offline would lose the `acks=1` records that the followers still lack.
        Err(cause) if state.replica.leads_in().is_some() => {
            warn!(log = %state.context.id, "the producer state cannot be rebuilt yet; check the disk: {cause}");
            state.repairs.pause();
            state.step(Event::ReadFailed);
            return Ok(());
        }
        replayed => replayed?,
    };
    state.expiry.raise(state.producers_active_from());
    let earlier = earlier_producers(state, log.end());
    state.producers = producers;
    keep_producers(log, state, earlier);
    state.log_changed(log);
    state.repairs.replayed();
    state.hide_producers(hidden);
    state.search_replicas();
    Ok(())
}

/// Replaces a segment with a new generation that has the records of another replica. Either replica may be compacted.
pub(super) async fn rewrite(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    rewrite: Rewrite,
) -> Result<(), LogError> {
    let Rewrite { offset, first, view, step, sparse_end, is_dirty, source } = rewrite;
    let mut is_ready = make_sparse(log, state, &view, sparse_end).await?;
    if is_ready && is_dirty && first < log.cleaning().cleaned {
        let lowered = CleaningStep::finish(&view, first, log.cleaning().first_removable);
        is_ready = apply(log, state, lowered).await?.is_some_and(|applied| applied.is_done());
    }
    if is_ready {
        // The source's batches may differ from those that the producer state was built from.
        prepare_replay(log, state, first).await?;
        if apply(log, state, step).await?.is_some_and(|applied| applied.is_done()) {
            info!(
                log = %state.context.id,
                %offset,
                %source,
                "replaced corrupt records with a copy from another replica"
            );
            state.compaction.count_repair();
        }
    } else {
        norn_env::sometimes!("rare: repair discards its rewritten segment");
        serve_during(state, step.discard()).await;
    }
    state.repairs.stop();

    // The new search either ends the repair or finds the remainder of the range. A remainder is possible if the log has changed
    // or the disk is full.
    state.repairs.search_again(offset);
    state.search_replicas();
    Ok(())
}
