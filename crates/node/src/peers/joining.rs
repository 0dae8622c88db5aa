//! Joins the quorum: exchanges Hellos with the voters and the bootstrap servers, and executes the decisions of the bootstrap
//! state machine, [`ClusterBootstrap`].

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use norn_core::{
    metadata::Endpoint,
    startup::identity::{self, ClusterIds, Duplicate, DuplicateKind, Evidence},
};
use norn_env::{
    clock::{self, Duration},
    log_limit::LogLimit,
    select, task,
};
use norn_protocol::types::NodeId;
use norn_quorum::{
    Incoming, InitialVoters, Member, Members, QuorumError,
    bootstrap::{Action, ClusterBootstrap, Event, Hello},
};
use tokio::sync::{mpsc, watch};
use tracing::warn;

use super::{
    connection::Purpose,
    context::{HANDSHAKE_TIMEOUT, PeerContext, ReceivedHandshake},
    handshake::{HandshakeRequest, HandshakeResponse, Refusal},
    lost_data::{PEERS_TIMEOUT, Side, describe_split},
};
use crate::security::tls::PeerTransport;

/// The pause between two handshake attempts with the same voter.
const ASK_PAUSE: Duration = Duration::from_millis(50);
/// The minimum time between two log messages about what the startup waits for, or about rejected nodes.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The target of a handshake attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Voter(u64),
    /// A server, by its place among the bootstrap servers. Any node may answer there.
    Server(usize),
    /// The member that has this node's id, and another data directory.
    Predecessor,
}

/// A handshake attempt in flight, which yields its target, its endpoint and the response.
type PendingHandshake = BoxFuture<'static, (Target, Endpoint, io::Result<Hello>)>;

/// Asks other nodes, and decides how this node takes part in the quorum.
pub(crate) struct Joining {
    bootstrap: ClusterBootstrap,
    context: Arc<PeerContext>,
    handshakes: mpsc::Receiver<ReceivedHandshake>,
    /// `controller.quorum.bootstrap.servers`
    servers: Vec<Endpoint>,
    /// The setting `cluster.id`, if the data directories belong to no cluster yet.
    expected_cluster: Option<String>,
    requested: FuturesUnordered<PendingHandshake>,
    /// The targets in `requested`. Each has at most one attempt in flight, so that its responses arrive in order.
    unanswered: BTreeSet<Target>,
    /// The node that answered each target's last attempt.
    reached: BTreeMap<Target, u64>,
    /// Voters that had to be asked, and have no known address.
    without_address: BTreeSet<u64>,
    /// A bootstrap server that turned out to be this node itself.
    own_server: Option<Endpoint>,
    /// The last reason for which a node has rejected this process as an unknown peer.
    refusal: Option<String>,
    /// Limits the warnings about refusals. A refused node asks again after each [`ASK_PAUSE`].
    refusal_warnings: LogLimit,
}

/// The outcome of joining the quorum.
pub(crate) enum Joined {
    /// The node is a member of the cluster with these initial voters, under this Raft id.
    Member { initial_voters: InitialVoters, raft_id: u64 },
    /// The node's metadata log is missing, and with it its votes: the data directory needs a new id.
    LogMissing,
    /// The node does not take part, for this reason.
    Refused(QuorumError),
    /// Another process is running with this data directory, or with this node id.
    Duplicate(Box<Duplicate>),
    /// Another node contradicts this node's `cluster.id` or its data.
    Contradicted(identity::Refusal),
}

impl Joining {
    pub fn new(
        bootstrap: ClusterBootstrap,
        context: Arc<PeerContext>,
        handshakes: mpsc::Receiver<ReceivedHandshake>,
        servers: Vec<Endpoint>,
        expected_cluster: Option<String>,
    ) -> Joining {
        let (requested, unanswered, reached, without_address, own_server) = Default::default();
        Joining {
            bootstrap,
            context,
            handshakes,
            servers,
            expected_cluster,
            requested,
            unanswered,
            reached,
            without_address,
            own_server,
            refusal: None,
            refusal_warnings: LogLimit::new(LOG_INTERVAL),
        }
    }

    /// Waits, without a timeout, until it is decided how this node joins the quorum.
    pub async fn join(&mut self) -> Joined {
        if let Err(refusal) = self.wait_for_peers().await {
            return Joined::Contradicted(refusal);
        }

        let mut obstacle_lines = LogLimit::delayed(LOG_INTERVAL, clock::now());
        loop {
            let bootstrap = &mut self.bootstrap;
            self.context.with_addresses(|known| {
                bootstrap.step(Event::Introduced(known.members().clone()), &mut vec![])
            });
            self.without_address.clear();
            if let Some(joined) = self.step(Event::Tick).await {
                return joined;
            }
            for (place, server) in self.servers.clone().into_iter().enumerate() {
                self.ask(Target::Server(place), server, self.bootstrap.hello());
            }
            self.probe_predecessor();
            self.forget_unreached();

            let next = clock::now() + ASK_PAUSE;
            loop {
                let event = select! {
                    Some((target, endpoint, hello)) = self.requested.next(), if !self.requested.is_empty() => {
                        if let Some(joined) = hello.as_ref().err().and_then(|error| self.refused(&endpoint, error)) {
                            return joined;
                        }
                        if let Some(joined) = hello.as_ref().ok().and_then(|hello| self.duplicate_of(&endpoint, hello)) {
                            return joined;
                        }
                        let Some(response) = self.answered(target, endpoint, hello.ok()) else { continue };
                        response
                    }
                    Some(received) = self.handshakes.recv() => {
                        self.introduced(received).await;
                        continue;
                    }
                    _ = clock::idle_until(next) => break,
                };
                if let Some(joined) = self.step(event).await {
                    return joined;
                }
            }
            if obstacle_lines.admit(clock::now()) {
                self.log_obstacles();
            }
        }
    }

    /// On a sole voter, answers handshakes until the peers have had time to show that this node has lost data.
    async fn wait_for_peers(&mut self) -> Result<(), identity::Refusal> {
        let deadline = clock::now() + PEERS_TIMEOUT;
        while self.context.log_check.awaits_peers(&self.bootstrap.hello()) {
            select! {
                _ = clock::idle_until(deadline) => break,
                Some(received) = self.handshakes.recv() => self.introduced(received).await,
            }
        }
        self.context.log_check.end_wait()
    }

    /// On a new node, asks whether the member with its node id is still running. The cluster would not admit this node then, but
    /// would take it for a replaced disk as soon as that member restarts.
    fn probe_predecessor(&mut self) {
        let own = self.bootstrap.hello();
        if own.from.cluster_id.is_some() || self.unanswered.contains(&Target::Predecessor) {
            return;
        }
        let Some(endpoint) = self.context.addresses.borrow().of_predecessor(&own.member()) else { return };

        self.unanswered.insert(Target::Predecessor);
        let probe = HandshakeRequest::question(own, self.context.endpoint.clone());
        let transport = self.context.transport.clone();
        let requested = async move {
            let sent = probe.send(&transport, &endpoint, Purpose::Raft, clock::now() + HANDSHAKE_TIMEOUT);
            let hello = sent.await.map(|(response, ..)| response.hello);
            (Target::Predecessor, endpoint, hello)
        };
        self.requested.push(requested.boxed());
    }

    /// Returns the final outcome if this node is new, and the response comes from a member with its node id.
    fn duplicate_of(&self, endpoint: &Endpoint, response: &Hello) -> Option<Joined> {
        let own = self.bootstrap.hello().from;
        let other = &response.from;
        if own.cluster_id.is_some() || other.node != own.node || other.directory == own.directory {
            return None;
        }
        self.context.addresses.borrow().members().raft_id(other.node, other.directory)?;

        let Endpoint { host, port } = endpoint;
        let reason =
            format!("node {} runs at {host}:{port}, and this process has the same node.id", own.node);
        Some(Joined::Duplicate(Box::new(Duplicate { reason, kind: DuplicateKind::NodeId { is_new: true } })))
    }

    /// Forgets the processes that no longer answer, or are no longer asked. Handshakes name the processes that this node reaches. If
    /// they named one that has since been restarted, all other nodes would take this node for part of a clone of the cluster.
    fn forget_unreached(&mut self) {
        self.reached.retain(|target, _| self.unanswered.contains(target));
        self.context.lost(|member| !self.reached.values().any(|node| *node == member.node));
    }

    /// Records an error if it says that the node at `endpoint` rejects this process as an unknown peer. Returns the final outcome
    /// if the rejection must end the startup.
    fn refused(&mut self, endpoint: &Endpoint, error: &io::Error) -> Option<Joined> {
        let addresses = self.context.addresses.borrow();
        let is_stated = addresses.is_stated(endpoint);
        let recorded = addresses.recorded(&self.bootstrap.hello());
        drop(addresses);

        if let Some(refusal) = error.get_ref()?.downcast_ref::<identity::Refusal>() {
            // An address from the metadata may have been reused by a node of another cluster.
            return is_stated.then(|| Joined::Contradicted(refusal.clone()));
        }
        let refusal = Refusal::from_error(error)?;
        if refusal.is_copy && is_stated {
            return Some(Joined::Duplicate(refusal.duplicate(&self.context.endpoint, recorded)));
        }
        self.context.note_refusal(endpoint, error);
        self.refusal = Some(if refusal.has_lost_data {
            refusal.to_string()
        } else {
            format!("the node at {}:{} refuses this one: {refusal}", endpoint.host, endpoint.port)
        });
        None
    }

    /// Updates the known addresses from the outcome of a handshake attempt. Returns the response as an event, or `None` if no
    /// other process has responded.
    fn answered(&mut self, target: Target, endpoint: Endpoint, hello: Option<Hello>) -> Option<Event> {
        self.unanswered.remove(&target);
        self.reached.remove(&target);
        let own = self.bootstrap.hello();
        if let Some(split) =
            hello.as_ref().and_then(|hello| describe_split(&own, Side { hello, endpoint: &endpoint }))
        {
            self.refusal = Some(split);
        }
        let requested = match target {
            Target::Voter(node) => node,
            Target::Predecessor => return None,
            Target::Server(_) if hello.as_ref()?.from.incarnation == own.from.incarnation => {
                // Reaching itself is no reason for this node to bootstrap a cluster: the name may also lead to other nodes, as a
                // load balancer's does.
                self.own_server = Some(endpoint);
                return None;
            }
            Target::Server(_) => hello.as_ref().filter(|hello| hello.members().is_some())?.from.node,
        };
        self.context.lost(|member| member.node == requested);
        if let Some(hello) =
            hello.as_ref().filter(|hello| hello.from.node == requested && own.accept(hello).is_ok())
        {
            self.context.admit(hello, Some(endpoint.clone()));
            self.reached.insert(target, requested);
        }
        self.context.with_addresses(|known| known.note_response(requested, endpoint, &own, hello.as_ref()));

        let hello = hello?;
        self.context.levels.heard(&hello.from);
        Some(Event::Response { requested, hello })
    }

    fn log_obstacles(&self) {
        let obstacles = self.bootstrap.obstacles();
        let mut texts: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
        texts.extend(self.refusal.clone());
        if !self.without_address.is_empty() {
            texts.push(format!(
                "the addresses of the voters {:?} are unknown: list all voters in controller.quorum.bootstrap.servers, or raise the \
                 cluster's feature level with `norn cluster upgrade`",
                self.without_address
            ));
        }
        if let Some(Endpoint { host, port }) = &self.own_server {
            let node = self.bootstrap.hello().from.node;
            texts.push(format!(
                "the bootstrap server {host}:{port} is this node. To bootstrap a new cluster with it, set \
                 controller.quorum.voters={node}@{host}:{port}, or add CONTROLLER://{host}:{port} to \
                 advertised.listeners"
            ));
        }
        warn!("this node is not in the metadata quorum yet: {}", texts.join("; "));
    }

    async fn step(&mut self, event: Event) -> Option<Joined> {
        if let Event::Response { hello, .. } = &event
            && let Some(recovery) = self.context.outdated_by(hello)
        {
            return Some(Joined::Refused(QuorumError::Outdated { recovery }));
        }

        let mut actions = vec![];
        self.bootstrap.step(event, &mut actions);
        self.context.set_hello(self.bootstrap.hello());
        for action in actions {
            match action {
                Action::Ask { to, hello } => match self.context.endpoint_of(to) {
                    Some(endpoint) => self.ask(Target::Voter(to), endpoint, hello),
                    None => {
                        self.without_address.insert(to);
                    }
                },
                Action::MembershipEnded => return Some(Joined::Refused(QuorumError::MembershipEnded)),
                Action::Start { initial_voters, raft_id } => {
                    return Some(Joined::Member { initial_voters, raft_id });
                }
                Action::RenewDirectory | Action::LogMissing => return Some(Joined::LogMissing),
                Action::Respond(_) | Action::Refuse(_) | Action::Admit(_) => {}
            }
        }
        None
    }

    fn ask(&mut self, to: Target, endpoint: Endpoint, hello: Hello) {
        if !self.unanswered.insert(to) {
            return;
        }
        let handshake = HandshakeRequest { hello, ..self.context.handshake(&endpoint) };
        let transport = self.context.transport.clone();
        let expected_cluster = self.expected_cluster.clone();
        let requested = async move {
            let hello = send_handshake(handshake, &transport, &endpoint, expected_cluster.as_deref()).await;
            (to, endpoint, hello)
        };
        self.requested.push(requested.boxed());
    }

    /// Answers the handshake of another node.
    async fn introduced(&mut self, received: ReceivedHandshake) {
        let ReceivedHandshake { handshake: HandshakeRequest { hello, endpoint, .. }, reply } = received;
        let member = hello.member();
        let raft_id = hello.raft_id;
        let members = hello.members();
        // The bootstrap servers may include this node.
        let is_own = hello.from.incarnation == self.context.hello().from.incarnation;
        let mut actions = vec![];
        self.context.levels.heard(&hello.from);
        self.bootstrap.set_protocol(self.context.levels.protocol());
        self.bootstrap.step(Event::Hello(hello.clone()), &mut actions);

        let mut response = None;
        let mut is_accepted = true;
        for action in actions {
            match action {
                Action::Respond(hello) => response = Some(hello),
                Action::Refuse(error) => {
                    if !is_own && self.refusal_warnings.admit(clock::now()) {
                        warn!("refused the connection of another node: {error}");
                    }
                    let own = Side { hello: &self.context.hello(), endpoint: &self.context.endpoint };
                    if let Some(split) = describe_split(&hello, own) {
                        self.context.note_conflict(hello.from.node, split);
                    }
                    is_accepted = false;
                }
                Action::Admit(from) => {
                    let member = Member { node: from.node, directory: from.directory };
                    // If the queue is full, the new node retries.
                    let _ = self.context.incoming.try_send(Incoming::Admit(member));
                }
                _ => {}
            }
        }
        if is_accepted {
            if let Some(members) = &members {
                self.context.with_addresses(|known| known.learn(members));
            }
            self.context.admit(&hello, None);
            self.context.liveness.reachability.conflicts.resolved(NodeId(hello.from.node as i32));
            self.context.set_endpoint(member.clone(), endpoint);
            if let Some(raft_id) = raft_id {
                self.context.set_introduced(raft_id, member);
            }
            norn_env::stall::inspect(|| super::invariants::check_accepted(&self.context, &hello));
        }
        if let Some(hello) = response {
            let _ = reply.send(HandshakeResponse {
                hello,
                is_accepted,
                committed: self.context.log_check.committed(),
            });
        }
    }

    /// Answers handshakes for as long as the quorum runs.
    pub async fn respond_to_handshakes(mut self, mut members: watch::Receiver<Members>) {
        // Drop the handshake attempts in flight. Nothing polls them from here on, so they would keep their sockets forever.
        self.requested.clear();
        loop {
            let known = members.borrow_and_update().clone();
            self.context.with_addresses(|addresses| addresses.learn(&known));
            norn_env::stall::inspect(|| {
                super::invariants::check_learned(&self.context.addresses.borrow(), &known)
            });
            self.context.log_check.members_changed(&known);
            self.bootstrap.step(Event::Members(known), &mut vec![]);
            self.context.set_hello(self.bootstrap.hello());
            select! {
                received = task::idle(|| "a greeting of another node".into(), self.handshakes.recv()) => {
                    let Some(received) = received else { return };
                    self.introduced(received).await;
                }
                changed = members.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

/// Makes one handshake attempt, and returns the other node's Hello.
///
/// A handshake from a node without a log is a request to join. So a node with an `expected_cluster` first sends a probe, which
/// changes nothing in another cluster.
async fn send_handshake(
    handshake: HandshakeRequest,
    transport: &PeerTransport,
    to: &Endpoint,
    expected_cluster: Option<&str>,
) -> io::Result<Hello> {
    if expected_cluster.is_some() {
        let probe = HandshakeRequest::question(handshake.hello.clone(), handshake.endpoint.clone());
        let (response, ..) =
            probe.send(transport, to, Purpose::Raft, clock::now() + HANDSHAKE_TIMEOUT).await?;
        let cluster_ids =
            ClusterIds { stated: expected_cluster, found: response.hello.from.cluster_id.as_deref() };
        identity::decide(Evidence::Cluster(cluster_ids)).map_err(io::Error::other)?;
    }
    let (response, ..) =
        handshake.send(transport, to, Purpose::Raft, clock::now() + HANDSHAKE_TIMEOUT).await?;
    Ok(response.hello)
}
