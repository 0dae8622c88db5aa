//! The existing topics. Their ids show whether a committed offset belongs to the current topic of a name or to a deleted one.

use std::sync::Arc;
use std::time::Duration;

use norn_protocol::{PartitionIndex, TopicId};

use super::records::OffsetValue;
use crate::Millis;
use crate::metadata::{ConfigMap, Image, RetentionDefaults};
use crate::mirror::definition::PRODUCER_ID_STEP;

/// A partition, by the name of its topic.
pub(super) type Partition = (Arc<str>, PartitionIndex);

/// The existing topics, and the settings of groups. Offsets and classic groups need only the ids.
pub trait Topics {
    /// The id of the topic with this name; `None` if there is none.
    fn id_of(&self, name: &str) -> Option<TopicId>;

    /// The id of the topic with this name, and the number of its partitions.
    fn partitions_of(&self, _name: &str) -> Option<(TopicId, u32)> {
        None
    }

    fn name_of(&self, _id: TopicId) -> Option<Arc<str>> {
        None
    }

    /// Whether the topic belongs to a mirror, and is not promoted yet.
    fn is_mirrored(&self, _id: TopicId) -> bool {
        false
    }

    /// A time as of which the topic's mirror has copied all offsets. It stays after the promotion, until the mirror is deleted.
    fn mirrored_at(&self, _id: TopicId) -> Option<Millis> {
        None
    }

    /// Whether this cluster has ever had a mirror, so that members of another cluster's groups may arrive here.
    fn has_had_mirror(&self) -> bool {
        false
    }

    /// The names of all topics.
    fn names(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// The group's own settings.
    fn group_configs(&self, _group: &str) -> Option<&ConfigMap> {
        None
    }

    /// How long committed offsets are kept: this broker's `own` retention, or a longer one of another broker.
    fn offsets_retention_ms(&self, own: Duration) -> i64 {
        let own_ms = i64::try_from(own.as_millis()).unwrap_or(i64::MAX);
        self.agreed_retention().map_or(own_ms, |agreed| agreed.offsets_ms.max(own_ms))
    }

    /// See [`RetentionDefaults::agreed`].
    fn agreed_retention(&self) -> Option<RetentionDefaults> {
        None
    }
}

impl Topics for Image {
    fn agreed_retention(&self) -> Option<RetentionDefaults> {
        RetentionDefaults::agreed(self)
    }

    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.topic_by_name(name).map(|topic| topic.id)
    }

    fn partitions_of(&self, name: &str) -> Option<(TopicId, u32)> {
        self.topic_by_name(name).map(|topic| (topic.id, topic.partition_count().unsigned_abs()))
    }

    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        self.topic(id).map(|topic| topic.name.clone())
    }

    fn is_mirrored(&self, id: TopicId) -> bool {
        self.topic(id).is_some_and(|topic| topic.mirrored().is_some())
    }

    fn mirrored_at(&self, id: TopicId) -> Option<Millis> {
        Some(self.topic(id)?.origin()?.caught_up_at)
    }

    fn has_had_mirror(&self) -> bool {
        // Clients may migrate after the mirror is deleted. The first mirror skipped a range of producer ids, and that evidence
        // remains.
        self.next_producer_id().0 >= PRODUCER_ID_STEP
    }

    fn names(&self) -> Vec<Arc<str>> {
        self.topics().map(|topic| topic.name.clone()).collect()
    }

    fn group_configs(&self, group: &str) -> Option<&ConfigMap> {
        Image::group_configs(self, group)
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
