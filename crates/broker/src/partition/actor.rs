//! The task of one partition. It routes each message to an operation on the log.
//!
//! - It owns the partition's log and its [`PartitionState`].
//! - The manager and this broker's coordinators send to it through the control mailbox, which cannot fill up. Request handlers
//!   and coordinators send data through a bounded queue.
//! - It sends to the controller and to transaction coordinators, and to no other partition.
//! - One operation uses the log at a time. Control messages, syncs and deadlines are handled meanwhile, so a disk that hangs
//!   delays only writes.
//! - It ends when the broker shuts down, its topic is deleted, its replica is moved away, or the disk is full. Waiting requests then get
//!   NOT_LEADER_OR_FOLLOWER.

use std::{collections::BTreeSet, sync::Arc};

use norn_core::{metadata, replica::Event};
use norn_env::{
    clock::{self, Duration, Instant},
    select, task,
};
use norn_log::{dir::LogDir, PartitionLog};
use norn_protocol::{types::Offset, ErrorCode};
use tokio::sync::{mpsc, watch};

use super::{
    availability::STOP_TIMEOUT,
    control_mailbox::StopReason,
    events::{serve_during, serve_next},
    message::{Message, Produce, ReceivedAppend},
    operations::{
        append::{append, append_verified},
        compact::serve_cleaner,
        follow::append_received,
        mirror::{append_mirrored, follow_source_start},
        orders::update_log,
        producers::serve_leader_request,
        retention::{delete_records, enforce_retention},
        tier::complete_producers,
    },
    settings::log_config,
    state::{PartitionState, StateSetup},
};

/// The Produce requests in one write. Bounds how long the first of them waits for the last.
const REQUESTS_PER_WRITE: usize = 256;

/// A follower stops adding Appends to a write at this size, since it acknowledges nothing until the write has ended.
const RECEIVED_BYTES_PER_WRITE: usize = 256 << 10;

/// The producer states in one reply. Callers request the rest in further messages, between which the task appends.
const PRODUCERS_PER_REPLY: usize = 1024;

/// After waiting this long for other partitions to close, a partition that has written little skips its producer snapshot. That
/// saves two syncs.
const HURRY_AFTER: Duration = Duration::from_secs(3);

/// What a partition's task is started with.
pub(super) struct ActorSetup {
    pub log: PartitionLog,
    pub dir: LogDir,
    pub queue: mpsc::Receiver<Message>,
    /// Changes whenever retention is due. The value is the time after which the state of an idle producer expires.
    pub retention: watch::Receiver<Duration>,
    pub assignment: Arc<metadata::Partition>,
    pub tier: Option<metadata::Tier>,
    /// Offsets of corrupt records that were found when the log was opened.
    pub corrupt: BTreeSet<Offset>,
    /// The corrupt offsets of batches that the producers' states lack.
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
    pub state: PartitionState,
}

/// Runs until the partition stops. The setup is boxed, since the task's future would keep its space for good.
pub(super) async fn run(setup: Box<ActorSetup>) -> PartitionExit {
    // The block frees the box now, and not when the task ends.
    let mut actor = {
        let boxed = setup;
        Actor::new(*boxed)
    };
    loop {
        let Some(reason) = actor.handle_next().await else { continue };
        let deadline = actor.begin_stop(reason);
        let began = clock::now();
        let _permit = match reason {
            StopReason::Deleted => {
                actor.state.publisher.release_segments();
                return PartitionExit::Deleted;
            }
            StopReason::DiskFull => return PartitionExit::DiskFull,
            StopReason::Shutdown => actor.dir.permit_close().await,
        };
        let waited = clock::now() - began;
        let is_late = waited > HURRY_AFTER;
        let closed = Box::pin(clock::timeout_at(deadline + waited, actor.close(is_late))).await;
        return PartitionExit::Closed(closed.unwrap_or_else(|_| {
            Err(CloseError::Failed(format!("its disk did not respond within {STOP_TIMEOUT:?}")))
        }));
    }
}

impl Actor {
    /// A partition that has its first assignment.
    pub(super) fn new(setup: ActorSetup) -> Self {
        let ActorSetup {
            mut log,
            dir,
            queue,
            retention,
            assignment,
            tier,
            corrupt,
            hidden,
            is_incomplete,
            state,
        } = setup;
        // The settings may have changed while the log was being opened.
        log.set_config(log_config(&state.context.config));
        let mut state = PartitionState::new(state, &log);
        if is_incomplete {
            state.repairs.begin_restoring(&state.context);
            state.step(Event::Repairing(true));
        }
        if dir.report().lost_unsynced && state.context.config.flush_mode == metadata::FlushMode::Async {
            state.appender.note_power_loss();
        }
        state.tiering.follow(tier);
        complete_producers(&mut log, &mut state);
        state.assign(assignment);
        state.add_corrupt(corrupt);
        state.hide_producers(hidden);
        state.show_derived(&log);
        Actor { log, dir, queue, retention, state }
    }

    /// Waits for one event, and handles it. Returns the reason if the task has to stop.
    ///
    /// Operations on the log are boxed: an idle partition does not keep the memory that they need.
    async fn handle_next(&mut self) -> Option<StopReason> {
        update_log(&mut self.log, &mut self.state).await;
        if self.state.repairs.is_restoring() {
            self.state.search_replicas();
        }
        self.state.publish();
        if cfg!(debug_assertions) {
            self.state.check_invariants(&self.log);
        }
        if let Some(reason) = self.state.availability.stop_reason(self.state.leadership.is_resigning()) {
            return Some(reason);
        }

        // An assignment was deferred during a truncation or a repair. It must not wait for the next event, which may take minutes.
        if self.state.leadership.has_deferred() {
            return None;
        }
        if self.state.verifications.has_answers() {
            Box::pin(append_verified(&mut self.log, &mut self.state)).await;
            return None;
        }

        // Retention and snapshots come before the queue, which may never be empty.
        if self.retention.has_changed().unwrap_or(false) {
            let producer_ttl = *self.retention.borrow_and_update();
            Box::pin(enforce_retention(&mut self.log, &mut self.state, producer_ttl)).await;
            return None;
        }
        if self.log.snapshot_due()
            && !self.state.availability.is_offline()
            && !self.state.repairs.blocks_producers()
        {
            Box::pin(self.store_producer_snapshot()).await;
            return None;
        }

        let message = select! {
            () = serve_next(&mut self.state) => return None,
            message = task::idle(|| "a message to the partition".into(), self.queue.recv()) => message,
            // Fails if the manager has ended, which also closes the queue.
            Ok(()) = self.retention.changed() => {
                self.retention.mark_changed();
                return None;
            }
        };
        // `produce` and `follow` return the message that ended their batch. Without one, this event is done.
        let next = match message {
            Some(Message::Produce(first)) => Box::pin(self.produce(first)).await?,
            Some(Message::Append(first)) => Box::pin(self.follow(first)).await?,
            Some(other) => {
                Box::pin(self.handle(other)).await;
                return None;
            }
            None => return Some(StopReason::Shutdown),
        };

        // Submits the written records to a sync before the next operation on the log.
        update_log(&mut self.log, &mut self.state).await;
        Box::pin(self.handle(next)).await;
        None
    }

    /// As [`Actor::produce`], for the leader's Appends.
    async fn follow(&mut self, mut first: Box<ReceivedAppend>) -> Option<Message> {
        let mut permits = vec![];
        let mut bytes = first.bytes();
        let next = loop {
            if bytes >= RECEIVED_BYTES_PER_WRITE {
                break None;
            }
            let mut next = self.queue.try_recv().ok();
            let Some(Message::Append(more)) = &mut next else { break next };
            bytes += more.bytes();
            if !first.extend(more) {
                break next;
            }
            permits.push(more.permit.take());
        };
        let producer_ttl = *self.retention.borrow();
        append_received(&mut self.log, &mut self.state, *first, producer_ttl).await;
        next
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
        append(&mut self.log, &mut self.state, requests).await;
        next
    }

    async fn handle(&mut self, message: Message) {
        let log = &mut self.log;
        let state = &mut self.state;
        match message {
            Message::Produce(produce) => append(log, state, vec![*produce]).await,
            Message::Append(received) => {
                let producer_ttl = *self.retention.borrow();
                append_received(log, state, *received, producer_ttl).await
            }
            Message::Leader(request) => serve_leader_request(log, state, *request),
            Message::Cleaner(request) => serve_cleaner(log, state, *request).await,
            Message::Mirrored(request) => append_mirrored(log, state, *request).await,
            Message::SourceStart { start, reply } => follow_source_start(log, state, start, reply).await,
            Message::DeleteRecords { reply, .. } if state.context.is_mirrored() => {
                let _ = reply.send(Err(ErrorCode::PolicyViolation));
            }
            Message::DeleteRecords { before, reply } => delete_records(log, state, before, reply).await,
            Message::DescribeProducers { after, reply } => {
                // The sender may have timed out.
                let _ = reply.send(if state.availability.is_offline() {
                    Err(ErrorCode::KafkaStorageError)
                } else {
                    Ok(state.producers.states(after, PRODUCERS_PER_REPLY))
                });
            }
        }
    }

    /// Stores the producers' states beside the log, so that a recovery reads only later batches.
    async fn store_producer_snapshot(&mut self) {
        let stored = self.log.store_producer_snapshot(self.state.producer_snapshot());
        if let Some(Err(cause)) = serve_during(&mut self.state, stored).await {
            self.state.log_failed(&cause);
        }
    }

    /// Ends the service, and returns the deadline of the stop. Producers that wait for an acknowledgement learn of it from their
    /// closed reply channels.
    fn begin_stop(&mut self, reason: StopReason) -> Instant {
        self.queue.close();
        let deadline = self.state.availability.begin_stop(reason);
        // The new view ends the waits of fetchers and of the partition's coordinator.
        self.state.publisher.invalidate();
        self.state.publish();
        deadline
    }

    /// Makes log and producer states durable, so that the next start needs no recovery of this log.
    async fn close(mut self, is_late: bool) -> Result<(), CloseError> {
        if self.state.availability.is_offline() {
            return Err(CloseError::Offline);
        }

        let failed = |cause: &dyn std::fmt::Display| CloseError::Failed(cause.to_string());
        while self.state.log.sync_count() > 0 {
            let synced = self.state.log.next_synced().await;
            self.state.sync_ended(synced);
        }
        if self.state.availability.is_offline() {
            return Err(failed(&"its last sync failed"));
        }

        let last = self.state.log.submit_all(&mut self.log);
        self.state.step(Event::FlushStarted);
        match task::wait(|| "the last group commit of the log".into(), last).await {
            Ok(end) => self.state.step(Event::Flushed { end }),
            Err(cause) => return Err(failed(&cause)),
        }
        update_log(&mut self.log, &mut self.state).await;
        self.state.show_derived(&self.log);

        let is_skipped = is_late && self.log.has_short_tail();
        if !is_skipped && !self.log.is_snapshot_current() && !self.state.repairs.blocks_producers() {
            self.log
                .store_producer_snapshot(self.state.producer_snapshot())
                .await
                .map_err(|cause| failed(&cause))?;
        }
        self.dir.close_log(self.log).await.map(|_| ()).map_err(|cause| failed(&cause))
    }
}
