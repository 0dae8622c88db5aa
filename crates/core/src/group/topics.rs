//! The existing topics. Their ids show whether a committed offset belongs to the current topic of a name or to a deleted one.

use std::sync::Arc;

use norn_protocol::{PartitionIndex, TopicId};

use super::records::OffsetValue;
use crate::metadata::Image;

/// A partition, by the name of its topic.
pub(super) type Partition = (Arc<str>, PartitionIndex);

/// The existing topics.
pub trait Topics {
    /// The id of the topic with this name; `None` if there is none.
    fn id_of(&self, name: &str) -> Option<TopicId>;
}

impl Topics for Image {
    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.topic_by_name(name).map(|topic| topic.id)
    }
}

/// Whether a topic id in a record, `known`, is that of the existing topic, `now`. The unknown id `TopicId::NONE`,
/// which older Kafkas write, matches any topic (Kafka's `OffsetMetadataManager.isMismatchedTopicId`).
pub(super) fn is_same(known: TopicId, now: Option<TopicId>) -> bool {
    now.is_some_and(|now| known == now || known == TopicId::NONE || now == TopicId::NONE)
}

impl OffsetValue {
    /// Whether the offset was committed for the existing topic with the id `now`.
    pub(super) fn is_of(&self, now: Option<TopicId>) -> bool {
        is_same(self.topic_id, now)
    }
}
