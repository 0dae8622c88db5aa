//! Reads the committed offsets of all groups of a coordinator, and the subscribed partitions without one, one page at a time.

use std::ops::Bound;
use std::sync::Arc;

use norn_protocol::{Offset, PartitionIndex, TopicId};

use super::coordinator::Coordinator;
use super::records::OffsetValue;
use super::topics::Topics;

/// A group with one of its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedKey {
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
}

/// A committed offset in an existing topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub key: CommittedKey,
    pub topic_id: TopicId,
    pub offset: Offset,
}

impl OffsetValue {
    /// Whether a consumer of the topic with this id would continue at the offset.
    fn is_position_in(&self, topic: TopicId) -> bool {
        self.is_of(Some(topic)) && self.offset.0 >= 0
    }
}

impl Coordinator {
    /// Examines the first `most` offsets after `after`, ordered by group and partition. Returns the offsets in existing topics,
    /// and the key of the next page if there is one.
    pub fn committed(
        &self,
        after: Option<&CommittedKey>,
        most: usize,
        now: &dyn Topics,
    ) -> (Vec<Committed>, Option<CommittedKey>) {
        let partition = after.map(|key| (key.topic.clone(), key.partition));
        let mut found = vec![];
        let mut examined = 0;
        for group in self.offsets.groups_from(after.map_or("", |key| &*key.group)) {
            let is_begun = after.is_some_and(|key| key.group == *group);
            let begun = if is_begun { partition.as_ref() } else { None };
            for ((topic, partition), value) in self.offsets.for_group(group, begun) {
                let key = CommittedKey { group: group.clone(), topic: topic.clone(), partition: *partition };
                let topic_id = now.id_of(topic).filter(|id| value.is_position_in(*id));
                if let Some(topic_id) = topic_id {
                    found.push(Committed { key: key.clone(), topic_id, offset: value.offset });
                }
                examined += 1;
                if examined >= most {
                    return (found, Some(key));
                }
            }
        }
        (found, None)
    }

    /// Examines `most` groups, subscribed topics and partitions, beginning at `from`. Returns the partitions without a committed
    /// offset, each with [`Offset::NONE`], and the key of the next page if there is one.
    pub fn without_commits(
        &self,
        from: Option<&CommittedKey>,
        most: usize,
        now: &dyn Topics,
    ) -> (Vec<Committed>, Option<CommittedKey>) {
        let mut found = vec![];
        let mut examined = 0;
        let first_group = from.map_or(Bound::Unbounded, |key| Bound::Included(&key.group));
        for (id, group) in self.groups.starting_at(first_group) {
            let key = |topic: Arc<str>, index| CommittedKey {
                group: id.clone(),
                topic,
                partition: PartitionIndex(index),
            };
            if examined >= most {
                return (found, Some(key(Arc::from(""), 0)));
            }

            let begun = from.filter(|from| from.group == *id);
            let is_done = |topic: &&Arc<str>| begun.is_some_and(|from| **topic < from.topic);
            for topic in group.subscribed_topics().skip_while(is_done) {
                if examined >= most {
                    return (found, Some(key(topic.clone(), 0)));
                }
                let Some((topic_id, count)) = now.partitions_of(topic) else {
                    examined += 1;
                    continue;
                };

                let first = begun.filter(|from| from.topic == *topic).map_or(0, |from| from.partition.0);
                for index in first..count.cast_signed() {
                    if examined >= most {
                        return (found, Some(key(topic.clone(), index)));
                    }
                    examined += 1;
                    let value = self.offsets.get(id, topic, PartitionIndex(index));
                    if !value.is_some_and(|value| value.is_position_in(topic_id)) {
                        found.push(Committed {
                            key: key(topic.clone(), index),
                            topic_id,
                            offset: Offset::NONE,
                        });
                    }
                }
            }
            examined += 1;
        }
        (found, None)
    }

    /// Returns the metadata string that the consumer committed with an offset.
    pub fn committed_metadata(&self, key: &CommittedKey) -> Arc<str> {
        let value = self.offsets.get(&key.group, &key.topic, key.partition);
        value.map(|value| value.metadata.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::LeaderEpoch;
    use uuid::Uuid;

    use super::*;
    use crate::Millis;

    const ID: TopicId = TopicId(Uuid::from_u128(1));

    struct AllButGone;

    impl Topics for AllButGone {
        fn id_of(&self, name: &str) -> Option<TopicId> {
            (name != "gone").then_some(ID)
        }
    }

    #[test]
    fn parts_of_any_size_have_each_offset_of_an_existing_topic_once() {
        let mut coordinator = Coordinator::default();
        let keys =
            [("", "t", 0), ("a", "gone", 0), ("a", "t", 0), ("a", "t", 1), ("b", "s", 0), ("b", "t", 0)];
        for (offset, (group, topic, index)) in (0..).zip(keys) {
            let value = OffsetValue {
                offset: Offset(offset),
                leader_epoch: LeaderEpoch::NONE,
                metadata: "".into(),
                committed_at: Millis(0),
                expires_at: None,
                topic_id: ID,
            };
            coordinator.offsets.apply(group.into(), (topic.into(), PartitionIndex(index)), Some(value));
        }
        for most in 1..8 {
            let (mut all, mut after) = coordinator.committed(None, most, &AllButGone);
            while let Some(key) = after {
                let (part, last) = coordinator.committed(Some(&key), most, &AllButGone);
                all.extend(part);
                after = last;
            }
            assert_eq!(
                all.iter().map(|committed| committed.offset.0).collect::<Vec<_>>(),
                [0, 2, 3, 4, 5],
                "{most} at once"
            );
        }
    }
}
