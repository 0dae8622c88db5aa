//! The task of one coordinator.
//!
//! Owns a `group::Coordinator`, the pending replies to its requests, and its appends in flight. Handlers send it requests
//! through a bounded queue. It appends to its partition like any producer, fenced by the leader epoch in which it was loaded
//! and by its incarnation within that epoch.
//!
//! It ends when that epoch ends, when the outcome of an append is unknown, or at shutdown. All pending requests then get
//! NOT_COORDINATOR. If this broker still leads the partition, the manager starts another coordinator.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{future::BoxFuture, stream::FuturesUnordered, FutureExt, StreamExt};
use norn_core::{
    group::{Action, AppendToken, Coordinator, Event, GroupConfig, Record, Response, Slot},
    Millis,
};
use norn_env::{clock, pending::PendingWork, select, task};
use norn_protocol::{
    types::{LeaderEpoch, Offset},
    ErrorCode,
};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, info, warn};

use super::{
    deadline_order::DeadlineOrder,
    handle::{Message, OFFSETS_TOPIC},
    load,
};
use crate::controller::Controller;
use crate::partition::{Acks, CoordinatorIncarnation, Origin, Partition, Produce, Produced, ReadySet};
use crate::{GroupObservation, Observation};

/// How long the commit of an append may take. Then its outcome is unknown.
const APPEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Everything that one coordinator needs to start.
pub(crate) struct Setup {
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    pub incarnation: CoordinatorIncarnation,
    pub config: GroupConfig,
    pub controller: Controller,
    pub queue: mpsc::Receiver<Message>,
    /// Set once the partition is read.
    pub loaded: watch::Sender<bool>,
    /// Changes whenever topics are deleted. The coordinator then compares its topics with the image, so it misses none.
    pub deletions: watch::Receiver<u64>,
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

struct Actor {
    setup: Setup,
    /// `None` until it is loaded.
    state: Option<Coordinator>,
    pending: BTreeMap<Slot, oneshot::Sender<Response>>,
    next_slot: u64,
    actions: Vec<Action>,
    appends: FuturesUnordered<BoxFuture<'static, AppendOutcome>>,
    deadline_order: DeadlineOrder,
    shown: PendingWork,
}

/// Runs one coordinator to its end.
pub(crate) async fn run(setup: Setup) -> CoordinatorEnd {
    let (partition, epoch) = (setup.partition.clone(), setup.epoch);
    let moved = Arc::new(ReadySet::default());
    partition.watch(&moved, 0);
    let mut loading = load::load(partition.clone(), epoch, setup.incarnation, setup.config.clone()).boxed();
    let mut actor = Actor::new(setup);
    let end = loop {
        actor.show_pending();
        let view = partition.view();
        if view.epoch != epoch || view.unavailable.is_some() {
            break CoordinatorEnd::EpochOver(epoch);
        }
        let deadline = actor.state.as_ref().and_then(|state| state.next_deadline());
        let is_due = deadline.is_some_and(|at| at <= clock::now());
        let deadline_is_next = actor.deadline_order.deadline_is_next(is_due, actor.setup.queue.len());
        select! {
            loaded = &mut loading, if actor.state.is_none() => match loaded {
                Ok(state) => {
                    norn_env::sometimes!("group coordinator loaded");
                    info!(partition = partition.index(), %epoch, "group coordinator loaded");
                    actor.serve(state);
                }
                Err(error) => break CoordinatorEnd::Unreadable(error),
            },
            Some(outcome) = actor.appends.next(), if !actor.appends.is_empty() => match outcome {
                (token, Ok(first)) => {
                    actor.observe(GroupObservation::Appended { append: token.0, first });
                    norn_env::sometimes!("group records committed, before their response");
                    actor.step(Event::Appended { token, result: Ok(()) }).await;
                }
                (token, Err(AppendFailure::Rejected(error))) => {
                    actor.step(Event::Appended { token, result: Err(error) }).await;
                }
                (_, Err(AppendFailure::Unknown(error))) => break CoordinatorEnd::AppendUnknown(error),
            },
            changed = actor.setup.deletions.changed() => match changed {
                Ok(()) => actor.step(Event::TopicsDeleted).await,
                Err(_) => break CoordinatorEnd::Shutdown,
            },
            _ = std::future::ready(()), if deadline_is_next => {
                actor.deadline_order.deadline_handled();
                actor.step(Event::DeadlineReached).await;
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
            _ = clock::sleep_until(deadline.unwrap_or_else(clock::now)), if deadline.is_some() && !is_due => {}
            _ = moved.changed() => { moved.take(); }
        }
    };
    actor.observe(GroupObservation::Ended);
    actor.end(&end).await;
    end
}

impl Actor {
    fn new(setup: Setup) -> Actor {
        let actor = Actor {
            shown: PendingWork::of(format_args!(
                "the coordinator of {OFFSETS_TOPIC}-{}",
                setup.partition.index()
            )),
            setup,
            state: None,
            pending: BTreeMap::new(),
            next_slot: 0,
            actions: vec![],
            appends: FuturesUnordered::new(),
            deadline_order: DeadlineOrder::default(),
        };
        actor.observe(GroupObservation::Started);
        actor
    }

    fn serve(&mut self, state: Coordinator) {
        self.state = Some(state);
        self.setup.loaded.send_replace(true);
    }

    /// Shows something to the simulator's checks.
    fn observe(&self, observation: GroupObservation) {
        let partition = &self.setup.partition;
        norn_env::observe!(Observation::Group(partition.topic_id(), partition.index(), observation));
    }

    fn show_pending(&self) {
        self.shown.show(|| {
            [
                ("loads", usize::from(self.state.is_none())),
                ("unanswered requests", self.pending.len()),
                ("appends", self.appends.len()),
                ("uncommitted changes", self.state.as_ref().map_or(0, Coordinator::uncommitted)),
            ]
        });
    }

    async fn receive(&mut self, message: Message) {
        match message {
            Message::Query(query) => query(self.state.as_ref().ok_or(ErrorCode::CoordinatorLoadInProgress)),
            Message::Event { event, reply } => {
                let slot = Slot(self.next_slot);
                self.next_slot += 1;
                let event = event(slot);
                if self.state.is_none() {
                    norn_env::sometimes!("group request while the coordinator loads");
                    if let Some((_, response)) = event.rejected(ErrorCode::CoordinatorLoadInProgress) {
                        // The receiver may be gone.
                        let _ = reply.send(response);
                    }
                    return;
                }
                self.pending.insert(slot, reply);
                self.decide(event);
                for action in &self.actions {
                    if let Action::Append { token, .. } = action {
                        self.observe(GroupObservation::Appends { request: slot.0, append: token.0 });
                    }
                }
                self.perform().await;
            }
        }
    }

    async fn step(&mut self, event: Event) {
        self.decide(event);
        self.perform().await;
    }

    fn decide(&mut self, event: Event) {
        if let Some(state) = &mut self.state {
            let partition = self.setup.partition.index();
            debug!(partition, event = event.name(), group = event.group(), "group coordinator handles event");
            let image = self.setup.controller.image();
            state.step(event, clock::now(), Millis(clock::wall_ms()), &*image, &mut self.actions);
        }
    }

    async fn perform(&mut self) {
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            match action {
                Action::Reply { slot, response } => {
                    debug!(partition = self.setup.partition.index(), slot = slot.0, "group request answered");
                    probe(&response);
                    self.observe(GroupObservation::Answers {
                        request: slot.0,
                        has_changed: has_changed(&response),
                    });
                    if let Some(reply) = self.pending.remove(&slot) {
                        // The receiver may be gone: its connection was closed, or its deadline has passed.
                        let _ = reply.send(response);
                    }
                }
                Action::Append { token, records } => {
                    let partition = self.setup.partition.index();
                    norn_env::sometimes!("group records appended");
                    debug!(partition, append = token.0, records = records.len(), "appending group records");
                    self.append(token, &records).await;
                }
            }
        }
        self.actions = actions;
    }

    /// Puts a batch into the partition's queue, in the order of the actions. Does not wait for its commit.
    async fn append(&mut self, token: AppendToken, records: &[Record]) {
        let timeout = if norn_env::buggify!("a coordinator gives up on an append early", 0.02) {
            Duration::from_millis(5)
        } else {
            norn_env::fail_point!("coordinator has a short timeout").unwrap_or(APPEND_TIMEOUT)
        };
        let deadline = clock::now() + timeout;
        let (reply, produced) = oneshot::channel();
        let enqueued = match load::batch_of(records, clock::wall_ms()) {
            Ok(batch) => {
                let Setup { epoch, incarnation, .. } = self.setup;
                let origin = Origin::Coordinator { epoch, incarnation };
                let produce = Produce { batch, acks: Acks::All, deadline, origin, reply };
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
        // Dropping the queued requests closes their reply channels, so their handlers report at once that there is no
        // coordinator.
        while self.setup.queue.try_recv().is_ok() {}
        let Setup { partition, epoch, controller, .. } = &self.setup;
        if !matches!(end, CoordinatorEnd::Shutdown) {
            warn!(
                partition = partition.index(),
                %epoch,
                "group coordinator stopped, its groups wait for a new one: {end}"
            );
        }
        if let CoordinatorEnd::Unreadable(ErrorCode::KafkaStorageError) = end {
            controller.resign_leadership(partition.topic_id(), partition.index(), *epoch, false).await;
        }
    }

    fn unload(&mut self) {
        self.setup.queue.close();
        if let Some(state) = self.state.take() {
            state.unload(&mut self.actions);
        }
        for action in self.actions.drain(..) {
            if let Action::Reply { slot, response } = action {
                if let Some(reply) = self.pending.remove(&slot) {
                    // The receiver may be gone.
                    let _ = reply.send(response);
                }
            }
        }
    }
}

/// Tells the simulator of the situations of a group that a response shows.
fn probe(response: &Response) {
    match response {
        Response::Join(joined) if joined.members.len() > 1 => {
            norn_env::sometimes!("leader of a group asked to assign")
        }
        Response::Heartbeat(Err(ErrorCode::RebalanceInProgress)) => {
            norn_env::sometimes!("member told of a rebalance")
        }
        Response::Heartbeat(Err(ErrorCode::UnknownMemberId)) => {
            norn_env::sometimes!("heartbeat of an unknown member")
        }
        _ => {}
    }
}

/// Whether the response acknowledges a commit or a deletion.
fn has_changed(response: &Response) -> bool {
    match response {
        Response::CommitOffsets(offsets) | Response::DeleteOffsets(Ok(offsets)) => {
            offsets.topics.iter().flat_map(|(_, outcomes)| outcomes).any(|outcome| outcome.error.is_none())
        }
        Response::DeleteGroup(deleted) => deleted.is_ok(),
        _ => false,
    }
}

/// The offset of the first record, if the partition has committed the records.
fn outcome(
    produced: Result<Result<Produced, ErrorCode>, oneshot::error::RecvError>,
) -> Result<Offset, AppendFailure> {
    match produced {
        Ok(Ok(produced)) => Ok(produced.base_offset),
        Ok(Err(
            error @ (ErrorCode::NotEnoughReplicas
            | ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::InvalidRecord),
        )) => Err(AppendFailure::Rejected(error)),
        Ok(Err(error)) => Err(AppendFailure::Unknown(error)),
        Err(_) => Err(AppendFailure::Unknown(ErrorCode::NotLeaderOrFollower)),
    }
}
