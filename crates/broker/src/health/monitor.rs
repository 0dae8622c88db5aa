//! Metrics and health of a running broker.

use std::sync::{Arc, Weak};

use norn_core::{health::Obstacle, metadata::Image};
use norn_protocol::types::NodeId;
use norn_quorum::Status;
use tokio::sync::watch;

use super::{Load, Problems, Questions};
use crate::{
    effective_config::OverruledRetention,
    metrics::Metrics,
    security::tls::{NodeTls, ReloadingTls},
    status::Board,
};

/// Reads the metrics and the health of a running broker.
#[derive(Clone)]
pub struct Monitor {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) problems: Arc<Problems>,
    /// Set if the settings ask for a protocol between nodes that is not in use.
    pub(crate) protocol_warning: Option<String>,
    pub(crate) tls: Arc<NodeTls>,
    pub(crate) node: NodeId,
    /// Says whether this node is the controller.
    pub(crate) quorum: watch::Receiver<Status>,
    pub(crate) images: watch::Receiver<Arc<Image>>,
    pub(crate) board: Arc<Board>,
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

    /// Measures the lag of consumers for [`metrics`](Self::metrics). Asks other nodes, which takes 2 s at most.
    pub async fn measure(&self) {
        if let Some(load) = self.load.upgrade() {
            load.measure().await;
        }
    }

    /// Returns all metrics in Prometheus' text format.
    pub fn metrics(&self) -> String {
        self.update_gauges();
        self.metrics.render()
    }

    /// Returns the [`metrics`](Self::metrics) without the counts and times of requests, which take longest to render.
    pub fn metrics_without_requests(&self) -> String {
        self.update_gauges();
        self.metrics.render_without_requests()
    }

    fn update_gauges(&self) {
        self.metrics.active_controller(self.is_controller());
        self.metrics.offline_dirs(self.problems.offline_dirs());
    }

    /// Returns `Ok` unless clients should use another node, since this one is fenced or isolated.
    pub fn readiness(&self) -> Result<(), String> {
        match self.board.report().unready {
            Some(reason) => Err(reason.to_owned()),
            None => Ok(()),
        }
    }

    /// Returns why this node should not be stopped now; empty if it can be. Asks the other nodes, which takes 3 s at most.
    pub async fn obstacles_to_stopping(&self) -> Vec<Obstacle> {
        self.questions.obstacles().await
    }

    /// Returns all problems that need an operator's attention, one line each.
    pub fn problems(&self) -> Vec<String> {
        let mut problems =
            [self.failures(), self.problems.for_clients(), self.problems.for_cluster()].concat();
        // `norn cluster health` omits this issue, since it would block the rolling restart that changes the retention.
        let overruled = OverruledRetention::of(&self.images.borrow(), self.node);
        problems.extend(overruled.map(|overruled| overruled.to_string()));
        problems
    }

    /// Returns the [`problems`](Self::problems) that are failures of this node's components and links. The others concern limits,
    /// and the replicas of single partitions.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = self.problems.for_components();
        failures.extend(self.board.report().troubles.iter().map(|trouble| trouble.text.clone()));
        // These two issues reject no clients, and would block a rolling restart that waits for `norn cluster health`. That
        // command therefore omits them.
        failures.extend(self.metrics.share_coordinators.health_issue());
        failures.extend(self.protocol_warning.clone());
        failures
    }

    /// Returns whether tiered partitions reject records, since the object store has not answered after a restart of all brokers.
    pub fn awaits_store(&self) -> bool {
        self.board.tier.awaits_store()
    }

    /// Returns `Ok` if everything works, or else a list of the problems.
    pub fn health(&self) -> Result<(), String> {
        let reasons = self.problems();
        if reasons.is_empty() {
            Ok(())
        } else {
            Err(reasons.join("; "))
        }
    }
}
