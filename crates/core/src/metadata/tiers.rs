//! The metadata of tiered storage: which offsets of each partition are in the object store, and which store that is.
//! [`crate::tier`] has the rules by which both change.

use std::ops::Range;

use imbl::{OrdMap, OrdSet};
use norn_protocol::types::{LeaderEpoch, Offset, PartitionId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::image::Image;
use super::record::Record;
use super::size::Resize;
use crate::tier::{FencingToken, Manifest, ObjectId, OwnerEpoch, Span};

/// The size of a [`Tier`] in a snapshot.
pub(super) const TIER_BYTES: usize = 128;

/// The tiered state of a partition: the committed range of its log in the object store. Its manifest may still list records
/// outside `start..end`, which are ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Tier {
    /// The records below this offset are deleted. See [`Tier::log_start`].
    pub start: Offset,
    /// The remote log end offset: the offset after the last record in the store.
    pub end: Offset,
    /// The leader epoch of that record; `NONE` if it is unknown.
    pub end_epoch: LeaderEpoch,
    /// The bytes of all batches in the manifest.
    pub bytes: u64,
    /// The manifest's first object, and the time of its newest record. With these, retention needs no store.
    pub oldest: Span,
    pub newest_ms: i64,
    pub manifest: Option<ObjectId>,
    /// Whether the store still contains deleted records, which the leader has to remove.
    pub is_trimmed: bool,
    /// Whether the store may have commits that this metadata has lost. The leader accepts no records until it has checked the
    /// store.
    pub is_outdated: bool,
    /// A counter that rises to invalidate the uploads in progress.
    pub generation: u32,
    /// The end of the records that the partition has adopted from another copy of this cluster, from feature level 9 on.
    ///
    /// The local logs have empty batches in place of those records, so that they can keep their earlier ones. The store
    /// therefore serves all offsets below this one, which is never above `end`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub adopted_end: Offset,
}

fn is_zero(offset: &Offset) -> bool {
    *offset == Offset::ZERO
}

impl Tier {
    /// The tier that has exactly this manifest.
    pub fn of(manifest: &Manifest) -> Tier {
        let mut spans = manifest.objects.iter().map(Span::of);
        Tier {
            start: manifest.start,
            end: manifest.end,
            end_epoch: manifest.epochs.last().map_or(LeaderEpoch::NONE, |last| last.epoch),
            bytes: manifest.bytes(),
            newest_ms: spans.clone().map(|span| span.newest_ms).max().unwrap_or_default(),
            oldest: spans.next().unwrap_or_default(),
            manifest: Some(manifest.id),
            ..Tier::default()
        }
    }

    pub fn has_records(&self) -> bool {
        self.start < self.end
    }

    /// The log start that clients see. A topic may have deleted records before it was tiered, which only its logs know.
    pub fn log_start(&self, local_start: Offset) -> Offset {
        if self.has_records() || self.is_outdated { self.start } else { self.start.max(local_start) }
    }
}

/// The cluster's object store, which all brokers have been able to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct TierStore {
    /// Random. The store has a marker with this name.
    pub id: Uuid,
    /// The newest fencing token that this cluster may have written to the store.
    #[serde(rename = "claim")]
    pub fencing_token: FencingToken,
    /// Whether this metadata is an old copy, whose original may still use the store. No broker changes any object while this is
    /// set.
    pub is_superseded: bool,
    /// Whether such a copy has taken the store over. The store may then have partitions that only the original had added.
    pub is_inherited: bool,
}

/// The committed state of the cluster's ownership of the object store, from feature level 7 on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct TierOwner {
    /// The newest epoch that this cluster may have created in the store.
    pub epoch: OwnerEpoch,
    /// Whether a clone of this cluster has used the store, so that both may have acknowledged different records at one offset.
    /// A recovery of the metadata clears it: the store then has this cluster's own commits.
    pub has_yielded: bool,
}

/// The part of the image that belongs to no topic.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct TiersImage {
    store: Option<TierStore>,
    owner: Option<TierOwner>,
    deleted: OrdSet<TopicId>,
    purged_ms: OrdMap<TopicId, i64>,
    /// Only deleted topics have entries.
    unflushed: OrdMap<PartitionId, Range<Offset>>,
}

impl TiersImage {
    pub fn set_store(&mut self, store: TierStore) -> Resize {
        self.store = Some(store);
        Resize::default()
    }

    pub fn set_owner(&mut self, owner: TierOwner) -> Resize {
        self.owner = Some(owner);
        Resize::default()
    }

    pub fn set_purged(&mut self, topic: TopicId, before_ms: Option<i64>) -> Resize {
        let before = self.bytes();
        match before_ms {
            Some(before_ms) => self.purged_ms.insert(topic, before_ms),
            None => self.purged_ms.remove(&topic),
        };
        Resize { before, after: self.bytes() }
    }

    pub fn set_deleted(&mut self, topic: TopicId, is_purged: bool) -> Resize {
        let before = self.bytes();
        if is_purged {
            self.deleted.remove(&topic);
            let partitions: Vec<_> = self.unflushed.keys().copied().filter(|id| id.topic == topic).collect();
            for partition in partitions {
                self.unflushed.remove(&partition);
            }
        } else {
            self.deleted.insert(topic);
        }
        Resize { before, after: self.bytes() }
    }

    pub fn set_unflushed(&mut self, partition: PartitionId, offsets: Range<Offset>) -> Resize {
        let before = self.bytes();
        self.unflushed.insert(partition, offsets);
        Resize { before, after: self.bytes() }
    }

    pub fn bytes(&self) -> usize {
        self.deleted.len() * size_of::<TopicId>()
            + self.purged_ms.len() * size_of::<(TopicId, i64)>()
            + self.unflushed.len() * TIER_BYTES
    }

    /// The records of a snapshot.
    pub fn records(self) -> impl Iterator<Item = Record> + Send {
        let deleted = self.deleted.into_iter().map(|topic| Record::DeletedTier { topic, is_purged: false });
        let purged =
            self.purged_ms.into_iter().map(|(topic, ms)| Record::TierPurge { topic, before_ms: Some(ms) });
        let store = self.store.map(Record::TierStore);
        let owner = self.owner.map(Record::TierOwner);
        let unflushed =
            self.unflushed.into_iter().map(|(partition, offsets)| Record::unflushed(partition, offsets));
        store.into_iter().chain(owner).chain(deleted).chain(purged).chain(unflushed)
    }
}

impl Record {
    /// The record of [`Image::unflushed`]. It needs feature level 8, and a topic among [`Image::deleted_tiers`].
    pub(crate) fn unflushed(partition: PartitionId, offsets: Range<Offset>) -> Record {
        let PartitionId { topic, index } = partition;
        Record::Tier {
            topic,
            index,
            tier: Tier { start: offsets.start, end: offsets.end, ..Tier::default() },
        }
    }
}

impl Image {
    /// The cluster's object store; `None` until the first topic is tiered.
    pub fn tier_store(&self) -> Option<TierStore> {
        self.tiers.store
    }

    /// The cluster's ownership of its store; the default before its first owner epoch.
    pub fn tier_owner(&self) -> TierOwner {
        self.tiers.owner.unwrap_or_default()
    }

    /// Returns the time (Unix ms) up to which a topic's deletions skip their delay. A deleted topic with such a time cannot be
    /// restored.
    pub fn tier_purged_ms(&self, topic: TopicId) -> Option<i64> {
        self.tiers.purged_ms.get(&topic).copied()
    }

    /// The topics that have an [`Image::tier_purged_ms`].
    pub fn purged_tiers(&self) -> impl Iterator<Item = TopicId> {
        self.tiers.purged_ms.keys().copied()
    }

    /// Whether the topic is among [`Image::deleted_tiers`].
    pub fn is_deleted_tier(&self, topic: TopicId) -> bool {
        self.tiers.deleted.contains(&topic)
    }

    /// The offsets of a deleted partition that could not be uploaded before its deletion. They end with `NONE` if its log end
    /// offset is unknown.
    pub fn unflushed(&self, partition: PartitionId) -> Option<Range<Offset>> {
        self.tiers.unflushed.get(&partition).cloned()
    }

    /// Whether only the store has the topic.
    pub(crate) fn is_only_in_store(&self, topic: TopicId) -> bool {
        self.is_deleted_tier(topic) && self.topic(topic).is_none()
    }

    /// The deleted topics that may still have objects in the store.
    pub fn deleted_tiers(&self) -> impl Iterator<Item = TopicId> {
        self.tiers.deleted.iter().copied()
    }

    /// Whether the store may have objects of this cluster, including those that await their deletion.
    pub fn uses_store(&self) -> bool {
        self.deleted_tiers().next().is_some() || self.topics().any(|topic| topic.uses_store())
    }
}
