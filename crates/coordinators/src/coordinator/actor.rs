//! The task of one coordinator.
//!
//! Owns a [`Machine`], the pending replies to its requests, and its appends and calls in flight. Handlers send it requests
//! through a bounded queue. It appends to its partition like any producer, fenced by the leader epoch in which it was loaded
//! and by its incarnation within that epoch.
//!
//! It ends when that epoch ends, when the outcome of an append is unknown, or at shutdown. All pending requests then get
//! NOT_COORDINATOR. If this broker still leads the partition, the manager starts another coordinator.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use norn_core::{
    group::{AppendToken, Slot, TopicShapes, TransactionWrite},
    producer::{Predecessor, ProduceError},
    replica::LogStatus,
};
use norn_env::{clock, log_limit::LogLimit, pending::PendingWork, select, task, watched_task::WatchedTask};
use norn_node::{
    controller::Controller,
    metrics::GaugeShare,
    observation::{CoordinatorObservation, CoordinatorQueried, GroupObservation, Observation},
    status::SharedStatus,
};
use norn_partition::partition::{
    Acks, CoordinatorIncarnation, Origin, Partition, Produce, Produced, ReadySet,
};
use norn_protocol::{
    ErrorCode,
    batch::Batch,
    types::{LeaderEpoch, Offset, PartitionIndex},
};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, info, warn};

use super::{
    deadline_order::DeadlineOrder,
    handle::Message,
    load,
    machine::{Effect, Machine, Milestone, Seat},
};

/// How long the commit of an append may take. Then its outcome is unknown.
const APPEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The least time between two warnings about batches that are too large, since clients repeat their requests.
const SIZE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Everything that one coordinator needs to start.
pub(crate) struct Setup<M: Machine> {
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    pub incarnation: CoordinatorIncarnation,
    pub context: M::Context,
    pub controller: Controller,
    pub shared_status: Arc<SharedStatus>,
    pub queue: mpsc::Receiver<Message<M>>,
    /// Set once the partition is read.
    pub loaded: watch::Sender<bool>,
    /// Changes whenever topics are created or deleted, or get more partitions or other ACLs. The image is never older.
    pub shapes: watch::Receiver<TopicShapes>,
}

/// Why a coordinator ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CoordinatorEnd {
    #[error("this broker no longer leads its partition in epoch {0}")]
    EpochOver(LeaderEpoch),
    #[error("the outcome of an append is unknown: {0}")]
    AppendUnknown(ErrorCode),
    #[error("could not read its partition: {0}")]
    Unreadable(ErrorCode),
    #[error("its manager has ended")]
    Shutdown,
}

type AppendOutcome = (AppendToken, Result<Offset, AppendFailure>);

enum AppendFailure {
    /// The records are not in the log.
    Rejected(ErrorCode),
    /// The records may be in the log.
    Unknown(ErrorCode),
}

struct Actor<M: Machine> {
    setup: Setup<M>,
    seat: Seat,
    /// The state machine; `None` until it is loaded.
    state: Option<M>,
    /// The state's part of the node's memory for coordinators; `None` until it is loaded.
    memory: Option<GaugeShare>,
    pending: BTreeMap<Slot, oneshot::Sender<M::Response>>,
    next_slot: u64,
    actions: Vec<M::Action>,
    appends: FuturesUnordered<BoxFuture<'static, AppendOutcome>>,
    calls: FuturesUnordered<BoxFuture<'static, M::Event>>,
    deadline_order: DeadlineOrder,
    /// The topics and partition counts that were last reported to the state machine.
    shapes: TopicShapes,
    pending_work: PendingWork,
    size_warnings: LogLimit,
}

/// Runs one coordinator to its end.
pub(crate) async fn run<M: Machine>(setup: Setup<M>) -> CoordinatorEnd {
    let partition = setup.partition.clone();
    let epoch = setup.epoch;
    let moved = Arc::new(ReadySet::default());
    partition.watch(&moved, 0);
    let mut actor = Actor::new(setup);
    let context = actor.setup.context.clone();
    let seat = actor.seat;
    let loader = move || M::loader(&context, &seat);
    let mut loading = load::load::<M>(partition.clone(), epoch, actor.setup.incarnation, loader).boxed();
    let watched_task = WatchedTask::about("coordinator loads and timers", || partition.id());
    let end = loop {
        actor.show_pending();
        let view = partition.view();
        if view.epoch != epoch || view.unavailable.is_some() {
            break CoordinatorEnd::EpochOver(epoch);
        }
        // Drop the view before waiting, or it would keep files open that the cleaner has removed.
        drop(view);
        actor.show_if_idle();

        let deadline = actor.state.as_ref().and_then(M::deadline);
        if actor.state.is_some() {
            watched_task.due_at(deadline);
        }
        let is_due = deadline.is_some_and(|at| at <= clock::now());
        let deadline_is_next = actor.deadline_order.deadline_is_next(is_due, actor.setup.queue.len());
        select! {
            loaded = &mut loading, if actor.state.is_none() => match loaded {
                Ok(state) => actor.serve(state),
                Err(error) => break CoordinatorEnd::Unreadable(error),
            },
            Some(outcome) = actor.appends.next(), if !actor.appends.is_empty() => match outcome {
                (token, Ok(first)) => actor.committed(token, first).await,
                (token, Err(AppendFailure::Rejected(error))) => actor.step(M::appended(token, Err(error))).await,
                (_, Err(AppendFailure::Unknown(error))) => break CoordinatorEnd::AppendUnknown(error),
            },
            Some(event) = actor.calls.next(), if !actor.calls.is_empty() => actor.step(event).await,
            changed = actor.setup.shapes.changed() => match changed {
                Ok(()) => actor.topics_changed().await,
                Err(_) => break CoordinatorEnd::Shutdown,
            },
            _ = std::future::ready(()), if deadline_is_next => {
                actor.deadline_order.deadline_handled();
                actor.step(M::deadline_reached()).await;
                // One step handles a bounded number of deadlines. More may be due already.
                tokio::task::yield_now().await;
            }
            message = task::idle(|| "a request to the coordinator".into(), actor.setup.queue.recv()) => match message {
                Some(message) => {
                    actor.deadline_order.request_handled();
                    actor.receive(message).await;
                }
                None => break CoordinatorEnd::Shutdown,
            },
            _ = clock::idle_until(deadline.unwrap_or_else(clock::now)), if deadline.is_some() && !is_due => {}
            _ = moved.changed() => {
                moved.take();
            }
        }
    };
    actor.end(&end).await;
    end
}

impl<M: Machine> Actor<M> {
    fn new(setup: Setup<M>) -> Self {
        let topic_id = setup.partition.topic_id();
        let index = setup.partition.index();
        let seat =
            Seat { topic_id, index: PartitionIndex(index), epoch: setup.epoch, last_commit: Offset::NONE };
        M::observe(&seat, GroupObservation::Started);
        let shapes = setup.shapes.borrow().clone();
        Actor {
            shapes,
            pending_work: PendingWork::of(format_args!("the coordinator of {}-{index}", M::TOPIC)),
            setup,
            seat,
            state: None,
            memory: None,
            pending: BTreeMap::new(),
            next_slot: 0,
            actions: vec![],
            appends: FuturesUnordered::new(),
            calls: FuturesUnordered::new(),
            deadline_order: DeadlineOrder::default(),
            size_warnings: LogLimit::new(SIZE_WARNING_INTERVAL),
        }
    }

    fn serve(&mut self, state: M) {
        M::probe(Milestone::Loaded);
        info!(partition = self.seat.index.0, epoch = %self.seat.epoch, "{} coordinator loaded", M::KIND);
        self.memory = Some(self.setup.shared_status.coordinator_state.share(state.state_bytes()));
        self.state = Some(state);
        self.setup.loaded.send_replace(true);
    }

    fn show_pending(&self) {
        self.pending_work.show(|| {
            [
                ("loads", usize::from(self.state.is_none())),
                ("unanswered requests", self.pending.len()),
                ("appends", self.appends.len()),
                ("calls", self.calls.len()),
                ("uncommitted changes", self.state.as_ref().map_or(0, M::pending_changes)),
            ]
        });
    }

    fn show_if_idle(&self) {
        let Seat { topic_id, index, .. } = self.seat;
        if let Some(state) =
            self.state.as_ref().filter(|state| self.appends.is_empty() && state.pending_changes() == 0)
        {
            norn_env::observe!(Observation::Coordinator(topic_id, index.0, CoordinatorObservation::Idle));
            state.observe_core();
        }
    }

    async fn receive(&mut self, message: Message<M>) {
        match message {
            Message::Query(query) => {
                if let Some(state) = &self.state {
                    norn_env::observe!(CoordinatorQueried { partition: self.seat.index.0 });
                    state.observe_core();
                }
                query(self.state.as_ref().ok_or(ErrorCode::CoordinatorLoadInProgress));
            }
            Message::Event { event, reply } => {
                let slot = Slot(self.next_slot);
                self.next_slot += 1;
                let event = event(slot);
                if self.state.is_none() {
                    M::probe(Milestone::RequestWhileLoading);
                    if let Some(response) = M::while_loading(event) {
                        // The receiver may be gone.
                        let _ = reply.send(response);
                    }
                    return;
                }
                self.pending.insert(slot, reply);
                self.decide(event);
                for token in self.actions.iter().filter_map(M::observed_append) {
                    M::observe(&self.seat, GroupObservation::Appends { request: slot.0, append: token.0 });
                }
                self.perform().await;
            }
        }
    }

    async fn committed(&mut self, token: AppendToken, first: Offset) {
        M::observe(&self.seat, GroupObservation::Appended { append: token.0, first });
        M::probe(Milestone::Committed);
        self.seat.last_commit = self.seat.last_commit.max(first);
        self.step(M::appended(token, Ok(first))).await;
    }

    async fn topics_changed(&mut self) {
        let shapes = self.setup.shapes.borrow_and_update().clone();
        let changes = shapes.changes_since(&self.shapes);
        self.shapes = shapes;
        if !changes.deleted.is_empty()
            && let Some(event) = M::topics_deleted(&changes.deleted)
        {
            self.decide(event);
        }
        if let Some(event) = M::topics_changed(changes) {
            self.decide(event);
        }
        self.perform().await;
    }

    async fn step(&mut self, event: M::Event) {
        self.decide(event);
        self.perform().await;
    }

    fn decide(&mut self, event: M::Event) {
        let (Some(state), Some(memory)) = (&mut self.state, &mut self.memory) else { return };
        let image = self.setup.controller.image();
        state.set_batch_limit(self.setup.partition.view().record_rules.batch_bytes_max);
        state.set_capacity(self.setup.shared_status.coordinator_state.capacity());
        if self.setup.shared_status.admits_coordinator_state(state.state_growth(&event)) {
            state.handle(event, &self.seat, &image, &mut self.actions);
        } else {
            state.handle_without_memory(event, &image, &mut self.actions);
        }
        if state.has_lacked_capacity() {
            self.setup.shared_status.report_full_coordinator_state();
        }
        memory.set(state.state_bytes());
    }

    async fn perform(&mut self) {
        let partition = self.seat.index.0;
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            let admits_state = M::admits_state(&action);
            match M::effect(action, &self.setup.context, &self.seat) {
                Effect::Reply { slot, response } => {
                    debug!(partition, slot = slot.0, "{} request answered", M::KIND);
                    self.reply(slot, response);
                }
                Effect::Append { token, records, batch } => {
                    M::probe(Milestone::Appended);
                    debug!(partition, append = token.0, records, "appending {} records", M::KIND);
                    let batch =
                        if admits_state { batch.and_then(|batch| self.limited(batch)) } else { batch };
                    self.append(token, batch, None).await;
                }
                Effect::AppendInTransaction { token, write, batch } => {
                    debug!(partition, append = token.0, ?write, "appending for a transaction");
                    self.append(token, batch, Some(write)).await;
                }
                Effect::Call(call) => self.calls.push(call),
                Effect::Done => {}
            }
        }
        self.actions = actions;
    }

    /// Rejects a batch above the topic's limit. Its client gets only UNKNOWN_SERVER_ERROR, as from Kafka, so the log has the reason.
    fn limited(&mut self, batch: Batch) -> Result<Batch, ErrorCode> {
        let bytes = batch.bytes.len();
        let limit = self.setup.partition.view().record_rules.batch_bytes_max;
        if bytes <= limit {
            return Ok(batch);
        }
        if self.size_warnings.admit(clock::now()) {
            warn!(
                partition = self.seat.index.0,
                "refused to store {bytes} bytes for a {}: raise max.message.bytes of {}, which is {limit}",
                M::KIND,
                M::TOPIC
            );
        }
        Err(ErrorCode::MessageTooLarge)
    }

    fn reply(&mut self, slot: Slot, response: M::Response) {
        if let Some(reply) = self.pending.remove(&slot) {
            // The receiver may be gone: its connection was closed, or its deadline has passed.
            let _ = reply.send(response);
        }
    }

    /// Puts a batch into the partition's queue, in the order of the actions. Does not wait for its commit.
    async fn append(
        &mut self,
        token: AppendToken,
        batch: Result<Batch, ErrorCode>,
        write: Option<TransactionWrite>,
    ) {
        let timeout = if norn_env::buggify!("a coordinator gives up on an append early", 0.02) {
            Duration::from_millis(5)
        } else {
            norn_env::fail_point!("coordinator has a short timeout").unwrap_or(APPEND_TIMEOUT)
        };
        let deadline = clock::now() + timeout;
        let (reply, produced) = oneshot::channel();
        let enqueued = match batch {
            Ok(batch) => {
                let Setup { epoch, incarnation, .. } = self.setup;
                let origin = match write {
                    None => Origin::Coordinator { epoch, incarnation },
                    Some(TransactionWrite::Offsets(of)) => {
                        Origin::CoordinatorInTransaction { epoch, incarnation, verified: of.verified }
                    }
                    Some(TransactionWrite::Marker(ending)) => {
                        Origin::CoordinatorMarker { epoch, incarnation, ending }
                    }
                };
                let produce = Produce {
                    batch,
                    acks: Acks::All,
                    deadline,
                    origin,
                    predecessor: Predecessor::Unknown,
                    digests: None,
                    reply,
                };
                self.setup.partition.produce(produce, deadline).await
            }
            Err(error) => Err(error),
        };
        self.appends.push(match enqueued {
            Ok(()) => async move { (token, outcome(produced.await)) }.boxed(),
            Err(error) => async move { (token, Err(AppendFailure::Rejected(error))) }.boxed(),
        });
    }

    /// Answers all pending requests. If a storage error made the partition unreadable, also resigns the partition's leadership,
    /// since another replica may be readable. Without another eligible replica, this broker remains the leader.
    async fn end(mut self, end: &CoordinatorEnd) {
        self.unload();
        M::observe(&self.seat, GroupObservation::Ended);
        // Dropping the queued requests closes their reply channels, so their handlers report at once that there is no
        // coordinator.
        while let Ok(request) = self.setup.queue.try_recv() {
            drop(request);
        }

        let Setup { partition, epoch, controller, .. } = &self.setup;
        match end {
            CoordinatorEnd::Shutdown => {}
            // Leaders move in each restart. If a failure has caused the move, the partition or the controller reports it.
            CoordinatorEnd::EpochOver(_)
            | CoordinatorEnd::AppendUnknown(ErrorCode::NotLeaderOrFollower)
            | CoordinatorEnd::Unreadable(ErrorCode::NotLeaderOrFollower) => {
                info!(partition = partition.index(), %epoch, "{} coordinator unloaded: {end}", M::KIND);
            }
            CoordinatorEnd::AppendUnknown(_) | CoordinatorEnd::Unreadable(_) => {
                warn!(
                    partition = partition.index(),
                    %epoch,
                    "{0} coordinator stopped, its {0}s wait for a new one: {end}",
                    M::KIND
                );
            }
        }
        if let CoordinatorEnd::Unreadable(ErrorCode::KafkaStorageError) = end {
            controller.resign_leadership(partition.id(), *epoch, LogStatus::Online).await;
        }
    }

    fn unload(&mut self) {
        self.setup.queue.close();
        self.calls.clear();
        self.memory = None;
        if let Some(state) = self.state.take() {
            state.end(&mut self.actions);
        }
        for action in std::mem::take(&mut self.actions) {
            if let Effect::Reply { slot, response } = M::effect(action, &self.setup.context, &self.seat) {
                self.reply(slot, response);
            }
        }
    }
}

/// The offset of the first record, if the partition has committed the records.
fn outcome(
    produced: Result<Result<Produced, ProduceError>, oneshot::error::RecvError>,
) -> Result<Offset, AppendFailure> {
    match produced.map(|result| result.map_err(ProduceError::code)) {
        Ok(Ok(produced)) if produced.is_duplicate => {
            Err(AppendFailure::Rejected(ErrorCode::DuplicateSequenceNumber))
        }
        Ok(Ok(produced)) => Ok(produced.base_offset),
        Ok(Err(
            error @ (ErrorCode::NotEnoughReplicas
            | ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidTxnState
            | ErrorCode::ConcurrentTransactions
            | ErrorCode::TransactionCoordinatorFenced
            | ErrorCode::FencedLeaderEpoch),
        )) => Err(AppendFailure::Rejected(error)),
        Ok(Err(error)) => Err(AppendFailure::Unknown(error)),
        Err(_) => Err(AppendFailure::Unknown(ErrorCode::NotLeaderOrFollower)),
    }
}
