//! Waits for the events of a partition that do not need its log, and routes each to the components that it concerns.

use std::{
    future::poll_fn,
    pin::pin,
    task::{Context, Poll},
};

use futures::future::OptionFuture;
use norn_core::{metadata::FlushMode, replica::Event};
use norn_env::{
    clock::{self, Instant},
    select, stall,
};
use norn_protocol::ErrorCode;
use tracing::trace;

use super::{
    missed_wakeups::{note_unpublished, report_silent_followers},
    rejection::reject_waiting,
};
use crate::partition::{
    mailbox::control::{Announcement, ControlMessages, StopReason},
    settings::{log_config, replica_settings},
    state::PartitionState,
    write::pending_acks::report_pending_acks,
};

/// Waits for an operation on the log, and handles other events meanwhile. Returns `None` if the operation exceeds the
/// deadline of a stopping partition: the operation is dropped then, which takes the log offline.
pub(in crate::partition) async fn serve_during<T>(
    state: &mut PartitionState,
    operation: impl Future<Output = T>,
) -> Option<T> {
    let mut operation = pin!(operation);
    state.operation_began();
    let result = loop {
        select! {
            result = &mut operation => break Some(result),
            () = serve_next(state) => state.publish(),
        }
        if state.availability.is_stop_overdue() {
            break None;
        }
    };
    state.operation_ended();
    result
}

/// Waits for one event that does not need the log, and handles it. Cancel-safe.
pub(in crate::partition) async fn serve_next(state: &mut PartitionState) {
    let deadline = before_wait(state);
    // A partition rarely runs an offloaded operation while acks are pending, so their description can be built in advance.
    let report = (state.replica.waiting() > 0).then(|| report_pending_acks(&state.replica));
    select! {
        () = poll_fn(|cx| poll_event(state, cx)) => {}
        _ = clock::idle_until(deadline.unwrap_or_else(clock::now)), if deadline.is_some() => tick(state),
        // This arm exists only for the wait-for report. The other arms deliver the events that pending acks wait for.
        Some(()) = OptionFuture::from(report) => {}
    }
}

/// Must be called when the partition has no further event. Returns the time of its next [`tick`].
pub(in crate::partition) fn before_wait(state: &mut PartitionState) -> Option<Instant> {
    show_pending(state);
    stall::inspect(|| note_unpublished(state));
    let deadline = next_deadline(state);
    state.watched_task.due_at(deadline);
    deadline
}

/// Handles one event that needs neither the log nor a timer, if one is ready.
pub(in crate::partition) fn poll_event(state: &mut PartitionState, cx: &mut Context<'_>) -> Poll<()> {
    if let Poll::Ready(messages) = state.control.poll_receive(cx) {
        handle_control(state, messages);
        return Poll::Ready(());
    }
    if let Poll::Ready(synced) = state.log.poll_synced(cx) {
        state.sync_ended(synced);
        return Poll::Ready(());
    }
    if state.availability.is_busy() {
        reject_waiting(state, cx);
    }
    pin!(next_response(state)).poll(cx)
}

/// Waits for the response to one of the partition's calls, and handles it. The components own the futures of their calls, so this one
/// may be dropped after each poll.
async fn next_response(state: &mut PartitionState) {
    select! {
        response = state.replication.next_response(&state.context), if state.replication.request_count() > 0 => state.step(response),
        response = state.leadership.resigned(&state.context), if state.leadership.is_resigning() => {
            state.publisher.invalidate_if(state.availability.is_stalled());
            state.step(response);
        }
        () = state.verifications.answered(), if state.verifications.is_asking() => {}
        () = state.expiry.answered(), if state.expiry.is_asking() => {}
        () = state.producer_query.answered(), if state.producer_query.is_asking() => {}
        () = state.compaction.left(), if state.compaction.is_leaving() => {}
        committed = state.tiering.start_committed(), if state.tiering.commit_count() > 0 => {
            if let Some((start, reply)) = committed {
                state.publisher.invalidate();
                let slot = state.acks.await_deletion(reply);
                state.await_log_start(start, slot);
            }
        }
        end = state.repairs.search_ended(), if state.repairs.is_searching() => state.search_ended(end),
        else => std::future::pending().await,
    }
}

/// Reports the partition's unfinished work to the simulator.
fn show_pending(state: &PartitionState) {
    state.pending_work.show(|| {
        let resignations =
            usize::from(state.leadership.is_resigning()) + usize::from(state.compaction.is_leaving());
        [
            ("unanswered requests", state.acks.count() + state.tiering.commit_count()),
            ("unverified batches", state.verifications.count()),
            ("pending acks", state.replica.waiting()),
            ("operations on the log", usize::from(state.availability.is_busy()) + state.log.order_count()),
            ("records kept for followers", usize::from(state.replication.has_tail())),
            ("syncs", state.log.sync_count()),
            ("deferred assignments", usize::from(state.leadership.has_deferred())),
            ("requests to the controller", state.replication.request_count() + resignations),
            ("searches for corrupt records", usize::from(state.repairs.is_searching())),
            ("followers that are not up to date", state.replica.busy_followers()),
        ]
    });
}

pub(in crate::partition) fn next_deadline(state: &PartitionState) -> Option<Instant> {
    let deadlines = [
        state.acks.next_deadline(),
        state.replica.next_deadline(),
        state.stall_deadline(),
        state.availability.stop_deadline(),
        state.leader_status.deadline(),
        state.replication.deadline(),
    ];
    deadlines.into_iter().flatten().min()
}

pub(in crate::partition) fn tick(state: &mut PartitionState) {
    let now = clock::now();
    // The delays are passed on before the tick, so that the leader does not resend messages that are merely late.
    for (node, delay) in state.replication.delays(&state.context, now) {
        state.step(Event::LinkDelayed { node, delay });
    }
    stall::inspect(|| report_silent_followers(state, now));
    state.step(Event::Tick);
    state.resign_if_replication_stalled();
    state.acks.reject_writing(ErrorCode::RequestTimedOut, |request| request.deadline <= now);
    state.check_stall_began(now);
}

fn handle_control(state: &mut PartitionState, messages: ControlMessages) {
    let ControlMessages { assignment, config, announcement, stop, corrupt, connections, received, .. } =
        messages;
    // Settings come first: a smaller ISR may be too small for a new `min.insync.replicas`.
    if let Some(config) = config {
        state.context.config = config;
        state.log.configure(log_config(&state.context.config));
        state.publisher.invalidate();
        let mut settings = replica_settings(&state.context.config, state.context.limits);
        // Under `async` all appends count as flushed, so `update_log` first writes those that were deferred.
        if state.replica.state().flush_mode == FlushMode::Sync {
            settings.flush_mode = FlushMode::Sync;
        }
        state.step(Event::Configured(settings));
    }
    if messages.has_dir_changed {
        state.follow_dir();
    }
    if messages.has_read_failed {
        state.step(Event::ReadFailed);
    }
    if messages.has_hanging_read {
        state.step(Event::ReadHangs);
    }
    if let Some(follower) = messages.blocked_follower {
        state.step(Event::ReplicationStalled { follower });
    }
    if let Some(partition) = assignment {
        state.tiering.follow(messages.tier.map(|tier| *tier));
        state.assign(partition);
    }
    if let Some((epoch, start)) = messages.local_start {
        state.tiering.want_local_start(epoch, start);
    }
    if !corrupt.is_empty() {
        state.add_corrupt(corrupt);
    }
    for (node, broker_epoch) in connections {
        state.step(match broker_epoch {
            Some(broker_epoch) => Event::Connected { node, broker_epoch },
            None => Event::Disconnected { node },
        });
    }
    for (from, message) in received {
        trace!(log = %state.context.id, %from, ?message, "received a message from another replica");
        state.step(Event::Received { from, message });
    }
    if let Some(Announcement { epoch, incarnation, reply }) = announcement {
        // The coordinator may have ended.
        let _ = reply.send(if state.availability.is_offline() {
            Err(ErrorCode::KafkaStorageError)
        } else {
            state.appender.announce(&state.context, &state.replica, epoch, incarnation)
        });
    }
    if let Some(offset) = messages.wanted_cleaned {
        state.compaction.want(offset);
    }
    if messages.leader_status.has_link_changed {
        state.replication.link_changed();
    }
    for drain in state.leader_status.receive(messages.leader_status) {
        state.step(Event::HandOver(drain.handover));
        state.leader_status.add_drain(drain);
    }
    state.publisher.count_replication(&state.replica);
    if let Some(reason) = stop {
        state.availability.order_stop(reason);
        if reason == StopReason::Deleted {
            norn_env::sometimes!("partition stops for its topic's deletion");
            state.acks.clear();
        }
    }
}
