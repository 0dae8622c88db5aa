//! The batches of one connection that were rejected before they reached their partition.
//!
//! A partition's [`Rejections`](super::Rejections) cannot know of these, so the connection tells which batches follow them.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use norn_protocol::batch::BatchHeader;
use norn_protocol::produce::TopicRef;
use norn_protocol::types::Sequence;

use super::rejections::is_sequenced;

/// The gaps that one connection remembers.
const GAPS_MAX: usize = 4096;

/// The first sequence of the last rejected batch, for each partition, producer and epoch. The key is a hash of those, since a client
/// chooses the length of a name.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Gaps(BTreeMap<u64, Sequence>);

impl Gaps {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that a batch does not reach its partition.
    pub fn add(&mut self, topic: &TopicRef, index: i32, batch: &BatchHeader) {
        if !is_sequenced(batch) {
            return;
        }
        if self.0.len() >= GAPS_MAX {
            self.0.pop_first();
        }
        self.0.insert(key(topic, index, batch), batch.base_sequence);
    }

    /// Forgets the gap of a batch's producer in this partition. Returns whether the batch lies behind it.
    pub fn take(&mut self, topic: &TopicRef, index: i32, batch: &BatchHeader) -> bool {
        if self.is_empty() {
            return false;
        }
        let rejected = self.0.remove(&key(topic, index, batch));
        rejected.is_some_and(|rejected| batch.base_sequence.is_after(rejected))
    }
}

fn key(topic: &TopicRef, index: i32, batch: &BatchHeader) -> u64 {
    let mut hasher = DefaultHasher::new();
    (topic.name_or_id(), index, batch.producer_id, batch.producer_epoch).hash(&mut hasher);
    hasher.finish()
}
