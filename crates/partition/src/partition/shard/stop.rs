//! Stops a partition because the broker shuts down, its topic is deleted, its replica is moved away, or its disk is full.
//! Waiting requests get NOT_LEADER_OR_FOLLOWER.

use norn_core::replica::Event;
use norn_env::{
    clock::{self, Duration},
    task,
};

use crate::data_dirs::ReportedIssue;
use crate::partition::{
    actor::Actor,
    disk::availability::STOP_TIMEOUT,
    mailbox::control::StopReason,
    operations::orders::{execute_orders, update_log},
};

/// After waiting this long for other partitions to close, a partition that has written little skips its producer snapshot. That
/// saves two fsyncs.
const HURRY_AFTER: Duration = Duration::from_secs(3);

/// How a partition ended.
#[derive(Debug)]
pub(in crate::partition) enum PartitionExit {
    /// The partition was closed for a shutdown.
    Closed(Result<(), CloseError>),
    /// The log's files can be deleted.
    Deleted,
    /// The log can be opened again once the disk has space.
    DiskFull(Option<Box<ReportedIssue>>),
}

/// The reason why the next startup has to recover a log.
#[derive(Debug, thiserror::Error)]
pub(in crate::partition) enum CloseError {
    /// The log went offline before the shutdown. Its error was logged then.
    #[error("offline because a write or an fsync failed")]
    Offline,
    #[error("{0}")]
    Failed(String),
}

pub(in crate::partition) async fn stop(mut actor: Box<Actor>, reason: StopReason) -> PartitionExit {
    actor.state.queue.close();
    let deadline = actor.state.availability.begin_stop(reason);
    // The new view ends the waits of fetchers and of the partition's coordinator.
    actor.state.publisher.invalidate();
    actor.state.publish();

    let began = clock::now();
    let _permit = match reason {
        StopReason::Deleted => {
            actor.state.publisher.release_segments();
            if let Some(log) = &mut actor.log {
                let _may_hang = clock::timeout_at(deadline, log.stop_removals()).await;
            }
            return PartitionExit::Deleted;
        }
        StopReason::DiskFull => {
            if let Some(log) = &mut actor.log {
                let _is_offline_anyway = clock::timeout_at(deadline, log.finish_removals()).await;
            }
            return PartitionExit::DiskFull(actor.state.availability.failure_issue.take());
        }
        StopReason::Shutdown => actor.dir.logs.permit_close().await,
    };
    let waited = clock::now() - began;
    let is_late = waited > HURRY_AFTER;
    let closed = Box::pin(clock::timeout_at(deadline + waited, close(&mut actor, is_late))).await;
    PartitionExit::Closed(closed.unwrap_or_else(|_| Err(unresponsive())))
}

fn unresponsive() -> CloseError {
    CloseError::Failed(format!("its disk did not respond within {STOP_TIMEOUT:?}"))
}

/// Makes the log and the producer state durable, so that the next startup need not recover this log.
async fn close(actor: &mut Actor, is_late: bool) -> Result<(), CloseError> {
    let Actor { log, state, dir, .. } = actor;
    if state.availability.is_offline() {
        return Err(CloseError::Offline);
    }
    // A write that hung was dropped with the log.
    let mut log = log.take().ok_or_else(unresponsive)?;
    if state.availability.is_stop_overdue() && state.replica.is_writing() {
        // A truncation was dropped or never began, so the log may have records that the replica has already removed.
        return Err(unresponsive());
    }
    let failed = |cause: &dyn std::fmt::Display| CloseError::Failed(cause.to_string());
    while state.log.sync_count() > 0 {
        let synced = std::future::poll_fn(|cx| state.log.poll_synced(cx)).await;
        state.sync_ended(synced);
    }
    if state.availability.is_offline() {
        return Err(failed(&"its last fsync failed"));
    }

    let last = state.log.submit_all(&mut log);
    state.step(Event::FlushStarted);
    match task::wait(|| "the last group commit of the log".into(), last).await {
        Ok(end) => state.step(Event::Flushed { end }),
        Err(cause) => return Err(failed(&cause)),
    }
    while let Some(order) = update_log(&mut log, state) {
        execute_orders(&mut log, state, order).await;
    }
    state.show_derived(&log);

    let is_skipped = is_late && log.has_short_tail();
    if !is_skipped && !log.is_snapshot_current() && !state.repairs.blocks_producers() {
        log.store_producer_snapshot(state.producer_snapshot()).await.map_err(|cause| failed(&cause))?;
    }
    dir.logs.close_log(*log).await.map(|_| ()).map_err(|cause| failed(&cause))
}
