//! A tiered partition during one leader epoch of this broker, as its copier and its retention see it.

use std::{
    ops::Range,
    sync::{Arc, atomic::AtomicBool},
};

use bytes::Bytes;
use norn_core::{
    metadata::{Image, Tier, TierConfig, Topic},
    replica::AlterOutcome,
    tier::{Delay, Prefix, Proofs, Retention, Span, TierChange, TierCommit},
};
use norn_env::{clock, stall::Awaited, sync::Mutex};
use norn_log::{FilePosition, LogView, ReadError};
use norn_partition::partition::{Partition, View};
use norn_protocol::{
    batch::BatchIter,
    types::{LeaderEpoch, Offset, PartitionId, PartitionIndex},
};

use super::{TierContext, error::TierError, store::delete_as_owner};

/// A position beyond any log, for reads that are limited by offsets instead.
pub(super) const WHOLE_LOG: FilePosition = FilePosition { segment: Offset(i64::MAX), byte: 0 };

pub(super) struct LedPartition {
    pub context: Arc<TierContext>,
    /// The partition's name, such as `topic-0`.
    pub name: String,
    pub prefix: Prefix,
    pub index: PartitionIndex,
    pub epoch: LeaderEpoch,
    /// Set when the committed manifest is missing or corrupt, so that the remaining local records are not deleted. The copier
    /// then reads it again, and reports why that fails.
    pub is_manifest_in_doubt: AtomicBool,
    /// The verification state of the objects. Local retention finds corrupt objects, and the copier repairs them. The mutex is
    /// never held across an await.
    pub proofs: Mutex<Proofs>,
}

/// The partition's state at one moment. The tier is at least as new as the view, so it covers all records that the local log
/// has deleted.
pub(super) struct Snapshot {
    pub partition: Arc<Partition>,
    pub view: Arc<View>,
    pub image: Arc<Image>,
    pub topic: Arc<Topic>,
    pub tier: Tier,
    pub config: TierConfig,
    pub total: Retention,
}

impl LedPartition {
    pub fn new(context: Arc<TierContext>, topic: &Topic, index: PartitionIndex, epoch: LeaderEpoch) -> Self {
        let prefix = Prefix { cluster: context.cluster.clone(), topic_id: topic.id, partition: index.0 };
        LedPartition {
            context,
            name: format!("{}-{index}", topic.name),
            prefix,
            index,
            epoch,
            is_manifest_in_doubt: AtomicBool::new(false),
            proofs: Mutex::default(),
        }
    }

    pub fn id(&self) -> PartitionId {
        PartitionId::new(self.prefix.topic_id, self.index)
    }

    /// Returns the partition's current state, or `None` unless the replica is the leader in this epoch.
    pub fn snapshot(&self) -> Option<Snapshot> {
        let partition = self.context.partitions.table().get(self.id()).ok()?;
        let view = partition.view();
        let image = self.context.controller.image();
        let topic = image.topic(self.prefix.topic_id)?.clone();
        let tier = led_tier(&view, &topic, self.index, self.epoch)?;
        let (config, total) = self.context.settings_of(&image, &topic);
        Some(Snapshot { partition, view, image, topic, tier, config, total })
    }

    /// Returns whether the topic is about to be deleted, in which case all records must be uploaded without delay.
    pub fn is_flushing(&self) -> bool {
        self.context.shared_status.tier.is_flushing(self.prefix.topic_id)
    }

    /// The tier in the latest image.
    pub fn tier(&self) -> Option<Tier> {
        self.context.controller.image().topic(self.prefix.topic_id)?.tier(self.index)
    }

    /// Returns whether the leader epoch is still current, and the committed manifest and generation are still those of `tier`.
    pub async fn still_leads(&self, tier: &Tier) -> Result<bool, TierError> {
        self.context.controller.current_image(self.context.store.deadline()).await?;
        let present = self.snapshot().map(|snapshot| snapshot.tier);
        Ok(present.is_some_and(|present| {
            present.generation == tier.generation && present.manifest == tier.manifest
        }))
    }

    /// The error for a lost object with these offsets, which the log's readers do not see.
    pub fn lost_records(&self, name: String, offsets: Range<Offset>) -> TierError {
        let view = self.snapshot().map(|snapshot| snapshot.view);
        if view.is_some_and(|view| view.is_padded() && view.stored_start < offsets.end) {
            TierError::LostBeforePadding(name)
        } else {
            TierError::LostRecords { name, first: offsets.start, next: offsets.end }
        }
    }

    /// Returns the partition's current deletion delay.
    pub fn delay(&self, tier: &Tier) -> Delay {
        let context = &self.context;
        let topic = self.prefix.topic_id;
        let purged_ms = context.controller.image().tier_purged_ms(topic);
        let delay = Delay::new(context.settings.delete_delay, purged_ms, clock::wall_ms());
        context
            .waiting
            .purged_tier(topic, self.index)
            .map_or(delay, |purged| delay.with_purged_tier(&purged, tier))
    }

    /// Deletes objects, unless the decision was based on an outdated generation of the tier. Returns whether all objects are
    /// gone.
    pub async fn delete(&self, on: &Tier, names: &[String]) -> Result<bool, TierError> {
        if self.tier().is_none_or(|tier| tier.generation != on.generation) {
            return Ok(false);
        }
        delete_as_owner(&self.context, names).await
    }

    /// Sends a change to the controller, and retries until it has decided. Only the image shows the outcome, because the
    /// controller rejects a duplicate.
    pub async fn commit(&self, on: &Tier, change: TierChange) {
        let topic = self.prefix.topic_id;
        let generation = on.generation;
        let commit =
            TierCommit { topic, partition: self.index, leader_epoch: self.epoch, generation, change };
        let mut backoff = self.context.backoff();
        while self.context.controller.commit_tier(commit).await == AlterOutcome::Unknown {
            backoff.pause("commit a tier", Awaited::Metadata).await;
        }
    }
}

impl Snapshot {
    /// Returns whether records may be uploaded. Until the view has the tier, the partition may still delete records as if it
    /// were not tiered.
    pub fn may_copy(&self) -> bool {
        self.config.copies && self.is_in_view()
    }

    /// Whether the partition knows this generation of the tier.
    pub fn is_in_view(&self) -> bool {
        self.view.tier.is_some_and(|tier| tier.generation == self.tier.generation)
    }

    /// Returns whether the cluster treats the store as read-only, because a clone may own it.
    pub fn is_superseded(&self) -> bool {
        self.image.tier_store().is_some_and(|store| store.is_superseded)
    }

    /// Returns whether the tier has only records that this replica has permanently deleted. With metadata from a backup, this
    /// cannot be determined.
    pub fn has_deleted_tier(&self, index: PartitionIndex) -> bool {
        let is_original =
            self.image.tier_store().is_some_and(|store| !store.is_inherited && !store.is_superseded);
        is_original && self.is_replicated(index) && self.tier.was_deleted_by(self.view.log.start)
    }

    /// Returns whether the partition has several replicas. The log of a single replica also starts after any segments whose
    /// files it has lost. The controller marks its tier when it gains more replicas.
    fn is_replicated(&self, index: PartitionIndex) -> bool {
        self.topic.partition(index).is_some_and(|partition| partition.replication_factor() > 1)
    }

    /// Returns the offset below which records have expired under local retention, considering only the records below `limit`.
    pub fn locally_expired(&self, now_ms: i64, limit: Offset) -> Option<Offset> {
        self.config.local.expired(&segments_from(&self.view.log, self.view.stored_start), now_ms, limit)
    }
}

/// Returns the partition's tier, or `None` unless both the view and the metadata show the replica as the leader in `epoch`.
fn led_tier(view: &View, topic: &Topic, index: PartitionIndex, epoch: LeaderEpoch) -> Option<Tier> {
    if view.epoch != epoch || topic.partition(index)?.leader_epoch != epoch {
        return None;
    }
    let tier = topic.tier(index)?;
    // The view's log must start where this tier needs it, or its missing records would seem lost.
    if view.is_padded() && tier.adopted_end < view.log.start {
        return None;
    }
    Some(tier)
}

/// Returns the verified batch that contains `offset`, or `None` if the log lacks it or it is corrupt.
pub(super) async fn local_batch(log: &LogView, offset: Offset) -> Result<Option<Bytes>, ReadError> {
    let bytes = match log.read_verified(offset, 1, WHOLE_LOG).await {
        Err(ReadError::OutOfRange { .. } | ReadError::Corrupt { .. }) => return Ok(None),
        read => read?.unwrap_or_default(),
    };
    let first = BatchIter::new(&bytes).next().and_then(Result::ok);
    Ok(first.map(|(_, batch)| bytes.slice_ref(batch)))
}

/// The segments that have records from `offset` on.
pub(super) fn segments_from(log: &LogView, offset: Offset) -> Vec<Span> {
    let ends = log.segments.iter().skip(1).map(|next| next.base()).chain([log.end]);
    let segments = log.segments.iter().zip(ends).filter(|(segment, next)| *next > offset.max(segment.base()));
    segments
        .map(|(segment, next)| Span { next, bytes: segment.size(), newest_ms: segment.newest_time() })
        .collect()
}

/// Returns the segments from `offset` onward, without the bytes before `offset`. If their size is unknown, the first segment
/// counts as empty, so that nothing expires early.
pub(super) async fn spans_from(log: &LogView, offset: Offset) -> Vec<Span> {
    let mut spans = segments_from(log, offset);
    if let Some(first) = spans.first_mut() {
        let located = log.locate(offset.max(log.start), 1, WHOLE_LOG).await;
        first.bytes = located.ok().flatten().map_or(0, |range| first.bytes.saturating_sub(range.pos));
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{INDEX, TOPIC, empty_view, image_of, led_topic};

    #[test]
    fn a_leader_task_gets_no_tier_while_the_replica_or_the_metadata_is_in_another_epoch() {
        norn_env::testing::run(|| async {
            let mut view = empty_view().await;
            for (in_view, committed, leads) in [(2, 2, true), (1, 2, false), (3, 2, false), (2, 3, false)] {
                view.epoch = LeaderEpoch(in_view);
                let image = image_of(led_topic("t", LeaderEpoch(committed)));
                let tier = led_tier(&view, image.topic(TOPIC).unwrap(), INDEX, LeaderEpoch(2));
                assert_eq!(tier.is_some(), leads, "view in epoch {in_view}, metadata in epoch {committed}");
            }
        });
    }
}
