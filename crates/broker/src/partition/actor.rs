//! The task of one partition.
//!
//! - It owns the partition's log and its [`PartitionState`].
//! - The manager and this broker's coordinators send to it through the control mailbox, which cannot fill up. Request handlers
//!   and coordinators send data through a bounded queue.
//! - It sends to the controller, and to no other partition.
//! - One operation uses the log at a time. Control messages, syncs and deadlines are handled meanwhile, so a disk that hangs
//!   delays only writes.
//! - It ends when the broker shuts down, its topic is deleted, its replica is moved away, or the disk is full. Waiting requests then get
//!   NOT_LEADER_OR_FOLLOWER.

use std::{collections::BTreeSet, sync::Arc};

use norn_core::{metadata, replica::Event, Millis};
use norn_env::{
    clock::{self, Duration},
    select, task,
};
use norn_log::{dir::LogDir, PartitionLog};
use norn_protocol::{types::Offset, ErrorCode};
use tokio::sync::{mpsc, watch};
use tracing::info;

use super::{
    control_mailbox::StopReason,
    message::{Message, Produce},
    settings::log_config,
    state::{LogUpdates, PartitionState, StateSetup, STOP_TIMEOUT},
};

/// The Produce requests in one write. Bounds how long the first of them waits for the last.
const REQUESTS_PER_WRITE: usize = 256;

/// This log's group commits in progress. While one runs, the next one collects writes; a third would only make them smaller.
const SYNCS_MAX: usize = 2;

/// How long the other replicas may take to delete records. Their sender has a deadline of its own.
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

/// What a partition's task is started with.
pub(super) struct ActorSetup {
    pub log: PartitionLog,
    pub dir: LogDir,
    pub queue: mpsc::Receiver<Message>,
    /// Changes whenever retention is due. The value is the time after which the state of an idle producer expires.
    pub retention: watch::Receiver<Duration>,
    pub assignment: Arc<metadata::Partition>,
    /// Offsets of corrupt records that were found when the log was opened.
    pub corrupt: BTreeSet<Offset>,
    /// Those that the producers' states lack.
    pub hidden: BTreeSet<Offset>,
    /// Whether the log has lost records that other replicas may have.
    pub is_incomplete: bool,
    pub state: StateSetup,
}

/// How a partition's task ended.
#[derive(Debug)]
pub(super) enum PartitionExit {
    /// Because of a shutdown, or because the partition's handle was dropped.
    Closed(Result<(), CloseError>),
    /// The log's files can be deleted.
    Deleted,
    /// The log can be opened again once the disk has space.
    DiskFull,
}

/// Why the next start has to recover a log.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseError {
    /// The log went offline before the shutdown. Its error was logged then.
    #[error("offline since a write or a sync failed")]
    Offline,
    #[error("{0}")]
    Failed(String),
}

pub(super) struct Actor {
    pub log: PartitionLog,
    dir: LogDir,
    queue: mpsc::Receiver<Message>,
    retention: watch::Receiver<Duration>,
    /// The log end offset at the last submitted sync.
    pub(super) sync_submitted: Offset,
    pub state: PartitionState,
}

/// Runs until the partition stops.
pub(super) async fn run(setup: ActorSetup) -> PartitionExit {
    let mut actor = Actor::new(setup);
    loop {
        if let Some(reason) = actor.handle_next().await {
            return Box::pin(actor.stop(reason)).await;
        }
    }
}

impl Actor {
    /// A partition that has its first assignment.
    pub(super) fn new(setup: ActorSetup) -> Self {
        let ActorSetup { log, dir, queue, retention, assignment, corrupt, hidden, is_incomplete, state } =
            setup;
        let mut state = PartitionState::new(state, &log);
        if is_incomplete {
            state.begin_restoring();
        }
        state.assign(assignment);
        state.add_corrupt(corrupt);
        state.hide_producers(hidden);
        // Opening the log has made all recovered records durable.
        let sync_submitted = log.flushed_offset();
        Actor { log, dir, queue, retention, sync_submitted, state }
    }

    /// Waits for one event, and handles it. Returns the reason if the task has to stop.
    ///
    /// Operations on the log are boxed: an idle partition does not keep the memory that they need.
    async fn handle_next(&mut self) -> Option<StopReason> {
        self.update_log().await;
        if self.state.repairs.is_restoring() {
            self.state.search_replicas();
        }
        self.state.publish();
        if let Some(reason) = self.state.stop_reason() {
            return Some(reason);
        }
        // It arrived while the log was truncated or repaired. Nothing else may happen for minutes.
        if self.state.deferred_assignment.is_some() {
            return None;
        }
        // Retention and snapshots come before the queue, which may never be empty.
        if self.retention.has_changed().unwrap_or(false) {
            let producer_ttl = *self.retention.borrow_and_update();
            Box::pin(self.enforce_retention(producer_ttl)).await;
            return None;
        }
        if self.log.snapshot_due() && !self.state.is_offline && !self.state.repairs.blocks_producers {
            Box::pin(self.store_producer_snapshot()).await;
            return None;
        }
        let message = select! {
            () = self.state.serve_next() => return None,
            message = task::idle(|| "a message to the partition".into(), self.queue.recv()) => message,
            // Fails if the manager has ended, which also closes the queue.
            Ok(()) = self.retention.changed() => {
                self.retention.mark_changed();
                return None;
            }
        };
        match message {
            Some(Message::Produce(first)) => {
                let next = Box::pin(self.produce(first)).await?;
                // Submits the written records to a sync before the next operation on the log.
                self.update_log().await;
                Box::pin(self.handle(next)).await;
            }
            Some(other) => Box::pin(self.handle(other)).await,
            None => return Some(StopReason::Shutdown),
        }
        None
    }

    /// Applies the changes that arose during the last operation to the log. Submits written records to a group commit.
    async fn update_log(&mut self) {
        self.state.apply_deferred_assignment();
        let LogUpdates { epoch, high_watermark, flushed, config, orders } =
            std::mem::take(&mut self.state.log_updates);
        self.state.log_updates.orders = orders;
        if config {
            self.log.set_config(log_config(&self.state.config));
        }
        if let Some(end) = flushed {
            self.log.synced(end);
        }
        if let Some(to) = high_watermark {
            self.log.record_high_watermark(to);
        }
        if self.state.is_offline {
            self.log.discard_unsynced();
            return;
        }
        if let Some((epoch, start)) = epoch {
            match self.log.assign_epoch(epoch, start).await {
                Ok(()) => self.state.log_changed(&self.log),
                Err(cause) => return self.state.log_failed(&cause),
            }
        }
        self.execute_log_orders().await;
        let waits_for_sync = self.state.replica.needs_syncs();
        if waits_for_sync && self.log.end() > self.sync_submitted && self.state.sync_count() < SYNCS_MAX {
            self.sync_submitted = self.log.end();
            self.state.begin_sync(self.log.sync());
        }
    }

    /// Appends `first` and the Produce requests that follow it in the queue with one write. Stops at any other message, and
    /// returns it.
    async fn produce(&mut self, first: Box<Produce>) -> Option<Message> {
        let mut requests = vec![*first];
        let mut next = None;
        let requests_max =
            if norn_env::buggify!("a produce is written alone", 0.3) { 1 } else { REQUESTS_PER_WRITE };
        while requests.len() < requests_max {
            match self.queue.try_recv() {
                Ok(Message::Produce(produce)) => requests.push(*produce),
                Ok(other) => {
                    next = Some(other);
                    break;
                }
                Err(_) => break,
            }
        }
        self.append(requests).await;
        next
    }

    async fn handle(&mut self, message: Message) {
        match message {
            Message::Produce(produce) => self.append(vec![*produce]).await,
            Message::Append(received) => self.append_received(*received).await,
            Message::DeleteRecords { before, reply } => {
                let deleted = self.delete_records(before).await;
                self.state.publish();
                match deleted {
                    Ok(start) => {
                        let (slot, deadline) =
                            (self.state.acks.await_deletion(reply), clock::now() + DELETION_TIMEOUT);
                        self.state.step(Event::AwaitLogStart { slot, start, deadline });
                    }
                    // The sender may have timed out.
                    Err(error) => _ = reply.send(Err(error)),
                }
            }
            Message::DescribeProducers { after, reply } => {
                // The sender may have timed out.
                let _ = reply.send(self.state.describe_producers(after));
            }
        }
    }

    async fn delete_records(&mut self, before: Offset) -> Result<Offset, ErrorCode> {
        if self.state.is_offline {
            return Err(ErrorCode::KafkaStorageError);
        }
        if self.state.replica.leads_in().is_none() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if !self.state.config.cleanup_policy.delete {
            return Err(ErrorCode::PolicyViolation);
        }
        let start = self.state.replica.bounds().delete_before(before)?;
        match self.state.serve_during(self.log.delete_before(start)).await {
            Some(Ok(_)) => {
                self.state.log_start_changed(&self.log);
                Ok(self.log.start())
            }
            Some(Err(cause)) => {
                self.state.log_failed(&cause);
                Err(ErrorCode::KafkaStorageError)
            }
            None => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    /// Deletes expired segments and the states of idle producers.
    async fn enforce_retention(&mut self, producer_ttl: Duration) {
        // A segment that lacks its newest records seems older than it is.
        if self.state.is_offline || self.state.repairs.is_restoring() {
            return;
        }
        let ttl_ms = i64::try_from(producer_ttl.as_millis()).unwrap_or(i64::MAX);
        let now = clock::wall_ms();
        if self.state.producers.expire(Millis(now), ttl_ms) > 0 {
            norn_env::sometimes!("idle producers expired");
        }
        let high_watermark = self.state.replica.bounds().high_watermark;
        match self.state.serve_during(self.log.retain(now, high_watermark)).await {
            Some(Ok(deleted)) if deleted.segments > 0 => {
                let (id, log_start) = (&self.state.id, self.log.start());
                norn_env::sometimes!("retention deleted segments");
                info!(
                    log = %id, segments = deleted.segments, bytes = deleted.bytes, %log_start,
                    "retention deleted segments"
                );
                self.state.log_start_changed(&self.log);
            }
            Some(Err(cause)) => self.state.log_failed(&cause),
            Some(Ok(_)) | None => {}
        }
    }

    /// Stores the producers' states beside the log, so that a recovery reads only later batches.
    async fn store_producer_snapshot(&mut self) {
        let stored = self.log.store_producer_snapshot(self.state.producers.encode());
        if let Some(Err(cause)) = self.state.serve_during(stored).await {
            self.state.log_failed(&cause);
        }
    }

    /// Ends the task. Producers that wait for an acknowledgement learn that from their closed reply channels.
    async fn stop(mut self, reason: StopReason) -> PartitionExit {
        self.queue.close();
        let (_, deadline) = *self.state.stopping.get_or_insert((reason, clock::now() + STOP_TIMEOUT));
        self.state.publish_stop();
        match reason {
            StopReason::Deleted => PartitionExit::Deleted,
            StopReason::DiskFull => PartitionExit::DiskFull,
            StopReason::Shutdown => {
                PartitionExit::Closed(match clock::timeout_at(deadline, self.close()).await {
                    Ok(closed) => closed,
                    Err(_) => {
                        Err(CloseError::Failed(format!("its disk did not respond within {STOP_TIMEOUT:?}")))
                    }
                })
            }
        }
    }

    /// Makes log and producer states durable, so that the next start needs no recovery of this log.
    async fn close(mut self) -> Result<(), CloseError> {
        if self.state.is_offline {
            return Err(CloseError::Offline);
        }
        let failed = |cause: &dyn std::fmt::Display| CloseError::Failed(cause.to_string());
        while self.state.sync_count() > 0 {
            self.state.finish_oldest_sync().await;
        }
        if self.state.is_offline {
            return Err(failed(&"its last sync failed"));
        }
        self.sync_submitted = self.log.end();
        let last = self.log.sync();
        self.state.step(Event::FlushStarted);
        match task::wait(|| "the last group commit of the log".into(), last).await {
            Ok(end) => self.state.step(Event::Flushed { end }),
            Err(cause) => return Err(failed(&cause)),
        }
        self.update_log().await;
        if !self.log.is_snapshot_current() && !self.state.repairs.blocks_producers {
            self.log
                .store_producer_snapshot(self.state.producers.encode())
                .await
                .map_err(|cause| failed(&cause))?;
        }
        self.dir.close_log(self.log).await.map(|_| ()).map_err(|cause| failed(&cause))
    }
}
