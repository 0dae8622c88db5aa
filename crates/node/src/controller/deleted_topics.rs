//! Proves that the topic of a log on disk was deleted while the node was down.
//!
//! Only the committed record of the deletion is proof. A topic may also be absent from an image because the metadata was restored
//! from a backup, and then the log may hold the only copy of its records. A snapshot of another node proves nothing either.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_core::metadata::{Batch, Record};
use norn_env::sync::Mutex;
use norn_protocol::types::TopicId;

/// For each topic that had a log at startup, whether this process has applied its deletion. Clones share the state.
#[derive(Clone, Default)]
pub struct DeletedTopics(Arc<Mutex<BTreeMap<TopicId, bool>>>);

impl DeletedTopics {
    /// Watches for the deletions of these topics.
    pub fn among(topics: impl Iterator<Item = TopicId>) -> Self {
        let watched = topics.map(|topic| (topic, false)).collect();
        DeletedTopics(Arc::new(Mutex::new(watched)))
    }

    pub fn contains(&self, topic: TopicId) -> bool {
        self.0.lock().get(&topic) == Some(&true)
    }

    /// Must be called with each committed batch, before its image is published.
    pub(super) fn note(&self, batch: &Batch) {
        for record in &batch.records {
            if let Record::RemoveTopic { id } = record
                && let Some(is_deleted) = self.0.lock().get_mut(id)
            {
                *is_deleted = true;
            }
        }
    }
}
