//! The partitions whose logs are open, and the shards that run them.

use std::{
    collections::{BTreeMap, btree_map},
    sync::Arc,
};

use norn_core::{
    metadata::{self, Image, Tier, TopicConfig},
    record_rules::RecordRules,
};
use norn_env::clock::Duration;
use norn_log::LogId;
use norn_protocol::types::PartitionId;
use tokio::sync::watch;

use super::{ManagerSetup, log_opening::OpenedLog, starting::StartingPartitions, tier_of};
use crate::partition::{
    Partition,
    actor::ActorSetup,
    context::PartitionContext,
    disk::shared_dir::SharedDir,
    mailbox::{
        control::{ControlMailbox, StopReason},
        inbox::{Inbox, Messages},
    },
    read::view::{PublishedView, View},
    settings::ReplicaLimits,
    shard::{Shards, stop::PartitionExit},
    state::StateSetup,
};

/// A partition whose log is open and whose task runs.
pub(super) struct OpenPartition {
    pub partition: Arc<Partition>,
    pub published: Arc<PublishedView>,
    pub log: LogId,
    pub dir: usize,
    /// The state in the image that was last sent to the task.
    pub assignment: Arc<metadata::Partition>,
    pub tier: Option<Box<Tier>>,
    /// The settings that were last sent to the task.
    pub config: Arc<TopicConfig>,
    /// Whether the task was told to stop because its topic was deleted or its replica was removed. The task gets no further
    /// partition state, because if the replica is added again, a leader must not rely on this log.
    pub is_deleted: bool,
}

impl OpenPartition {
    /// Sends the task whatever differs from the state that it was sent last.
    pub fn update(
        &mut self,
        assignment: Arc<metadata::Partition>,
        tier: Option<Tier>,
        config: Arc<TopicConfig>,
    ) {
        // Settings are sent before the assignment: a smaller ISR may be too small for a new `min.insync.replicas`.
        if self.config != config {
            self.partition.control.configure(config.clone());
            self.config = config;
        }
        if self.assignment != assignment || self.tier.as_deref() != tier.as_ref() {
            self.partition.control.assign(assignment.clone(), tier);
            self.tier = tier.map(Box::new);
            self.assignment = assignment;
        }
    }

    /// Stops the task, unless it is stopping already. The log is deleted after the task has ended.
    pub fn stop_deleted(&mut self) {
        if !self.is_deleted {
            self.is_deleted = true;
            self.partition.control.stop(StopReason::Deleted);
        }
    }
}

/// A replica whose log has just been opened.
pub(super) struct ReplicaToStart {
    pub log: LogId,
    pub dir: usize,
    pub opened: OpenedLog,
    pub assignment: Arc<metadata::Partition>,
    pub config: Arc<TopicConfig>,
}

pub(super) struct OpenPartitions {
    partitions: BTreeMap<PartitionId, OpenPartition>,
    shards: Shards,
    shared_dirs: Vec<Arc<SharedDir>>,
    /// Notifies all partitions that retention is due; see [`ActorSetup::retention`].
    retention: watch::Sender<Duration>,
}

impl OpenPartitions {
    pub fn new(setup: &ManagerSetup) -> Self {
        let retention = watch::Sender::new(producer_ttl(setup));
        OpenPartitions {
            partitions: BTreeMap::new(),
            shards: Shards::spawn(setup.workers, &retention),
            shared_dirs: setup.dirs.iter().cloned().map(SharedDir::new).collect(),
            retention,
        }
    }

    pub fn get(&self, id: PartitionId) -> Option<&OpenPartition> {
        self.partitions.get(&id)
    }

    pub fn get_mut(&mut self, id: PartitionId) -> Option<&mut OpenPartition> {
        self.partitions.get_mut(&id)
    }

    pub fn all(&self) -> btree_map::Values<'_, PartitionId, OpenPartition> {
        self.partitions.values()
    }

    pub fn count(&self) -> usize {
        self.partitions.len()
    }

    /// Gives a partition to a shard. It is listed in `starting` until it has become leader or follower.
    pub fn start(
        &mut self,
        setup: &ManagerSetup,
        image: &Image,
        replica: ReplicaToStart,
        starting: &mut StartingPartitions,
    ) {
        let ReplicaToStart { log, dir, opened, assignment, config } = replica;
        let id = log.partition_id();
        let view = View::before_start(&opened.log, RecordRules::of(&config));
        norn_env::observe!(view.positions(&log));
        let published = Arc::new(PublishedView::new(view));
        starting.watch(id, &published);
        let inbox = Arc::new(Inbox::default());
        let queue = Messages::new(inbox.clone());
        let control = Arc::new(ControlMailbox::default());
        let partition = Arc::new(Partition::new(&log, dir, control.clone(), inbox, published.clone()));
        let context = PartitionContext {
            id: log.clone(),
            node: setup.node,
            config: config.clone(),
            controller: setup.controller.clone(),
            shared_status: setup.shared_status.clone(),
            metrics: setup.metrics.clone(),
            was_mirrored: image.topic(log.topic_id).is_some_and(|topic| topic.mirrored().is_some()),
            free_space: setup.health[dir].space().clone(),
            limits: ReplicaLimits {
                stall: setup.storage.stall_timeout,
                lag: setup.lag_time_max,
                slow_factor: setup.storage.slow_factor,
                is_rack_aware: setup.effective_config.is_rack_aware(),
            },
            links: setup.links.in_dir(dir),
            cleaner: setup.cleaners[dir][usize::from(partition.is_internal())].clone(),
            suspected: setup.suspected.clone(),
        };
        let state = StateSetup {
            context,
            producers: opened.producers,
            control,
            queue,
            published: published.clone(),
            dir_health: setup.health[dir].clone(),
        };
        let tier = tier_of(image, id);
        let actor = Box::new(ActorSetup {
            log: opened.log,
            dir: self.shared_dirs[dir].clone(),
            retention: self.retention.subscribe(),
            assignment: assignment.clone(),
            tier,
            corrupt: opened.corrupt,
            hidden: opened.hidden,
            is_incomplete: opened.is_incomplete,
            state,
        });
        self.shards.start(actor);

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
        self.partitions.insert(id, open);
    }

    /// The number of tasks that have not ended yet.
    pub fn running(&self) -> usize {
        self.shards.running()
    }

    /// Waits until a task has ended. The caller then [removes](Self::remove) its partition. Cancel-safe.
    pub async fn next_exit(&mut self) -> Option<(PartitionId, PartitionExit)> {
        self.shards.next_exit().await
    }

    pub fn remove(&mut self, id: PartitionId) -> Option<OpenPartition> {
        self.partitions.remove(&id)
    }

    /// Tells all tasks to stop for the shutdown, and removes their partitions. Returns their logs, each with its data directory.
    pub fn stop_all(&mut self, is_deleted: impl Fn(&LogId) -> bool) -> BTreeMap<PartitionId, (LogId, usize)> {
        let mut logs = BTreeMap::new();
        for (id, open) in std::mem::take(&mut self.partitions) {
            if !open.is_deleted {
                let reason = if is_deleted(&open.log) { StopReason::Deleted } else { StopReason::Shutdown };
                open.partition.control.stop(reason);
            }
            logs.insert(id, (open.log, open.dir));
        }
        logs
    }

    /// Tells all partitions to check the health of their data directories.
    pub fn announce_dir_change(&self) {
        for open in self.all() {
            open.partition.control.dir_changed();
        }
    }

    /// Makes all partitions enforce their retention now, and updates the metric of compacted topics.
    pub fn trigger_retention(&self, setup: &ManagerSetup) {
        let compacted = self.all().filter(|open| open.config.cleanup_policy.compact);
        let compacted_bytes = compacted.map(|open| open.partition.view().log.size()).sum();
        setup.metrics.compacted_bytes(compacted_bytes);
        setup.shared_status.begin_retention_round();
        // A watch channel, because the queue of a busy partition may always be full.
        self.retention.send_replace(producer_ttl(setup));
    }
}

fn producer_ttl(setup: &ManagerSetup) -> Duration {
    setup.effective_config.producer_id_expiration(&setup.controller.image())
}
