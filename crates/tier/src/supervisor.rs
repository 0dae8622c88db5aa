//! Starts and ends the tasks of tiered storage as the metadata demands. It has no queue, and ends when its handle is dropped.

mod invariants;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join3;
use norn_core::metadata::{Image, ImageDelta, Topic};
use norn_env::task::{self, Handle};
use norn_node::rpc::{FlushTiersRequest, ProbeStoreRequest, ReadProducersRequest, StoreStatusRequest};
use norn_protocol::types::{LeaderEpoch, PartitionId, PartitionIndex, TopicId};
use tokio::sync::Notify;
use uuid::Uuid;

use super::{
    TierContext, copier,
    deleted::{purge_deleted, resume_deletions},
    expiry,
    led::LedPartition,
    owner, producers,
};

struct LeaderTask {
    epoch: LeaderEpoch,
    changed: Arc<Notify>,
    _handle: Handle<()>,
}

struct Supervisor {
    context: Arc<TierContext>,
    image: Arc<Image>,
    /// The topics that use the store, wherever they are led.
    topics: BTreeSet<TopicId>,
    leaders: BTreeMap<PartitionId, LeaderTask>,
    /// The task that checks the store, with the id of that store.
    owner: Option<(Uuid, Handle<()>)>,
    purger: Option<Handle<()>>,
    /// Whether the store has been read-only for this cluster at any time since the purger started.
    was_superseded: bool,
    resumer: Option<Handle<()>>,
}

/// Runs the supervisor. Until the cluster has a store, it only waits for new metadata images.
pub async fn supervise(context: Arc<TierContext>) {
    let _probes = context.controller.calls().serve::<ProbeStoreRequest>(context.clone());
    let _producers = context.controller.calls().serve::<ReadProducersRequest>(context.partitions.clone());
    let _owner_status = context.controller.calls().serve::<StoreStatusRequest>(context.clone());
    let _flushes = context.controller.calls().serve::<FlushTiersRequest>(context.clone());
    let mut images = context.controller.images();
    let mut supervisor = Supervisor {
        context,
        image: Arc::default(),
        topics: BTreeSet::new(),
        leaders: BTreeMap::new(),
        owner: None,
        purger: None,
        was_superseded: false,
        resumer: None,
    };
    loop {
        let image = images.borrow_and_update().clone();
        if let Some(store) = image.tier_store() {
            supervisor.follow(image, store.id);
            if cfg!(debug_assertions) {
                invariants::check_tasks(&supervisor);
            }
        }
        if task::idle(|| "a new metadata image".into(), images.changed()).await.is_err() {
            return;
        }
    }
}

impl Supervisor {
    fn follow(&mut self, image: Arc<Image>, store: Uuid) {
        let delta = ImageDelta::between(&self.image, &image);
        self.context.waiting.follow(&image, &delta);
        let is_new_owner = self.image.tier_owner() != image.tier_owner();
        if self.owner.is_some() && is_new_owner {
            self.context.owner_status.changed.notify_one();
        }
        self.image = image;
        for topic in &delta.deleted {
            if self.topics.remove(&topic.id) {
                for (index, _) in topic.partitions() {
                    drop(self.leaders.remove(&PartitionId::new(topic.id, index)));
                }
            }
        }
        for changed in &delta.changed {
            let topic = &changed.topic;
            if topic.uses_store() {
                self.topics.insert(topic.id);
            } else if !self.topics.remove(&topic.id) {
                continue;
            }
            if changed.configs {
                for (index, _) in topic.partitions() {
                    self.reconcile(topic, index);
                }
            } else {
                for index in &changed.partitions {
                    self.reconcile(topic, *index);
                }
            }
        }

        let is_used = !self.topics.is_empty()
            || self.image.deleted_tiers().next().is_some()
            || self.image.tier_store().is_some_and(|store| store.is_superseded);
        self.context.owner_status.set_used(is_used);
        if self.owner.as_ref().is_none_or(|(id, _)| *id != store) {
            self.context.verified.send_replace(None);
            self.owner = Some((store, task::spawn("tier checks", owner::run(self.context.clone(), store))));
        }
        self.was_superseded |= self.image.tier_store().is_some_and(|store| store.is_superseded);
        if !is_used {
            self.purger = None;
            if std::mem::take(&mut self.was_superseded) {
                self.resumer = Some(task::spawn("tier survey", resume_deletions(self.context.clone())));
            }
        } else if self.purger.is_none() {
            drop(self.resumer.take());
            self.purger = Some(task::spawn("tier purges", purge_deleted(self.context.clone())));
        }
    }

    fn reconcile(&mut self, topic: &Topic, index: PartitionIndex) {
        let id = PartitionId::new(topic.id, index);
        let has_work = topic.is_tiered() || topic.tier(index).is_some_and(|tier| tier.is_trimmed);
        let led = topic
            .partition(index)
            .filter(|partition| has_work && partition.leader == Some(self.context.controller.node()));
        let Some(epoch) = led.map(|partition| partition.leader_epoch) else {
            self.leaders.remove(&id);
            return;
        };
        if let Some(running) = self.leaders.get(&id).filter(|task| task.epoch == epoch) {
            return running.changed.notify_one();
        }

        let led = LedPartition::new(self.context.clone(), topic, index, epoch);
        let changed = Arc::new(Notify::new());
        let notified = changed.clone();
        let handle = task::spawn(format!("tier of {}", led.name), async move {
            join3(copier::run(&led), expiry::run(&led, &notified), producers::run(&led)).await;
        });
        self.leaders.insert(id, LeaderTask { epoch, changed, _handle: handle });
    }
}
