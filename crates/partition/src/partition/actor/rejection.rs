//! Rejects the requests that wait for an occupied log, once this replica can no longer serve them as the leader.
//!
//! The partition takes its next message only when the log is free, which is never if the disk hangs. A request that stayed in the
//! queue would get no response until its own timeout, and would delay all later responses on its connection. Its sender would
//! not look for the new leader meanwhile.

use std::task::Context;

use norn_protocol::ErrorCode;

use crate::partition::{mailbox::message::Message, state::PartitionState, write::pending_acks::reject};

/// Must be called before each wait while an operation occupies the log. If this replica rejects requests, the next one wakes the
/// caller.
pub(super) fn reject_waiting(state: &mut PartitionState, cx: &Context<'_>) {
    let Some(error) = leader_error(state) else { return };
    // The order of rejections matters to idempotent producers, and unverified batches are older than queued ones.
    state.reject_unverified(error);

    let is_log_unusable = state.availability.is_stalled() || state.availability.is_offline();
    let is_rejected = |message: &Message| match message {
        // Followers serve these messages too.
        Message::Append(_) | Message::Cleaner(_) => false,
        Message::DescribeProducers { .. } => is_log_unusable,
        _ => true,
    };
    for message in state.queue.take_requests(cx, is_rejected) {
        reject_message(state, message, error);
    }
}

/// The error for requests to the leader, or `None` if this replica may serve them once the log is free.
fn leader_error(state: &PartitionState) -> Option<ErrorCode> {
    // A leader epoch starts only after the operation. Clients may know of the election already, and their requests wait for it.
    let leader = state.replica.partition().and_then(|partition| partition.leader);
    let is_elected = leader == Some(state.context.node) || state.leadership.has_deferred();
    let will_serve = is_elected && !state.is_abandoned() && !state.leader_status.redirects();
    state.availability.error(will_serve)
}

/// Sends the error to the message's sender, which may have timed out.
fn reject_message(state: &mut PartitionState, message: Message, error: ErrorCode) {
    match message {
        Message::Produce(request) => state.appender.reject(&state.producers, *request, error),
        Message::Mirrored(request) => reject(request.reply, error),
        Message::DeleteRecords { reply, .. } | Message::SourceStart { reply, .. } => {
            let _ = reply.send(Err(error));
        }
        Message::DescribeProducers { reply, .. } => {
            let _ = reply.send(Err(error));
        }
        // The closed reply channel means NOT_LEADER_OR_FOLLOWER.
        Message::Leader(_) => {}
        Message::Append(_) | Message::Cleaner(_) => unreachable!("this message stays in the queue"),
    }
}
