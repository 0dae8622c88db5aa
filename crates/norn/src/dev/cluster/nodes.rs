//! The handle by which a run and its faults start, end and reach the nodes.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::process::ExitStatus;
use std::sync::Arc;

use futures::future::try_join_all;
use norn_client::until;
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use tokio::sync::watch;

use super::health::{self, Problem};
use super::launcher::Launcher;
use super::settings::Addresses;
use crate::client::{Client, ClientError};
use crate::dev::process::Child;

/// How long a node may take to end after a signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two checks of the cluster's health, and between two checks for nodes that have died.
const HEALTH_PAUSE: Duration = Duration::from_millis(50);
const EXIT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("could not start node {id}: {source}")]
    Spawn { id: i32, source: io::Error },
    #[error("node {id} has ended unexpectedly, with {status}. {log}")]
    Died { id: i32, status: ExitStatus, log: String },
    #[error("node {0} does not end, although it was killed")]
    Stuck(i32),
    #[error("node {0} does not run")]
    Down(i32),
    #[error("the cluster has not become healthy in time: {problem}. {log}")]
    Unhealthy { problem: Problem, log: String },
}

/// The nodes of one cluster. Their ids begin at 1, and their addresses outlast a restart. Each operation may be repeated.
#[derive(Clone)]
pub struct Nodes(Arc<Shared>);

struct Shared {
    launcher: Launcher,
    addresses: Vec<Addresses>,
    /// The latest process of each node.
    processes: Mutex<BTreeMap<i32, Process>>,
    admits_clients: watch::Sender<bool>,
}

#[derive(Clone)]
struct Process {
    child: Child,
    is_end_requested: bool,
}

impl Nodes {
    /// Creates the handle. No node runs yet.
    pub fn new(launcher: Launcher, addresses: Vec<Addresses>) -> Nodes {
        let admits_clients = watch::Sender::new(false);
        Nodes(Arc::new(Shared { launcher, addresses, processes: Mutex::default(), admits_clients }))
    }

    pub fn ids(&self) -> Vec<i32> {
        self.0.addresses.iter().map(|node| node.id).collect()
    }

    /// The node's own port for clients, behind its relay.
    pub fn client_address(&self, id: i32) -> SocketAddr {
        self.addresses(id).client
    }

    /// The node's own port for other nodes, behind its relay.
    pub fn peer_address(&self, id: i32) -> SocketAddr {
        self.addresses(id).peer
    }

    /// The address at which the application reaches the node.
    pub fn advertised_address(&self, id: i32) -> String {
        self.addresses(id).client_relay.clone()
    }

    pub fn bootstrap_servers(&self) -> String {
        let addresses: Vec<String> = self.ids().into_iter().map(|id| self.advertised_address(id)).collect();
        addresses.join(",")
    }

    /// The id of the node's process, while it has one.
    pub fn pid(&self, id: i32) -> Option<i32> {
        self.process(id)?.child.pid()
    }

    pub fn pids(&self) -> Vec<i32> {
        self.ids().into_iter().filter_map(|id| self.pid(id)).collect()
    }

    /// A client whose requests pass no relay, so that neither the faults nor the report see them.
    pub async fn client(&self) -> Result<Client, ClientError> {
        let addresses: Vec<String> = self.0.addresses.iter().map(|node| node.direct.to_string()).collect();
        Client::connect(&addresses.join(","), Arc::default()).await
    }

    /// Declares that the cluster has started, and has its topics.
    pub fn admit_clients(&self) {
        self.0.admits_clients.send_replace(true);
    }

    /// Waits for [`Nodes::admit_clients`]. An earlier client could create a topic of `--topic` automatically, with other partitions.
    pub async fn until_clients_admitted(&self) {
        let mut admits = self.0.admits_clients.subscribe();
        drop(admits.wait_for(|admits| *admits).await);
    }

    /// Starts a node that is new, or was stopped or killed. Returns before the node is ready.
    pub async fn start(&self, id: i32) -> Result<(), NodeError> {
        // A stop that was cancelled may have left the former process running.
        if self.process(id).is_some_and(|process| process.is_end_requested) {
            self.kill(id).await?;
        }
        if self.process(id).is_some_and(|process| !process.is_end_requested) {
            return Ok(());
        }

        let launched = self.0.launcher.launch(self.addresses(id), &self.0.addresses);
        let child = launched.map_err(|source| NodeError::Spawn { id, source })?;
        self.0.processes.lock().insert(id, Process { child, is_end_requested: false });
        Ok(())
    }

    /// Shuts a node down cleanly, and kills it if that takes too long.
    pub async fn stop(&self, id: i32) -> Result<(), NodeError> {
        if self.end(id, libc::SIGTERM).await.is_err() {
            self.kill(id).await?;
        }
        Ok(())
    }

    pub async fn stop_all(&self) -> Result<(), NodeError> {
        try_join_all(self.ids().into_iter().map(|id| self.stop(id))).await.map(drop)
    }

    pub async fn kill(&self, id: i32) -> Result<(), NodeError> {
        self.end(id, libc::SIGKILL).await
    }

    pub async fn freeze(&self, id: i32) -> Result<(), NodeError> {
        self.signal(id, libc::SIGSTOP)
    }

    pub async fn thaw(&self, id: i32) -> Result<(), NodeError> {
        self.signal(id, libc::SIGCONT)
    }

    /// Waits until all nodes serve, all replicas are in sync, and the nodes agree on the leaders.
    pub async fn until_healthy(&self, deadline: Instant) -> Result<(), NodeError> {
        loop {
            let Err(problem) = until(deadline, health::check(&self.0.addresses)).await else { return Ok(()) };
            if clock::now() >= deadline {
                let log = self.0.launcher.log_end(problem.node);
                return Err(NodeError::Unhealthy { problem, log });
            }
            clock::sleep(HEALTH_PAUSE).await;
        }
    }

    /// Returns once a node has ended that was neither stopped nor killed through this handle.
    pub async fn unrequested_exit(&self) -> NodeError {
        loop {
            for id in self.ids() {
                let needed = self.process(id).filter(|process| !process.is_end_requested);
                if let Some(status) = needed.and_then(|process| process.child.status()) {
                    return NodeError::Died { id, status, log: self.0.launcher.log_end(id) };
                }
            }
            clock::idle_for(EXIT_PAUSE).await;
        }
    }

    fn addresses(&self, id: i32) -> &Addresses {
        self.0.addresses.iter().find(|node| node.id == id).expect("the id is that of a node")
    }

    fn process(&self, id: i32) -> Option<Process> {
        self.0.processes.lock().get(&id).cloned()
    }

    fn signal(&self, id: i32, signal: i32) -> Result<(), NodeError> {
        self.process(id).ok_or(NodeError::Down(id))?.child.signal(signal);
        Ok(())
    }

    async fn end(&self, id: i32, signal: i32) -> Result<(), NodeError> {
        let Some(child) = self.expect_exit(id) else { return Ok(()) };
        child.signal(signal);
        // A frozen process handles no signal.
        child.signal(libc::SIGCONT);
        let exited = clock::timeout_at(clock::now() + EXIT_TIMEOUT, child.exited()).await;
        exited.map(drop).map_err(|_| NodeError::Stuck(id))
    }

    /// Returns the node's process if it runs. One that has died already remains to be reported.
    fn expect_exit(&self, id: i32) -> Option<Child> {
        let mut processes = self.0.processes.lock();
        let process = processes.get_mut(&id).filter(|process| process.child.status().is_none())?;
        process.is_end_requested = true;
        Some(process.child.clone())
    }
}
