//! Collects all of this node's health issues, for `/healthz`, the gauges, the status page and `norn cluster health`.

use std::sync::Arc;

use norn_config::Config;
use norn_core::{
    health::{HealthIssue, Subject},
    metadata::{FeatureLevel, Image},
    mirror,
    nodes::{InternalFactors, PlacementScan},
};
use norn_env::{descriptors, sync::Mutex};
use norn_log::dir::{Health, LogDir};
use norn_node::{
    controller::Controller, effective_config::OverruledRetention, levels::AWAITING_UPGRADE, metrics::Metrics,
    security::tls::NodeTls, status::SharedStatus,
};
use norn_partition::{
    data_dirs::{DirHealth, OpenDirs, UnavailableDirs},
    objects::Objects,
};
use norn_protocol::types::NodeId;
use norn_quorum::Status;
use tokio::sync::watch;

use crate::lifecycle::Partitions;

/// Reads what the components publish, and keeps none of them alive.
pub(crate) struct Problems {
    node: NodeId,
    metrics: Arc<Metrics>,
    /// Open data directories.
    dirs: Vec<(DirHealth, watch::Receiver<Health>)>,
    /// Data directories that could not be opened, with the reasons.
    lost: UnavailableDirs,
    tls: Arc<NodeTls>,
    objects: Objects,
    quorum: watch::Receiver<Status>,
    images: watch::Receiver<Arc<Image>>,
    shared_status: Arc<SharedStatus>,
    factors: InternalFactors,
    scan: Mutex<PlacementScan>,
    protocol_warning: Option<String>,
}

impl Problems {
    pub fn new(
        config: &Config,
        dirs: &OpenDirs,
        controller: &Controller,
        partitions: &Partitions,
        tls: Arc<NodeTls>,
        objects: Objects,
    ) -> Problems {
        Problems {
            node: controller.node(),
            metrics: partitions.metrics.clone(),
            dirs: partitions.dir_health.iter().cloned().zip(dirs.dirs.iter().map(LogDir::health)).collect(),
            lost: UnavailableDirs { at_start: dirs.unavailable.clone(), images: controller.images() },
            tls,
            objects,
            quorum: controller.quorum_status(),
            images: controller.images(),
            shared_status: partitions.shared_status.clone(),
            factors: config.internal_factors(),
            scan: Mutex::default(),
            protocol_warning: peer_protocol_warning(config),
        }
    }

    /// Returns the current health issues, with causes before their effects.
    pub fn all(&self) -> Vec<HealthIssue> {
        let image = self.images.borrow().clone();
        let mut issues = IssueList::default();
        self.add_components(&mut issues);
        issues.0.extend_from_slice(&self.shared_status.report().issues);
        issues.count(
            Subject::LostShareState,
            self.metrics.share_coordinators.corrupt.get(),
            "partitions of __share_group_state have lost records, so share groups may redeliver accepted records: see the log",
        );
        issues.add(Subject::PlaintextPeers, self.protocol_warning.clone());
        self.add_clients(&mut issues, &image);
        self.add_metadata(&mut issues, &image);
        issues.0
    }

    /// Adds the failures of disks, logs, coordinators and keys.
    fn add_components(&self, issues: &mut IssueList) {
        let offline = self.dirs.iter().filter_map(|(dir, health)| match &*health.borrow() {
            Health::Offline(reason) => Some(format!("data directory {} is offline: {reason}", dir.root())),
            Health::Online | Health::Closed => None,
        });
        let lost = self.lost.iter().map(|(dir, reason)| format!("data directory {dir} is offline: {reason}"));
        issues.add(Subject::OfflineDirectory, offline.chain(lost));

        let metrics = &self.metrics;
        issues.count(
            Subject::OfflineReplicas,
            metrics.offline_partitions(),
            &self.with_dirs("partitions are offline", DirHealth::describe_offline),
        );
        issues.count(
            Subject::IncompleteReplicas,
            metrics.incomplete_logs.get(),
            "replicas have lost records, and copy them from other replicas",
        );
        issues.count(
            Subject::LateTransactions,
            metrics.transactions.late_partitions.get(),
            "partitions have a transaction that is open for too long: read_committed consumers wait",
        );
        issues.count(
            Subject::StalledPartitions,
            metrics.stalled.get(),
            &self.with_dirs("partitions wait for a disk that does not respond", DirHealth::describe_waiting),
        );
        let name_if_low = |dir: &DirHealth| dir.is_low_on_space().then(|| dir.root().to_owned());
        issues.count(
            Subject::LowOnSpace,
            metrics.low_on_space_dirs(),
            &self.with_dirs(
                "data directories have too little free space: producers are rejected",
                name_if_low,
            ),
        );
        if self.quorum.borrow().is_stalled {
            let (dir, _) = &self.dirs[0];
            let root = dir.root();
            let text = format!(
                "the metadata log waits for a disk that does not respond: clients are rejected ({root})"
            );
            issues.push(Subject::StalledMetadataLog, 1, text);
        }
        issues.count(
            Subject::OverdueMarkers,
            metrics.txn_coordinators.overdue.get(),
            "transactions cannot end, because their markers cannot be written: the log names the partitions",
        );
        issues.count(
            Subject::UnreadableTransactionState,
            metrics.txn_coordinators.blocked_loads.get(),
            "transaction coordinators cannot read their partition of __transaction_state: see the log",
        );

        issues.add(Subject::Uncleanable, metrics.cleaner.health_issue());
        issues.add(Subject::TierFailure, self.shared_status.tier.health_issue());
        issues.add(Subject::StoreKeys, self.objects.health_issue());
        issues.add(Subject::OAuthKeys, metrics.jwks.health_issues());
        issues.add(Subject::DescriptorShortage, descriptors::shortage().map(|shortage| shortage.to_string()));
        issues.add(Subject::TlsKeys, self.tls.health_issues());
    }

    /// Appends what the affected data directories say about an issue to its description.
    fn with_dirs(&self, description: &str, describe: impl Fn(&DirHealth) -> Option<String>) -> String {
        let details: Vec<String> = self.dirs.iter().filter_map(|(dir, _)| describe(dir)).collect();
        if details.is_empty() {
            return description.to_owned();
        }
        format!("{description} ({})", details.join(", and "))
    }

    /// Adds the reasons why clients are rejected or mirrored records are missing, although this node's components work.
    fn add_clients(&self, issues: &mut IssueList, image: &Image) {
        issues.add(Subject::RejectedClients, self.shared_status.rejections.recent(image));
        issues.count(
            Subject::UnderMinIsr,
            self.metrics.under_min_isr_partitions(),
            "partitions have fewer replicas in sync than min.insync.replicas: producers with acks=all are rejected",
        );

        issues.add(Subject::Mirror, self.metrics.copying.health_issues());
        let supervised = self.shared_status.mirrors.borrow().clone();
        for (name, health) in supervised {
            issues.add(Subject::Mirror, health.problems);
            issues.add(Subject::Mirror, mirror::acceptance::problem(image, &name, &health.incompatibilities));
        }
        issues.add(Subject::RemoteReadFailure, self.metrics.remote_reads.health_issue());

        let awaiting = self.shared_status.awaiting_repair();
        if awaiting.count > 0 {
            let text = format!(
                "idempotent producers of {awaiting} are rejected until corrupt records are repaired: the other replicas must run"
            );
            issues.push(Subject::AwaitingRepair, awaiting.count, text);
        }
    }

    /// Returns the issues of partitions that lack replicas or racks.
    pub(super) fn placement_issues(&self, image: &Image) -> Vec<HealthIssue> {
        let mut scan = self.scan.lock();
        scan.update(image, &self.factors);
        scan.issues().to_vec()
    }

    /// Adds the issues that follow from the metadata.
    fn add_metadata(&self, issues: &mut IssueList, image: &Image) {
        if !image.has_level(FeatureLevel::LOWEST_SERVED) {
            let level = image.feature_level();
            let text =
                format!("the cluster is at feature level {level}, and this node is {AWAITING_UPGRADE}");
            issues.push(Subject::AwaitingUpgrade, 1, text);
            // No partition is open, so the other issues would only hide the cause.
            return;
        }

        if let Some(text) = describe_leaderless(image) {
            issues.push(Subject::Leaderless, image.partition_totals().leaderless, text);
        }
        issues.0.extend(self.placement_issues(image));
        issues.add(Subject::HaltedMirror, mirror::status::halts(image));
        if let Some(overruled) = OverruledRetention::of(image, self.node) {
            issues.push(Subject::OverruledRetention, overruled.settings.len(), overruled.to_string());
        }
    }
}

/// The health issues that have been collected so far.
#[derive(Default)]
struct IssueList(Vec<HealthIssue>);

impl IssueList {
    fn push(&mut self, subject: Subject, count: usize, text: String) {
        self.0.push(HealthIssue { subject, count, text });
    }

    /// Adds an issue for each text.
    fn add(&mut self, subject: Subject, texts: impl IntoIterator<Item = String>) {
        for text in texts {
            self.push(subject, 1, text);
        }
    }

    /// Adds an issue if `count` is positive. Its text is the count, followed by `description`.
    fn count(&mut self, subject: Subject, count: i64, description: &str) {
        if count > 0 {
            self.push(subject, count as usize, format!("{count} {description}"));
        }
    }
}

/// Returns the warning for the log and for health, if the settings ask for an unsupported protocol between nodes.
pub(crate) fn peer_protocol_warning(config: &Config) -> Option<String> {
    let quorum = config.quorum.as_ref()?;
    let listener = &quorum.listener.name;
    let protocol = quorum.unsupported_protocol.as_ref()?;
    Some(format!(
        "listener {listener} is set to {protocol}, but the traffic between nodes is plaintext, without encryption or authentication: \
         give the nodes keys and {listener}:SSL, or protect the port in another way and set {listener}:PLAINTEXT in \
         listener.security.protocol.map"
    ))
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
                 `norn topic elect {name} --partition {index} --unclean`"
            );
            return Some((node, advice));
        }
    }
    None
}
