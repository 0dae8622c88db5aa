//! The ids and partition counts of all topics (their *shapes*), and the changes of their ACLs. A change of these may make groups
//! compute a new assignment.
//!
//! Most changes of the metadata concern leaders and replicas. One task reduces each delta to shapes, and coordinators compare
//! only those.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use norn_protocol::TopicId;

use super::affected::AffectedTopics;
use crate::acl::{Acls, PatternType, ResourceType, WILDCARD};
use crate::metadata::{Image, ImageDelta};

/// The topics as groups see them. A clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct TopicShapes {
    shapes: OrdMap<Arc<str>, Shape>,
    /// The number of deleted topics. They are counted, since a comparison misses a topic that was created and deleted in between.
    deletions: usize,
    /// The number of changes of ACLs and authorizer settings that affect all topics.
    access_changes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Shape {
    id: TopicId,
    partitions: i32,
    /// The number of other ACL changes that affect this topic.
    access_changes: u64,
}

/// The difference between two [`TopicShapes`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicChanges {
    /// The topics that were created, deleted or replaced, or have more partitions.
    pub names: Vec<Arc<str>>,
    pub deleted: AffectedTopics,
    /// The topics that a pattern subscription may gain or lose.
    pub for_patterns: AffectedTopics,
}

impl TopicShapes {
    /// Applies the changes from one image to the next. Returns whether any concerns groups.
    pub fn follow(&mut self, old: &Image, new: &Image) -> bool {
        let delta = ImageDelta::between(old, new);
        self.deletions += delta.deleted.len();
        for topic in &delta.deleted {
            self.shapes.remove(&topic.name);
        }

        let mut has_changed = !delta.deleted.is_empty();
        for topic in delta.changed.iter().map(|changed| &changed.topic) {
            let former = self.shapes.get(&topic.name).copied();
            let access_changes = former.map_or(0, |former| former.access_changes);
            let shape = Shape { id: topic.id, partitions: topic.partition_count(), access_changes };
            if former != Some(shape) {
                self.shapes.insert(topic.name.clone(), shape);
                has_changed = true;
            }
        }

        let has_same_authorizer = old.authorizer_mode() == new.authorizer_mode()
            && old.authorizer_agreement() == new.authorizer_agreement();
        let affected = if has_same_authorizer {
            self.affected_by_acls(old.acls(), new.acls())
        } else {
            AffectedTopics::All
        };
        self.count_access_change(&affected);
        has_changed || !affected.is_empty()
    }

    /// The existing topics whose ACLs differ.
    fn affected_by_acls(&self, old: &Acls, new: &Acls) -> AffectedTopics {
        let mut affected = AffectedTopics::default();
        for name in new.changed_names(old, ResourceType::Topic, PatternType::Literal) {
            if &*name == WILDCARD {
                return AffectedTopics::All;
            }
            if self.shapes.contains_key(&name) {
                affected.add(name);
            }
        }
        for prefix in new.changed_names(old, ResourceType::Topic, PatternType::Prefixed) {
            let following = self.shapes.range(prefix.clone()..).map(|(name, _)| name);
            for name in following.take_while(|name| name.starts_with(&*prefix)) {
                affected.add(name.clone());
            }
        }
        affected
    }

    fn count_access_change(&mut self, affected: &AffectedTopics) {
        match affected {
            AffectedTopics::All => self.access_changes += 1,
            AffectedTopics::Named(names) => {
                for name in names.iter() {
                    if let Some(shape) = self.shapes.get_mut(name) {
                        shape.access_changes += 1;
                    }
                }
            }
        }
    }

    pub fn changes_since(&self, old: &TopicShapes) -> TopicChanges {
        let mut changes = TopicChanges::default();
        let mut deletions = old.deletions;
        for item in old.shapes.diff(&self.shapes) {
            let (name, before, after) = match item {
                DiffItem::Add(name, after) => (name, None, Some(after)),
                DiffItem::Remove(name, before) => (name, Some(before), None),
                DiffItem::Update { old: (name, before), new: (_, after) } => {
                    (name, Some(before), Some(after))
                }
            };
            let layout = |shape: &Shape| (shape.id, shape.partitions);
            if before.map(layout) != after.map(layout) {
                changes.names.push(name.clone());
            }
            let access = |shape: &Shape| (shape.id, shape.access_changes);
            if before.map(access) != after.map(access) {
                changes.for_patterns.add(name.clone());
            }
            if before.is_some_and(|before| after.is_none_or(|after| after.id != before.id)) {
                changes.deleted.add(name.clone());
                deletions += 1;
            }
        }

        // A coordinator may have seen a topic that neither side of the comparison has.
        let has_missed_topic = deletions != self.deletions;
        if has_missed_topic {
            changes.deleted = AffectedTopics::All;
        }
        if has_missed_topic || self.access_changes != old.access_changes {
            changes.for_patterns = AffectedTopics::All;
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::acl::{Acl, Operation, Permission};

    fn shapes(topics: &[(&str, u128, i32)], deletions: usize) -> TopicShapes {
        let mut shapes = TopicShapes { deletions, ..TopicShapes::default() };
        for &(name, id, partitions) in topics {
            let id = TopicId(Uuid::from_u128(id));
            shapes.shapes.insert(name.into(), Shape { id, partitions, access_changes: 0 });
        }
        shapes
    }

    fn named(names: &[&str]) -> AffectedTopics {
        names.iter().copied().map(Arc::from).collect()
    }

    #[test]
    fn changes_name_their_topics_unless_a_deleted_topic_was_missed() {
        let old = shapes(&[("deleted", 1, 1), ("grown", 2, 1), ("replaced", 3, 1), ("same", 4, 1)], 0);
        let topics = [("created", 5, 1), ("grown", 2, 2), ("replaced", 6, 1), ("same", 4, 1)];
        let changes = shapes(&topics, 2).changes_since(&old);
        assert_eq!(changes.names, ["created", "deleted", "grown", "replaced"].map(Arc::<str>::from));
        assert_eq!(changes.deleted, named(&["deleted", "replaced"]));
        assert_eq!(changes.for_patterns, named(&["created", "deleted", "replaced"]));

        let changes = shapes(&topics, 3).changes_since(&old);
        assert_eq!(changes.deleted, AffectedTopics::All);
        assert_eq!(changes.for_patterns, AffectedTopics::All);
    }

    #[test]
    fn an_acl_change_affects_only_the_topics_that_it_covers() {
        let cases = [
            (ResourceType::Group, PatternType::Literal, "*", named(&[])),
            (ResourceType::Topic, PatternType::Literal, "missing", named(&[])),
            (ResourceType::Topic, PatternType::Literal, "b", named(&["b"])),
            (ResourceType::Topic, PatternType::Prefixed, "b", named(&["b", "bb"])),
            (ResourceType::Topic, PatternType::Literal, "*", AffectedTopics::All),
        ];
        let old = shapes(&[("a", 1, 1), ("b", 2, 1), ("bb", 3, 1), ("c", 4, 1)], 0);
        for (resource_type, pattern, name, expected) in cases {
            let acl = |principal: &str| Acl {
                principal: principal.into(),
                resource_type,
                pattern,
                name: name.into(),
                host: "*".into(),
                operation: Operation::Read,
                permission: Permission::Allow,
            };
            let none = Acls::default();
            let mut one = none.clone();
            one.insert(&acl("User:alice"));
            let mut two = one.clone();
            two.insert(&acl("User:bob"));

            for (before, after) in [(&none, &one), (&one, &two), (&two, &none)] {
                let mut new = old.clone();
                new.count_access_change(&old.affected_by_acls(before, after));
                let changes = TopicChanges { for_patterns: expected.clone(), ..TopicChanges::default() };
                assert_eq!(new.changes_since(&old), changes, "{name}");
            }
            assert!(old.affected_by_acls(&two, &two).is_empty());
        }
    }
}
