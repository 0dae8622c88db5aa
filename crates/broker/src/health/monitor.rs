//! Metrics and health of a running broker.

use std::sync::{Arc, Weak};

use norn_core::{
    health::{HealthIssue, Obstacle},
    metadata::Image,
};
use norn_node::{
    metrics::{ClusterSnapshot, Metrics},
    security::tls::{NodeTls, ReloadingTls},
    status::SharedStatus,
};
use norn_partition::partition::Traffic;
use norn_protocol::types::NodeId;
use norn_quorum::{Members, Status};
use tokio::sync::watch;

use super::{Load, NodeSnapshot, Problems, Questions};

/// Reads the metrics and the health of a running broker.
#[derive(Clone)]
pub struct Monitor {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) problems: Arc<Problems>,
    pub(crate) tls: Arc<NodeTls>,
    pub(crate) node: NodeId,
    /// Says whether this node is the controller.
    pub(crate) quorum: watch::Receiver<Status>,
    pub(crate) members: watch::Receiver<Members>,
    pub(crate) images: watch::Receiver<Arc<Image>>,
    pub(crate) shared_status: Arc<SharedStatus>,
    pub(crate) questions: Questions,
    pub(crate) load: Weak<Load>,
}

impl Monitor {
    /// Returns whether this node is the controller, as far as it knows.
    pub fn is_controller(&self) -> bool {
        self.quorum.borrow().leader == u64::try_from(self.node.0).ok()
    }

    /// Returns whether any broker of the cluster requires a login or a certificate from its clients.
    pub fn has_secured_broker(&self) -> bool {
        self.images.borrow().has_secured_broker()
    }

    /// Includes the keys of the program's HTTP port in metrics and health.
    pub fn report_http_keys(&self, keys: ReloadingTls) {
        self.tls.http.get_or_init(|| keys);
    }

    /// Measures the lag of consumers and the disks for the next [`snapshot`](Self::snapshot). Asks other nodes, which takes 2 s at most.
    pub async fn measure(&self) {
        if let Some(load) = self.load.upgrade() {
            load.measure().await;
        }
    }

    /// Returns the node's current state.
    pub fn snapshot(&self) -> NodeSnapshot {
        let image = self.images.borrow().clone();
        let voters = self.members.borrow().voting_nodes();
        let controller = self.quorum.borrow().leader;
        let traffic = Traffic {
            records_in: self.metrics.messages_in.get(),
            bytes_in: self.metrics.bytes_in.get(),
            bytes_out: self.metrics.bytes_out.get(),
            failed_produces: self.metrics.produce_failed.get(),
            failed_fetches: self.metrics.fetch_failed.get(),
        };
        NodeSnapshot {
            issues: self.problems(),
            cluster: ClusterSnapshot::new(self.node, &image, &voters, controller),
            load: self.load.upgrade().map(|load| load.snapshot()),
            traffic,
            connections: self.metrics.open_connections(),
        }
    }

    /// Returns all metrics in Prometheus' text format.
    pub fn metrics(&self) -> String {
        self.metrics.render(self.snapshot())
    }

    /// Returns the [`metrics`](Self::metrics) without the counts and times of requests, which take longest to render.
    pub fn metrics_without_requests(&self) -> String {
        self.metrics.render_without_requests(self.snapshot())
    }

    /// Returns `Ok` unless clients should use another node, since this one is fenced or isolated.
    pub fn readiness(&self) -> Result<(), String> {
        match self.shared_status.report().unready {
            Some(reason) => Err(reason.to_owned()),
            None => Ok(()),
        }
    }

    /// Returns why this node should not be stopped now; empty if it can be. Asks the other nodes, which takes 3 s at most.
    pub async fn obstacles_to_stopping(&self) -> Vec<Obstacle> {
        self.questions.obstacles().await
    }

    /// Returns all health issues.
    pub fn problems(&self) -> Vec<HealthIssue> {
        self.problems.all()
    }

    /// Returns whether tiered partitions reject records, since the object store has not answered after a restart of all brokers.
    pub fn awaits_store(&self) -> bool {
        self.shared_status.tier.awaits_store()
    }

    /// Returns `Ok` if everything works, or else a list of the problems.
    pub fn health(&self) -> Result<(), String> {
        let reasons: Vec<String> = self.problems().into_iter().map(|issue| issue.text).collect();
        if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
    }
}
