//! Starts the partition manager, the cleaners and tiered storage, in two steps. The first step touches no log, so a node can take it
//! before it may [open its partitions](super::upgrade).

use std::sync::Arc;

use norn_config::Config;
use norn_env::task::{self, ShutdownTrigger};
use norn_log::{LogId, dir::LogDir};
use norn_node::{
    budgets::{Budgets, MemoryPlan},
    component::Component,
    controller::{Controller, DeletedTopics},
    effective_config::EffectiveConfig,
    metrics::Metrics,
    status::{SharedStatus, StateMetrics},
};
use norn_partition::{
    cleaner::{self, CleanerSetup},
    data_dirs::{DirHealth, LogsOnDisk, OpenDirs},
    partition::{
        CleanerInbox, CloseReport, ManagerSetup, PartitionManager, PartitionService, PartitionTable,
    },
    replication::Links,
};
use norn_tier::TierContext;
use tokio::sync::watch;

use crate::{
    api::API_NAMES,
    health::{Progress, StartStep},
};

/// The state that the partition manager shares with request handlers.
pub(crate) struct Partitions {
    pub table: watch::Receiver<Arc<PartitionTable>>,
    pub service: Arc<PartitionService>,
    pub shared_status: Arc<SharedStatus>,
    pub effective_config: Arc<EffectiveConfig>,
    pub metrics: Arc<Metrics>,
    pub budgets: Budgets,
    /// One for each open data directory.
    pub dir_health: Vec<DirHealth>,
    pub suspected: Arc<tokio::sync::Notify>,
    pub tier_context: Arc<TierContext>,
}

/// A partition manager that does not run yet.
pub(super) struct PreparedManager {
    manager: PartitionManager,
    stop: ShutdownTrigger,
    cleaners: Vec<[CleanerInbox; 2]>,
    unidentified: Vec<(LogId, usize)>,
    duplicates: Vec<(LogId, usize)>,
    deleted_topics: DeletedTopics,
}

/// Creates the partition manager. Its table is empty until it [starts](PreparedManager::start).
pub(super) fn prepare(
    config: &Config,
    dirs: &OpenDirs,
    controller: &Controller,
    links: Links,
    logs: LogsOnDisk,
) -> (Partitions, PreparedManager) {
    let metrics = Metrics::new(API_NAMES);
    let plan = MemoryPlan::of(config, dirs.dirs.len());
    let budgets = Budgets::new(plan, dirs.dirs.iter().map(|dir| dir.disk().root().display().to_string()));
    let shared_status = Arc::new(SharedStatus::new(&plan));
    metrics.register_collector(StateMetrics(shared_status.clone()));
    let effective_config = Arc::new(EffectiveConfig::new(config));
    let (stop, shutdown) = task::shutdown();
    let health_of = |dir: &LogDir| {
        let root = dir.disk().root().display().to_string();
        DirHealth::new(root, config.storage.min_free_bytes, metrics.clone())
    };
    let dir_health: Vec<_> = dirs.dirs.iter().map(health_of).collect();
    let cleaners: Vec<[CleanerInbox; 2]> = dirs.dirs.iter().map(|_| Default::default()).collect();
    let suspected = Arc::new(tokio::sync::Notify::new());
    let setup = ManagerSetup {
        node: controller.node(),
        dirs: dirs.dirs.clone(),
        has_unopened_dirs: dirs.dirs.len() < config.storage.log_dirs.len(),
        controller: controller.clone(),
        shared_status: shared_status.clone(),
        effective_config: effective_config.clone(),
        metrics: metrics.clone(),
        health: dir_health.clone(),
        links,
        cleaners: cleaners.clone(),
        suspected: suspected.clone(),
        storage: config.storage.clone(),
        workers: config.threads().workers,
        recovery_threads: config.threads().disk.recovery,
        lag_time_max: config.replication.lag_time_max,
        shutdown,
    };
    let LogsOnDisk { identified, unidentified, duplicates, deleted_topics } = logs;
    let (manager, table) = PartitionManager::new(setup, identified);

    let service = Arc::new(PartitionService { controller: controller.clone(), tables: table.clone() });
    let tier_context = TierContext::new(
        config,
        service.clone(),
        effective_config.clone(),
        shared_status.clone(),
        metrics.clone(),
        budgets.decoding().clone(),
    );
    let partitions = Partitions {
        table,
        service,
        shared_status,
        effective_config,
        metrics,
        budgets,
        dir_health,
        suspected,
        tier_context: Arc::new(tier_context),
    };
    (partitions, PreparedManager { manager, stop, cleaners, unidentified, duplicates, deleted_topics })
}

impl PreparedManager {
    /// Starts the manager, which opens the logs of all partitions. None leads before the controller unfences the broker.
    pub async fn start(
        self,
        config: &Config,
        partitions: &Partitions,
        progress: &Progress,
    ) -> Component<CloseReport> {
        let PreparedManager { mut manager, stop, cleaners, unidentified, duplicates, deleted_topics } = self;
        let controller = &partitions.service.controller;

        // If a shutdown signal interrupts the cleanup, the next startup continues it.
        let image = controller.image();
        let cleaning_up = manager.clean_up(&image, unidentified, duplicates, &deleted_topics);
        progress.step_or_stop(StartStep::OpenPartitions, cleaning_up).await;

        let setup = CleanerSetup {
            controller: controller.clone(),
            partitions: partitions.table.clone(),
            effective_config: partitions.effective_config.clone(),
            metrics: partitions.metrics.clone(),
            min_free_bytes: config.storage.min_free_bytes,
            free_space: manager.free_space(),
        };
        let tiers = partitions.tier_context.clone();
        let tier_task =
            config.is_broker().then(|| task::spawn("tiered storage", norn_tier::supervise(tiers.clone())));
        let run = async move {
            // The cleaners need no shutdown signal: a compaction pass ends when its partition stops.
            let _cleaners = cleaner::start(setup, cleaners);
            let report = manager.run().await;
            drop(tier_task);
            tiers.release_lease().await;
            report
        };
        Component::new("partition manager", stop, run)
    }
}
