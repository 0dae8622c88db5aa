//! Tracks the batches of one connection that were rejected before they reached their partition.
//!
//! A partition's [`Rejections`](super::Rejections) never sees these batches, so the connection flags the batches that follow
//! them.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use norn_protocol::batch::BatchHeader;
use norn_protocol::produce::TopicRef;

use super::rejections::{Gap, is_sequenced};

/// The maximum number of sequence gaps that one connection remembers.
const GAPS_MAX: usize = 4096;

/// The last rejected batch for each partition and producer. The key is a hash of those, since a client chooses the length of a name.
#[derive(Debug, Default)]
pub struct Gaps(BTreeMap<u64, Gap>);

impl Gaps {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that a batch does not reach its partition.
    pub fn add(&mut self, topic: &TopicRef, index: i32, batch: &BatchHeader) {
        if !is_sequenced(batch) {
            return;
        }
        if self.0.len() >= GAPS_MAX {
            self.0.pop_first();
        }
        self.0.insert(key(topic, index, batch), Gap::new(batch));
    }

    /// Forgets the gap of a batch's producer in this partition. Returns whether the batch comes after the gap.
    pub fn take(&mut self, topic: &TopicRef, index: i32, batch: &BatchHeader) -> bool {
        if self.is_empty() {
            return false;
        }
        let gap = self.0.remove(&key(topic, index, batch));
        gap.is_some_and(|gap| gap.precedes(batch))
    }
}

fn key(topic: &TopicRef, index: i32, batch: &BatchHeader) -> u64 {
    let mut hasher = DefaultHasher::new();
    (topic.name_or_id(), index, batch.producer_id).hash(&mut hasher);
    hasher.finish()
}
