//! Reconciles open partitions with the metadata image. Only the partitions that differ between two images are processed.

use std::{collections::BTreeSet, sync::Arc};

use futures::FutureExt;
use norn_core::metadata::{FeatureLevel, Image, ImageDelta, RetentionDefaults, Topic, TopicConfig};
use norn_core::replica::LogStatus;
use norn_env::{clock, task};
use norn_log::LogId;
use norn_protocol::types::{LeaderEpoch, PartitionId, PartitionIndex};
use tracing::info;

use super::{
    assigned, assigned_to,
    deletion::RenamedLog,
    offline::{OfflineCause, OfflinePartition},
    tier_of, PartitionManager,
};
use crate::{metrics::PartitionCount, partition::mailbox::control::StopReason};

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
                let id = (topic.id, index);
                let log = log_id(topic, index);
                self.table.edit().remove(&log);
                let was_opened = !self.to_open.contains(id);
                self.reconcile(id);
                // A log is normally deleted when its task ends. A log that was never opened has no task.
                if !was_opened {
                    if let Some(dir) = self.logs_on_disk.get(&log).copied() {
                        self.begin_deletion(log, dir);
                    }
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
                    self.reconcile((changed.topic.id, index));
                }
            } else {
                for index in indexes {
                    self.reconcile((changed.topic.id, index));
                }
            }
        }
        if broker_configs_changed {
            let open: BTreeSet<PartitionId> = self.open.keys().copied().collect();
            for id in open {
                self.reconcile(id);
            }
        }
    }

    /// Reconciles one partition with the latest image.
    pub(super) fn reconcile(&mut self, id: PartitionId) {
        let image = self.image.clone();
        match image.topic(id.0) {
            None => self.stop_deleted(id),
            Some(topic) => self.reconcile_existing(id, topic),
        }
    }

    /// Deletes the replica of a partition that has moved to other brokers, if it is still here. The first image has all partitions
    /// in its delta, and is current, so this also deletes those that left while the broker was stopped.
    fn stop_departed(&mut self, id: PartitionId, topic: &Topic) {
        let log = log_id(topic, id.1);
        let is_on_disk = self.logs_on_disk.contains_key(&log);
        let is_known =
            self.offline.get(id).is_some() || self.to_open.contains(id) || self.names.is_reserved(&log);
        if !is_on_disk && !is_known {
            return;
        }
        if is_on_disk && self.open.get(&id).is_none_or(|open| !open.is_deleted) {
            norn_env::sometimes!("replica that has left is deleted");
            info!(%log, "the partition has moved to other brokers: deleting its replica here");
        }

        let has_failed =
            self.open.get(&id).is_some_and(|open| !open.is_deleted && open.partition.view().is_offline());
        if has_failed || self.offline.is_offline_or_reopening(id) {
            // Otherwise the controller would not elect a future replica of the partition on this node either.
            self.report_online(id);
        }
        self.missing_logs.remove(&log);
        self.table.edit().remove(&log);
        self.stop_deleted(id);

        // A log that is open or being opened has its name reserved, and is deleted once it is released.
        if self.names.is_reserved(&log) {
            return;
        }
        if let Some(dir) = self.logs_on_disk.get(&log).copied() {
            self.begin_deletion(log, dir);
        }
    }

    /// Stops a partition whose replica here is gone. Its log is deleted after its task has ended.
    fn stop_deleted(&mut self, id: PartitionId) {
        self.unopened.end_stall(id);
        let to_reopen = self.to_open.remove(id).then(|| self.offline.end_reopening(id)).flatten();
        if let Some(offline) = self.offline.remove(id).or(to_reopen) {
            self.table.edit().remove(&offline.log);
            // A replica whose data directory is missing may have an outdated log in another one.
            if let Some(dir) = offline.dir.or(self.logs_on_disk.get(&offline.log).copied()) {
                self.begin_deletion(offline.log, dir);
            }
        }
        let Some(open) = self.open.get_mut(&id).filter(|open| !open.is_deleted) else { return };
        open.is_deleted = true;
        open.partition.control.stop(StopReason::Deleted);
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
                _ => offline.dir.is_none() && !self.dirs_for_new_log(&offline.log).is_empty(),
            };
            if !may_reopen {
                return self.resign_offline(id);
            }
            self.offline.begin_reopening(id);
        }

        let is_open = self.open.get(&id).is_some_and(|open| !open.is_deleted);
        if !is_open && assignment.isr.contains(&node) {
            self.unopened.insert(id, clock::now());
        }

        let config = self.config_of(topic);
        let Some(open) = self.open.get_mut(&id) else {
            // If the log is being opened already, its name is reserved, which prevents a second opening.
            self.to_open.insert(id);
            return;
        };
        if open.is_deleted {
            return;
        }

        // Settings are sent before the assignment: a smaller ISR may be too small for a new `min.insync.replicas`.
        if open.config != config {
            open.partition.control.configure(config.clone());
            open.config = config;
        }

        let tier = tier_of(&self.image, id);
        if open.assignment != assignment || open.tier.as_deref() != tier.as_ref() {
            open.partition.control.assign(assignment.clone(), tier);
            open.tier = tier.map(Box::new);
            let is_elsewhere = open.assignment.directory_on(node) != assignment.directory_on(node);
            open.assignment = assignment;
            // The replica was removed and added again between two images, and keeps its log.
            if is_elsewhere {
                let log = open.log.clone();
                let dir = open.dir;
                self.report_directory(&log, dir);
            }
        }
    }

    /// Registers a partition as offline, and resigns its leadership.
    pub(super) fn take_offline(&mut self, log: LogId, dir: Option<usize>, cause: OfflineCause) {
        let id = log.partition_id();
        self.unopened.end_stall(id);
        // If the topic was deleted, its name may belong to a new one.
        if self.image.topic(log.topic_id).is_some() {
            self.table.edit().insert_offline(&log);
        }
        self.offline.insert(log, dir, cause, PartitionCount::new(self.setup.metrics.clone()));
        self.resign_offline(id);
    }

    /// Resigns if an offline replica is the leader, so that the controller informs clients and elects another one. The
    /// controller may also elect it later: it knows which brokers are alive, but not which logs are open.
    fn resign_offline(&mut self, id: PartitionId) {
        let Some(epoch) = self.led_in(id) else { return };
        if !self.offline.resign(id, epoch) {
            return;
        }

        let controller = self.setup.controller.clone();
        let (topic, index) = id;
        let has_no_successor = self.may_have_only_copy(id);
        let resigning = async move {
            if has_no_successor {
                controller.resign_at_once(topic, index.0, epoch, LogStatus::Offline, Some(vec![])).await;
            } else {
                controller.resign_leadership(topic, index.0, epoch, LogStatus::Offline).await;
            }
        };
        self.background.push(resigning.boxed());
    }

    /// Whether a log that cannot be read may have `acks=1` records that the eligible leader replicas lack. Below feature level 9,
    /// a resignation cannot exclude those replicas.
    fn may_have_only_copy(&self, id: PartitionId) -> bool {
        let (topic, _) = id;
        let is_unreadable = self.offline.get(id).is_some_and(|offline| offline.cause == OfflineCause::Failed);
        let is_last = assigned(&self.image, id).is_some_and(|partition| partition.isr.len() == 1);
        let has_producers = self.image.topic(topic).is_some_and(|topic| !topic.is_internal());
        is_unreadable && is_last && has_producers && self.image.has_level(FeatureLevel::SAFE_DEFAULTS)
    }

    /// The epoch in which the image makes this node the partition's leader.
    fn led_in(&self, id: PartitionId) -> Option<LeaderEpoch> {
        let led = assigned(&self.image, id).filter(|assigned| assigned.leader == Some(self.setup.node));
        led.map(|assigned| assigned.leader_epoch)
    }

    /// Reports that the log of an offline partition is open again.
    ///
    /// The report must not overtake a resignation, which would then leave the partition without a leader. So a pending
    /// resignation is repeated first. That ends its epoch, and the controller rejects the copy that arrives later.
    pub(super) fn report_reopened(&mut self, former: &OfflinePartition) {
        let id = former.log.partition_id();
        let Some(epoch) = former.pending_resignation(self.led_in(id)) else {
            return self.report_online(id);
        };

        norn_env::sometimes!("rare: log is reopened before its resignation is decided");
        let controller = self.setup.controller.clone();
        let (topic, index) = id;
        let reporting = async move {
            controller.resign_leadership(topic, index.0, epoch, LogStatus::Offline).await;
            controller.replica_online(topic, index.0).await;
        };
        self.background.push(reporting.boxed());
    }

    /// Requests that the controller elects a leader for a partition that was offline.
    fn report_online(&mut self, id: PartitionId) {
        let (topic, partition) = id;
        let controller = self.setup.controller.clone();
        self.background.push(async move { controller.replica_online(topic, partition.0).await }.boxed());
    }

    /// Starts the deletion of a closed log.
    pub(super) fn begin_deletion(&mut self, log: LogId, dir: usize) {
        self.names.reserve(&log, dir);
        let was_created = self.logs_on_disk.remove(&log).is_some();
        self.deletions.begin(log, dir, was_created);
    }

    /// Removes the files of a renamed log in the background.
    pub(super) fn log_renamed(&mut self, outcome: RenamedLog) {
        let (log, dir, renamed) = outcome;
        self.release_name(&log);
        if let Some(name) = renamed {
            self.background.push(self.deletions.removal(dir, name));
        }
    }

    /// The effective settings of a topic on this broker.
    pub(super) fn config_of(&mut self, topic: &Topic) -> Arc<TopicConfig> {
        let resolve = || Arc::new(self.setup.effective_config.topic_config(&self.image, topic));
        self.configs.entry(topic.id).or_insert_with(resolve).clone()
    }

    /// Releases the name of a log, and reconciles the partition that waits for it.
    pub(super) fn release_name(&mut self, log: &LogId) {
        if let Some(id) = self.names.release(log) {
            self.reconcile(id);
        }
    }
}

pub(super) fn log_id(topic: &Topic, index: PartitionIndex) -> LogId {
    LogId { topic: topic.name.clone(), partition: index.0, topic_id: topic.id }
}
