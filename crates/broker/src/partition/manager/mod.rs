//! The partition manager: the task that makes this broker's partitions match the metadata image.
//!
//! - It owns the shards with all partitions, and publishes the [`PartitionTable`] in which requests find them.
//! - It has no queue. It watches the metadata image, and waits for its own futures: logs that are being opened, renamed or
//!   removed. At most 16 logs of a data directory are opened at once, and each other future belongs to a log of the image or of the
//!   disk.
//! - It sends to partitions through their control mailboxes, to the inboxes of cleaners, and to the controller.
//! - It ends at shutdown, after all partitions have closed ([`close`]). Interrupted removals of files continue at the next
//!   startup.

mod close;
pub(super) mod committed;
mod deletion;
mod disk_space;
mod hanging_reads;
mod invariants;
mod log_opening;
mod lost_records;
mod name_reservations;
mod offline;
mod open_queue;
mod placement;
pub(super) mod readiness;
mod reconcile;
mod start;
mod strays;
mod table_publisher;
mod unopened;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(crate) use close::CloseReport;
use deletion::Deletions;
use disk_space::DiskSpace;
use futures::{
    future::BoxFuture,
    stream::{self, FuturesUnordered},
    FutureExt, StreamExt,
};
use log_opening::{LogOpening, OpenOutcome};
use name_reservations::NameReservations;
use norn_core::metadata::{self, Image, Tier, TopicConfig};
use norn_env::{
    clock::{self, Duration},
    disk::Disk,
    duty::Duty,
    select,
    task::{self, Shutdown},
};
use norn_log::{dir::LogDir, LogId};
use norn_protocol::types::{NodeId, PartitionId, TopicId};
use offline::{OfflineCause, OfflinePartitions};
use open_queue::OpenQueue;
pub(crate) use strays::identify_logs;
use table_publisher::TablePublisher;
use tokio::sync::watch;
use tracing::error;
use unopened::UnopenedReplicas;

use super::{
    disk::shared_dir::SharedDir,
    read::{ready_set::ReadySet, view::PublishedView},
    shard::{stop::PartitionExit, Shards},
    CleanerInbox, Partition, PartitionTable,
};
use crate::{
    config::Storage,
    controller::Controller,
    data_dirs::{DirStalls, FreeSpace},
    effective_config::EffectiveConfig,
    metrics::Metrics,
    replication::Links,
    status::{Board, EarlyExpiry},
};

/// The arguments with which the manager starts.
pub(crate) struct ManagerSetup {
    pub node: NodeId,
    /// The open data directories. Elsewhere a directory is named by its index here.
    pub dirs: Vec<LogDir>,
    /// Whether a data directory could not be opened. It may be available again at the next startup.
    pub has_unopened_dirs: bool,
    pub controller: Controller,
    pub board: Arc<Board>,
    pub effective_config: Arc<EffectiveConfig>,
    pub metrics: Arc<Metrics>,
    /// One for each of `dirs`.
    pub stalls: Vec<DirStalls>,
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

/// A partition whose log is open and whose task runs.
struct OpenPartition {
    partition: Arc<Partition>,
    published: Arc<PublishedView>,
    log: LogId,
    dir: usize,
    /// The state in the image that was last sent to the task.
    assignment: Arc<metadata::Partition>,
    tier: Option<Box<Tier>>,
    /// The settings that were last sent to the task.
    config: Arc<TopicConfig>,
    /// Whether the task was told to stop because its topic was deleted or its replica was removed. The task gets no further
    /// partition state, because if the replica is added again, a leader must not rely on this log.
    is_deleted: bool,
}

pub(crate) struct PartitionManager {
    setup: ManagerSetup,
    /// The image with which the partitions were last reconciled.
    image: Arc<Image>,
    table: TablePublisher,
    /// The effective settings of topics, cached until one of their configuration layers changes.
    configs: BTreeMap<TopicId, Arc<TopicConfig>>,
    /// The logs on disk, each with its data directory.
    logs_on_disk: BTreeMap<LogId, usize>,
    /// The logs that were not found at startup, until they are created.
    missing_logs: BTreeSet<LogId>,
    names: NameReservations,

    /// Partitions whose logs have to be opened. The newest is opened first: a client may wait for a new topic while thousands
    /// of other logs are being opened.
    to_open: OpenQueue,
    /// Logs that are being opened. A shutdown drops them, except for those of deleted topics.
    opening: FuturesUnordered<LogOpening>,
    open: BTreeMap<PartitionId, OpenPartition>,
    shards: Shards,
    shared_dirs: Vec<Arc<SharedDir>>,
    /// Open partitions that are neither leader nor follower yet, by their slots in `started`.
    starting: BTreeMap<u32, PartitionId>,
    next_slot: u32,
    started: Arc<ReadySet>,

    offline: OfflinePartitions,
    deletions: Deletions,
    disk_space: DiskSpace,
    unopened: UnopenedReplicas,

    /// Futures without a result, such as removals of files. A shutdown drops them.
    background: FuturesUnordered<BoxFuture<'static, ()>>,
    /// Notifies all partitions that retention is due; see [`super::actor::ActorSetup::retention`].
    retention: watch::Sender<Duration>,
}

impl PartitionManager {
    /// Returns the manager, and the table that it will publish.
    pub fn new(
        setup: ManagerSetup,
        logs_on_disk: BTreeMap<LogId, usize>,
    ) -> (Self, watch::Receiver<Arc<PartitionTable>>) {
        let (table, receiver) = TablePublisher::new();
        let producer_ttl = setup.effective_config.producer_id_expiration(&setup.controller.image());
        let retention = watch::Sender::new(producer_ttl);
        let manager = PartitionManager {
            names: NameReservations::new(setup.dirs.len()),
            to_open: OpenQueue::new(setup.dirs.len(), setup.recovery_threads),
            deletions: Deletions::new(&setup.dirs),
            disk_space: DiskSpace::new(&setup),
            unopened: UnopenedReplicas::new(setup.storage.stall_timeout),
            shards: Shards::spawn(setup.workers, &retention),
            shared_dirs: setup.dirs.iter().cloned().map(SharedDir::new).collect(),
            setup,
            image: Arc::default(),
            table,
            configs: BTreeMap::new(),
            logs_on_disk,
            missing_logs: BTreeSet::new(),
            opening: FuturesUnordered::new(),
            open: BTreeMap::new(),
            starting: BTreeMap::new(),
            next_slot: 0,
            started: Arc::default(),
            offline: OfflinePartitions::default(),
            background: FuturesUnordered::new(),
            retention,
        };
        (manager, receiver)
    }

    /// Quarantines strays, `unidentified` logs and `duplicates`. Continues the removals that the previous process did not finish.
    pub async fn clean_up(
        &mut self,
        image: &Arc<Image>,
        unidentified: Vec<(LogId, usize)>,
        duplicates: Vec<(LogId, usize)>,
    ) {
        // A shutdown may interrupt the renames, so the manager's state is complete before the first.
        let node = self.setup.node;
        let is_recovered = self.setup.controller.members().recovery() > 0;
        let unassigned =
            if is_recovered { strays::unassigned(image, node, &self.logs_on_disk) } else { vec![] };
        for (log, _) in &unassigned {
            self.logs_on_disk.remove(log);
        }
        // A topic that is deleted after this image is not a stray, because the next delta contains its deletion.
        self.reconcile_image(image.clone());
        let mut unknown = strays::strays(image, &self.logs_on_disk);
        unknown.extend(unidentified);
        for (log, _) in &unknown {
            self.logs_on_disk.remove(log);
        }
        self.missing_logs.extend(strays::missing_logs(image, node, &self.logs_on_disk));

        for (log, dir) in duplicates {
            strays::quarantine_duplicate(&self.setup.dirs[dir], &log).await;
        }
        for (log, dir) in unassigned {
            strays::quarantine_unassigned(&self.setup.dirs[dir], &log).await;
        }
        for (log, dir) in unknown {
            strays::quarantine(&self.setup.dirs[dir], &log).await;
        }
        self.background.extend(self.deletions.leftovers());
    }

    /// The free space of each data directory.
    pub fn free_space(&self) -> Vec<FreeSpace> {
        (0..self.setup.dirs.len()).map(|dir| self.disk_space.for_dir(dir)).collect()
    }

    /// Runs until shutdown, then closes all partitions.
    pub async fn run(mut self) -> CloseReport {
        let mut images = self.setup.controller.images();
        let mut retention = clock::now() + self.setup.storage.retention_check_interval;
        self.disk_space.measure(&self.setup);
        let mut shutdown = self.setup.shutdown.clone();
        let shown = norn_env::pending::PendingWork::of("the partition manager");
        let failures_of = |dir: &LogDir| {
            let next = |disk: Disk| async move {
                disk.write_back_failed().await;
                Some(((), disk))
            };
            stream::unfold(dir.disk().clone(), next).boxed()
        };
        let mut failed_write_backs = stream::select_all(self.setup.dirs.iter().map(failures_of));
        let mut hanging = hanging_reads::watch_reads(&self.setup);
        let board = self.setup.board.clone();
        let mut next_early_round = None;
        let duty = Duty::new("retention rounds");
        loop {
            duty.due_at(Some(retention));
            let image = images.borrow_and_update().clone();
            self.reconcile_image(image);
            self.open_next();
            self.table.publish();
            if cfg!(debug_assertions) {
                self.check_invariants();
            }
            shown.show(|| self.pending_work());
            let reopen_at = self.offline.reopen_at();
            let unopened_at = self.unopened.check_at();
            select! {
                _ = shutdown.signaled() => break,
                Some(opened) = self.opening.next(), if !self.opening.is_empty() => {
                    self.log_opened(opened);
                    // Handle all logs that have opened by now, so that only one table is published for them.
                    while let Some(Some(opened)) = self.opening.next().now_or_never() {
                        self.log_opened(opened);
                    }
                }
                Some(()) = self.background.next(), if !self.background.is_empty() => {}
                Some(renamed) = self.deletions.next_renamed(), if self.deletions.renaming_count() > 0 => self.log_renamed(renamed),
                Some((id, exit)) = self.shards.next_exit() => self.task_ended(id, exit),
                _ = self.started.changed(), if !self.starting.is_empty() => self.publish_started(),
                () = self.disk_space.changed() => self.announce_headroom(),
                _ = clock::idle_until(unopened_at.unwrap_or(retention)), if unopened_at.is_some() => self.report_unopened(),
                // Each partition checks its files first.
                Some(()) = failed_write_backs.next() => self.trigger_retention(),
                () = board.early_expiry.wanted(next_early_round) => {
                    next_early_round = Some(EarlyExpiry::next_round(self.open.len()));
                    self.trigger_retention();
                }
                Some(reads) = hanging.next() => self.report_hanging_reads(&reads),
                _ = clock::idle_until(retention) => {
                    retention = clock::now() + self.setup.storage.retention_check_interval;
                    self.trigger_retention();
                }
                _ = clock::sleep_until(reopen_at.unwrap_or(retention)), if reopen_at.is_some() => self.offline.reopen_temporary(&mut self.to_open),
                changed = task::idle(|| "a new metadata image".into(), images.changed()) => {
                    if changed.is_err() {
                        break;
                    }
                }
            }
        }
        self.close().await
    }

    fn pending_work(&self) -> [(&'static str, usize); 7] {
        [
            ("logs to open", self.to_open.waiting()),
            ("logs that wait for their names", self.names.waiting()),
            ("logs that are being opened", self.opening.len()),
            ("logs that are being opened again", self.offline.reopening_count()),
            ("starting partitions", self.starting.len()),
            ("logs that are being renamed", self.deletions.renaming_count()),
            ("removals and reports", self.background.len()),
        ]
    }

    /// Handles a task that ended before the shutdown.
    fn task_ended(&mut self, id: PartitionId, exit: PartitionExit) {
        let Some(open) = self.open.remove(&id) else { return };
        self.table.edit().remove(&open.log);
        let cause = match exit {
            PartitionExit::Deleted => {
                self.begin_deletion(open.log, open.dir);
                // The replica may have been added again.
                return self.reconcile(id);
            }
            PartitionExit::DiskFull => OfflineCause::DiskFull,
            PartitionExit::Closed(_) => {
                error!(
                    code = "partition-task-ended",
                    log = %open.log, ?exit,
                    "the partition is offline: its task ended unexpectedly"
                );
                OfflineCause::Failed
            }
        };
        self.take_offline(open.log.clone(), Some(open.dir), cause);
        self.release_name(&open.log);
        self.reconcile(id);
    }

    fn announce_headroom(&mut self) {
        self.disk_space.report(&self.setup.controller);
        for open in self.open.values() {
            open.partition.control.headroom_changed();
        }
    }

    /// Makes all partitions enforce their retention now, and updates the metric of compacted topics.
    fn trigger_retention(&mut self) {
        let compacted = self.open.values().filter(|open| open.config.cleanup_policy.compact);
        let compacted_bytes = compacted.map(|open| open.partition.view().log.size()).sum();
        self.setup.metrics.compacted_bytes(compacted_bytes);
        self.setup.board.begin_retention_round();
        // A watch channel, because the queue of a busy partition may always be full.
        self.retention
            .send_replace(self.setup.effective_config.producer_id_expiration(&self.setup.controller.image()));
    }
}

/// The state of a partition in the image, if it has a replica on `node`.
fn assigned_to(image: &Image, id: PartitionId, node: NodeId) -> Option<&Arc<metadata::Partition>> {
    assigned(image, id).filter(|partition| partition.replicas.contains(&node))
}

/// The state of a partition in the image.
fn assigned(image: &Image, id: PartitionId) -> Option<&Arc<metadata::Partition>> {
    let (topic, index) = id;
    image.topic(topic)?.partition(index)
}

/// The tier of a partition in the image, if its topic is tiered.
fn tier_of(image: &Image, id: PartitionId) -> Option<Tier> {
    let (topic, index) = id;
    image.topic(topic).filter(|topic| topic.is_tiered())?.tier(index)
}
