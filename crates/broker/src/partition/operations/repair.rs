//! Writes valid records of another replica in place of corrupt ones.

use norn_core::Millis;
use norn_env::clock;
use norn_log::{LogError, PartitionLog};
use tracing::info;

use crate::partition::{events::serve_during, repair_search::Repair, state::PartitionState};

pub(super) async fn repair(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    repair: Repair,
) -> Result<(), LogError> {
    let Repair { offset, replacement, source, _permit } = repair;
    let (next, headers) = (replacement.next_offset(), replacement.headers());
    let Some(repaired) = serve_during(state, log.repair(replacement)).await else { return Ok(()) };
    state.repairs.stop();
    if repaired? {
        norn_env::sometimes!("corrupt records replaced by those of another replica");
        info!(log = %state.context.id, %next, %source, "replaced corrupt records by those of another replica");
        for header in headers.iter().filter(|header| state.repairs.is_hidden(header.base_offset)) {
            state.producers.restore(header, Millis(clock::wall_ms()));
        }
        state.log_changed(log);
        // The replacement may be for a part of them.
        state.repairs.search_again(next);
    } else {
        // The log has changed since the search.
        state.repairs.search_again(offset);
    }
    state.search_replicas();
    Ok(())
}
