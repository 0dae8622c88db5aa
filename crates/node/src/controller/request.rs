//! Sends requests to the controller, on this node or another, and retries them until they are answered.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use norn_core::{
    controller::{Failure, Request, RequestHeader, Response},
    metadata::{Broker, Image},
};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    stall::{Awaited, Retries},
    task::wait,
};
use norn_protocol::{
    ErrorCode,
    types::{NodeId, TopicId},
};
use norn_quorum::Status;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, warn};
use uuid::Uuid;

use super::forwarded::Forwarded;
use crate::{
    peers::{PeerContext, PeerReport},
    queue::{self, SendError},
    rpc::{
        AwaitLeadersRequest, CallResult, Calls, ChangeRequest, ForwardRequest, ForwardResponse, Handler,
        LogEndRequest, LogEndResponse, Method, Service,
    },
};

/// Why a request has no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RequestError {
    /// The controller rejected the request.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The controller may or may not execute the request.
    #[error("The controller did not answer by the deadline.")]
    DeadlineExceeded,
    #[error("The controller on this node has stopped.")]
    Stopped,
    #[error("the controller returned an unexpected response: {0}")]
    Unexpected(String),
}

impl RequestError {
    /// The error code for clients, which retry if the outcome is unknown.
    pub fn code(&self) -> ErrorCode {
        match self {
            RequestError::Failed(failure) => failure.code,
            RequestError::DeadlineExceeded => ErrorCode::RequestTimedOut,
            RequestError::Stopped => ErrorCode::NotController,
            RequestError::Unexpected(_) => ErrorCode::UnknownServerError,
        }
    }

    /// Returns whether the controller has rejected the request after evaluating it. The controller also fails requests that it
    /// has not evaluated, with an error code that makes clients retry.
    pub fn is_decision(&self) -> bool {
        matches!(self, RequestError::Failed(failure) if failure.code != ErrorCode::RequestTimedOut)
    }

    /// The error for a response of a wrong type.
    pub fn unexpected(response: &Response) -> RequestError {
        RequestError::Unexpected(format!("{response:?}"))
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Failure {
        Failure { code: error.code(), message: error.to_string() }
    }
}

/// The reply of a node that is not the controller.
#[derive(Clone, Copy, Debug)]
pub(super) struct NotController;

/// The controller's response, and the index of the metadata log up to which it takes effect.
#[derive(Clone, Debug)]
pub(super) struct Decided {
    pub response: Response,
    pub applied: u64,
}

pub(super) type Reply = Result<Decided, NotController>;

/// The path by which requests reach the controller while it runs on another node.
#[derive(Clone)]
pub struct Remote {
    pub node: NodeId,
    pub calls: Calls,
    pub peers: Arc<PeerContext>,
    pub status: watch::Receiver<Status>,
    pub image: watch::Receiver<Arc<Image>>,
}

/// A request in the queue of the controller's task.
pub(super) struct Submission {
    pub header: Option<RequestHeader>,
    pub request: Request,
    pub reply: oneshot::Sender<Reply>,
}

/// Pause before a request is sent again because this node was not the controller.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long a client's request waits for new leaders, so that the response does not name a broker that has just ended.
const ELECTIONS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long clients still see a broker after its process has ended. librdkafka drops the connection to a broker that is not
/// listed, and may then take a second to notice that its partitions have new leaders.
const LISTED_AFTER_END: Duration = Duration::from_secs(5);
/// The timeout of each attempt, for requests that are repeated until they have a response.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The senders of the controller's task on this node. Clones are cheap.
#[derive(Clone)]
pub struct RequestSender {
    pub(super) queue: mpsc::Sender<Submission>,
    /// Reports about brokers' processes. They have their own queue, so that requests cannot delay them.
    pub(super) reports: mpsc::Sender<PeerReport>,
    /// The connection to other nodes, or `None` in a single-node cluster.
    pub(super) remote: Option<Remote>,
}

impl RequestSender {
    /// Repeats the request until the controller has answered, or until the deadline. A request without a header must be
    /// idempotent.
    pub async fn request(
        &self,
        mut header: Option<RequestHeader>,
        request: Request,
        deadline: Instant,
    ) -> Result<Response, RequestError> {
        let mut retries = Retries::begin("reach the controller", Awaited::Metadata);
        loop {
            if self.queue.is_closed() {
                // This node's quorum has stopped, so there will be no further updates of the leader or the metadata.
                return Err(RequestError::Stopped);
            }
            if clock::now() >= deadline {
                return Err(RequestError::DeadlineExceeded);
            }

            let forwarded = Forwarded { header, capacity: None, request: request.clone() };
            let reply = match self.remote.as_ref().and_then(|remote| Some((remote, remote.leader()?))) {
                Some((remote, leader)) => remote.forward(leader, &forwarded, deadline).await,
                None => self.submit(forwarded, deadline).await?,
            };
            match reply.map(|decided| decided.response) {
                Ok(Response::Failed(failure)) => return Err(failure.into()),
                Ok(response) => return Ok(response),
                Err(NotController) => {
                    header = header.map(|header| RequestHeader { is_retry: true, ..header })
                }
            }
            wait(|| "the next attempt to reach the controller".into(), retries.pause(RETRY_PAUSE)).await;
        }
    }

    /// Repeats an idempotent request until the controller has answered, without a deadline.
    pub async fn request_until_answered(&self, request: Request) -> Result<Response, RequestError> {
        loop {
            match self.request(None, request.clone(), clock::now() + ATTEMPT_TIMEOUT).await {
                Err(RequestError::DeadlineExceeded) => {}
                answered => return answered,
            }
        }
    }

    /// Answers the calls of other nodes to the controller and to the quorum.
    pub fn serve(&self) -> Option<[Service; 3]> {
        let remote = Arc::new(self.remote.clone()?);
        Some([
            remote.calls.serve::<ForwardRequest>(Arc::new(self.clone())),
            remote.calls.serve::<ChangeRequest>(remote.clone()),
            remote.calls.serve::<LogEndRequest>(remote.clone()),
        ])
    }

    /// Passes a request to the controller's task of this node.
    async fn submit(&self, request: Forwarded, deadline: Instant) -> Result<Reply, RequestError> {
        let Forwarded { header, request, .. } = request;
        let (reply, receiver) = oneshot::channel();
        let submission = Submission { header, request, reply };
        let name = || "the controller's full queue".into();
        queue::send(&self.queue, submission, deadline, name).await.map_err(|error| match error {
            SendError::Closed => RequestError::Stopped,
            SendError::TimedOut => RequestError::DeadlineExceeded,
        })?;
        let reply = wait(|| "the controller's answer".into(), clock::timeout_at(deadline, receiver)).await;
        reply.map_err(|_| RequestError::DeadlineExceeded)?.map_err(|_| RequestError::Stopped)
    }
}

impl Handler<ForwardRequest> for RequestSender {
    async fn handle(&self, request: ForwardRequest, deadline: Instant) -> CallResult<ForwardRequest> {
        let reply = match Forwarded::decode(&request.request) {
            Ok(forwarded) => {
                if let Some(delay) = norn_env::fail_point!("forwarded request is late") {
                    clock::idle_for(delay).await;
                }
                let reply = self.submit(forwarded, deadline).await;
                reply.map_err(|error| tonic::Status::unavailable(error.to_string()))?
            }
            Err(_) if self.remote.as_ref().is_some_and(|remote| remote.leader().is_some()) => {
                Err(NotController)
            }
            Err(error) => {
                let message =
                    format!("The controller does not understand the request ({error}): upgrade its node.");
                warn!("rejected the request of another node: {}", message.escape_debug());
                let response = Response::Failed(Failure { code: ErrorCode::UnsupportedVersion, message });
                Ok(Decided { response, applied: 0 })
            }
        };
        Ok(match reply {
            Ok(Decided { response, applied }) => {
                ForwardResponse { response: Some(response.encode()), applied }
            }
            Err(NotController) => ForwardResponse { response: None, applied: 0 },
        })
    }
}

impl Handler<LogEndRequest> for Remote {
    async fn handle(&self, _: LogEndRequest, _: Instant) -> CallResult<LogEndRequest> {
        let directory = self.peers.directory().as_bytes().to_vec();
        Ok(LogEndResponse { directory, last: self.status.borrow().last })
    }
}

impl Remote {
    /// The node that leads the quorum, if it is another one.
    fn leader(&self) -> Option<NodeId> {
        let leader = self.status.borrow().leader?;
        Some(NodeId(leader as i32)).filter(|leader| *leader != self.node)
    }

    /// Checks that the other nodes' processes are alive. If a broker's process has just ended, waits until the controller has
    /// fenced that broker, or until it is reachable again. A broker that only this node cannot reach causes one such wait.
    pub async fn await_elections(&self) {
        self.peers.liveness.ask_all().await;
        let mut lost = self.peers.liveness.lost_processes();
        let mut images = self.image.clone();
        loop {
            let lost_at = {
                let lost = lost.borrow_and_update();
                let image = images.borrow_and_update();
                let named = lost.iter().filter(|((node, incarnation), _)| {
                    let broker = image.broker(NodeId(*node as i32));
                    broker.is_some_and(|broker| !broker.fenced && broker.incarnation == *incarnation)
                });
                named.map(|(_, at)| *at).max()
            };
            let Some(until) = lost_at.map(|at| at + ELECTIONS_TIMEOUT).filter(|at| *at > clock::now()) else {
                return;
            };
            let change = async {
                select! {
                    changed = lost.changed() => changed,
                    changed = images.changed() => changed,
                }
            };
            let change = clock::timeout_at(until, change);
            // Without the quorum there are no elections.
            if let Ok(Err(_)) = wait(|| "a broker that has ended to be fenced".into(), change).await {
                norn_env::sometimes!("rare: quorum ends during a wait for a fence");
                return;
            }
        }
    }

    /// Whether the connection to the broker's process has ended a short time ago.
    pub fn has_just_ended(&self, broker: &Broker) -> bool {
        let lost = self.peers.liveness.lost_processes();
        let lost_at = lost.borrow().get(&(broker.node.0 as u64, broker.incarnation)).copied();
        lost_at.is_some_and(|at| at + LISTED_AFTER_END > clock::now())
    }

    /// Waits until other brokers lead their new partitions of these topics, or until the deadline.
    pub async fn await_leaders(&self, topics: &[TopicId], deadline: Instant) {
        let image = self.image.borrow().clone();
        let mut topics_of: BTreeMap<NodeId, Vec<Vec<u8>>> = BTreeMap::new();
        for topic in topics.iter().filter_map(|id| image.topic(*id)) {
            let leaders: BTreeSet<NodeId> =
                topic.partitions().filter_map(|(_, partition)| partition.leader).collect();
            for leader in leaders.into_iter().filter(|leader| *leader != self.node) {
                topics_of.entry(leader).or_default().push(topic.id.0.as_bytes().to_vec());
            }
        }
        // A client that reaches a partition too early retries.
        self.await_brokers(&image, topics_of, deadline).await;
    }

    /// Waits until all brokers have the present image, or until the deadline. After a handover they then know that this one shuts
    /// down, and the new leaders of its partitions.
    pub async fn await_handover(&self, deadline: Instant) {
        let image = self.image.borrow().clone();
        let others = image.brokers().filter(|broker| broker.node != self.node && !broker.fenced);
        let nodes: Vec<_> = others.map(|broker| (broker.node, vec![])).collect();
        self.await_brokers(&image, nodes, deadline).await;
    }

    /// Waits until each of these brokers has this image, and leads its partitions of the topics, or until the deadline.
    async fn await_brokers(
        &self,
        image: &Image,
        brokers: impl IntoIterator<Item = (NodeId, Vec<Vec<u8>>)>,
        deadline: Instant,
    ) {
        let calls = brokers.into_iter().map(|(node, topics)| {
            self.calls.call(node, AwaitLeadersRequest { topics, applied: image.applied() }, deadline)
        });
        join_all(calls).await;
    }

    /// Returns the end indexes of the metadata logs of the nodes that answer by the deadline, by node and data directory.
    pub async fn metadata_log_ends(
        &self,
        nodes: impl Iterator<Item = u64>,
        deadline: Instant,
    ) -> BTreeMap<(u64, Uuid), u64> {
        let requested = nodes.filter(|node| *node != self.node.0 as u64).map(|node| async move {
            let end = self.calls.call(NodeId(node as i32), LogEndRequest {}, deadline).await.ok()?;
            Some(((node, Uuid::from_slice(&end.directory).ok()?), end.last))
        });
        join_all(requested).await.into_iter().flatten().collect()
    }

    /// Calls the leader of the quorum. `None` once another node leads, since the former leader may never answer.
    pub(super) async fn call_leader<M: Method>(
        &self,
        leader: NodeId,
        request: M,
        deadline: Instant,
    ) -> Option<CallResult<M>> {
        let mut status = self.status.clone();
        select! {
            response = self.calls.call(leader, request, deadline) => Some(response),
            _ = status.wait_for(|status| status.leader.is_some_and(|now| now != leader.0 as u64)) => None,
        }
    }

    /// Forwards the request to another node, and returns once this node has applied the resulting changes. After any error the
    /// caller repeats the request under the same id.
    async fn forward(&self, leader: NodeId, request: &Forwarded, deadline: Instant) -> Reply {
        let request = ForwardRequest { request: request.encode() };
        let reply = self.call_leader(leader, request, deadline).await.ok_or(NotController)?;
        let reply = reply.map_err(|status| {
            norn_env::sometimes!("forwarded request lost");
            debug!(%leader, "the controller did not answer: {status}");
            NotController
        })?;
        let response = Response::decode(&reply.response.ok_or(NotController)?);
        let mut image = self.image.clone();
        let applied = clock::timeout_at(deadline, image.wait_for(|image| image.applied() >= reply.applied));
        let applied = wait(|| format!("entry {} of the metadata log", reply.applied), applied).await;
        if applied.is_ok_and(|applied| applied.is_ok()) {
            Ok(Decided { response, applied: reply.applied })
        } else {
            Err(NotController)
        }
    }
}
