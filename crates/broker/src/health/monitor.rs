//! Metrics and health of a running broker.

use std::sync::{Arc, Weak};

use norn_core::health::Obstacle;
use norn_env::descriptors;
use norn_log::dir::Health;
use norn_protocol::types::NodeId;
use norn_quorum::Status;
use tokio::sync::watch;

use super::{Load, Questions};
use crate::{
    data_dirs::UnavailableDirs,
    metrics::Metrics,
    security::tls::{NodeTls, ReloadingTls},
    status::Board,
};

/// Reads the metrics and the health of a running broker.
#[derive(Clone)]
pub struct Monitor {
    pub(crate) metrics: Arc<Metrics>,
    /// Open data directories.
    pub(crate) dirs: Vec<(String, watch::Receiver<Health>)>,
    /// Data directories that could not be opened, with the reasons.
    pub(crate) lost: UnavailableDirs,
    /// Set if the settings ask for a protocol between nodes that is not in use.
    pub(crate) protocol_warning: Option<String>,
    pub(crate) tls: Arc<NodeTls>,
    pub(crate) node: NodeId,
    /// Says whether this node is the controller.
    pub(crate) quorum: watch::Receiver<Status>,
    pub(crate) board: Arc<Board>,
    pub(crate) questions: Questions,
    pub(crate) load: Weak<Load>,
}

impl Monitor {
    /// Whether this node is the controller, as far as it knows.
    pub fn is_controller(&self) -> bool {
        self.quorum.borrow().leader == u64::try_from(self.node.0).ok()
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

    /// All metrics in Prometheus' text format.
    pub fn metrics(&self) -> String {
        self.metrics.active_controller(self.is_controller());
        let offline = self.dirs.iter().filter(|(_, health)| matches!(*health.borrow(), Health::Offline(_)));
        self.metrics.offline_dirs(offline.count() + self.lost.iter().count());
        self.metrics.render()
    }

    /// `Ok` unless clients should use another node, since this one is fenced or isolated.
    pub fn readiness(&self) -> Result<(), String> {
        self.board.report().unready.map_or(Ok(()), |reason| Err(reason.to_owned()))
    }

    /// Why this node should not be stopped now; empty if it can be. Asks the other nodes, which takes 3 s at most.
    pub async fn obstacles_to_stopping(&self) -> Vec<Obstacle> {
        self.questions.obstacles().await
    }

    /// `Ok` if everything works, or else a list of the problems.
    pub fn health(&self) -> Result<(), String> {
        let offline = self.dirs.iter().filter_map(|(dir, health)| match &*health.borrow() {
            Health::Offline(reason) => Some(format!("data directory {dir} is offline: {reason}")),
            Health::Online | Health::Closed => None,
        });
        let lost = self.lost.iter().map(|(dir, reason)| format!("data directory {dir} is offline: {reason}"));
        let mut reasons: Vec<String> = offline.chain(lost).collect();
        let counts = [
            (self.metrics.offline_partitions(), "partitions are offline"),
            (self.metrics.incomplete_logs(), "replicas have lost records, and copy them from other replicas"),
            (
                self.metrics.transactions.late_partitions.get(),
                "partitions have a transaction that is open for too long: read_committed consumers wait",
            ),
            (self.metrics.stalled_partitions(), "partitions wait for a disk that does not respond"),
            (
                self.metrics.low_on_space_dirs(),
                "data directories have too little free space: producers are rejected",
            ),
        ];
        reasons.extend(counts.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{n} {what}")));
        if self.quorum.borrow().is_stalled {
            reasons.push(
                "the metadata log waits for a disk that does not respond: clients are turned away".to_owned(),
            );
        }
        reasons.extend(self.metrics.txn_coordinators.troubles());
        reasons.extend(self.metrics.share_coordinators.trouble());
        reasons.extend(self.metrics.cleaner.trouble());
        reasons.extend(self.metrics.jwks.troubles());
        reasons.extend(descriptors::shortage().map(|shortage| shortage.to_string()));
        reasons.extend(self.board.report().troubles.iter().map(|trouble| trouble.text.clone()));
        reasons.extend(self.protocol_warning.clone());
        reasons.extend(self.tls.troubles());
        if reasons.is_empty() {
            Ok(())
        } else {
            Err(reasons.join("; "))
        }
    }
}
