//! Tracks pending deletions in the store: their sizes, and what earlier metadata images recorded about their topics.

mod invariants;

use std::{collections::BTreeMap, sync::Arc};

use norn_core::{
    metadata::{Image, ImageDelta, Tier, Topic},
    tier::Prefix,
};
use norn_env::sync::Mutex;
use norn_node::metrics::GaugeShare;
use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::{TierContext, led::LedPartition};

/// One broker's knowledge of pending deletions. No lock is held across an await.
#[derive(Default)]
pub(super) struct WaitingDeletions {
    /// The pending bytes of each partition. The key includes the leader epoch, because the task of an old epoch may end after
    /// the task of the next one has started.
    partitions: Mutex<BTreeMap<(TopicId, i32, LeaderEpoch), u64>>,
    deleted: Mutex<Vec<(TopicId, String, u64)>>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    image: Arc<Image>,
    /// The deleted and the switched-off topics, as they were while they were tiered.
    retired: BTreeMap<TopicId, Arc<Topic>>,
    /// The topics as they were at their last purge.
    purged: BTreeMap<TopicId, Arc<Topic>>,
}

impl WaitingDeletions {
    /// The bytes that await their deletion in a partition that this broker leads; `None` until it has read the manifest.
    pub fn for_partition(&self, topic: TopicId, partition: i32) -> Option<u64> {
        let epochs = (topic, partition, LeaderEpoch::NONE)..=(topic, partition, LeaderEpoch(i32::MAX));
        self.partitions.lock().range(epochs).next_back().map(|(_, bytes)| *bytes)
    }

    /// The id, the name and the bytes of each deleted topic that this broker has yet to purge.
    pub fn for_deleted(&self) -> Vec<(TopicId, String, u64)> {
        self.deleted.lock().clone()
    }

    pub fn set_deleted(&self, topics: Vec<(TopicId, String, u64)>) {
        *self.deleted.lock() = topics;
    }

    /// Updates the history. It is called for each image that has a store, with the changes since the previous image.
    pub fn follow(&self, image: &Arc<Image>, delta: &ImageDelta) {
        let mut history = self.history.lock();
        let former = std::mem::replace(&mut history.image, image.clone());
        let reconfigured = delta.changed.iter().filter(|changed| changed.configs);
        let reconfigured = reconfigured.filter_map(|changed| former.topic(changed.topic.id));
        for topic in delta.deleted.iter().chain(reconfigured).filter(|topic| topic.is_tiered()) {
            history.retired.insert(topic.id, topic.clone());
        }
        history.retired.retain(|id, _| match image.topic(*id) {
            Some(topic) => !topic.is_tiered() && topic.uses_store(),
            None => image.is_deleted_tier(*id),
        });

        // The first image does not show what was deleted after its purges.
        for topic in image.purged_tiers().filter_map(|id| image.topic(id)) {
            let is_new = former.tier_purged_ms(topic.id) != image.tier_purged_ms(topic.id);
            let Some(before) = former.topic(topic.id) else { continue };
            if is_new {
                // A switch-off in the same image may have come after the purge.
                let purged = if topic.is_tiered() { topic } else { before };
                history.purged.insert(topic.id, purged.clone());
            }
        }
        for topic in &delta.deleted {
            history.purged.remove(&topic.id);
        }
        if cfg!(debug_assertions) {
            invariants::check_history(&history, &former);
        }
    }

    /// The topic when it was last tiered, if this process has seen that.
    pub fn last_tiered(&self, id: TopicId) -> Option<Arc<Topic>> {
        let history = self.history.lock();
        let present = history.image.topic(id).filter(|topic| topic.is_tiered());
        present.or(history.retired.get(&id)).cloned()
    }

    /// The partition's log start at that time, which its last manifest may lack.
    pub fn last_start(&self, prefix: &Prefix) -> Offset {
        let topic = self.last_tiered(prefix.topic_id);
        topic.and_then(|topic| topic.tier(PartitionIndex(prefix.partition))).unwrap_or_default().start
    }

    /// The tier at the topic's last purge, if this process has seen that.
    pub fn purged_tier(&self, topic: TopicId, index: PartitionIndex) -> Option<Tier> {
        self.history.lock().purged.get(&topic)?.tier(index)
    }
}

/// Shows the waiting bytes of a partition in the status and in the metrics, as long as its leader's task lives.
pub(super) struct WaitingBytes {
    context: Arc<TierContext>,
    key: (TopicId, i32, LeaderEpoch),
    gauge: GaugeShare,
    listed: u64,
    /// The bytes of objects that were already due for deletion when they were dropped, so that no manifest lists them.
    garbage: u64,
}

impl WaitingBytes {
    pub fn new(led: &LedPartition) -> WaitingBytes {
        let gauge = GaugeShare::new(&led.context.metrics.tier.waiting_bytes, 0);
        WaitingBytes {
            context: led.context.clone(),
            key: (led.prefix.topic_id, led.index.0, led.epoch),
            gauge,
            listed: 0,
            garbage: 0,
        }
    }

    /// Sets the bytes that the manifest shows.
    pub fn set(&mut self, bytes: u64) {
        self.listed = bytes;
        self.show();
    }

    /// Adds bytes of garbage. They count from the next [`Self::set`] onward, whose value no longer includes them.
    pub fn add_garbage(&mut self, bytes: u64) {
        self.garbage += bytes;
    }

    pub fn clear_garbage(&mut self) {
        if std::mem::take(&mut self.garbage) > 0 {
            self.show();
        }
    }

    fn show(&mut self) {
        let bytes = self.listed + self.garbage;
        self.gauge.set(bytes as usize);
        self.context.waiting.partitions.lock().insert(self.key, bytes);
    }
}

impl Drop for WaitingBytes {
    fn drop(&mut self) {
        self.context.waiting.partitions.lock().remove(&self.key);
    }
}
