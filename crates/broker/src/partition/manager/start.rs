//! Starts a partition: opens its log, gives it to a shard, and adds it to the partition table once it is leader or follower.

use std::sync::Arc;

use norn_core::{
    metadata::{self, TopicConfig},
    record_rules::RecordRules,
};
use norn_env::clock;
use norn_log::{LogError, LogId};
use norn_protocol::types::PartitionId;
use tracing::error;

use super::{
    assigned, assigned_to,
    log_opening::{LogOpening, OpenOutcome, OpenedLog},
    lost_records::{Origin, ReplicaToOpen},
    offline::OfflineCause,
    reconcile::log_id,
    tier_of, OpenPartition, PartitionManager,
};
use crate::{
    data_dirs::is_outdated,
    partition::{
        actor::ActorSetup,
        context::PartitionContext,
        mailbox::{
            control::ControlMailbox,
            inbox::{Inbox, Messages},
        },
        read::view::{PublishedView, View},
        settings::ReplicaLimits,
        state::StateSetup,
        Partition,
    },
};

impl PartitionManager {
    /// Starts to open logs, as far as their data directories permit.
    pub(super) fn open_next(&mut self) {
        let image = self.image.clone();
        while let Some((topic_id, partition)) = self.to_open.pop() {
            let Some(topic) = image.topic(topic_id) else { continue };
            let log = log_id(topic, partition);
            if self.names.is_reserved(&log) {
                self.names.wait_for(&log)
            } else {
                let config = self.config_of(topic);
                self.begin_open(log, config);
            }
        }
    }

    fn begin_open(&mut self, log: LogId, config: Arc<TopicConfig>) {
        let existing = self.logs_on_disk.get(&log).copied();
        let mut dirs = match existing {
            Some(dir) if is_outdated(&self.image, self.setup.node, &log, &self.setup.dirs, dir) => vec![],
            Some(dir) => vec![dir],
            None => self.dirs_for_new_log(&log),
        };
        dirs.sort_by_key(|dir| {
            self.setup.stalls[*dir].is_any() || !self.disk_space.for_dir(*dir).admits_clients()
        });
        let Some(first_dir) = dirs.first().copied() else {
            error!(
                code = "log-directory-missing",
                %log,
                "the partition is offline: the data directory of its log is missing. Mount its disk and restart the broker"
            );
            return self.take_offline(log, None, OfflineCause::Failed);
        };
        let id = log.partition_id();
        if !self.to_open.begin(id, first_dir) {
            return;
        }
        self.names.reserve(&log, first_dir);
        self.unopened.opening_began(id, first_dir, clock::now());

        let dirs = dirs.into_iter().map(|dir| (dir, self.setup.dirs[dir].clone())).collect();
        let origin = match existing {
            Some(_) => Origin::Found,
            None if self.missing_logs.contains(&log) => Origin::Missing,
            None => Origin::New,
        };
        if matches!(origin, Origin::New) {
            self.unopened.creation_began(id, first_dir, clock::now());
        }
        let is_replicated = assigned(&self.image, id).is_some_and(|partition| partition.replicas.len() > 1);
        let replica = ReplicaToOpen::new(&self.setup, origin, is_replicated);
        self.opening.push(LogOpening::new(dirs, replica, log, Arc::unwrap_or_clone(config)));
    }

    /// Starts the task of a partition whose log is open. If opening failed, the partition is offline.
    pub(super) fn log_opened(&mut self, outcome: OpenOutcome) {
        let OpenOutcome { log, first_dir, dir, opened } = outcome;
        self.to_open.end(first_dir);
        let id = log.partition_id();
        self.unopened.remove(id);
        let former = self.offline.end_reopening(id);
        let opened = match opened {
            Ok(opened) => opened,
            Err(error) => {
                let former_cause = former.map(|offline| offline.cause);
                return self.open_failed(log, dir, &error, former_cause);
            }
        };
        self.logs_on_disk.insert(log.clone(), dir);
        self.report_directory(&log, dir);
        self.missing_logs.remove(&log);

        let image = self.image.clone();
        let (Some(topic), Some(assignment)) =
            (image.topic(log.topic_id), assigned_to(&image, id, self.setup.node).cloned())
        else {
            // The topic was deleted in the meantime, or the replica has left.
            drop(opened);
            self.begin_deletion(log, dir);
            return;
        };
        let config = self.config_of(topic);
        self.start_task(log, dir, opened, assignment, config);
        if let Some(former) = former {
            norn_env::sometimes!("partition back after its disk was full");
            self.report_reopened(&former);
        }
    }

    fn open_failed(&mut self, log: LogId, dir: usize, error: &LogError, former_cause: Option<OfflineCause>) {
        let cause = match error {
            LogError::RecordsLost { .. } => OfflineCause::LostRecords,
            _ if error.is_full() => OfflineCause::DiskFull,
            _ if error.is_name_taken() => OfflineCause::NameTaken,
            _ => OfflineCause::Failed,
        };
        let is_still_taken = cause == OfflineCause::NameTaken && former_cause == Some(cause);
        if cause == OfflineCause::LostRecords {
            error!(
                code = "log-incomplete",
                %log,
                "{error}. No other replica is known to have every committed record, so the partition is offline. Put the files back and \
                 restart the broker, or elect another replica: kafka-leader-election.sh --election-type unclean"
            );
        } else if !is_still_taken {
            norn_env::sometimes!("log cannot be opened");
            error!(
                code = "log-open-failed",
                %log,
                "the log cannot be opened, its partition is offline: {error}"
            );
        }
        self.take_offline(log.clone(), Some(dir), cause);
        self.release_name(&log);
        // The topic may have been deleted in the meantime.
        self.reconcile(log.partition_id());
    }

    fn start_task(
        &mut self,
        log: LogId,
        dir: usize,
        opened: OpenedLog,
        assignment: Arc<metadata::Partition>,
        config: Arc<TopicConfig>,
    ) {
        let id = log.partition_id();
        let view = View::before_start(&opened.log, RecordRules::of(&config));
        norn_env::observe!(view.positions(&log));
        let published = Arc::new(PublishedView::new(view));
        self.watch_start(id, &published);
        let inbox = Arc::new(Inbox::default());
        let queue = Messages::new(inbox.clone());
        let control = Arc::new(ControlMailbox::default());
        let partition = Arc::new(Partition::new(&log, dir, control.clone(), inbox, published.clone()));
        let context = PartitionContext {
            id: log.clone(),
            node: self.setup.node,
            config: config.clone(),
            controller: self.setup.controller.clone(),
            board: self.setup.board.clone(),
            metrics: self.setup.metrics.clone(),
            was_mirrored: self.image.topic(log.topic_id).is_some_and(|topic| topic.mirrored().is_some()),
            free_space: self.disk_space.for_dir(dir),
            limits: ReplicaLimits {
                stall: self.setup.storage.stall_timeout,
                lag: self.setup.lag_time_max,
                slow_factor: self.setup.storage.slow_factor,
                is_rack_aware: self.setup.effective_config.is_rack_aware(),
            },
            links: self.setup.links.in_dir(dir),
            cleaner: self.setup.cleaners[dir][usize::from(partition.is_internal())].clone(),
            suspected: self.setup.suspected.clone(),
        };
        let dir_stalls = self.setup.stalls[dir].clone();
        let state = StateSetup {
            context,
            producers: opened.producers,
            control,
            published: published.clone(),
            dir_stalls,
        };
        let tier = tier_of(&self.image, id);
        let setup = Box::new(ActorSetup {
            log: opened.log,
            dir: self.shared_dirs[dir].clone(),
            queue,
            retention: self.retention.subscribe(),
            assignment: assignment.clone(),
            tier,
            corrupt: opened.corrupt,
            hidden: opened.hidden,
            is_incomplete: opened.is_incomplete,
            state,
        });
        self.shards.start(setup);
        self.names.reserve(&log, dir);

        let open = OpenPartition {
            partition,
            published,
            log,
            dir,
            assignment,
            tier: tier.map(Box::new),
            config,
            is_deleted: false,
        };
        self.open.insert(id, open);
    }

    /// Wakes the manager when the partition has become leader or follower.
    fn watch_start(&mut self, id: PartitionId, published: &PublishedView) {
        let slot = self.next_slot;
        self.next_slot = slot.wrapping_add(1);
        published.watch(&self.started, slot);
        self.starting.insert(slot, id);
    }

    /// Adds the partitions that have become leader or follower to the table. Until then they would reject each request.
    pub(super) fn publish_started(&mut self) {
        for slot in self.started.take() {
            let Some(id) = self.starting.get(&slot).copied() else { continue };
            let Some(open) = self.open.get(&id) else {
                // The task has ended.
                self.starting.remove(&slot);
                continue;
            };
            if !open.published.has_started() {
                continue;
            }
            open.published.unwatch(&self.started, slot);
            self.starting.remove(&slot);
            if !open.is_deleted {
                let cleaner = &self.setup.cleaners[open.dir][usize::from(open.partition.is_internal())];
                self.table.add(open.partition.clone(), cleaner.clone());
            }
        }
    }
}
