//! The partition manager: the task that makes this broker's partitions match the metadata image.
//!
//! - It owns the shards with all partitions, and publishes the [`PartitionTable`] in which requests find them.
//! - It has no queue. It watches the metadata image, and waits for its own futures: logs that are being opened, renamed or
//!   removed. At most 16 logs of a data directory are opened at once, and each other future belongs to a log of the image or of the
//!   disk.
//! - It sends to partitions through their control mailboxes, to the inboxes of cleaners, and to the controller.
//! - It ends at shutdown, after all partitions have closed ([`close`]). Interrupted removals of files continue at the next
//!   startup.
//!
//! This file has the task's loop, and `reconcile` its decisions. They pass each partition on between these parts, which own the
//! state:
//!
//! | part | owns |
//! | --- | --- |
//! | `logs` | the logs on disk, their names, and their deletion |
//! | `opener` | the logs that wait to be opened or are being opened |
//! | `open` | the running partitions, and their shards |
//! | `starting` | the running partitions that are not in the table yet |
//! | `offline` | the partitions whose logs have failed |
//! | `table_publisher` | the partition table |
//! | `disk_space` | the measurements of free space |
//! | `background` | requests to the controller, and removals of files |

mod background;
mod close;
pub(super) mod committed;
mod deletion;
mod disk_space;
mod hanging_reads;
mod invariants;
mod log_opening;
mod logs;
mod lost_records;
mod name_reservations;
mod offline;
mod open;
mod open_queue;
mod opener;
mod placement;
pub(super) mod readiness;
mod reconcile;
mod starting;
mod strays;
mod table_publisher;
mod unopened;

use std::{collections::BTreeMap, sync::Arc};

use background::Background;
pub use close::CloseReport;
use close::Closing;
use disk_space::DiskSpace;
use futures::{FutureExt, StreamExt, stream};
use logs::StoredLogs;
use norn_config::Storage;
use norn_core::{
    health::DirStatus,
    metadata::{self, Image, Tier, TopicConfig},
};
use norn_env::{
    clock::{self, Duration},
    disk::Disk,
    select,
    task::{self, Shutdown},
    watched_task::WatchedTask,
};
use norn_log::{LogId, dir::LogDir};
use norn_node::{
    controller::{Controller, DeletedTopics},
    effective_config::EffectiveConfig,
    metrics::Metrics,
    status::{EarlyExpiry, SharedStatus},
};
use norn_protocol::types::{NodeId, PartitionId, TopicId};
use offline::OfflinePartitions;
use open::OpenPartitions;
use opener::Opener;
use starting::StartingPartitions;
pub(crate) use strays::identify_logs;
use table_publisher::TablePublisher;
use tokio::sync::watch;

use super::{CleanerInbox, PartitionTable};
use crate::{
    data_dirs::{DirHealth, FreeSpace},
    replication::Links,
};

/// The longest pause between two retention checks while a data directory is short of space.
const FULL_DISK_RETENTION_PAUSE: Duration = Duration::from_secs(5);

/// The arguments with which the manager starts.
pub struct ManagerSetup {
    pub node: NodeId,
    /// The open data directories. Elsewhere a directory is named by its index here.
    pub dirs: Vec<LogDir>,
    /// Whether a data directory could not be opened. It may be available again at the next startup.
    pub has_unopened_dirs: bool,
    pub controller: Controller,
    pub shared_status: Arc<SharedStatus>,
    pub effective_config: Arc<EffectiveConfig>,
    pub metrics: Arc<Metrics>,
    /// One for each of `dirs`.
    pub health: Vec<DirHealth>,
    /// Connections to other replicas.
    pub links: Links,
    /// For each of `dirs`, the inboxes of the cleaner for ordinary topics and of the cleaner for internal topics.
    pub cleaners: Vec<[CleanerInbox; 2]>,
    /// Notified when a leader starts to block a producer whose transaction marker may be lost.
    pub suspected: Arc<tokio::sync::Notify>,
    pub storage: Storage,
    /// `num.network.threads`, which is also the number of shards.
    pub workers: usize,
    /// `num.recovery.threads.per.data.dir`.
    pub recovery_threads: usize,
    /// `replica.lag.time.max.ms`.
    pub lag_time_max: Duration,
    pub shutdown: Shutdown,
}

pub struct PartitionManager {
    setup: ManagerSetup,
    /// The image with which the partitions were last reconciled.
    image: Arc<Image>,
    table: TablePublisher,
    /// The effective settings of topics, cached until one of their configuration layers changes.
    configs: BTreeMap<TopicId, Arc<TopicConfig>>,
    logs: StoredLogs,
    opener: Opener,
    open: OpenPartitions,
    starting: StartingPartitions,
    offline: OfflinePartitions,
    disk_space: DiskSpace,
    background: Background,
}

impl PartitionManager {
    /// Returns the manager, and the table that it will publish.
    pub fn new(
        setup: ManagerSetup,
        logs_on_disk: BTreeMap<LogId, usize>,
    ) -> (Self, watch::Receiver<Arc<PartitionTable>>) {
        let (table, receiver) = TablePublisher::new();
        let manager = PartitionManager {
            image: Arc::default(),
            table,
            configs: BTreeMap::new(),
            logs: StoredLogs::new(&setup.dirs, logs_on_disk),
            opener: Opener::new(&setup),
            open: OpenPartitions::new(&setup),
            starting: StartingPartitions::default(),
            offline: OfflinePartitions::default(),
            disk_space: DiskSpace::default(),
            background: Background::new(setup.controller.clone()),
            setup,
        };
        (manager, receiver)
    }

    /// Quarantines strays, `unidentified` logs and `duplicates`. Deletes the logs of `deleted_topics`, and continues the removals
    /// that the previous process did not finish.
    pub async fn clean_up(
        &mut self,
        image: &Arc<Image>,
        unidentified: Vec<(LogId, usize)>,
        duplicates: Vec<(LogId, usize)>,
        deleted_topics: &DeletedTopics,
    ) {
        // A shutdown may interrupt the renames, so the manager's state is complete before the first.
        let node = self.setup.node;
        let is_recovered = self.setup.controller.members().recovery() > 0;
        let unassigned = if is_recovered { self.logs.take_unassigned(image, node) } else { vec![] };
        // A topic that is deleted after this image is not a stray, because the next delta contains its deletion.
        self.reconcile_image(image.clone());
        self.logs.delete_logs_of(deleted_topics, image);
        let unknown = self.logs.take_strays(image, unidentified);
        self.logs.find_missing(image, node);

        for (log, dir) in duplicates {
            strays::quarantine_duplicate(&self.setup.dirs[dir], &log).await;
        }
        for (log, dir) in unassigned {
            strays::quarantine_unassigned(&self.setup.dirs[dir], &log).await;
        }
        for (log, dir) in unknown {
            strays::quarantine(&self.setup.dirs[dir], &log).await;
        }
        for removal in self.logs.deletions.leftovers() {
            self.background.add(removal);
        }
    }

    /// The free space of each data directory.
    pub fn free_space(&self) -> Vec<FreeSpace> {
        self.setup.health.iter().map(|dir| dir.space().clone()).collect()
    }

    /// Runs until shutdown, then closes all partitions.
    pub async fn run(mut self) -> CloseReport {
        let mut images = self.setup.controller.images();
        let mut retention = clock::now() + self.setup.storage.retention_check_interval;
        self.disk_space.measure(&self.setup);
        let mut shutdown = self.setup.shutdown.clone();
        let pending_work = norn_env::pending::PendingWork::of("the partition manager");
        let failures_of = |dir: &LogDir| {
            let next = |disk: Disk| async move {
                disk.write_back_failed().await;
                Some(((), disk))
            };
            stream::unfold(dir.disk().clone(), next).boxed()
        };
        let mut failed_write_backs = stream::select_all(self.setup.dirs.iter().map(failures_of));
        let changes_of = |dir: &DirHealth| {
            let next = |mut status: watch::Receiver<DirStatus>| async move {
                status.changed().await.ok()?;
                Some(((), status))
            };
            stream::unfold(dir.watch_status(), next).boxed()
        };
        let mut status_changes = stream::select_all(self.setup.health.iter().map(changes_of));
        let mut hanging = hanging_reads::HangingReads::new(&self.setup);
        let shared_status = self.setup.shared_status.clone();
        let mut next_early_round = None;
        let watched_task = WatchedTask::new("retention rounds");
        loop {
            watched_task.due_at(Some(retention));
            let image = images.borrow_and_update().clone();
            self.reconcile_image(image);
            self.open_next();
            self.table.publish();
            if cfg!(debug_assertions) {
                self.check_invariants();
            }
            pending_work.show(|| self.pending_work());
            let reopen_at = self.offline.reopen_at();
            let unopened_at = self.opener.unopened.check_at();
            select! {
                _ = shutdown.signaled() => break,
                Some(opened) = self.opener.next_opened(), if self.opener.opening_count() > 0 => {
                    self.log_opened(opened);
                    // Handle all logs that have opened by now, so that only one table is published for them.
                    while let Some(Some(opened)) = self.opener.next_opened().now_or_never() {
                        self.log_opened(opened);
                    }
                }
                Some(()) = self.background.next_ended(), if self.background.count() > 0 => {}
                Some(renamed) = self.logs.deletions.next_renamed(), if self.logs.deletions.renaming_count() > 0 => self.log_renamed(renamed),
                Some((id, exit)) = self.open.next_exit() => self.task_ended(id, exit),
                () = self.starting.changed(), if self.starting.count() > 0 => {
                    self.starting.publish_started(&self.setup, &self.open, &mut self.table);
                }
                () = self.disk_space.changed() => {
                    self.dir_changed();
                    if self.setup.health.iter().any(DirHealth::is_low_on_space) {
                        retention = clock::now();
                    }
                }
                Some(()) = status_changes.next() => self.dir_changed(),
                _ = clock::idle_until(unopened_at.unwrap_or(retention)), if unopened_at.is_some() => self.report_unopened(),
                // Each partition checks its files first.
                Some(()) = failed_write_backs.next() => self.open.trigger_retention(&self.setup),
                () = shared_status.early_expiry.wanted(next_early_round) => {
                    next_early_round = Some(EarlyExpiry::next_round(self.open.count()));
                    self.open.trigger_retention(&self.setup);
                }
                Some((dir, paths)) = hanging.next() => hanging.report(&self.setup, &self.open, dir, &paths),
                _ = clock::idle_until(retention) => {
                    retention = clock::now() + self.retention_pause();
                    self.open.trigger_retention(&self.setup);
                }
                _ = clock::sleep_until(reopen_at.unwrap_or(retention)), if reopen_at.is_some() => self.offline.reopen_temporary(&mut self.opener.queue),
                changed = task::idle(|| "a new metadata image".into(), images.changed()) => {
                    if changed.is_err() {
                        break;
                    }
                }
            }
        }
        self.close().await
    }

    fn retention_pause(&self) -> Duration {
        let interval = self.setup.storage.retention_check_interval;
        if self.setup.health.iter().any(DirHealth::is_low_on_space) {
            interval.min(FULL_DISK_RETENTION_PAUSE)
        } else {
            interval
        }
    }

    fn pending_work(&self) -> [(&'static str, usize); 7] {
        [
            ("logs to open", self.opener.queue.waiting()),
            ("logs that wait for their names", self.logs.names.waiting()),
            ("logs that are being opened", self.opener.opening_count()),
            ("logs that are being opened again", self.offline.reopening_count()),
            ("starting partitions", self.starting.count()),
            ("logs that are being renamed", self.logs.deletions.renaming_count()),
            ("removals and reports", self.background.count()),
        ]
    }

    /// Passes a change of a data directory's health on to the controller and the partitions.
    fn dir_changed(&mut self) {
        self.disk_space.report(&self.setup);
        self.open.announce_dir_change();
    }

    async fn close(mut self) -> CloseReport {
        // Renames the logs of topics that were just deleted: the next startup could not distinguish them from strays.
        let image = self.setup.controller.image();
        self.reconcile_image(image.clone());
        let node = self.setup.node;
        let is_deleted = |log: &LogId| assigned_to(&image, log.partition_id(), node).is_none();
        self.opener.keep_only_deleted(is_deleted);
        self.background.clear();
        self.disk_space.free_reserves(&self.setup).await;

        let remaining = self.open.stop_all(is_deleted);
        self.table.publish_empty();

        let offline = self.offline.logs().map(LogId::to_string).collect();
        let closing = Closing {
            setup: &self.setup,
            image: &image,
            open: &mut self.open,
            opener: &mut self.opener,
            logs: &mut self.logs,
            remaining,
            report: CloseReport { offline, failed: vec![] },
        };
        closing.finish().await
    }
}

/// The state of a partition in the image, if it has a replica on `node`.
fn assigned_to(image: &Image, id: PartitionId, node: NodeId) -> Option<&Arc<metadata::Partition>> {
    image.partition(id).filter(|partition| partition.replicas.contains(&node))
}

/// The tier of a partition in the image, if its topic is tiered.
fn tier_of(image: &Image, id: PartitionId) -> Option<Tier> {
    image.topic(id.topic).filter(|topic| topic.is_tiered())?.tier(id.index)
}
