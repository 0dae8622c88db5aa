//! Reads the committed offsets of all groups of a coordinator, one page at a time.

use std::sync::Arc;

use norn_protocol::{Offset, PartitionIndex, TopicId};

use super::coordinator::Coordinator;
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
                let topic_id = now.id_of(topic).filter(|id| value.is_of(Some(*id)) && value.offset.0 >= 0);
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
    use crate::group::OffsetValue;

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
