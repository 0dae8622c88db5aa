//! Joins the quorum: exchanges Hellos with the voters and the bootstrap servers, and executes the decisions of the bootstrap
//! state machine, [`Founding`].

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use futures::{future::BoxFuture, stream::FuturesUnordered, FutureExt, StreamExt};
use norn_core::metadata::Endpoint;
use norn_env::{
    clock::{self, Duration},
    log_limit::LogLimit,
    select, task,
};
use norn_quorum::{
    founding::{Action, Event, Founding, Hello},
    Founders, Incoming, Member, Members, QuorumError,
};
use tokio::sync::{mpsc, watch};
use tracing::warn;

use super::{
    connection::Purpose,
    context::{Greeted, PeerContext, GREETING_TIMEOUT},
    greeting::{Answer, Greeting, Refusal},
};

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
}

/// A handshake attempt in flight, which yields its target, its endpoint and the response.
type PendingHandshake = BoxFuture<'static, (Target, Endpoint, io::Result<Hello>)>;

/// Asks other nodes, and decides how this node takes part in the quorum.
pub(crate) struct Joining {
    founding: Founding,
    context: Arc<PeerContext>,
    greetings: mpsc::Receiver<Greeted>,
    /// `controller.quorum.bootstrap.servers`
    servers: Vec<Endpoint>,
    asked: FuturesUnordered<PendingHandshake>,
    /// The targets in `asked`. Each has at most one attempt in flight, so that its responses arrive in order.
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
    Member { founders: Founders, raft_id: u64 },
    /// The node's metadata log is missing, and with it its votes: the data directory needs a new id.
    LogMissing,
    /// The node does not take part, for this reason.
    Refused(QuorumError),
    /// A node that the settings name knows another process with this data directory. The text is its reason.
    Copy(String),
}

impl Joining {
    pub fn new(
        founding: Founding,
        context: Arc<PeerContext>,
        greetings: mpsc::Receiver<Greeted>,
        servers: Vec<Endpoint>,
    ) -> Joining {
        let (asked, unanswered, reached, without_address, own_server) = Default::default();
        Joining {
            founding,
            context,
            greetings,
            servers,
            asked,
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
        let mut obstacle_lines = LogLimit::delayed(LOG_INTERVAL, clock::now());
        loop {
            let founding = &mut self.founding;
            self.context.with_addresses(|known| {
                founding.step(Event::Introduced(known.members().clone()), &mut vec![])
            });
            self.without_address.clear();
            if let Some(joined) = self.step(Event::Tick).await {
                return joined;
            }
            for (place, server) in self.servers.clone().into_iter().enumerate() {
                self.ask(Target::Server(place), server, self.founding.hello());
            }
            self.forget_unreached();

            let next = clock::now() + ASK_PAUSE;
            loop {
                let event = select! {
                    Some((target, endpoint, hello)) = self.asked.next(), if !self.asked.is_empty() => {
                        if let Some(joined) = hello.as_ref().err().and_then(|error| self.refused(&endpoint, error)) {
                            return joined;
                        }
                        let Some(answer) = self.answered(target, endpoint, hello.ok()) else { continue };
                        answer
                    }
                    Some(greeted) = self.greetings.recv() => {
                        self.greeted(greeted).await;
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

    /// Forgets the processes that no longer answer, or are no longer asked. Greetings name the processes that this node reaches. If
    /// they named one that has since been restarted, all other nodes would take this node for part of a clone of the cluster.
    fn forget_unreached(&mut self) {
        self.reached.retain(|target, _| self.unanswered.contains(target));
        self.context.lost(|member| !self.reached.values().any(|node| *node == member.node));
    }

    /// Records an error if it says that the node at `endpoint` rejects this process as an unknown peer. Returns the final outcome
    /// if the rejection must end the startup.
    fn refused(&mut self, endpoint: &Endpoint, error: &io::Error) -> Option<Joined> {
        let Refusal { reason, is_copy } = Refusal::from_error(error)?;
        if *is_copy && self.context.addresses.borrow().is_stated(endpoint) {
            return Some(Joined::Copy(reason.clone()));
        }
        self.context.note_refusal(endpoint, error);
        self.refusal =
            Some(format!("the node at {}:{} refuses this one: {reason}", endpoint.host, endpoint.port));
        None
    }

    /// Updates the known addresses from the outcome of a handshake attempt. Returns the response as an event, or `None` if no
    /// other process has responded.
    fn answered(&mut self, target: Target, endpoint: Endpoint, hello: Option<Hello>) -> Option<Event> {
        self.unanswered.remove(&target);
        self.reached.remove(&target);
        let own = self.founding.hello();
        let asked = match target {
            Target::Voter(node) => node,
            Target::Server(_) if hello.as_ref()?.from.incarnation == own.from.incarnation => {
                // Reaching itself is no reason for this node to bootstrap a cluster: the name may also lead to other nodes, as a
                // load balancer's does.
                self.own_server = Some(endpoint);
                return None;
            }
            Target::Server(_) => hello.as_ref().filter(|hello| hello.members().is_some())?.from.node,
        };
        self.context.lost(|member| member.node == asked);
        if let Some(hello) =
            hello.as_ref().filter(|hello| hello.from.node == asked && own.accept(hello).is_ok())
        {
            self.context.admit(hello, Some(endpoint.clone()));
            self.reached.insert(target, asked);
        }
        self.context.with_addresses(|known| known.note_answer(asked, endpoint, &own, hello.as_ref()));

        let hello = hello?;
        self.context.levels.heard(&hello.from);
        Some(Event::Answer { asked, hello })
    }

    fn log_obstacles(&self) {
        let obstacles = self.founding.obstacles();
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
            let node = self.founding.hello().from.node;
            texts.push(format!(
                "the bootstrap server {host}:{port} is this node. To bootstrap a new cluster with it, set \
                 controller.quorum.voters={node}@{host}:{port}, or add CONTROLLER://{host}:{port} to \
                 advertised.listeners"
            ));
        }
        warn!("this node is not in the metadata quorum yet: {}", texts.join("; "));
    }

    async fn step(&mut self, event: Event) -> Option<Joined> {
        if let Event::Answer { hello, .. } = &event {
            if let Some(recovery) = self.context.outdated_by(hello) {
                return Some(Joined::Refused(QuorumError::Outdated { recovery }));
            }
        }

        let mut actions = vec![];
        self.founding.step(event, &mut actions);
        self.context.set_hello(self.founding.hello());
        for action in actions {
            match action {
                Action::Ask { to, hello } => match self.context.endpoint_of(to) {
                    Some(endpoint) => self.ask(Target::Voter(to), endpoint, hello),
                    None => {
                        self.without_address.insert(to);
                    }
                },
                Action::MembershipEnded => return Some(Joined::Refused(QuorumError::MembershipEnded)),
                Action::Start { founders, raft_id } => return Some(Joined::Member { founders, raft_id }),
                Action::RenewDirectory | Action::LogMissing => return Some(Joined::LogMissing),
                Action::Answer(_) | Action::Refuse(_) | Action::Admit(_) => {}
            }
        }
        None
    }

    fn ask(&mut self, to: Target, endpoint: Endpoint, hello: Hello) {
        if !self.unanswered.insert(to) {
            return;
        }
        let greeting = Greeting { hello, ..self.context.greeting(&endpoint) };
        let transport = self.context.transport.clone();
        let asked = async move {
            let sent = greeting.send(&transport, &endpoint, Purpose::Raft, clock::now() + GREETING_TIMEOUT);
            let hello = sent.await.map(|(answer, ..)| answer.hello);
            (to, endpoint, hello)
        };
        self.asked.push(asked.boxed());
    }

    /// Answers the greeting of another node.
    async fn greeted(&mut self, greeted: Greeted) {
        let Greeted { greeting: Greeting { hello, endpoint, .. }, reply } = greeted;
        let member = hello.member();
        let raft_id = hello.raft_id;
        let members = hello.members();
        // The bootstrap servers may include this node.
        let is_own = hello.from.incarnation == self.context.hello().from.incarnation;
        let mut actions = vec![];
        self.context.levels.heard(&hello.from);
        self.founding.set_protocol(self.context.levels.protocol());
        self.founding.step(Event::Hello(hello.clone()), &mut actions);

        let mut answer = None;
        let mut is_accepted = true;
        for action in actions {
            match action {
                Action::Answer(hello) => answer = Some(hello),
                Action::Refuse(error) => {
                    if !is_own && self.refusal_warnings.admit(clock::now()) {
                        warn!("refused the connection of another node: {error}");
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
            self.context.set_endpoint(member.clone(), endpoint);
            if let Some(raft_id) = raft_id {
                self.context.set_greeted(raft_id, member);
            }
            norn_env::rescue::inspect(|| super::invariants::check_accepted(&self.context, &hello));
        }
        if let Some(hello) = answer {
            let _ = reply.send(Answer { hello, is_accepted });
        }
    }

    /// Answers greetings for as long as the quorum runs.
    pub async fn answer_greetings(mut self, mut members: watch::Receiver<Members>) {
        // Drop the handshake attempts in flight. Nothing polls them from here on, so they would keep their sockets forever.
        self.asked.clear();
        loop {
            let known = members.borrow_and_update().clone();
            self.context.with_addresses(|addresses| addresses.learn(&known));
            norn_env::rescue::inspect(|| {
                super::invariants::check_learned(&self.context.addresses.borrow(), &known)
            });
            self.founding.step(Event::Members(known), &mut vec![]);
            self.context.set_hello(self.founding.hello());
            select! {
                greeted = task::idle(|| "a greeting of another node".into(), self.greetings.recv()) => {
                    let Some(greeted) = greeted else { return };
                    self.greeted(greeted).await;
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
