//! The controller's task, which every node runs.
//!
//! - It owns the state machine of `core::controller`, and executes its actions: proposals to the quorum, and responses.
//! - All handlers and background tasks of this node send to it, through one bounded queue for requests. Another queue has the
//!   liveness reports about brokers' processes.
//! - While another node leads the quorum, it rejects requests. While no leader is known, requests wait in the queue.
//! - It ends with the quorum. Callers that wait for a response then get [`RequestError::Stopped`](super::RequestError).

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{FuturesOrdered, FuturesUnordered},
};
use norn_core::{
    controller::{
        Action, Controller, ControllerConfig, CorrelationId, Event, IncomingRequest, PROBE_TIMEOUT, Response,
        SESSION_TICK, SessionEvent,
    },
    metadata::{Batch, Endpoint, Record, State},
};
use norn_env::{
    clock::{self, Duration, Instant},
    pending::PendingWork,
    select,
    task::{self, Handle},
    watched_task::WatchedTask,
};
use norn_protocol::types::{BrokerEpoch, NodeId};
use norn_quorum::{ProposeError, Quorum, Status};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, info};
use uuid::Uuid;

use super::dial;
use super::request::{Decided, NotController, Remote, Reply, RequestSender, Submission};
use crate::peers::{PeerContext, PeerReport};

/// The length of the queue for requests. When it is full, each sender waits until its deadline.
const REQUESTS_MAX: usize = 256;
/// The maximum number of uncommitted batches plus responses that wait for a ReadIndex. It is less than the length of the
/// quorum's queue. At this limit, requests stay in the queue.
const IN_FLIGHT_MAX: usize = 64;
/// The timeout for committing a batch. After it, the controller resigns, and starts again if this node is still the leader.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a ReadIndex. After it, the request is answered with [`NotController`].
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before this node tries again to become the controller, if the quorum rejected the first batch of its term.
const ELECTION_PAUSE: Duration = Duration::from_millis(50);
/// The timeout for a broker to identify its process.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

type Proposal = BoxFuture<'static, Result<Bytes, ProposeError>>;

type Confirmation = BoxFuture<'static, (CorrelationId, Result<Response, NotController>)>;

struct ControllerActor {
    controller: Controller,
    node: NodeId,
    /// The incarnation of this process.
    incarnation: Uuid,
    quorum: Quorum,
    status: watch::Receiver<Status>,
    state: watch::Receiver<State>,
    requests: mpsc::Receiver<Submission>,
    reports: mpsc::Receiver<PeerReport>,
    /// The connections to other nodes, or `None` in a single-node cluster.
    peers: Option<Arc<PeerContext>>,
    /// The pending attempts to connect to brokers, which tell the controller whether they are alive.
    dials: FuturesUnordered<BoxFuture<'static, Option<Event>>>,
    next_tick: Instant,
    /// The reply channels of requests without a response.
    unanswered: BTreeMap<CorrelationId, oneshot::Sender<Reply>>,
    next_correlation_id: u64,
    /// The proposed batches, in the order in which they were proposed and will be committed.
    proposals: FuturesOrdered<Proposal>,
    next_committed: u64,
    /// Responses to requests without a batch, each waiting for a ReadIndex.
    confirmations: FuturesUnordered<Confirmation>,
    pending_work: PendingWork,
}

/// The error that means that the quorum has stopped.
struct QuorumStopped;

/// The arguments with which the controller's task starts.
pub struct ControllerSetup {
    pub config: ControllerConfig,
    /// The incarnation of this process.
    pub incarnation: Uuid,
    pub quorum: Quorum,
    /// The latest metadata.
    pub state: watch::Receiver<State>,
    /// The queue for liveness reports about brokers' processes.
    pub reports: (mpsc::Sender<PeerReport>, mpsc::Receiver<PeerReport>),
    /// The connection to other nodes, or `None` in a single-node cluster.
    pub remote: Option<Remote>,
}

/// Starts the controller's task.
pub fn start(setup: ControllerSetup) -> (RequestSender, Handle<()>) {
    let ControllerSetup { config, incarnation, quorum, state, reports: (reporter, reports), remote } = setup;
    let (queue, requests) = mpsc::channel(norn_env::limit!("the controller's queue", REQUESTS_MAX, 1..4));
    let peers = remote.as_ref().map(|remote| remote.peers.clone());
    let actor = ControllerActor {
        node: config.node,
        incarnation,
        controller: Controller::new(config),
        status: quorum.status(),
        quorum,
        state,
        requests,
        reports,
        peers,
        dials: FuturesUnordered::new(),
        next_tick: clock::now(),
        unanswered: BTreeMap::new(),
        next_correlation_id: 0,
        proposals: FuturesOrdered::new(),
        next_committed: 0,
        confirmations: FuturesUnordered::new(),
        pending_work: PendingWork::of("the controller"),
    };
    let sender = RequestSender { queue, reports: reporter, remote };
    (sender, task::spawn("controller", actor.run()))
}

impl ControllerActor {
    async fn run(mut self) {
        loop {
            self.show_pending();
            debug_assert!(
                !self.controller.is_leading()
                    && self.unanswered.is_empty()
                    && self.proposals.is_empty()
                    && self.confirmations.is_empty()
                    && self.dials.is_empty(),
                "no proposal, confirmation or dial may outlive its term"
            );
            let status = *self.status.borrow_and_update();
            let ended = match status.leader {
                Some(leader) if leader == self.node.0 as u64 => self.lead(status.term).await,
                leader => self.follow(leader.is_some()).await,
            };
            if ended.is_err() {
                return;
            }
        }
    }

    /// Waits until the quorum's status changes. Rejects requests if another node is known to lead.
    async fn follow(&mut self, has_leader: bool) -> Result<(), QuorumStopped> {
        loop {
            select! {
                changed = task::idle(|| "another leader of the quorum".into(), self.status.changed()) => {
                    return changed.map_err(|_| QuorumStopped);
                }
                Some(submission) = self.requests.recv(), if has_leader => {
                    let _ = submission.reply.send(Err(NotController));
                }
            }
        }
    }

    /// Acts as the controller while this node leads in `term` and the quorum commits its batches.
    async fn lead(&mut self, term: u64) -> Result<(), QuorumStopped> {
        if !self.begin_term(term).await {
            let pause = clock::timeout_at(clock::now() + ELECTION_PAUSE, self.status.changed());
            let changed = task::wait(|| "the next attempt to become the controller".into(), pause).await;
            return match changed {
                Ok(Err(_)) => Err(QuorumStopped),
                _ => Ok(()),
            };
        }
        let in_flight_max = norn_env::limit!("the controller's batches in flight", IN_FLIGHT_MAX, 6..12);
        let watched_task = WatchedTask::new("controller ticks");
        loop {
            watched_task.due_at(Some(self.next_tick));
            self.show_pending();
            debug_assert_eq!(
                self.proposals.len(),
                self.controller.in_flight(),
                "each batch in flight must have a proposal"
            );
            let has_capacity = self.controller.in_flight() + self.confirmations.len() < in_flight_max;
            select! {
                changed = self.status.changed() => {
                    changed.map_err(|_| QuorumStopped).inspect_err(|_| self.resign())?;
                    let status = *self.status.borrow();
                    if status.term != term || status.leader != Some(self.node.0 as u64) {
                        norn_env::sometimes!("controller deposed");
                        self.resign();
                        return Ok(());
                    }
                }
                Some(outcome) = self.proposals.next(), if !self.proposals.is_empty() => match outcome {
                    Ok(_) => {
                        let batch = self.next_committed;
                        self.next_committed += 1;
                        self.step(Event::Committed { batch });
                        norn_env::observe!(self.controller);
                    }
                    Err(error) => {
                        info!("the controller resigns, because a batch of metadata was not committed: {error}");
                        self.resign();
                        return Ok(());
                    }
                },
                // Reports are handled before the tick, so that one that arrived in time counts even if this task is running
                // late.
                Some(report) = self.reports.recv() => self.report(report),
                Some(dialed) = self.dials.next(), if !self.dials.is_empty() => {
                    if let Some(event) = dialed {
                        self.dialed(event);
                    }
                }
                _ = clock::idle_until(self.next_tick) => {
                    self.next_tick = clock::now() + SESSION_TICK;
                    self.step(Event::Tick);
                }
                Some((correlation_id, reply)) = self.confirmations.next(), if !self.confirmations.is_empty() => {
                    self.respond(correlation_id, reply);
                }
                Some(submission) = self.requests.recv(), if has_capacity => {
                    if let Some(delay) = norn_env::fail_point!("controller is slow") {
                        clock::idle_for(delay).await;
                    }
                    self.request(submission);
                }
            }
        }
    }

    /// Commits an empty batch. After that no batch of an earlier term can take effect any more, so the controller can start
    /// from the applied state. Returns false if the quorum rejects the batch.
    async fn begin_term(&mut self, term: u64) -> bool {
        let empty = Batch { records: vec![Record::NoOp] }.encode();
        let proposing = self.quorum.propose(empty, clock::now() + PROPOSAL_TIMEOUT);
        let outcome = task::wait(|| "the first batch of a controller's term".into(), proposing).await;
        if let Err(error) = outcome {
            debug!(term, "not the controller: {error}");
            return false;
        }

        let state = self.state.borrow().clone();
        norn_env::sometimes!("controller elected");
        info!(term, applied = state.image().applied(), "this node is the controller");
        norn_env::observe!(crate::observation::Observation::ControllerElected {
            term,
            applied: state.image().applied()
        });
        self.next_committed = 0;
        while self.reports.try_recv().is_ok() {
            // Reports from before this term are discarded.
        }

        // The session timeouts are measured from now.
        self.next_tick = clock::now();
        self.step(Event::Elected { term, state });
        true
    }

    fn show_pending(&self) {
        self.pending_work.show(|| {
            [
                ("unanswered requests", self.unanswered.len()),
                ("batches in flight", self.controller.in_flight()),
                ("proposals", self.proposals.len()),
                ("confirmations", self.confirmations.len()),
                ("dials", self.dials.len()),
            ]
        });
    }

    /// Ends the term. The outcome of all unanswered requests is unknown, so their senders retry them.
    fn resign(&mut self) {
        self.proposals = FuturesOrdered::new();
        self.step(Event::Deposed);
        self.confirmations = FuturesUnordered::new();
        self.dials = FuturesUnordered::new();
        let unanswered: Vec<CorrelationId> = self.unanswered.keys().copied().collect();
        for correlation_id in unanswered {
            self.respond(correlation_id, Err(NotController));
        }
    }

    fn request(&mut self, submission: Submission) {
        let correlation_id = CorrelationId(self.next_correlation_id);
        self.next_correlation_id += 1;
        let Submission { header, request, reply } = submission;
        self.unanswered.insert(correlation_id, reply);
        self.step(Event::Requested(IncomingRequest { correlation_id, header, request }));
    }

    /// Passes an event to the state machine, and executes its actions.
    fn step(&mut self, event: Event) {
        let mut actions = vec![];
        task::compute(event.is_long(), || self.controller.step(event, &mut actions));
        for action in actions {
            match action {
                Action::Propose { term, entry, .. } => {
                    let proposal = self.quorum.propose_in(term, entry, clock::now() + PROPOSAL_TIMEOUT);
                    self.proposals.push_back(proposal.boxed());
                }
                Action::Respond { correlation_id, response, confirm: false } => {
                    self.respond(correlation_id, Ok(response))
                }
                Action::Respond { correlation_id, response, confirm: true } => {
                    self.confirm(correlation_id, response)
                }
                Action::NotController { correlation_id } => self.respond(correlation_id, Err(NotController)),
                Action::Dial { node, broker_epoch, .. } if node == self.node => {
                    let event = SessionEvent::Hello { incarnation: self.incarnation };
                    self.step(Event::Session { node, broker_epoch, event });
                }
                Action::Probe { node, broker_epoch, incarnation } if node != self.node => {
                    self.probe(node, broker_epoch, incarnation);
                }
                Action::Probe { node, broker_epoch, incarnation } => {
                    let answered = node == self.node && incarnation == self.incarnation;
                    self.step(Event::Session {
                        node,
                        broker_epoch,
                        event: SessionEvent::Probed { answered },
                    });
                }
                Action::Dial { node, broker_epoch, pause } => self.dial(node, broker_epoch, pause),
            }
        }
    }

    /// Sends the response after a ReadIndex, which proves that this node was still the leader when it decided.
    fn confirm(&mut self, correlation_id: CorrelationId, response: Response) {
        let quorum = self.quorum.clone();
        let confirmation = async move {
            let read = quorum.read(clock::now() + CONFIRM_TIMEOUT).await;
            (correlation_id, read.map(|_| response).map_err(|_| NotController))
        };
        self.confirmations.push(confirmation.boxed());
    }

    /// Passes a connection's report about a broker to the state machine, unless it concerns another process than the registered
    /// one.
    fn report(&mut self, report: PeerReport) {
        let (node, incarnation, event) = match report {
            PeerReport::Heard { node, incarnation } => (node, incarnation, SessionEvent::Heard),
            PeerReport::Runs { node, incarnation } => (node, incarnation, SessionEvent::Runs),
            PeerReport::Ended { node, incarnation } => (node, incarnation, SessionEvent::StreamEnded),
        };
        let node = NodeId(node as i32);
        let registered =
            self.state.borrow().image().broker(node).map(|broker| (broker.incarnation, broker.epoch));
        if let Some((_, broker_epoch)) = registered.filter(|(registered, _)| *registered == incarnation) {
            self.step(Event::Session { node, broker_epoch, event });
        }
    }

    /// Returns the peer context and the endpoint at which other nodes connect to the given broker.
    fn reach(&self, node: NodeId) -> Option<(Arc<PeerContext>, Endpoint)> {
        let endpoint = self.state.borrow().image().broker(node)?.rpc.clone()?;
        Some((self.peers.clone()?, endpoint))
    }

    /// Finds out after a pause which process answers at the broker's endpoint.
    fn dial(&mut self, node: NodeId, broker_epoch: BrokerEpoch, pause: Duration) {
        // A session with a broker that cannot be reached lasts until its timeout.
        let Some((peers, endpoint)) = self.reach(node) else { return };
        let dial = async move {
            clock::idle_for(pause).await;
            let deadline = clock::now() + DIAL_TIMEOUT;
            let event = dial::outcome(|| peers.identify(node, &endpoint, deadline)).await?;
            Some(Event::Session { node, broker_epoch, event })
        };
        self.dials.push(dial.boxed());
    }

    /// Passes the outcome of a dial or a probe to the state machine.
    fn dialed(&mut self, event: Event) {
        if let Event::Session { node, broker_epoch, event: SessionEvent::DialRefused } = event
            && norn_env::fail_point!("last frame of a process is late").is_some()
        {
            self.step(Event::Session { node, broker_epoch, event: SessionEvent::Heard });
        }
        self.step(event);
    }

    /// Checks whether this incarnation of a broker is alive.
    fn probe(&mut self, node: NodeId, broker_epoch: BrokerEpoch, incarnation: Uuid) {
        let reach = self.reach(node);
        let probe = async move {
            let answered = match reach {
                Some((peers, endpoint)) => {
                    let timeout = peers.transport.with_handshake(PROBE_TIMEOUT);
                    let found = peers.identify(node, &endpoint, clock::now() + timeout).await;
                    found.is_ok_and(|found| found == incarnation)
                }
                None => false,
            };
            Some(Event::Session { node, broker_epoch, event: SessionEvent::Probed { answered } })
        };
        self.dials.push(probe.boxed());
    }

    fn respond(&mut self, correlation_id: CorrelationId, reply: Result<Response, NotController>) {
        if let Some(sender) = self.unanswered.remove(&correlation_id) {
            let applied = self.state.borrow().image().applied();
            // The sender of the request may have timed out.
            let _ = sender.send(reply.map(|response| Decided { response, applied }));
        }
    }
}
