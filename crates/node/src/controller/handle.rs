//! The handle with which a registered broker reads the metadata image and sends requests to the controller.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_core::{
    controller::{
        Failure, IsrChange, NodeError, OUTCOMES_MAX, Registration, Request, RequestHeader, Response,
        TierRequest, Upgrade,
    },
    metadata::{Broker, FeatureLevel, Image, RequestId},
    replica::{AlterOutcome, LogStatus},
    tier::TierCommit,
};
use norn_env::{
    budget::Budget,
    clock::{self, Duration, Instant},
    stall::{Awaited, Retries},
    task::wait,
};
use norn_protocol::{
    ErrorCode,
    types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId, TopicId},
};
use norn_quorum::{Members, Quorum, ReadError, Status};
use tokio::sync::watch;
use tracing::warn;
use uuid::Uuid;

use super::{
    batches::Batches,
    catch_up::SharedRead,
    isr_batches::IsrBatches,
    request::{ATTEMPT_TIMEOUT, RETRY_PAUSE, Remote, RequestError, RequestSender},
    unanswered::Unanswered,
};
use crate::{peers::PeerReport, rpc::Calls};

/// The timeout of each attempt, for requests that are repeated until the controller has decided.
const DECISION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the response to a change, or a shutdown, waits for brokers to learn of their partitions. A hanging broker must not
/// keep the result from the client.
pub const LEADERS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a response may wait for the latest metadata.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for other quorum members to report their log end indexes.
const LOG_ENDS_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two attempts of a request.
const DECISION_PAUSE: Duration = Duration::from_millis(500);

/// A broker's handle to the controller. Clones are cheap, and share the broker's registration.
#[derive(Clone)]
pub struct Controller {
    inner: Arc<Inner>,
}

struct Inner {
    quorum: Quorum,
    sender: RequestSender,
    image: watch::Receiver<Arc<Image>>,
    node: NodeId,
    incarnation: Uuid,
    broker_epoch: BrokerEpoch,
    unanswered: Unanswered,
    /// Limits the number of requests in flight.
    in_flight: Budget,
    calls: Calls,
    shared_read: SharedRead,
    isr_batches: IsrBatches,
    tier_batches: Batches<TierCommit, AlterOutcome>,
}

impl Controller {
    /// Registers this incarnation of the broker. Repeats the registration until it succeeds, or the quorum has ended.
    ///
    /// The returned handle never shows an image older than the registration.
    pub async fn register(
        quorum: Quorum,
        sender: RequestSender,
        calls: Calls,
        mut image: watch::Receiver<Arc<Image>>,
        mut registration: Registration,
    ) -> Result<Controller, RequestError> {
        let node = registration.node;
        let incarnation = registration.incarnation;
        let broker_epoch = loop {
            // A linearizable read shows the registration that this one replaces. So a delayed attempt of an earlier
            // incarnation cannot replace this one later.
            match quorum.read(clock::now() + ATTEMPT_TIMEOUT).await {
                Ok(_) => {}
                Err(ReadError::Stopped) => return Err(RequestError::Stopped),
                Err(_) => {
                    wait(|| "the next attempt to read the metadata".into(), clock::sleep(RETRY_PAUSE)).await;
                    continue;
                }
            }
            // A stopping node's registration may have ended already. A delayed attempt would then look like its first
            // registration.
            if image.borrow().is_stopping(node) {
                return Err(RequestError::Failed(NodeError::Leaving { node }.into()));
            }
            registration.previous_epoch = image.borrow().broker(node).map(|broker| broker.epoch);
            let request = Request::RegisterBroker(registration.at_level(image.borrow().feature_level()));
            match sender.request(None, request, clock::now() + ATTEMPT_TIMEOUT).await {
                Ok(Response::BrokerRegistered { epoch }) => break epoch,
                Ok(other) => return Err(RequestError::unexpected(&other)),
                // Another registration of this node was committed after the read.
                Err(RequestError::Failed(failure)) if failure.code == ErrorCode::StaleBrokerEpoch => {}
                Err(RequestError::DeadlineExceeded) => {}
                Err(error) => return Err(error),
            }
        };
        let registered =
            image.wait_for(|image| image.broker(node).is_some_and(|broker| broker.epoch >= broker_epoch));
        let registered = wait(|| "an image with this broker's registration".into(), registered).await.is_ok();
        if !registered {
            return Err(RequestError::Stopped);
        }

        let in_flight_max = norn_env::limit!("requests to the controller", OUTCOMES_MAX / 2, 16..32);
        let in_flight =
            Budget::of_pending_work("this broker's requests to the controller", in_flight_max as u64);
        let inner = Inner {
            quorum,
            sender,
            image,
            node,
            incarnation,
            broker_epoch,
            unanswered: Unanswered::new(OUTCOMES_MAX as u64),
            in_flight,
            calls,
            shared_read: SharedRead::default(),
            isr_batches: IsrBatches::default(),
            tier_batches: Batches::default(),
        };
        Ok(Controller { inner: Arc::new(inner) })
    }

    /// The latest image.
    pub fn image(&self) -> Arc<Image> {
        self.inner.image.borrow().clone()
    }

    /// A receiver of the latest image and all later ones.
    pub fn images(&self) -> watch::Receiver<Arc<Image>> {
        self.inner.image.clone()
    }

    /// The status of the metadata quorum.
    pub fn quorum(&self) -> Status {
        *self.quorum_status().borrow()
    }

    /// A receiver of the quorum's status, now and later.
    pub fn quorum_status(&self) -> watch::Receiver<Status> {
        self.inner.quorum.status()
    }

    /// The members of the metadata quorum with their data directories, voters and others.
    pub fn members(&self) -> Members {
        self.inner.quorum.members().borrow().clone()
    }

    /// A receiver of the quorum's members, now and later.
    pub fn member_updates(&self) -> watch::Receiver<Members> {
        self.inner.quorum.members()
    }

    /// Returns the connection to other nodes, or `None` in a single-node cluster.
    pub(super) fn remote(&self) -> Option<&Remote> {
        self.inner.sender.remote.as_ref()
    }

    /// Returns whether responses to clients list the broker. They do if it is not fenced, or if its process has just ended
    /// without a clean shutdown. Admin clients query each listed broker. A node that waits for an upgrade lists itself, so
    /// that they can send UpdateFeatures.
    pub fn is_listed(&self, broker: &Broker) -> bool {
        if broker.node == self.node() && !self.image().has_level(FeatureLevel::LOWEST_SERVED) {
            return true;
        }
        let remote = self.remote();
        !broker.fenced
            || (!broker.shutting_down && remote.is_some_and(|remote| remote.has_just_ended(broker)))
    }

    /// The index of the last entry in the metadata log of each other member that answers in time, by node and data directory.
    pub async fn metadata_log_ends(&self) -> BTreeMap<(u64, Uuid), u64> {
        let Some(remote) = self.remote() else { return BTreeMap::new() };
        let members = self.members();
        let mut nodes: BTreeSet<u64> =
            members.raft_ids().filter_map(|raft_id| members.node_id(raft_id)).collect();
        for stopped in self.image().registrations().filter(|broker| broker.fenced && broker.shutting_down) {
            nodes.remove(&(stopped.node.0 as u64));
        }
        remote.metadata_log_ends(nodes.into_iter(), clock::now() + LOG_ENDS_TIMEOUT).await
    }

    /// Returns the client for calls to any node. It is kept here because callers already need this handle to look up the target
    /// nodes in the image.
    pub fn calls(&self) -> &Calls {
        &self.inner.calls
    }

    /// Returns the id of this process, which is chosen at random at each startup.
    pub fn incarnation(&self) -> Uuid {
        self.inner.incarnation
    }

    /// This broker's node id.
    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// The epoch of this broker's registration.
    pub fn broker_epoch(&self) -> BrokerEpoch {
        self.inner.broker_epoch
    }

    /// Whether this process still has the broker's current registration, as far as this node knows.
    pub fn is_registered(&self) -> bool {
        self.image().broker(self.inner.node).is_some_and(|broker| broker.epoch == self.inner.broker_epoch)
    }

    /// Requests a change. Returns after the change is durable and visible in this node's image, or with an error by the
    /// deadline.
    pub async fn request(&self, request: Request, deadline: Instant) -> Result<Response, RequestError> {
        if norn_env::buggify!("a change is slow to be proposed") {
            clock::idle_until(deadline.min(clock::now() + Duration::from_secs(1))).await;
        }
        if !self.image().has_level(request.level()) {
            // A controller below that level would not know the request. This node's image may lag.
            let image = self.current_image(deadline).await?;
            image.require_level(request.level(), "This request").map_err(Failure::from)?;
        }

        self.await_metadata_log(deadline).await?;
        self.send_numbered(request, deadline).await
    }

    async fn send_numbered(&self, request: Request, deadline: Instant) -> Result<Response, RequestError> {
        let inner = &*self.inner;
        let permit = clock::timeout_at(deadline, inner.in_flight.acquire(1)).await;
        let _permit = permit.map_err(|_| RequestError::DeadlineExceeded)?;
        let numbered = clock::timeout_at(deadline, inner.unanswered.begin()).await;
        let numbered = numbered.map_err(|_| RequestError::DeadlineExceeded)?;
        let id = RequestId { node: inner.node, broker_epoch: inner.broker_epoch, counter: numbered.counter };
        let header = RequestHeader { id, lowest_unanswered: numbered.lowest_unanswered, is_retry: false };
        inner.sender.request(Some(header), request, deadline).await
    }

    /// Waits while the metadata log hangs. Each request renews this broker's session, so retries would prevent the fencing of a
    /// broker that cannot serve its clients.
    async fn await_metadata_log(&self, deadline: Instant) -> Result<(), RequestError> {
        if !self.quorum().is_stalled {
            return Ok(());
        }
        let mut status = self.quorum_status();
        let responds = async move {
            let _ended = status.wait_for(|status| !status.is_stalled).await;
        };
        let responds = wait(|| "the disk of the metadata log".into(), responds);
        clock::timeout_at(deadline, responds).await.map_err(|_| RequestError::DeadlineExceeded)
    }

    /// Requests another ISR for a partition that this broker leads.
    pub async fn alter_isr(&self, change: IsrChange) -> AlterOutcome {
        let this = self.clone();
        let send = move |request, deadline| this.send_isr_changes(request, deadline);
        self.inner.isr_batches.alter(change, send).await
    }

    /// Sends ISR changes once a read of the metadata has shown that this node receives messages.
    ///
    /// To a leader that can only send, all followers seem to lag. If it removed them, no replica could be elected once it is fenced.
    async fn send_isr_changes(self, request: Request, deadline: Instant) -> Result<Response, RequestError> {
        if let Err(error) = self.current_image(deadline).await {
            norn_env::sometimes!("rare: ISR change is withheld because the quorum does not answer");
            return Err(error);
        }
        self.request(request, deadline).await
    }

    /// Requests a change to the tier of a partition that this broker leads. The changes of many partitions share one request.
    pub async fn commit_tier(&self, commit: TierCommit) -> AlterOutcome {
        let this = self.clone();
        let (position, batch) =
            self.inner.tier_batches.join(commit, move |commits| this.commit_tiers(commits));
        batch.await.get(position).copied().unwrap_or(AlterOutcome::Unknown)
    }

    /// Sends a batch of tier commits. Returns no outcomes if the controller has not decided.
    async fn commit_tiers(self, commits: Vec<TierCommit>) -> Arc<[AlterOutcome]> {
        let response =
            self.request(Request::Tier(TierRequest::Commit(commits)), clock::now() + DECISION_TIMEOUT).await;
        let Ok(Response::Items(items)) = response else { return Arc::default() };
        items
            .iter()
            .map(|item| if item.is_ok() { AlterOutcome::Committed } else { AlterOutcome::Rejected })
            .collect()
    }

    /// Raises the feature level. Returns when the other brokers know it, or a second after it has risen.
    pub async fn upgrade(&self, upgrade: Upgrade, deadline: Instant) -> Result<(), RequestError> {
        self.request(Request::Upgrade(upgrade), deadline).await?;
        if let Some(remote) = self.remote() {
            remote.await_handover(deadline.min(clock::now() + LEADERS_TIMEOUT)).await;
        }
        Ok(())
    }

    /// Waits briefly for new leaders if a broker has just died. A client that has lost its connection requests metadata at
    /// once, and if it got the old leaders, it would not ask again until much later.
    pub async fn await_elections(&self) {
        if let Some(remote) = self.remote() {
            remote.await_elections().await;
        }
    }

    /// An image with every change that any node has acknowledged before this call. Requests for changes look up their topics in
    /// it, since an older image might lack a topic that exists.
    pub async fn current_image(&self, deadline: Instant) -> Result<Arc<Image>, RequestError> {
        let mut retries = Retries::begin("read the metadata", Awaited::Metadata);
        while self.remote().is_some() && self.inner.quorum.read(deadline).await.is_err() {
            if clock::now() >= deadline {
                return Err(RequestError::DeadlineExceeded);
            }
            let pause = retries.pause_until(deadline.min(clock::now() + RETRY_PAUSE));
            wait(|| "the next attempt to read the metadata".into(), pause).await;
        }
        Ok(self.image())
    }

    /// Waits for the [current image](Self::current_image), but no longer than a second: a stale description of the cluster is
    /// better than none.
    pub async fn refresh(&self) {
        let _ = self.current_image(clock::now() + REFRESH_TIMEOUT).await;
    }

    /// Like [`refresh`](Self::refresh), but for waits that any client can trigger: concurrent callers share one read. If the
    /// quorum has no known leader, it returns the latest image at once.
    pub async fn catch_up(&self) -> Arc<Image> {
        if self.remote().is_some() && self.quorum().leader.is_some() {
            let deadline = clock::now() + REFRESH_TIMEOUT;
            self.inner.shared_read.join(deadline, async { self.current_image(deadline).await.is_ok() }).await;
        }
        self.image()
    }

    /// Waits until other brokers lead their partitions of new topics, but no longer than a second.
    pub async fn await_leaders(&self, topics: &[TopicId], deadline: Instant) {
        if let Some(remote) = self.remote() {
            remote.await_leaders(topics, deadline.min(clock::now() + LEADERS_TIMEOUT)).await;
        }
    }

    /// Repeats a request until the controller has answered, without a deadline.
    pub async fn request_until_answered(&self, request: Request) -> Result<Response, RequestError> {
        let mut retries = Retries::begin("get an answer", Awaited::Metadata);
        loop {
            match self.request(request.clone(), clock::now() + ATTEMPT_TIMEOUT).await {
                Err(RequestError::DeadlineExceeded) => {}
                Err(error @ RequestError::Failed(_)) if !error.is_decision() => {
                    wait(|| "the next attempt to reach the controller".into(), retries.pause(DECISION_PAUSE))
                        .await;
                }
                answered => return answered,
            }
        }
    }

    /// Keeps this broker's session alive while the controller runs on this node. A controller on another node renews the
    /// session with each Raft message of this node. Those messages stop when the metadata log cannot be written.
    pub fn heartbeat(&self) {
        let node = self.inner.node.0 as u64;
        let incarnation = self.inner.incarnation;
        // If the queue is full, it already contains recent reports about the brokers.
        let _ = self.inner.sender.reports.try_send(PeerReport::Heard { node, incarnation });
    }

    /// Moves leadership to other brokers where possible. After that this broker is elected for no further partition. Returns
    /// when the other brokers know the new leaders and can redirect this broker's clients, or after a second.
    pub async fn begin_shutdown(&self, deadline: Instant) -> Result<(), RequestError> {
        let node = self.inner.node;
        let broker_epoch = self.inner.broker_epoch;
        self.request(Request::BeginShutdown { node, broker_epoch, fence: false }, deadline).await?;
        if let Some(remote) = self.remote() {
            remote.await_handover(deadline.min(clock::now() + LEADERS_TIMEOUT)).await;
        }
        Ok(())
    }

    /// Asks the controller to fence this broker for the rest of its incarnation, so that no other broker lists it to clients.
    pub async fn end_shutdown(&self, deadline: Instant) -> Result<(), RequestError> {
        let node = self.inner.node;
        let broker_epoch = self.inner.broker_epoch;
        self.request(Request::BeginShutdown { node, broker_epoch, fence: true }, deadline).await.map(drop)
    }

    /// Reports the online data directories of this broker. Repeats the request until the controller has answered.
    pub async fn set_directories(&self, directories: Vec<Uuid>) {
        let node = self.inner.node;
        let broker_epoch = self.inner.broker_epoch;
        let request = Request::SetDirectories { node, broker_epoch, directories };
        if let Err(error) = self.request_until_answered(request).await {
            warn!(
                "the controller may place new replicas in offline data directories: it rejected this \
                 broker's report of them: {error}"
            );
        }
    }

    /// Resigns the leadership of a partition in this epoch. Repeats the request until the controller has decided.
    ///
    /// Without another eligible replica, this one remains leader unless it is offline.
    pub async fn resign_leadership(&self, id: PartitionId, leader_epoch: LeaderEpoch, log: LogStatus) {
        self.request_until_decided(self.resignation(id, leader_epoch, log, None)).await;
    }

    /// Like [`Self::resign_leadership`], but makes one attempt even while the metadata log hangs. That log often shares its
    /// disk with the partition, whose producers should not wait until the broker is fenced. The attempt renews the session, so
    /// callers must not repeat it. Only the `successors` may be elected, if there are any. Returns whether the controller agreed.
    pub async fn resign_at_once(
        &self,
        id: PartitionId,
        leader_epoch: LeaderEpoch,
        log: LogStatus,
        successors: Option<Vec<NodeId>>,
    ) -> bool {
        let request = self.resignation(id, leader_epoch, log, successors);
        if self.quorum().is_stalled {
            let attempt = self.send_numbered(request.clone(), clock::now() + DECISION_TIMEOUT).await;
            if attempt.is_ok() {
                return true;
            }
        }
        self.request_until_decided(request).await
    }

    fn resignation(
        &self,
        id: PartitionId,
        leader_epoch: LeaderEpoch,
        log: LogStatus,
        successors: Option<Vec<NodeId>>,
    ) -> Request {
        let node = self.inner.node;
        let broker_epoch = self.inner.broker_epoch;
        Request::ResignLeadership {
            topic: id.topic,
            partition: id.index,
            node,
            broker_epoch,
            leader_epoch,
            is_offline: log == LogStatus::Offline,
            successors,
        }
    }

    /// Reports that a replica is no longer offline, and can lead. Repeats the request until the controller has decided.
    pub async fn replica_online(&self, id: PartitionId) {
        let node = self.inner.node;
        let broker_epoch = self.inner.broker_epoch;
        let PartitionId { topic, index: partition } = id;
        self.request_until_decided(Request::ReplicaOnline { topic, partition, node, broker_epoch }).await;
    }

    /// Reports that a replica's log has lost records. Repeats the request until the controller has decided.
    pub async fn replica_lost(&self, id: PartitionId) {
        let node = self.inner.node;
        let broker_epoch = self.inner.broker_epoch;
        let PartitionId { topic, index: partition } = id;
        self.request_until_decided(Request::ReplicaLost { topic, partition, node, broker_epoch }).await;
    }

    async fn request_until_decided(&self, request: Request) -> bool {
        let mut retries = Retries::begin("get a decision", Awaited::Metadata);
        loop {
            match self.request(request.clone(), clock::now() + DECISION_TIMEOUT).await {
                Ok(_) => return true,
                Err(error) if error.is_decision() => return false,
                Err(error) => warn!("no answer from the controller, retrying {request:?}: {error}"),
            }
            wait(|| "the next attempt to reach the controller".into(), retries.pause(DECISION_PAUSE)).await;
        }
    }
}
