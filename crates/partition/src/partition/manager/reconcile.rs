//! The manager's decisions: what becomes of a partition when the image changes, when its log has opened, and when its task has
//! ended. Only the partitions that differ between two images are processed.

use std::sync::Arc;

use norn_core::{
    health::LogCondition,
    metadata::{FeatureLevel, Image, ImageDelta, RetentionDefaults, Topic, TopicConfig},
    replica::LogStatus,
};
use norn_env::{clock, task};
use norn_log::{LogError, LogId};
use norn_node::metrics::PartitionCount;
use norn_protocol::types::{LeaderEpoch, PartitionId, PartitionIndex};
use tracing::{error, info};

use super::{
    PartitionManager, assigned_to,
    deletion::RenamedLog,
    log_opening::OpenOutcome,
    offline::OfflineCause,
    open::ReplicaToStart,
    placement::{directory_in_image, dirs_for_new_log, dirs_to_open},
    tier_of,
};
use crate::{data_dirs::ReportedIssue, partition::shard::stop::PartitionExit};

impl PartitionManager {
    /// Reconciles all partitions that changed between the last image and this one.
    pub(super) fn reconcile_image(&mut self, image: Arc<Image>) {
        if !Arc::ptr_eq(&image, &self.image) {
            // The image may have thousands of new partitions.
            task::compute(true, || self.reconcile_changes(image));
        }
    }

    fn reconcile_changes(&mut self, image: Arc<Image>) {
        let delta = ImageDelta::between(&self.image, &image);
        let retention_changed = RetentionDefaults::agreed(&self.image) != RetentionDefaults::agreed(&image);
        self.image = image;
        // Deleted topics come first: a new topic may have the name of one.
        for topic in &delta.deleted {
            self.configs.remove(&topic.id);
            for (index, _) in topic.partitions() {
                let id = PartitionId::new(topic.id, index);
                let log = log_id(topic, index);
                self.table.edit().remove(&log);
                self.setup.shared_status.requested_dirs.remove(id);
                let was_opened = !self.opener.queue.contains(id);
                self.reconcile(id);
                // A log is normally deleted when its task ends. A log that was never opened has no task.
                if !was_opened {
                    self.logs.delete_if_stored(log);
                }
            }
        }

        let broker_configs_changed = retention_changed || delta.concerns_configs_of(self.setup.node);
        if broker_configs_changed {
            self.configs.clear();
        }
        for changed in &delta.changed {
            if changed.configs {
                self.configs.remove(&changed.topic.id);
            }
            let indexes = changed.partitions.iter().copied();
            let all = changed.topic.partitions().map(|(index, _)| index);
            if changed.configs {
                for index in all {
                    self.reconcile(PartitionId::new(changed.topic.id, index));
                }
            } else {
                for index in indexes {
                    self.reconcile(PartitionId::new(changed.topic.id, index));
                }
            }
        }
        if broker_configs_changed {
            let open: Vec<PartitionId> = self.open.all().map(|open| open.log.partition_id()).collect();
            for id in open {
                self.reconcile(id);
            }
        }
    }

    /// Reconciles one partition with the latest image.
    fn reconcile(&mut self, id: PartitionId) {
        let image = self.image.clone();
        match image.topic(id.topic) {
            None => self.stop_deleted(id),
            Some(topic) => self.reconcile_existing(id, topic),
        }
    }

    /// Deletes the replica of a partition that has moved to other brokers, if it is still here. The first image has all partitions
    /// in its delta, and is current, so this also deletes those that left while the broker was stopped.
    fn stop_departed(&mut self, id: PartitionId, topic: &Topic) {
        let log = log_id(topic, id.index);
        let is_on_disk = self.logs.dir_of(&log).is_some();
        let is_known = self.offline.get(id).is_some()
            || self.opener.queue.contains(id)
            || self.logs.names.is_reserved(&log);
        if !is_on_disk && !is_known {
            return;
        }
        if let Some(dir) = self.logs.dir_of(&log)
            && self.open.get(id).is_none_or(|open| !open.is_deleted)
        {
            self.setup.shared_status.requested_dirs.insert(id, dir);
            norn_env::sometimes!("replica that has left is deleted");
            info!(%log, "the partition has moved to other brokers: deleting its replica here");
        }

        let has_failed =
            self.open.get(id).is_some_and(|open| !open.is_deleted && open.partition.view().is_offline());
        if has_failed || self.offline.is_offline_or_reopening(id) {
            // Otherwise the controller would not elect a future replica of the partition on this node either.
            self.background.report_online(id, None);
        }
        self.logs.forget_missing(&log);
        self.table.edit().remove(&log);
        self.stop_deleted(id);

        // A log that is open or being opened has its name reserved, and is deleted once it is released.
        if !self.logs.names.is_reserved(&log) {
            self.logs.delete_if_stored(log);
        }
    }

    /// Stops a partition whose replica here is gone. Its log is deleted after its task has ended.
    fn stop_deleted(&mut self, id: PartitionId) {
        self.opener.unopened.end_stall(id);
        let to_reopen = self.opener.queue.remove(id).then(|| self.offline.end_reopening(id)).flatten();
        if let Some(offline) = self.offline.remove(id).or(to_reopen) {
            self.table.edit().remove(&offline.log);
            // A replica whose data directory is missing may have an outdated log in another one.
            if let Some(dir) = offline.dir.or(self.logs.dir_of(&offline.log)) {
                self.logs.begin_deletion(offline.log, dir);
            }
        }
        if let Some(open) = self.open.get_mut(id) {
            open.stop_deleted();
        }
    }

    /// Sends changes to the partition, or schedules its log to be opened.
    fn reconcile_existing(&mut self, id: PartitionId, topic: &Topic) {
        let node = self.setup.node;
        let Some(assignment) = assigned_to(&self.image, id, node).cloned() else {
            return self.stop_departed(id, topic);
        };
        if let Some(offline) = self.offline.get(id) {
            let may_reopen = match offline.cause {
                // Another replica was elected.
                OfflineCause::LostRecords => !assignment.is_electable(node),
                // A replica whose data directory is missing may begin with an empty log, as after an unclean election.
                _ => {
                    offline.dir.is_none()
                        && !dirs_for_new_log(&self.setup, &self.image, &self.logs, &offline.log).is_empty()
                }
            };
            if !may_reopen {
                return self.resign_offline(id);
            }
            self.offline.begin_reopening(id);
        }

        let is_open = self.open.get(id).is_some_and(|open| !open.is_deleted);
        if !is_open && assignment.isr.contains(&node) {
            self.opener.unopened.insert(id, clock::now());
        }

        let config = self.config_of(topic);
        let Some(open) = self.open.get_mut(id) else {
            // If the log is being opened already, its name is reserved, which prevents a second opening.
            self.opener.queue.insert(id);
            return;
        };
        if open.is_deleted {
            return;
        }

        // The replica was removed and added again between two images, and keeps its log.
        let is_elsewhere = open.assignment.directory_on(node) != assignment.directory_on(node);
        open.update(assignment, tier_of(&self.image, id), config);
        if is_elsewhere {
            let log = open.log.clone();
            let dir = open.dir;
            self.report_directory(&log, dir);
        }
    }

    /// Starts to open logs, as far as their data directories permit.
    pub(super) fn open_next(&mut self) {
        let image = self.image.clone();
        while let Some(id) = self.opener.queue.pop() {
            let Some(topic) = image.topic(id.topic) else { continue };
            let log = log_id(topic, id.index);
            if self.logs.names.is_reserved(&log) {
                self.logs.names.wait_for(&log);
                continue;
            }

            let config = self.config_of(topic);
            let dirs = dirs_to_open(&self.setup, &image, &self.logs, &log);
            if dirs.is_empty() {
                error!(
                    code = "log-directory-missing",
                    %log,
                    "the partition is offline: the data directory of its log is missing. Mount its disk and restart the broker"
                );
                self.take_offline(log, None, OfflineCause::Failed, None);
            } else {
                self.opener.begin(&self.setup, &image, &mut self.logs, log, dirs, config);
            }
        }
    }

    /// Starts the task of a partition whose log is open. If opening failed, the partition is offline.
    pub(super) fn log_opened(&mut self, outcome: OpenOutcome) {
        let OpenOutcome { log, dir, opened, .. } = outcome;
        let id = log.partition_id();
        let former = self.offline.end_reopening(id);
        let opened = match opened {
            Ok(opened) => opened,
            Err(error) => {
                let former_cause = former.map(|offline| offline.cause);
                return self.open_failed(log, dir, &error, former_cause);
            }
        };
        self.logs.opened(&log, dir);
        self.setup.shared_status.requested_dirs.remove(id);
        self.report_directory(&log, dir);

        let image = self.image.clone();
        let (Some(topic), Some(assignment)) =
            (image.topic(log.topic_id), assigned_to(&image, id, self.setup.node).cloned())
        else {
            // The topic was deleted in the meantime, or the replica has left.
            drop(opened);
            self.logs.begin_deletion(log, dir);
            return;
        };
        self.logs.names.reserve(&log, dir);
        let config = self.config_of(topic);
        let replica = ReplicaToStart { log, dir, opened, assignment, config };
        self.open.start(&self.setup, &image, replica, &mut self.starting);
        if let Some(former) = former {
            norn_env::sometimes!("partition back after its disk was full");
            let pending_resignation = former.pending_resignation(self.led_in(id));
            self.background.report_online(id, pending_resignation);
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
                 restart the broker, or elect another replica: norn topic elect --unclean"
            );
        } else if !is_still_taken {
            norn_env::sometimes!("log cannot be opened");
            error!(
                code = "log-open-failed",
                %log,
                "the log cannot be opened, its partition is offline: {error}"
            );
        }

        let condition = if error.is_full() { LogCondition::Full } else { LogCondition::Failed };
        let issue = self.setup.health[dir].report(&log, condition, error);
        self.take_offline(log.clone(), Some(dir), cause, Some(issue));
        self.release_name(&log);
        // The topic may have been deleted in the meantime.
        self.reconcile(log.partition_id());
    }

    /// Handles a task that ended before the shutdown.
    pub(super) fn task_ended(&mut self, id: PartitionId, exit: PartitionExit) {
        let Some(open) = self.open.remove(id) else { return };
        self.table.edit().remove(&open.log);
        let (cause, issue) = match exit {
            PartitionExit::Deleted => {
                self.logs.begin_deletion(open.log, open.dir);
                // The replica may have been added again.
                return self.reconcile(id);
            }
            PartitionExit::DiskFull(issue) => (OfflineCause::DiskFull, issue.map(|issue| *issue)),
            PartitionExit::Closed(_) => {
                error!(
                    code = "partition-task-ended",
                    log = %open.log, ?exit,
                    "the partition is offline: its task ended unexpectedly"
                );
                (OfflineCause::Failed, None)
            }
        };
        self.take_offline(open.log.clone(), Some(open.dir), cause, issue);
        self.release_name(&open.log);
        self.reconcile(id);
    }

    /// Registers a partition as offline, and resigns its leadership.
    fn take_offline(
        &mut self,
        log: LogId,
        dir: Option<usize>,
        cause: OfflineCause,
        issue: Option<ReportedIssue>,
    ) {
        let id = log.partition_id();
        self.opener.unopened.end_stall(id);
        // If the topic was deleted, its name may belong to a new one.
        if self.image.topic(log.topic_id).is_some() {
            self.table.edit().insert_offline(&log);
        }
        self.offline.insert(log, dir, cause, issue, PartitionCount::new(self.setup.metrics.clone()));
        self.resign_offline(id);
    }

    /// Resigns if an offline replica is the leader, so that the controller informs clients and elects another one. The
    /// controller may also elect it later: it knows which brokers are alive, but not which logs are open.
    fn resign_offline(&mut self, id: PartitionId) {
        let Some(epoch) = self.led_in(id) else { return };
        if !self.offline.resign(id, epoch) {
            return;
        }

        if self.may_have_only_copy(id) {
            self.background.resign_without_successor(id, epoch);
        } else {
            self.background.resign(id, epoch, LogStatus::Offline);
        }
    }

    /// Whether a log that cannot be read may have `acks=1` records that the eligible leader replicas lack. Below feature level 9,
    /// a resignation cannot exclude those replicas.
    fn may_have_only_copy(&self, id: PartitionId) -> bool {
        let is_unreadable = self.offline.get(id).is_some_and(|offline| offline.cause == OfflineCause::Failed);
        let is_last = self.image.partition(id).is_some_and(|partition| partition.isr.len() == 1);
        let has_producers = self.image.topic(id.topic).is_some_and(|topic| !topic.is_internal());
        is_unreadable && is_last && has_producers && self.image.has_level(FeatureLevel::SAFE_DEFAULTS)
    }

    /// The epoch in which the image makes this node the partition's leader.
    fn led_in(&self, id: PartitionId) -> Option<LeaderEpoch> {
        let led = self.image.partition(id).filter(|assigned| assigned.leader == Some(self.setup.node));
        led.map(|assigned| assigned.leader_epoch)
    }

    /// Informs the controller if an open log is not in the directory that the image names.
    fn report_directory(&mut self, log: &LogId, dir: usize) {
        let directory = self.setup.dirs[dir].meta().directory_id;
        if directory_in_image(&self.setup, &self.image, log).is_some_and(|assigned| assigned != directory) {
            self.background.report_directory(log.partition_id(), directory);
        }
    }

    /// Removes the files of a renamed log in the background.
    pub(super) fn log_renamed(&mut self, outcome: RenamedLog) {
        let (log, dir, renamed) = outcome;
        self.release_name(&log);
        if let Some(name) = renamed {
            self.background.add(self.logs.deletions.removal(dir, name));
        }
    }

    /// The effective settings of a topic on this broker.
    fn config_of(&mut self, topic: &Topic) -> Arc<TopicConfig> {
        let resolve = || Arc::new(self.setup.effective_config.topic_config(&self.image, topic));
        self.configs.entry(topic.id).or_insert_with(resolve).clone()
    }

    /// Releases the name of a log, and reconciles the partition that waits for it.
    fn release_name(&mut self, log: &LogId) {
        if let Some(id) = self.logs.names.release(log) {
            self.reconcile(id);
        }
    }
}

pub(super) fn log_id(topic: &Topic, index: PartitionIndex) -> LogId {
    LogId { topic: topic.name.clone(), partition: index.0, topic_id: topic.id }
}
