//! The state that the tiered storage tasks of one broker share.

use std::{collections::BTreeMap, sync::Arc};

use norn_config::{Config, TierSettings};
use norn_core::{
    controller::{Request, TierRequest},
    metadata::{Image, TierConfig, Topic},
    throttle::Bucket,
    tier::Retention,
};
use norn_env::backoff::Backoff;
use norn_env::{
    budget::Budget,
    clock::{self, Duration},
    sync::Mutex,
    task,
};
use norn_log::Decoding;
use norn_node::{
    controller::Controller, effective_config::EffectiveConfig, metrics::Metrics, status::SharedStatus,
};
use norn_partition::{objects::Objects, partition::PartitionService};
use norn_protocol::types::TopicId;
use tokio::sync::{Notify, watch};
use tracing::info;
use uuid::Uuid;

use super::{error::TierError, owner::OwnerStatus, store::Store, waiting::WaitingDeletions};

/// The interval at which a leader checks its partition, unless the manifest interval is shorter.
const TICK: Duration = Duration::from_secs(1);
/// The minimum pause between a task's rounds, whatever the settings are.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The maximum number of partitions that use the store at a time. Each may hold a manifest and a listing in memory.
const PARTITIONS_AT_ONCE: u64 = 32;
/// The maximum number of partitions that merge or repair objects at a time. More would leave no buffer memory for uploads.
const REPLACERS_AT_ONCE: u64 = 2;

/// The state that the tasks of tiered storage share on one broker.
pub struct TierContext {
    pub(super) settings: TierSettings,
    pub(super) store: Store,
    pub(super) cluster: Arc<str>,
    pub(super) controller: Controller,
    pub(super) partitions: Arc<PartitionService>,
    pub(super) effective_config: Arc<EffectiveConfig>,
    pub(super) shared_status: Arc<SharedStatus>,
    pub(super) metrics: Arc<Metrics>,
    /// The id of the store whose marker and leases agreed with the metadata at the last check.
    pub(super) verified: watch::Sender<Option<Uuid>>,
    pub(super) owner_status: OwnerStatus,
    pub(super) waiting: WaitingDeletions,
    /// Wakes the copiers when a topic is about to be deleted.
    pub(super) flush_began: Notify,
    /// The memory budget for the records of objects that are being uploaded.
    pub(super) buffer: Budget,
    /// The permits to use the store. A task that holds one must never wait for `buffer`.
    pub(super) permits: Budget,
    pub(super) replacers: Budget,
    pub(super) decoding: Decoding,
    min_free_bytes: u64,
    // Neither mutex is held across an await.
    rate: Mutex<Bucket>,
    resolved: Mutex<Resolved>,
}

/// The cached topic settings for one metadata image. Resolving them costs more than the rest of a check of an idle partition.
#[derive(Default)]
struct Resolved {
    applied: u64,
    topics: BTreeMap<TopicId, (TierConfig, Retention)>,
}

impl TierContext {
    pub fn new(
        config: &Config,
        partitions: Arc<PartitionService>,
        effective_config: Arc<EffectiveConfig>,
        shared_status: Arc<SharedStatus>,
        metrics: Arc<Metrics>,
        decoding: Decoding,
    ) -> TierContext {
        let settings = config.tier();
        let controller = partitions.controller.clone();
        let image = controller.image();
        let cluster = image.cluster_id().unwrap_or_default().into();
        if config.is_broker() && image.topics().any(|topic| topic.is_tiered()) {
            shared_status.tier.begin_wait();
        }
        TierContext {
            store: Store::new(&settings, &metrics),
            owner_status: OwnerStatus::new(&image),
            waiting: WaitingDeletions::default(),
            flush_began: Notify::new(),
            verified: watch::Sender::new(None),
            buffer: Budget::of_pending_work("tier copy buffer", settings.copy_buffer_bytes),
            permits: Budget::new("tier requests", PARTITIONS_AT_ONCE),
            replacers: Budget::new("tier replacements", REPLACERS_AT_ONCE),
            decoding,
            min_free_bytes: config.storage.min_free_bytes,
            resolved: Mutex::default(),
            rate: Mutex::new(Bucket::new(clock::now())),
            settings,
            cluster,
            controller,
            partitions,
            effective_config,
            shared_status,
            metrics,
        }
    }

    pub fn objects(&self) -> &Objects {
        &self.store.objects
    }

    /// Returns a topic's settings and its total retention. For a frozen topic, nothing is uploaded or deleted.
    pub(super) fn settings_of(&self, image: &Image, topic: &Topic) -> (TierConfig, Retention) {
        let mut resolved = self.resolved.lock();
        if std::mem::replace(&mut resolved.applied, image.applied()) != image.applied() {
            resolved.topics.clear();
        }
        *resolved.topics.entry(topic.id).or_insert_with(|| {
            let config = self.effective_config.topic_config(image, topic);
            let own = TierConfig::resolve(&self.effective_config.topic_layers(image, &topic.configs));
            let own = if config.is_frozen { TierConfig::default() } else { own.unwrap_or_default() };
            (own, Retention::total(&config))
        })
    }

    /// Returns the minimum time between two manifests of a partition. Objects that a manifest replaces are kept for the same
    /// time, for their readers.
    pub(super) fn manifest_interval(&self) -> Duration {
        self.settings.task_interval.min(self.settings.copy_interval).max(PAUSE_MIN)
    }

    pub(super) async fn tick(&self) {
        task::idle(|| "the next look at a tier".into(), clock::idle_for(TICK.min(self.manifest_interval())))
            .await;
    }

    pub(super) fn backoff(&self) -> Backoff {
        Backoff::new(4 * PAUSE_MIN, TICK.max(self.manifest_interval()))
    }

    /// Whether this broker has found the cluster's store at its URL.
    pub(super) fn is_verified(&self) -> bool {
        self.controller.image().tier_store().is_some_and(|store| *self.verified.borrow() == Some(store.id))
    }

    pub(super) fn log_take_over(&self) {
        norn_env::sometimes!("tier's store taken over after a recovery");
        let location = self.store.objects.location();
        info!(
            "no other copy of this cluster uses the remote storage {location} any more: uploads and \
             deletions resume"
        );
    }

    /// Returns whether this broker runs the tasks that only one broker should run. The controller's node is not used, because
    /// it may lack the store's settings.
    pub(super) fn is_first_broker(&self) -> bool {
        let image = self.controller.image();
        let able = image.brokers().filter(|broker| broker.is_active() && image.reaches_store(broker.node));
        let first = able.map(|broker| broker.node).min().or(image.lowest_active_broker());
        first == Some(self.controller.node())
    }

    /// Sends a request about the store to the controller. Afterwards, the metadata image shows whether it took effect.
    pub(super) async fn request(&self, request: TierRequest) -> Result<(), TierError> {
        self.controller.request(Request::Tier(request), self.store.deadline()).await?;
        Ok(())
    }

    /// Fails if the uploads in progress would leave too little free space on the volume of a directory store. Logs may share
    /// that volume, and retention needs space for another manifest before it can delete objects.
    pub(super) async fn require_space(&self) -> Result<(), TierError> {
        let Some(space) = self.store.objects.space(self.store.deadline()).await? else { return Ok(()) };
        let kept = if self.settings.is_default {
            // Uploads stop well before producers are rejected.
            self.min_free_bytes.saturating_mul(2)
        } else {
            // The setting is chosen for the data directories, which may be far larger.
            self.min_free_bytes.min(space.total / 10)
        };
        if space.usable >= kept.saturating_add(self.buffer.in_flight()) {
            Ok(())
        } else {
            Err(TierError::Full { location: self.store.objects.location().to_owned(), kept })
        }
    }

    /// Waits until `remote.log.manager.copy.max.bytes.per.second` allows further `bytes`.
    pub(super) async fn pace(&self, bytes: u64) {
        let bucket = || self.rate.lock();
        let rate = || self.effective_config.remote_copy_rate(&self.controller.image());
        // Idle time before this object allows only a short burst.
        bucket().has_paid(0, rate().unwrap_or(0), clock::now());
        let total = bucket().spend(bytes);
        while let Some(rate) = rate() {
            if bucket().has_paid(total, rate, clock::now()) {
                return;
            }
            task::wait(|| "the rate of copies to the tier".into(), clock::idle_for(PAUSE_MIN)).await;
        }
        bucket().forgive();
    }
}
