//! Collects all of this node's health issues, for `/healthz` and `norn cluster health`.

use std::sync::Arc;

use norn_core::{
    health::Subject,
    metadata::{FeatureLevel, Image},
    mirror,
    nodes::{InternalFactors, ShortTopic},
};
use norn_env::descriptors;
use norn_log::dir::Health;
use norn_protocol::types::NodeId;
use norn_quorum::Status;
use tokio::sync::watch;

use crate::{
    config::Config,
    controller::Controller,
    data_dirs::{OpenDirs, UnavailableDirs},
    levels::AWAITING_UPGRADE,
    metrics::Metrics,
    security::tls::NodeTls,
    status::Board,
    tier::objects::Objects,
};

/// Reads what the components publish, and keeps none of them alive. Each problem is one line.
pub(crate) struct Problems {
    metrics: Arc<Metrics>,
    /// Open data directories.
    dirs: Vec<(String, watch::Receiver<Health>)>,
    /// Data directories that could not be opened, with the reasons.
    lost: UnavailableDirs,
    tls: Arc<NodeTls>,
    objects: Objects,
    quorum: watch::Receiver<Status>,
    images: watch::Receiver<Arc<Image>>,
    board: Arc<Board>,
    factors: InternalFactors,
}

impl Problems {
    pub fn new(
        config: &Config,
        dirs: &OpenDirs,
        controller: &Controller,
        metrics: Arc<Metrics>,
        board: Arc<Board>,
        tls: Arc<NodeTls>,
        objects: Objects,
    ) -> Problems {
        Problems {
            metrics,
            dirs: dirs
                .dirs
                .iter()
                .map(|dir| (dir.disk().root().display().to_string(), dir.health()))
                .collect(),
            lost: UnavailableDirs { at_start: dirs.unavailable.clone(), images: controller.images() },
            tls,
            objects,
            quorum: controller.quorum_status(),
            images: controller.images(),
            board,
            factors: config.internal_factors(),
        }
    }

    /// Returns the problems that only this node can detect. Omits fenced brokers, which are visible in the metadata.
    pub fn for_node(&self) -> Vec<String> {
        let report = self.board.report();
        let own = report.troubles.iter().filter(|trouble| !matches!(trouble.subject, Subject::Fenced(_)));
        [self.for_components(), own.map(|trouble| trouble.text.clone()).collect(), self.for_clients()]
            .concat()
    }

    /// Returns the problems that every node can read from the metadata.
    pub fn for_cluster(&self) -> Vec<String> {
        let image = self.images.borrow().clone();
        if !image.has_level(FeatureLevel::LOWEST_SERVED) {
            let level = image.feature_level();
            return vec![format!(
                "the cluster is at feature level {level}, and this node is {AWAITING_UPGRADE}"
            )];
        }
        describe_leaderless(&image)
            .into_iter()
            .chain(self.factors.short_topics(&image).iter().map(ShortTopic::to_string))
            .chain(mirror::status::halts(&image))
            .collect()
    }

    /// Returns the reasons why clients are rejected or mirrored records are missing, although this node's components work.
    pub(super) fn for_clients(&self) -> Vec<String> {
        let image = self.images.borrow().clone();
        let mut reasons = self.board.rejections.recent(&image);
        let count = self.metrics.under_min_isr_partitions();
        if count > 0 {
            reasons.push(format!(
                "{count} partitions have fewer replicas in sync than min.insync.replicas: producers with acks=all are rejected"
            ));
        }
        reasons.extend(self.metrics.copying.health_issues());
        let supervised = self.board.mirrors.borrow().clone();
        for (name, health) in supervised {
            reasons.extend(health.problems);
            reasons.extend(mirror::acceptance::problem(&image, &name, &health.differences));
        }
        reasons.extend(self.metrics.remote_reads.health_issue());

        let awaiting = self.board.awaiting_repair();
        if awaiting.count > 0 {
            reasons.push(format!(
                "idempotent producers of {awaiting} are rejected until corrupt records are repaired: the other replicas must run"
            ));
        }
        reasons
    }

    /// Returns the failures of disks, logs, coordinators and keys.
    pub(super) fn for_components(&self) -> Vec<String> {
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
                "the metadata log waits for a disk that does not respond: clients are rejected".to_owned(),
            );
        }
        reasons.extend(self.metrics.txn_coordinators.health_issues());
        reasons.extend(self.metrics.cleaner.health_issue());
        reasons.extend(self.board.tier.health_issue());
        reasons.extend(self.objects.health_issue());
        reasons.extend(self.metrics.jwks.health_issues());
        reasons.extend(descriptors::shortage().map(|shortage| shortage.to_string()));
        reasons.extend(self.tls.health_issues());
        reasons
    }

    pub(super) fn offline_dirs(&self) -> usize {
        let offline = self.dirs.iter().filter(|(_, health)| matches!(*health.borrow(), Health::Offline(_)));
        offline.count() + self.lost.iter().count()
    }
}

/// Describes the partitions without a leader, if there are any.
fn describe_leaderless(image: &Image) -> Option<String> {
    let count = image.partition_totals().leaderless;
    if count == 0 {
        return None;
    }

    let problem = format!("{count} partitions have no leader: producers are rejected");
    match awaited_broker(image) {
        Some((_, advice)) => Some(format!("{problem}. {advice}")),
        None => Some(problem),
    }
}

/// Returns a broker for which a partition waits although an eligible leader replica is running, with advice.
pub(super) fn awaited_broker(image: &Image) -> Option<(NodeId, String)> {
    if image.partition_totals().leaderless == 0 {
        return None;
    }
    for topic in image.topics() {
        for (index, partition) in topic.partitions() {
            let Some(node) = image.awaited_member(partition) else { continue };
            let name = &topic.name;
            let index = index.0;
            let remedy = if image.is_alive(node) { "Repair the offline log on" } else { "Start" };
            let advice = format!(
                "{remedy} broker {node}, the last in-sync replica of {name}-{index}, or give up its acks=1 records with \
                 `kafka-leader-election.sh --election-type unclean --topic {name} --partition {index} \
                 --bootstrap-server HOST:PORT`"
            );
            return Some((node, advice));
        }
    }
    None
}
