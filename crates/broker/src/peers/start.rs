//! Starts the connections to other nodes in three steps: opens this node's port, joins or founds the quorum, and starts the
//! quorum.

use std::{collections::BTreeSet, sync::Arc};

use norn_core::metadata::{Endpoint, Image};
use norn_env::{
    clock::Duration,
    net::Port,
    task::{self, Handle},
};
use norn_quorum::{
    founding::{Founding, LogAtStart},
    Founders, Incoming, MetadataLog, PeerQueues, Peers, Quorum, QuorumExit, StateMachine,
};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::{
    acceptor::PeerAcceptor,
    context::{PeerContext, PeerReport, Received},
    joining::{Joined, Joining},
    members::follow_members,
};
use crate::{component::Component, config, error::BrokerError, listeners};

/// What this node needs to connect to the other nodes and to identify itself to them.
pub(crate) struct PeerSetup<'a> {
    pub settings: &'a config::Quorum,
    pub request_timeout: Duration,
    pub port: Port,
    pub incarnation: Uuid,
    /// That of the data directories.
    pub cluster_id: Option<String>,
    pub reports: mpsc::Sender<PeerReport>,
    pub image: watch::Receiver<Arc<Image>>,
}

/// A node that takes part in the quorum, which does not run yet.
pub(crate) struct JoinedPeers {
    context: Arc<PeerContext>,
    joining: Joining,
    acceptor: Component<()>,
    incoming: mpsc::Receiver<Incoming>,
    raft_id: u64,
}

/// The tasks of all connections to other nodes. They end when this is dropped.
pub(crate) struct PeerTasks {
    pub context: Arc<PeerContext>,
    acceptor: Component<()>,
    _members: Handle<()>,
    _greetings: Handle<()>,
}

impl PeerTasks {
    /// Ends the tasks, and returns once the port is free.
    pub async fn close(self) {
        let _result = task::wait(|| "the port for other nodes to close".into(), self.acceptor.end()).await;
    }
}

/// Opens the port for other nodes, and waits until this node takes part in the quorum.
pub(crate) async fn join<S: StateMachine>(
    setup: PeerSetup<'_>,
    log: &mut MetadataLog<S>,
) -> Result<JoinedPeers, BrokerError> {
    let PeerSetup { settings, request_timeout, port, incarnation, cluster_id, reports, image } = setup;
    if let LogAtStart::Founded(members) = log.at_start() {
        // With other voters it could wait for answers for ever.
        check_voters(members.founders(), settings.voters.keys().copied())?;
    }
    let voters = settings.voters.keys().map(|node| *node as u64).collect();
    let founding = Founding::new(log.identity(incarnation, cluster_id), voters, log.at_start());
    let endpoints = settings.voters.iter().map(|(node, at)| (*node as u64, Endpoint::from(at))).collect();
    let own = Endpoint::from(&settings.listener.advertised);
    let (context, received) = PeerContext::new(
        own,
        endpoints,
        image,
        founding.hello(),
        log.snapshot_files(),
        reports,
        request_timeout,
    );
    let context = Arc::new(context);
    let acceptor = PeerAcceptor::listen(port, context.clone());
    let acceptor = acceptor.map_err(|source| listeners::cannot_listen(&settings.listener, source))?;
    let acceptor = Component::spawn("listener for other nodes", |shutdown| acceptor.run(shutdown));
    let Received { greetings, incoming } = received;
    let mut joining = Joining::new(founding, context.clone(), greetings);
    match joining.join().await {
        Joined::Member { founders, raft_id } => {
            check_voters(&founders, settings.voters.keys().copied())?;
            log.begin(&founders, raft_id).await?;
            Ok(JoinedPeers { context, joining, acceptor, incoming, raft_id })
        }
        Joined::LogMissing => Err(log.missing().into()),
    }
}

/// Compares the voters of the settings with those that the cluster was founded with. The voters never change, so a voter that
/// is added to the settings would have no vote.
pub(crate) fn check_voters(
    founders: &Founders,
    stated: impl IntoIterator<Item = i32>,
) -> Result<(), BrokerError> {
    let stated: BTreeSet<i32> = stated.into_iter().collect();
    let founded: BTreeSet<i32> = founders.keys().map(|node| *node as i32).collect();
    let list = |nodes: &BTreeSet<i32>| nodes.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
    match stated == founded {
        true => Ok(()),
        false => Err(BrokerError::OtherVoters { stated: list(&stated), founded: list(&founded) }),
    }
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
        let members = follow_members(raft_id, outgoing, context.clone(), quorum.members());
        let tasks = PeerTasks {
            context,
            acceptor,
            _members: task::spawn("members of the quorum", members),
            _greetings: task::spawn("greetings of other nodes", joining.answer_greetings(quorum.members())),
        };
        Ok((quorum, quorum_task, tasks))
    }
}
