//! What the metadata says about tiered storage: which offsets of each partition the object store has, and which store that is.
//! [`crate::tier`] has the rules by which both change.

use imbl::OrdSet;
use norn_protocol::types::{LeaderEpoch, Offset, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::image::Image;
use super::record::Record;
use super::size::Resize;
use crate::tier::{Claim, Manifest, ObjectId, Span};

/// The size of a [`Tier`] in a snapshot.
pub(super) const TIER_BYTES: usize = 128;

/// The committed part of a partition in the store. Its manifest may still list records outside `start..end`, which do not count.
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
    /// Whether the store still has deleted records, which the leader has to remove.
    pub is_trimmed: bool,
    /// Whether the store may have commits that this metadata has lost. The leader accepts no records until it has looked.
    pub is_outdated: bool,
    /// Rises when the uploads that are under way become void.
    pub generation: u32,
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
        if self.has_records() || self.is_outdated {
            self.start
        } else {
            self.start.max(local_start)
        }
    }
}

/// The store that all brokers have been able to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct TierStore {
    /// Random. The store has a marker with this name.
    pub id: Uuid,
    /// The newest claim that this cluster may have written.
    pub claim: Claim,
    /// Whether this metadata is an old copy, whose original may still use the store. No broker changes an object meanwhile.
    pub is_superseded: bool,
    /// Whether such a copy has taken the store over. The store may then have partitions that only the original had added.
    pub is_inherited: bool,
}

/// The part of the image that belongs to no topic.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct TiersImage {
    store: Option<TierStore>,
    deleted: OrdSet<TopicId>,
}

impl TiersImage {
    pub fn set_store(&mut self, store: TierStore) -> Resize {
        self.store = Some(store);
        Resize::default()
    }

    pub fn set_deleted(&mut self, topic: TopicId, is_purged: bool) -> Resize {
        let before = self.bytes();
        if is_purged {
            self.deleted.remove(&topic)
        } else {
            self.deleted.insert(topic)
        };
        Resize { before, after: self.bytes() }
    }

    pub fn bytes(&self) -> usize {
        self.deleted.len() * size_of::<TopicId>()
    }

    /// The records of a snapshot.
    pub fn records(self) -> impl Iterator<Item = Record> + Send {
        let deleted = self.deleted.into_iter().map(|topic| Record::DeletedTier { topic, is_purged: false });
        self.store.map(Record::TierStore).into_iter().chain(deleted)
    }
}

impl Image {
    /// The cluster's object store; `None` until the first topic is tiered.
    pub fn tier_store(&self) -> Option<TierStore> {
        self.tiers.store
    }

    /// The deleted topics that may still have objects in the store.
    pub fn deleted_tiers(&self) -> impl Iterator<Item = TopicId> + '_ {
        self.tiers.deleted.iter().copied()
    }

    /// Whether the store may have objects of this cluster, including those that await their deletion.
    pub fn uses_store(&self) -> bool {
        self.deleted_tiers().next().is_some() || self.topics().any(|topic| topic.uses_store())
    }
}
