//! The interface between request handlers and the coordinators' tasks.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::group::{self, Slot};
use norn_env::{
    clock::{self, Duration, Instant},
    stall::{Awaited, Retries},
    task::{self, Shutdown},
};
use norn_node::{
    controller::Controller,
    queue::{self, SendError},
    status::SharedStatus,
};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, PartitionIndex},
};
use tokio::sync::{mpsc, oneshot, watch};

use super::machine::Machine;

/// How long a commit waits for a starting coordinator, and the pause between two checks.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
const LOAD_PAUSE: Duration = Duration::from_millis(20);

/// Creates an event for the slot of its response, which the coordinator's task assigns.
pub(super) type MakeEvent<E> = Box<dyn FnOnce(Slot) -> E + Send>;
/// Reads the coordinator's state, or receives the error if it is not loaded.
pub(super) type Query<M> = Box<dyn FnOnce(Result<&M, ErrorCode>) + Send>;

/// A message to a coordinator's task.
pub(super) enum Message<M: Machine> {
    Event { event: MakeEvent<M::Event>, reply: oneshot::Sender<M::Response> },
    Query(Query<M>),
}

/// Sends messages to one coordinator's task. While its bounded queue is full, senders wait until their deadline.
pub struct CoordinatorHandle<M: Machine = group::Coordinator> {
    pub(super) queue: mpsc::Sender<Message<M>>,
    /// Whether the coordinator has read its partition, and serves.
    pub(super) is_loaded: watch::Receiver<bool>,
    pub(super) epoch: LeaderEpoch,
}

impl<M: Machine> Clone for CoordinatorHandle<M> {
    fn clone(&self) -> Self {
        CoordinatorHandle { queue: self.queue.clone(), is_loaded: self.is_loaded.clone(), epoch: self.epoch }
    }
}

/// The coordinators of one kind on this broker, by partition of their topic.
pub(crate) type CoordinatorTable<M> = BTreeMap<i32, CoordinatorHandle<M>>;

/// Finds the coordinator of a group, or of a transactional id.
pub struct Coordinators<M: Machine = group::Coordinator> {
    pub(super) table: watch::Receiver<Arc<CoordinatorTable<M>>>,
    pub(super) controller: Controller,
    pub(super) shared_status: Arc<SharedStatus>,
    pub(super) stopping: Shutdown,
}

impl<M: Machine> Coordinators<M> {
    /// Signaled when the broker stops serving clients. Requests that wait for other members of their group end then.
    pub fn stopping(&self) -> Shutdown {
        self.stopping.clone()
    }

    /// The coordinator of a key. The error is NOT_COORDINATOR if it runs on another broker, COORDINATOR_LOAD_IN_PROGRESS
    /// if it will start on this one, and COORDINATOR_NOT_AVAILABLE if the topic does not exist.
    pub fn for_key(&self, key: &str) -> Result<CoordinatorHandle<M>, ErrorCode> {
        let image = self.controller.image();
        let topic = image.topic_by_name(M::TOPIC).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        self.at(group::partition_for(key, topic.partition_count()))
    }

    /// The coordinator of a partition of the topic, with the errors of [`Self::for_key`].
    pub fn at(&self, index: PartitionIndex) -> Result<CoordinatorHandle<M>, ErrorCode> {
        if let Some(running) = self.table.borrow().get(&index.0) {
            return Ok(running.clone());
        }
        // An isolated broker must not report that it is loading its groups, or their heartbeats would succeed forever.
        let image = self.shared_status.for_clients(self.controller.image());
        let topic = image.topic_by_name(M::TOPIC).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let led_here = topic.partition(index).map(|p| p.leader) == Some(Some(self.controller.node()));
        Err(if led_here { ErrorCode::CoordinatorLoadInProgress } else { ErrorCode::NotCoordinator })
    }

    /// Waits a moment if the key's coordinator is about to serve on this broker, as after each move of its partition. librdkafka
    /// passes COORDINATOR_LOAD_IN_PROGRESS of a commit on to the application.
    pub async fn await_loaded(&self, key: &str) {
        let is_starting = || match self.for_key(key) {
            Ok(running) => !*running.is_loaded.borrow() || running.queue.is_closed(),
            Err(error) => error == ErrorCode::CoordinatorLoadInProgress,
        };
        let deadline = clock::now() + LOAD_TIMEOUT;
        let mut retries = Retries::begin("load a coordinator", Awaited::Anything);
        while is_starting() && clock::now() < deadline && !self.stopping.is_signaled() {
            task::wait(|| format!("the {}'s coordinator to load", M::KIND), retries.pause(LOAD_PAUSE)).await;
        }
    }

    /// Whether a coordinator will start on this broker, which leads its partition.
    pub fn is_any_missing(&self) -> bool {
        let image = self.controller.image();
        let Some(topic) = image.topic_by_name(M::TOPIC) else { return false };
        let running = self.table.borrow();
        let node = Some(self.controller.node());
        // A coordinator that has ended stays in the table for a moment.
        let is_running = |index: i32| running.get(&index).is_some_and(|handle| !handle.queue.is_closed());
        topic.partitions().any(|(index, p)| p.leader == node && !is_running(index.0))
    }

    /// All coordinators on this broker, in the order of their partitions.
    pub fn all(&self) -> Vec<CoordinatorHandle<M>> {
        self.table.borrow().values().cloned().collect()
    }
}

impl<M: Machine> CoordinatorHandle<M> {
    /// The leader epoch in which the coordinator serves its partition.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Sends an event. The receiver gets the response.
    pub async fn submit(
        &self,
        deadline: Instant,
        event: impl FnOnce(Slot) -> M::Event + Send + 'static,
    ) -> Result<oneshot::Receiver<M::Response>, ErrorCode> {
        let (reply, response) = oneshot::channel();
        self.send(Message::Event { event: Box::new(event), reply }, deadline).await?;
        Ok(response)
    }

    /// Runs `read` on the coordinator's task, after the messages that are already in the queue.
    pub async fn query<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<T, ErrorCode>>, ErrorCode> {
        let (reply, response) = oneshot::channel();
        let query = move |state: Result<&M, ErrorCode>| {
            // The receiver may be gone, and nobody else needs the response.
            let _ = reply.send(state.map(read));
        };
        self.send(Message::Query(Box::new(query)), deadline).await?;
        Ok(response)
    }

    async fn send(&self, message: Message<M>, deadline: Instant) -> Result<(), ErrorCode> {
        let name = || "space in the coordinator's queue".into();
        queue::send(&self.queue, message, deadline, name).await.map_err(|error| match error {
            SendError::Closed => ErrorCode::NotCoordinator,
            SendError::TimedOut => ErrorCode::CoordinatorNotAvailable,
        })
    }
}

/// Waits for a coordinator's response until the deadline.
pub async fn await_response<T>(response: oneshot::Receiver<T>, deadline: Instant) -> Result<T, ErrorCode> {
    match task::wait(|| "the coordinator's response".into(), clock::timeout_at(deadline, response)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(_)) => Err(ErrorCode::NotCoordinator),
        Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
    }
}
