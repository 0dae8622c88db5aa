//! The ids and partition counts of all topics (their *shapes*). A change of these makes groups compute a new assignment.
//!
//! Most changes of the metadata concern leaders and replicas. One task reduces each delta to shapes, and coordinators compare
//! only those.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use norn_protocol::TopicId;

use crate::metadata::{Image, ImageDelta};

/// The topics as groups see them. A clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct TopicShapes {
    shapes: OrdMap<Arc<str>, (TopicId, i32)>,
    /// The number of deletions. They are counted, since a comparison misses a topic that was created and deleted in between.
    deletions: u64,
    /// Changes of the ACLs, and of the settings that may enforce them.
    access_changes: u64,
}

/// The difference between two [`TopicShapes`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicChanges {
    /// The topics that were created, deleted or replaced, or have more partitions.
    pub names: Vec<Arc<str>>,
    pub has_deletions: bool,
    /// Whether a pattern may now match other topics.
    pub affects_patterns: bool,
}

impl TopicShapes {
    /// Applies the changes from one image to the next. Returns whether any concerns groups.
    pub fn follow(&mut self, old: &Image, new: &Image) -> bool {
        let delta = ImageDelta::between(old, new);
        let has_deletions = !delta.deleted.is_empty();
        let changes_access = delta.cluster_configs || !Arc::ptr_eq(old.acls(), new.acls());
        self.deletions += u64::from(has_deletions);
        self.access_changes += u64::from(changes_access);
        for topic in &delta.deleted {
            self.shapes.remove(&topic.name);
        }

        let mut has_changed = has_deletions || changes_access;
        for topic in delta.changed.iter().map(|changed| &changed.topic) {
            let shape = (topic.id, topic.partition_count());
            if self.shapes.get(&topic.name) != Some(&shape) {
                self.shapes.insert(topic.name.clone(), shape);
                has_changed = true;
            }
        }
        has_changed
    }

    pub fn changes_since(&self, old: &TopicShapes) -> TopicChanges {
        let mut changes = TopicChanges {
            names: Vec::new(),
            has_deletions: self.deletions != old.deletions,
            affects_patterns: self.access_changes != old.access_changes,
        };
        for item in old.shapes.diff(&self.shapes) {
            match item {
                DiffItem::Add(name, _) | DiffItem::Remove(name, _) => {
                    changes.names.push(name.clone());
                    changes.affects_patterns = true;
                }
                DiffItem::Update { new: (name, _), .. } => changes.names.push(name.clone()),
            }
        }
        changes
    }
}
