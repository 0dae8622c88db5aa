//! Recovers a cluster from a lost majority, on one stopped node at a time. [`norn_core::recovery`] decides.
//!
//! A [`Survivor`] holds the locks of its data directories, so the node cannot start meanwhile. It changes them in this order, and may
//! be interrupted anywhere:
//!
//! 1. Strays are renamed.
//! 2. The new metadata log, or an empty place for it, is prepared beside the former one.
//! 3. One write of `meta.properties` switches to it.

mod error;
mod report;

use futures::{FutureExt, future::BoxFuture};
use norn_config::Config;
use norn_core::{
    metadata::Endpoint,
    recovery::{Plan, Report},
};
use norn_env::rand;
use norn_log::{LogId, RenameReason};
use norn_node::{peers, security::tls::PeerTransport};
use norn_partition::data_dirs::{self, OpenDirs};
use norn_quorum::{
    Members, QuorumConfig,
    bootstrap::{Hello, HelloLog, Identity},
    recovery::{self, Lineage},
};
use uuid::Uuid;

pub use error::RecoveryError;

use report::Inventory;

/// The size of one chunk of the new snapshot.
const CHUNK_BYTES: usize = 256 << 10;

/// A stopped node with its data directories open. Its futures are boxed, so that they are compiled in this crate.
pub struct Survivor {
    open: OpenDirs,
    inventory: Inventory,
    /// The addresses of other nodes in the settings.
    stated: Vec<Endpoint>,
    transport: PeerTransport,
}

/// The result of [`Survivor::carry_out`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CarriedOut {
    /// The path of the former metadata log, if there was one.
    pub former_log: Option<String>,
}

impl Survivor {
    /// Opens the node's data directories and reads them. Their logs are recovered as they are at startup.
    ///
    /// # Errors
    /// Also if the node runs.
    pub fn open(config: &Config) -> BoxFuture<'_, Result<Survivor, RecoveryError>> {
        async move {
            let transport = PeerTransport::load(&mut config.clone()).await?;
            let mut open = OpenDirs::default();
            match report::take_inventory(config, &mut open).await {
                Ok(inventory) => {
                    Ok(Survivor { open, inventory, stated: stated_endpoints(config), transport })
                }
                Err(error) => {
                    data_dirs::close_unused(&open.dirs).await;
                    Err(error)
                }
            }
        }
        .boxed()
    }

    /// Returns the report of the node's state at the time it was opened.
    pub fn report(&self) -> &Report {
        &self.inventory.report
    }

    /// The plan for this node and those of the `reports`, which may include an earlier one of this node.
    ///
    /// # Errors
    /// Also if a node of the quorum that the plan would replace is running.
    pub fn plan(
        &self,
        mut reports: Vec<Report>,
        is_forced: bool,
    ) -> BoxFuture<'_, Result<Plan, RecoveryError>> {
        async move {
            let now = self.report();
            let running = self.running_nodes().await;
            if reports.iter().all(|report| report.node != now.node) {
                reports.push(now.clone());
            }

            let later =
                running.iter().map(|(_, recovery)| *recovery).filter(|recovery| *recovery > now.recovery());
            let heard_of = later.fold(now.heard_of, u32::max);
            let last =
                |report: &Report| report.metadata.as_ref().map(|copy| (copy.last_term, copy.last_index));
            for own in reports.iter_mut().filter(|report| report.node == now.node) {
                own.heard_of = heard_of;
                // A report from a file lacks the users.
                if own.log_id == now.log_id && last(own) == last(now) {
                    own.metadata.clone_from(&now.metadata);
                }
            }

            let plan = Plan::new(&reports, is_forced)?;
            if plan.is_done(now) {
                return Ok(plan);
            }
            if reports.iter().any(|report| report.node == now.node && !plan.is_based_on(report, now)) {
                return Err(RecoveryError::ReportOutdated { node: now.node });
            }
            match running.iter().find(|(_, recovery)| plan.rebootstrap.is_some() && *recovery < plan.recovery)
            {
                Some((node, _)) => Err(RecoveryError::NodeRuns { node: *node }),
                None => Ok(plan),
            }
        }
        .boxed()
    }

    /// Returns the other nodes of the cluster that are running with a metadata log, each with the number of the recovery that
    /// created that log.
    async fn running_nodes(&self) -> Vec<(u64, u32)> {
        let Inventory { report, members, .. } = &self.inventory;
        // A handshake from a node without a log would be a request to join the cluster.
        let (Some(members), Some(copy)) = (members, &report.metadata) else { return vec![] };
        let image = copy.state.image();
        let Some(own) = image.broker(report.node).and_then(|own| own.rpc.clone()) else { return vec![] };
        let mut others = vec![];
        for endpoint in image.registrations().filter_map(|node| node.rpc.as_ref()).chain(&self.stated) {
            if *endpoint != own && !endpoint.host.is_empty() && !others.contains(endpoint) {
                others.push(endpoint.clone());
            }
        }

        let incarnation = Uuid::from_bytes(rand::uuid_bytes());
        let cluster_id = Some(report.cluster_id.clone());
        let from =
            Identity::of_this_build(report.node.0 as u64, report.log_id, incarnation, cluster_id.clone());
        let hello = Hello { from, raft_id: None, log: HelloLog::Bootstrapped(members.clone()) };
        let of_cluster = |response: Hello| {
            let theirs = response.members()?;
            let is_ours =
                response.from.cluster_id == cluster_id || theirs.initial_voters() == members.initial_voters();
            is_ours.then_some((response.from.node, theirs.recovery()))
        };
        peers::handshake_once(&self.transport, hello, own, others)
            .await
            .into_iter()
            .filter_map(of_cluster)
            .collect()
    }

    /// Carries out this node's part of a plan from [`Survivor::plan`]. `None` if nothing was left to do.
    pub fn carry_out<'a>(
        &'a mut self,
        plan: &'a Plan,
    ) -> BoxFuture<'a, Result<Option<CarriedOut>, RecoveryError>> {
        async move {
            let Inventory { report, members, dirs_of_logs } = &self.inventory;
            if plan.is_done(report) {
                return Ok(None);
            }
            for stray in plan.strays.get(&report.node).map_or(&[][..], Vec::as_slice) {
                let log = LogId {
                    topic: stray.topic.clone(),
                    partition: stray.partition.0,
                    topic_id: stray.topic_id,
                };
                if let Some(dir) = dirs_of_logs.get(&log) {
                    self.open.dirs[*dir].rename_log(&log, RenameReason::Stray).await?;
                }
            }

            let initial_voters =
                u8::try_from(members.as_ref().map_or(0, Members::first_voters)).unwrap_or(u8::MAX);
            let id = Lineage { recovery: plan.recovery, initial_voters }.draw_id();
            let first = &mut self.open.dirs[0];
            let dir = first.prepare_metadata_log(id).await?;
            let bootstrap = plan.rebootstrap.as_ref().filter(|bootstrap| bootstrap.node == report.node);
            if let Some(bootstrap) = bootstrap {
                let config = QuorumConfig { dir, ..QuorumConfig::new(report.node.0 as u64, id) };
                let last = (bootstrap.last_term, bootstrap.last_index);
                let chunks = bootstrap.state.snapshot(CHUNK_BYTES);
                recovery::begin_log(&config, &first.disk().clone().private(), last, chunks).await?;
            }

            let former = first.switch_metadata_log(id, bootstrap.is_some()).await?;
            let former_log = former.map(|name| first.disk().root().join(name).display().to_string());
            Ok(Some(CarriedOut { former_log }))
        }
        .boxed()
    }

    /// Closes the data directories, so that the node can start.
    pub fn close(self) -> BoxFuture<'static, ()> {
        async move {
            let open = self.open;
            data_dirs::close_unused(&open.dirs).await;
        }
        .boxed()
    }
}

fn stated_endpoints(config: &Config) -> Vec<Endpoint> {
    let Some(quorum) = &config.quorum else { return vec![] };
    let voters = quorum.voters.iter().filter(|(node, _)| **node != config.node_id).map(|(_, at)| at);
    voters.chain(&quorum.bootstrap_servers).map(Endpoint::from).collect()
}
