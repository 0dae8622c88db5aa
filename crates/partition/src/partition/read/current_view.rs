//! Builds the [`View`] of a partition from the state of its components.

use norn_core::record_rules::RecordRules;
use norn_log::FilePosition;
use norn_protocol::types::{LeaderEpoch, Offset};

use super::view::View;
use crate::partition::state::PartitionState;

/// The view that readers get if the partition publishes now.
pub(in crate::partition) fn current_view(state: &PartitionState) -> View {
    let high_watermark = state.replica.bounds().high_watermark;
    view_with_position(state, state.log.snapshot().position_of(high_watermark))
}

/// Like [`current_view`], but with a given position of the high watermark. It reads no file.
pub(in crate::partition) fn view_with_position(
    state: &PartitionState,
    high_watermark_at: FilePosition,
) -> View {
    let mut bounds = state.replica.bounds();
    let leads_in = state.replica.leads_in();
    let log = state.log.snapshot();
    let tier = if state.tiering.is_hidden { None } else { state.tiering.tier() };
    // The bounds move to the remote log end offset before the log has restarted there. Readers must not see the old log in the
    // meantime.
    let is_restarting = state.tiering.is_on() && log.view.start < bounds.start;

    // Readers must not see the padding in place of adopted records, so their log starts after it. The store has committed all
    // earlier offsets.
    let padding_end = tier.map_or(Offset::ZERO, |tier| tier.adopted_end.min(bounds.end).min(log.view.end));
    let mut readable = log.view.clone();
    readable.start = readable.start.max(padding_end);
    bounds.start = bounds.start.max(padding_end);
    bounds.high_watermark = bounds.high_watermark.max(padding_end);

    let transactions = state.producers.transactions();
    let before_repair =
        state.repairs.awaited().and_then(|corrupt| transactions.stable_before_repair(corrupt));
    let stable = transactions.last_stable(bounds.high_watermark);
    let log_start = state.tiering.log_start(bounds.start).min(bounds.high_watermark);
    let lowered = before_repair.unwrap_or(stable).min(stable);
    let last_stable = lowered.max(bounds.start).max(log_start);

    let is_abandoned = state.is_abandoned();
    let is_serving =
        leads_in.is_some() && !is_abandoned && !is_restarting && !state.leader_status.redirects();
    View {
        epoch: leads_in.unwrap_or(LeaderEpoch::NONE),
        epoch_start: state.replica.epoch_start().unwrap_or(bounds.start),
        unavailable: state.availability.error(is_serving),
        is_abandoned,
        reads: state.replication.reads().clone(),
        service: state.leader_status.service(),
        log_start,
        stored_start: log.view.start,
        tier,
        last_stable,
        is_stable_lowered: last_stable < stable,
        aborted: transactions.aborted().clone(),
        in_doubt: transactions.in_doubt().filter(|unread| unread.at >= bounds.start).collect(),
        oldest_open: transactions.oldest_open(),
        has_suspects: state.appender.suspects().is_any(&state.producers),
        lacks_producers: state.producers.unknown_below().is_some(),
        foreign: state.producers.foreign().clone(),
        producer_count: state.producers.len(),
        high_watermark: bounds.high_watermark,
        high_watermark_at,
        is_position_exact: log.knows_position_of(bounds.high_watermark),
        log_end: bounds.end,
        record_rules: RecordRules::of(&state.context.config),
        missing: state.repairs.missing(&state.context, &state.replica),
        is_restoring: state.repairs.is_restoring(),
        compaction: state.compaction.observed(),
        log: readable,
    }
}
