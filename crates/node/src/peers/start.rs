//! Starts the connections to other nodes in three steps: opens this node's port, joins or bootstraps the quorum, and starts the
//! quorum.

use std::sync::Arc;

use norn_core::metadata::{Endpoint, Image};
use norn_env::{
    clock::Duration,
    net::Port,
    task::{self, Handle},
};
use norn_quorum::{
    Incoming, MetadataLog, PeerQueues, Peers, Quorum, QuorumExit, StateMachine,
    bootstrap::{ClusterBootstrap, Hello},
};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::{
    acceptor::PeerAcceptor,
    addresses::Addresses,
    context::{OwnLog, OwnPort, PeerContext, PeerReport, Received},
    joining::{Joined, Joining},
    lost_data::LogCheck,
    members::follow_members,
};
use crate::{component::Component, error::BrokerError, ports, security::tls::PeerTransport};

/// What this node needs to connect to the other nodes and to identify itself to them.
pub struct PeerSetup<'a> {
    pub settings: &'a norn_config::Quorum,
    pub request_timeout: Duration,
    pub port: Port,
    pub transport: &'a PeerTransport,
    pub incarnation: Uuid,
    /// The cluster id of the data directories.
    pub cluster_id: Option<String>,
    /// The setting `cluster.id`.
    pub stated_cluster_id: Option<&'a str>,
    pub reports: mpsc::Sender<PeerReport>,
    pub image: watch::Receiver<Arc<Image>>,
}

/// A node that has joined the quorum, but has not started Raft yet.
pub struct JoinedPeers {
    context: Arc<PeerContext>,
    joining: Joining,
    acceptor: Component<()>,
    incoming: mpsc::Receiver<Incoming>,
    raft_id: u64,
}

/// The tasks of all connections to other nodes. They end when this is dropped.
pub struct PeerTasks {
    pub context: Arc<PeerContext>,
    acceptor: Component<()>,
    _members: Handle<()>,
    _handshakes: Handle<()>,
    _addresses: Handle<()>,
}

impl PeerTasks {
    /// Ends the tasks, and returns once the port is free.
    pub async fn close(self) {
        let _result = task::wait(|| "the port for other nodes to close".into(), self.acceptor.end()).await;
    }
}

/// Opens the port for other nodes, and waits until this node takes part in the quorum.
pub async fn join<S: StateMachine>(
    setup: PeerSetup<'_>,
    log: &mut MetadataLog<S>,
) -> Result<JoinedPeers, BrokerError> {
    let PeerSetup {
        settings,
        request_timeout,
        port,
        transport,
        incarnation,
        cluster_id,
        stated_cluster_id,
        reports,
        image,
    } = setup;
    // Once the data directories have a cluster id, the Hello carries it, and other clusters reject the node.
    let expected_cluster = if cluster_id.is_none() { stated_cluster_id.map(str::to_owned) } else { None };
    let voters = settings.voters.keys().map(|node| *node as u64).collect();
    let bootstrap = ClusterBootstrap::new(log.identity(incarnation, cluster_id), voters, log.at_start());
    let (port, listener) =
        former_port(settings, &bootstrap.hello()).unwrap_or((port, settings.listener.clone()));
    let endpoint = Endpoint::from(&listener.advertised);
    let check = LogCheck::new(log, &bootstrap.hello(), &endpoint, stated_cluster_id);
    let (context, received) = PeerContext::new(
        OwnPort { endpoint, transport: transport.clone() },
        Addresses::new(settings),
        image,
        OwnLog { hello: bootstrap.hello(), files: log.snapshot_files(), check },
        reports,
        request_timeout,
    );
    let context = Arc::new(context);
    let acceptor = PeerAcceptor::listen(port, context.clone());
    let acceptor = acceptor.map_err(|source| ports::cannot_listen(&listener, source))?;
    let acceptor = Component::spawn("listener for other nodes", |shutdown| acceptor.run(shutdown));
    let Received { handshakes, incoming } = received;
    let servers = settings.bootstrap_servers.iter().map(Endpoint::from).collect();
    let mut joining = Joining::new(bootstrap, context.clone(), handshakes, servers, expected_cluster);
    match joining.join().await {
        Joined::Member { initial_voters, raft_id } => {
            log.begin(&initial_voters, raft_id).await?;
            Ok(JoinedPeers { context, joining, acceptor, incoming, raft_id })
        }
        Joined::LogMissing => Err(log.missing().into()),
        Joined::Duplicate(duplicate) => Err(BrokerError::Duplicate(duplicate)),
        Joined::Contradicted(refusal) => Err(refusal.into()),
        Joined::Refused(error) => Err(log.refused(error).await.into()),
    }
}

/// Returns the port that the membership stores for this node, if the settings allow any port and that one is free. If all nodes
/// took new ports at a restart, none would find the others.
fn former_port(settings: &norn_config::Quorum, own: &Hello) -> Option<(Port, norn_config::Listener)> {
    if !settings.takes_any_port {
        return None;
    }
    let members = own.members()?;
    let raft_id = members.raft_id(own.from.node, own.from.directory)?;
    let former = members.address(raft_id)?.port;

    let mut listener = settings.listener.clone();
    listener.bind.port = former;
    listener.advertised.port = former;
    Some((ports::bind_port(&mut listener).ok()?, listener))
}

impl JoinedPeers {
    /// Starts the quorum, and connects it to its members.
    pub fn start<S: StateMachine>(
        self,
        log: MetadataLog<S>,
    ) -> Result<(Quorum, Handle<QuorumExit>, PeerTasks), BrokerError> {
        let JoinedPeers { context, joining, acceptor, incoming, raft_id } = self;
        let outgoing = PeerQueues::default();
        let (quorum, quorum_task) = log.start(Peers { outgoing: outgoing.clone(), incoming })?;
        context.log_check.follow(quorum.status());
        let members = follow_members(raft_id, outgoing, context.clone(), quorum.members());
        let tasks = PeerTasks {
            _addresses: task::spawn("addresses of other nodes", context.clone().report_addresses()),
            context,
            acceptor,
            _members: task::spawn("members of the quorum", members),
            _handshakes: task::spawn(
                "greetings of other nodes",
                joining.respond_to_handshakes(quorum.members()),
            ),
        };
        Ok((quorum, quorum_task, tasks))
    }
}
