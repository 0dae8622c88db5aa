//! Answers other tasks' questions about a leader's producers.

use norn_log::PartitionLog;
use norn_node::observation::DerivedObservation;

use super::tier::inherit_producers;
use crate::partition::{
    mailbox::message::{LeaderQuestion, LeaderRequest},
    state::PartitionState,
};

/// Answers a question for the leader. The reply channel closes unless this replica leads in the request's epoch.
pub(in crate::partition) fn serve_leader_request(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    request: LeaderRequest,
) {
    let epoch = match &request.question {
        // The states are also needed while a tiered partition rejects records.
        LeaderQuestion::ProducersBefore { .. } | LeaderQuestion::Inherit { .. } => state.replica.leads_in(),
        _ => state.leader_epoch().ok(),
    };
    if epoch != Some(request.epoch) || state.availability.is_offline() {
        return;
    }
    // The sender may have timed out.
    match request.question {
        LeaderQuestion::Suspects { overdue_below, reply } => {
            // The marker of any transaction may be among the batches that await their repair.
            if !state.repairs.blocks_producers() {
                let _ = reply.send(state.appender.suspects().list(&state.producers, overdue_below));
            }
        }
        LeaderQuestion::Clear { suspect, reply } => {
            state.appender.clear_suspect(&suspect);
            state.publisher.invalidate();
            state.publish();
            let _ = reply.send(());
        }
        LeaderQuestion::ProducersBefore { start, reply } => {
            let mut producers = state.producers.before(start);
            if state.repairs.hidden_from().is_some_and(|hidden| hidden < start) {
                producers.accept_gaps();
            }
            let _ = reply.send(producers);
        }
        LeaderQuestion::Inherit { earlier, is_complete, reply } => {
            if let Some(below) = state.producers.unknown_below() {
                if !is_complete {
                    state.context.observe_derived(|| DerivedObservation::Incomplete(below));
                }
                inherit_producers(log, state, &earlier);
                state.publish();
            }
            let _ = reply.send(());
        }
        LeaderQuestion::ActiveFrom { reply } => {
            let _ = reply.send(state.producers_active_from());
        }
    }
}
