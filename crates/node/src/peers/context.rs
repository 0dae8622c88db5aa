//! The state that all inter-node connection tasks share.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::AtomicU64},
};

use norn_core::{
    metadata::{Endpoint, Image},
    startup::identity::{self, EntryId},
};
use norn_env::{
    clock::{self, Duration, Instant},
    sync::Mutex,
    task::{idle, wait},
};
use norn_protocol::types::NodeId;
use norn_quorum::{Change, Incoming, Member, ProposeError, SnapshotFiles, bootstrap::Hello};
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use super::{
    addresses::Addresses,
    connection::{FrameSink, FrameSource, Purpose},
    handshake::{HandshakeRequest, HandshakeResponse, Refusal},
    levels::Levels,
    liveness::Liveness,
    lost_data::{LogCheck, Side},
    processes::{Company, Processes},
    repairs::MetadataRepairs,
    unknown_peers::UnknownPeers,
};
use crate::{
    rpc::{Services, Slot},
    security::tls::PeerTransport,
};

/// The maximum number of handshakes that wait for a response.
const HANDSHAKES_MAX: usize = 64;
/// The maximum number of messages queued for the quorum. At this limit their connections are not read.
const INCOMING_MAX: usize = 256;
/// The length of the queue for reports to the controller. A full queue already contains recent reports.
pub const REPORTS_MAX: usize = 256;
/// How long a node may take to answer a handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A liveness report about another node's process, sent by the connections to the controller.
#[derive(Clone, Copy, Debug)]
pub enum PeerReport {
    /// The process has sent a message of Raft.
    Heard { node: u64, incarnation: Uuid },
    /// The process has sent a ping or a confirmation. It runs, but may be too busy to follow the metadata.
    Runs { node: u64, incarnation: Uuid },
    /// The connection to the process has ended.
    Ended { node: u64, incarnation: Uuid },
}

/// A received handshake that waits for its response.
pub(super) struct ReceivedHandshake {
    pub handshake: HandshakeRequest,
    pub reply: oneshot::Sender<HandshakeResponse>,
}

/// The shared state of the connections between nodes, and the queues that they send to.
pub struct PeerContext {
    /// Where other nodes connect to this one.
    pub endpoint: Endpoint,
    pub transport: PeerTransport,
    /// The addresses of other nodes. Receivers wake only for a new address in a handshake.
    pub(super) addresses: watch::Sender<Addresses>,
    /// The process of each member. A caller that also borrows `addresses` borrows that first.
    pub(super) processes: watch::Sender<Processes>,
    pub image: watch::Receiver<Arc<Image>>,
    /// This node's current Hello, with which it identifies itself.
    hello: Mutex<Hello>,
    handshakes: mpsc::Sender<ReceivedHandshake>,
    /// The nodes that have completed a handshake with this process, by Raft id.
    introduced: watch::Sender<BTreeMap<u64, Member>>,
    pub(super) incoming: mpsc::Sender<Incoming>,
    pub(super) files: SnapshotFiles,
    /// Numbers the snapshots that this process has received.
    pub(super) last_snapshot: AtomicU64,
    reports: mpsc::Sender<PeerReport>,
    pub levels: Levels,
    pub log_check: LogCheck,
    pub liveness: Liveness,
    pub repairs: MetadataRepairs,
    pub unknown_peers: UnknownPeers,
    pub services: Arc<Services>,
    /// The handler for incoming replication connections.
    pub replication: Slot<(FrameSource, FrameSink, Arc<PeerContext>), io::Result<()>>,
    /// `controller.quorum.request.timeout.ms`.
    pub(super) request_timeout: Duration,
}

/// The receiving ends of the queues that connections send to.
pub(super) struct Received {
    pub handshakes: mpsc::Receiver<ReceivedHandshake>,
    pub incoming: mpsc::Receiver<Incoming>,
}

/// Where and how other nodes connect to this one.
pub(super) struct OwnPort {
    pub endpoint: Endpoint,
    pub transport: PeerTransport,
}

/// This node's metadata log, as the connections need it.
pub(super) struct OwnLog {
    pub hello: Hello,
    pub files: SnapshotFiles,
    pub check: LogCheck,
}

impl PeerContext {
    pub(super) fn new(
        port: OwnPort,
        mut addresses: Addresses,
        image: watch::Receiver<Arc<Image>>,
        log: OwnLog,
        reports: mpsc::Sender<PeerReport>,
        request_timeout: Duration,
    ) -> (PeerContext, Received) {
        let OwnPort { endpoint, transport } = port;
        let OwnLog { hello, files, check: log_check } = log;
        let (handshakes, introduced) = mpsc::channel(HANDSHAKES_MAX);
        let (incoming, received) = mpsc::channel(INCOMING_MAX);
        if let Some(members) = hello.members() {
            addresses.learn(members);
        }
        addresses.introduced(hello.member(), endpoint.clone());

        let context = PeerContext {
            levels: Levels::new(&hello.from, image.clone()),
            log_check,
            endpoint,
            transport,
            addresses: watch::Sender::new(addresses),
            processes: watch::Sender::default(),
            image,
            hello: Mutex::new(hello),
            handshakes,
            introduced: watch::Sender::default(),
            incoming,
            files,
            last_snapshot: AtomicU64::new(0),
            reports,
            liveness: Liveness::default(),
            repairs: MetadataRepairs::default(),
            unknown_peers: UnknownPeers::default(),
            services: Arc::default(),
            replication: Slot::empty(),
            request_timeout,
        };
        (context, Received { handshakes: introduced, incoming: received })
    }

    /// The incarnation of the node's registered broker, unless that broker is fenced.
    pub(super) fn incarnation_of(&self, node: u64) -> Option<Uuid> {
        let image = self.image.borrow();
        image.broker(NodeId(node as i32)).filter(|broker| !broker.fenced).map(|broker| broker.incarnation)
    }

    // This node's present Hello. Locked only to read or replace the value, never across an await.
    pub(super) fn hello(&self) -> Hello {
        let mut hello = self.hello.lock().clone();
        hello.from.protocol = self.levels.protocol();
        hello
    }

    pub(super) fn set_hello(&self, hello: Hello) {
        *self.hello.lock() = hello;
    }

    /// Returns whether this node knows that the Raft id was removed from the quorum.
    pub(super) fn has_removed(&self, raft_id: u64) -> bool {
        self.addresses.borrow().members().has_removed(raft_id)
    }

    /// The id of this node, and that of its cluster once the metadata have one.
    pub fn node_and_cluster(&self) -> (u64, Option<String>) {
        (self.hello().from.node, self.image.borrow().cluster_id().map(str::to_owned))
    }

    /// The data directory of this node's metadata log.
    pub fn directory(&self) -> Uuid {
        self.hello().from.directory
    }

    /// The endpoint at which the node accepts connections of other nodes.
    pub fn endpoint_of(&self, node: u64) -> Option<Endpoint> {
        let known = self.addresses.borrow().for_node(node);
        known.or_else(|| self.registered_endpoint(node))
    }

    /// The endpoint of one data directory of a node.
    pub(super) fn endpoint_of_member(&self, member: &Member) -> Option<Endpoint> {
        let known = self.addresses.borrow().for_member(member);
        known.or_else(|| {
            let registered = self.registered_endpoint(member.node)?;
            norn_env::sometimes!("rare: member is found by its registration");
            Some(registered)
        })
    }

    pub fn registered_endpoint(&self, node: u64) -> Option<Endpoint> {
        self.image.borrow().broker(NodeId(node as i32))?.rpc.clone()
    }

    /// Reads or changes what this process knows of other nodes' addresses.
    pub(super) fn with_addresses(&self, change: impl FnOnce(&mut Addresses)) {
        self.addresses.send_if_modified(|addresses| {
            change(addresses);
            false
        });
    }

    /// Records the address that a node has advertised in its handshake.
    pub(super) fn set_endpoint(&self, member: Member, endpoint: Endpoint) {
        self.addresses.send_if_modified(|addresses| addresses.introduced(member, endpoint));
    }

    /// Passes the addresses in handshakes to the quorum, for as long as that runs.
    pub(super) async fn report_addresses(self: Arc<Self>) {
        let mut addresses = self.addresses.subscribe();
        loop {
            let stated = addresses.borrow_and_update().to_store();
            let passed = self.incoming.send(Incoming::Addresses(stated));
            if wait(|| "the quorum to accept the nodes' addresses".into(), passed).await.is_err() {
                return;
            }
            // The sender is part of `self`.
            let _ = idle(|| "a new address of a node".into(), addresses.changed()).await;
        }
    }

    /// Asks this node's quorum to change the membership, which succeeds only on the leader.
    pub async fn change_members(&self, change: Change, deadline: Instant) -> Result<(), ProposeError> {
        let (reply, response) = oneshot::channel();
        let answered = async {
            self.incoming.send(Incoming::Change(change, reply)).await.ok()?;
            response.await.ok()
        };
        match wait(|| "a change of the quorum's members".into(), clock::timeout_at(deadline, answered)).await
        {
            Ok(Some(outcome)) => outcome.map(drop),
            Ok(None) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::DeadlineExceeded),
        }
    }

    /// Remembers which node has a Raft id. If this node's metadata log lags, the other node may not be a known member yet. It
    /// must be answered nevertheless, since it may be the leader.
    pub(super) fn set_introduced(&self, raft_id: u64, member: Member) {
        self.introduced
            .send_if_modified(|introduced| introduced.insert(raft_id, member.clone()) != Some(member));
    }

    pub(super) fn introduced(&self) -> watch::Receiver<BTreeMap<u64, Member>> {
        self.introduced.subscribe()
    }

    /// Passes a report to the controller. Drops the report if the queue is full.
    pub(super) fn report(&self, report: PeerReport) {
        let _ = self.reports.try_send(report);
    }

    /// Builds this node's handshake message for the node at this address.
    pub(super) fn handshake(&self, to: &Endpoint) -> HandshakeRequest {
        let hello = self.hello();
        let reached = self.processes.borrow().all_reached();
        let image = self.image.borrow().clone();
        let broker_epochs =
            Some(image.registrations().map(|broker| (broker.node.0, broker.epoch.0)).collect());
        let addresses = self.addresses.borrow();
        // If the settings name the other node's address, they were written for its cluster, whatever addresses they use for the
        // remaining nodes.
        let expected = if addresses.is_stated(to) {
            BTreeMap::new()
        } else {
            addresses.stated_elsewhere(&hello.member())
        };
        let listed = addresses.listed();
        let is_known_copy = addresses.is_refused_as_copy(to);
        let company = Company { reached, expected, listed, is_known_copy, broker_epochs };
        drop(addresses);

        let committed = self.log_check.committed();
        HandshakeRequest { company, committed, ..HandshakeRequest::new(hello, self.endpoint.clone()) }
    }

    /// See [`LogCheck::check`].
    pub(super) fn check_log(
        &self,
        other: Side<'_>,
        committed: Option<EntryId>,
    ) -> io::Result<Option<identity::Refusal>> {
        self.log_check.check(Side { hello: &self.hello(), endpoint: &self.endpoint }, other, committed)
    }

    /// Reports a health issue about metadata that conflicts with this node's.
    pub(super) fn note_conflict(&self, node: u64, text: String) {
        self.liveness.reachability.conflicts.note(NodeId(node as i32), text);
    }

    /// Records a handshake error if it says that the node at this address considers this process a clone.
    pub(super) fn note_refusal(&self, at: &Endpoint, error: &io::Error) {
        if Refusal::from_error(error).is_some_and(|refusal| refusal.is_copy) {
            self.with_addresses(|addresses| addresses.note_refused_as_copy(at));
        }
    }

    /// Queues another node's handshake for a decision, and returns the response.
    pub(super) async fn respond(&self, handshake: HandshakeRequest) -> io::Result<HandshakeResponse> {
        let (reply, response) = oneshot::channel();
        let answered = async {
            self.handshakes.send(ReceivedHandshake { handshake, reply }).await.ok()?;
            response.await.ok()
        };
        let answered = clock::timeout_at(clock::now() + HANDSHAKE_TIMEOUT, answered);
        let response = wait(|| "the answer to another node's greeting".into(), answered).await?;
        response.ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
    }

    /// Asks which process accepts connections at a node's endpoint. A response from a different node is an error, because it says
    /// nothing about the requested node.
    pub async fn identify(&self, node: NodeId, endpoint: &Endpoint, deadline: Instant) -> io::Result<Uuid> {
        let (response, ..) =
            self.handshake(endpoint).send(&self.transport, endpoint, Purpose::Raft, deadline).await?;
        let from = response.hello.from;
        let is_foreign =
            from.cluster_id.zip(self.node_and_cluster().1).is_some_and(|(theirs, ours)| theirs != ours);
        if from.node == node.0 as u64 && !is_foreign {
            Ok(from.incarnation)
        } else {
            Err(io::Error::other(format!("a different node responded at the address of node {node}")))
        }
    }
}
