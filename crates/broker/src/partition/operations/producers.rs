//! Answers what other tasks ask a leader about its producers.

use crate::partition::{
    message::{LeaderQuestion, LeaderRequest},
    state::PartitionState,
};

/// Answers a question for the leader. The reply channel closes unless this replica leads in the request's epoch.
pub(in crate::partition) fn serve_leader_request(state: &mut PartitionState, request: LeaderRequest) {
    if state.leader_epoch() != Ok(request.epoch) {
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
        LeaderQuestion::ActiveFrom { reply } => {
            let _ = reply.send(state.producers_active_from());
        }
    }
}
