//! A running broker. It supervises its components until the shutdown signal arrives, or until a required component ends.
//!
//! [`startup`](super::startup) has the startup order, and [`shutdown`](super::shutdown) the shutdown order. All three modules are
//! in this crate, not in the binary, so that the simulator runs them too.

use std::{net::SocketAddr, sync::Arc};

use futures::{
    FutureExt,
    future::{BoxFuture, OptionFuture},
};
use norn_core::metadata::Endpoint;
use norn_env::{
    clock::{self, Duration},
    select,
    task::{Handle, Shutdown, Tasks},
};
use norn_log::dir::Health;
use norn_node::{
    component::Component, error::BrokerError, metrics::Metrics, rpc::Service, security::tls::NodeTls,
    status::SharedStatus,
};
use norn_partition::{
    data_dirs::OpenDirs,
    partition::{CloseReport, PartitionTable},
};
use tokio::sync::watch;
use tracing::{error, info};

use super::{identity, membership::Membership, recovery::quorum_ended};
use crate::{
    health::{Load, Monitor, Problems, Questions},
    inspector::Inspector,
    nodes,
};

/// How long the metadata quorum's task may take to end after the tasks that depend on it.
const QUORUM_END_TIMEOUT: Duration = Duration::from_secs(1);

/// The components of a running broker, in startup order.
pub struct Broker {
    pub(crate) listeners: Vec<(String, SocketAddr)>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) dirs: OpenDirs,
    pub(crate) membership: Membership,
    /// The connections to the other replicas, or `None` in a single-node cluster.
    pub(crate) _replication: Option<(Handle<()>, [Service; 5])>,
    pub(crate) partitions: Component<CloseReport>,
    pub(crate) coordinators: Component<()>,
    pub(crate) servers: Component<()>,
    pub(crate) oversight: Oversight,
    pub(crate) tls: Arc<NodeTls>,
    pub(crate) _key_reloads: Tasks<()>,
    pub(crate) shutdown: Shutdown,
}

/// The tasks that watch the cluster's health, the balance of its leaders, changes of its nodes, and open transactions. They end when this is dropped.
pub(crate) struct Oversight {
    pub table: watch::Receiver<Arc<PartitionTable>>,
    pub shared_status: Arc<SharedStatus>,
    pub problems: Arc<Problems>,
    pub questions: Questions,
    pub load: Arc<Load>,
    pub _services: [Service; 3],
    pub _tasks: Vec<Handle<()>>,
}

impl Broker {
    /// Returns the names and bound addresses of the listeners. For a configured port of 0 the address has the actual port.
    pub fn listeners(&self) -> &[(String, SocketAddr)] {
        &self.listeners
    }

    /// Returns the endpoint to which other nodes connect, or `None` in a single-node cluster.
    pub fn peer_endpoint(&self) -> Option<&Endpoint> {
        self.membership.peers.as_ref().map(|peers| &peers.context.endpoint)
    }

    /// Returns a source of metrics and health for the HTTP server, which outlives this value.
    pub fn monitor(&self) -> Monitor {
        Monitor {
            images: self.membership.controller.images(),
            metrics: self.metrics.clone(),
            problems: self.oversight.problems.clone(),
            members: self.membership.controller.member_updates(),
            tls: self.tls.clone(),
            node: self.membership.controller.node(),
            quorum: self.membership.controller.quorum_status(),
            shared_status: self.oversight.shared_status.clone(),
            questions: self.oversight.questions.clone(),
            load: Arc::downgrade(&self.oversight.load),
        }
    }

    /// Returns read-only access to all nodes of the cluster, for the status page.
    pub fn inspector(&self) -> Inspector {
        Inspector::new(&self.membership.controller)
    }

    /// Runs until the shutdown signal arrives or the node is removed, and then shuts down. Returns early if a required component
    /// ends.
    ///
    /// The future is boxed to be compiled in this crate, not again in each crate that runs a broker.
    pub fn run(mut self) -> BoxFuture<'static, Result<(), BrokerError>> {
        async move {
            let supervised = norn_env::task::idle(|| "the shutdown signal".into(), self.supervise()).await;
            if let Err(error) = supervised {
                let disks = identity::disks(&self.dirs.dirs);
                let shutdown = self.shutdown.clone();
                // The node must not serve while it stores a refusal.
                drop(self);
                return Err(identity::store_refusal(&disks, error, shutdown).await);
            }
            norn_env::sometimes!("shutdown begins");
            info!("shutting down");
            self.close().await
        }
        .boxed()
    }

    /// Waits for the shutdown signal, or the removal of this node.
    async fn supervise(&mut self) -> Result<(), BrokerError> {
        let mut offline = 0;
        let mut reports = Tasks::new();
        let mut is_reported = true;
        let peers = self.membership.peers.as_ref().map(|peers| peers.context.clone());
        loop {
            let refused = OptionFuture::from(peers.as_ref().map(|peers| peers.log_check.refused()));
            select! {
                _ = self.shutdown.signaled() => return Ok(()),
                Some(refusal) = refused, if peers.is_some() => return Err(refusal.into()),
                () = nodes::dismissed(&self.membership.controller) => {
                    info!("this node is removed from its cluster: it stops, and can join again only with empty log.dirs");
                    return Ok(());
                }
                exit = &mut self.membership.quorum_task => return Err(quorum_ended(exit)),
                _ = &mut self.membership.session => {
                    let has_metadata_ended = self.membership.controller.images().has_changed().is_err();
                    if !has_metadata_ended {
                        return Err(BrokerError::Superseded);
                    }
                    return Err(self.quorum_error_or("the controller session").await);
                }
                _ = &mut self.membership.controller_task => return Err(self.quorum_error_or("the controller").await),
                () = self.partitions.failed() => return Err(BrokerError::TaskEnded("the partition manager")),
                () = self.coordinators.failed() => return Err(BrokerError::TaskEnded("the coordinator manager")),
                () = self.servers.failed() => return Err(BrokerError::TaskEnded("a listener")),
                Some((_, exit)) = self.dirs.tasks.join_next(), if !self.dirs.tasks.is_empty() => {
                    offline += 1;
                    match exit {
                        Ok(Err(cause)) => error!(
                            code = "directory-offline",
                            "{cause}; its partitions are offline, all others stay available"
                        ),
                        _ => error!(
                            code = "directory-task-ended",
                            "the task of a data directory ended unexpectedly; its partitions are offline"
                        ),
                    }
                    if offline == self.dirs.dirs.len() {
                        return Err(BrokerError::TaskEnded("every data directory"));
                    }
                    is_reported = false;
                }
                Some(_) = reports.join_next(), if !reports.is_empty() => {}
            }
            // Send one report at a time, so that an older report cannot overwrite a newer one.
            if !is_reported && reports.is_empty() {
                reports.spawn("report of the data directories", self.report_directories());
                is_reported = true;
            }
        }
    }

    /// The error for a task that ends with the metadata quorum. On another thread it may end first, and would hide the cause.
    async fn quorum_error_or(&mut self, task: &'static str) -> BrokerError {
        match clock::wait_until(clock::now() + QUORUM_END_TIMEOUT, &mut self.membership.quorum_task).await {
            Ok(exit) => quorum_ended(exit),
            Err(_) => BrokerError::TaskEnded(task),
        }
    }

    /// Reports the online data directories to the controller, so that it places no new replicas in the others.
    fn report_directories(&self) -> BoxFuture<'static, ()> {
        let online = self.dirs.dirs.iter().filter(|dir| *dir.health().borrow() == Health::Online);
        let directories = online.map(|dir| dir.meta().directory_id).collect();
        let controller = self.membership.controller.clone();
        async move { controller.set_directories(directories).await }.boxed()
    }
}
