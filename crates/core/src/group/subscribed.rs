//! The topics of a consumer or share group, and the index from a topic to its groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::consumer::Screening;
use super::invariants::ENTRIES_MAX;
use super::topics::Topics;

/// A set of names with a reference count for each. Cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Counted(OrdMap<Arc<str>, usize>);

/// The names of the topics that a group's members subscribe to.
pub(super) type Subscribed = Counted;

impl Counted {
    pub(super) fn add<'a>(&mut self, names: impl IntoIterator<Item = &'a Arc<str>>) {
        for name in names {
            self.0.insert(name.clone(), self.count(name) + 1);
        }
    }

    pub(super) fn remove<'a>(&mut self, names: impl IntoIterator<Item = &'a Arc<str>>) {
        for name in names {
            match self.count(name) {
                0 | 1 => self.0.remove(name),
                count => self.0.insert(name.clone(), count - 1),
            };
        }
    }

    pub(super) fn count(&self, name: &str) -> usize {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Asserts that these are all uses of the names.
    pub(super) fn assert_counts<'a>(&self, uses: impl Iterator<Item = &'a Arc<str>>) {
        if self.0.len() > ENTRIES_MAX {
            return;
        }
        let mut counts: BTreeMap<Arc<str>, usize> = BTreeMap::new();
        for name in uses {
            *counts.entry(name.clone()).or_default() += 1;
        }
        assert!(
            self.0.iter().eq(counts.iter()),
            "the subscriber count of each topic or regex must match the members\n{self:?}\n{counts:?}"
        );
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.keys()
    }

    /// The metadata hash: FNV-1a over the ids and partition counts of those topics that exist; 0 if none does.
    pub(super) fn hash(&self, topics: &dyn Topics) -> i64 {
        const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
        const PRIME: u64 = 0x0100_0000_01b3;
        let existing = self.names().filter_map(|name| topics.partitions_of(name));
        let bytes = existing.flat_map(|(id, count)| id.0.into_bytes().into_iter().chain(count.to_be_bytes()));
        (bytes.fold(BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME)) ^ BASIS) as i64
    }
}

/// Finds the groups that a change of a topic concerns.
#[derive(Debug, Default)]
pub(super) struct Subscribers {
    by_topic: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
    by_group: BTreeMap<Arc<str>, Subscribed>,
    /// The groups with patterns, which any new topic may match.
    pub(super) with_patterns: BTreeSet<Arc<str>>,
    pub(super) screening: Screening,
}

impl Subscribers {
    /// Sets the topics of a group. The cost is proportional to the changes since the last call.
    pub(super) fn follow(&mut self, group: &Arc<str>, topics: &Subscribed) {
        let before = self.by_group.remove(group).unwrap_or_default();
        for item in before.0.diff(&topics.0) {
            match item {
                DiffItem::Add(topic, _) => {
                    self.by_topic.entry(topic.clone()).or_default().insert(group.clone());
                }
                DiffItem::Remove(topic, _) => {
                    let Some(groups) = self.by_topic.get_mut(topic) else { continue };
                    groups.remove(group);
                    if groups.is_empty() {
                        self.by_topic.remove(topic);
                    }
                }
                DiffItem::Update { .. } => {}
            }
        }
        if !topics.0.is_empty() {
            self.by_group.insert(group.clone(), topics.clone());
        }
    }

    pub(super) fn assert_valid(&self, exists: impl Fn(&str) -> bool) {
        for group in self.by_group.keys().chain(&self.with_patterns) {
            assert!(exists(group), "a removed group must have no subscriptions in the index\n{group}");
        }
        assert!(
            !self.by_topic.values().any(BTreeSet::is_empty),
            "a topic without subscribed groups must have no entry"
        );
        let by_topic: usize = self.by_topic.values().map(BTreeSet::len).sum();
        let by_group: usize = self.by_group.values().map(|topics| topics.0.len()).sum();
        assert_eq!(by_topic, by_group, "both indexes have each subscription");
        self.screening.assert_valid();
    }

    pub(super) fn assert_follows(&self, group: &str, topics: &Subscribed) {
        let follows = self.by_group.get(group).map_or(topics.0.is_empty(), |followed| {
            followed.0.ptr_eq(&topics.0) || followed.names().eq(topics.names())
        });
        assert!(follows, "the index must match the subscriptions of the group's members\n{group}");
    }

    pub(super) fn forget(&mut self, group: &Arc<str>) {
        self.follow(group, &Subscribed::default());
        self.with_patterns.remove(group);
    }

    pub(super) fn for_topic(&self, topic: &str) -> impl Iterator<Item = &Arc<str>> + use<'_> {
        self.by_topic.get(topic).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_follows_a_topic_until_its_last_subscriber_is_gone() {
        let group: Arc<str> = "g".into();
        let topic: Arc<str> = "t".into();
        let mut index = Subscribers::default();
        let mut topics = Subscribed::default();
        topics.add([&topic, &topic]);
        for expected in [1, 1, 0] {
            index.follow(&group, &topics);
            assert_eq!(index.for_topic("t").count(), expected);
            topics.remove([&topic]);
        }
        assert!(index.by_topic.is_empty() && index.by_group.is_empty());
    }
}
