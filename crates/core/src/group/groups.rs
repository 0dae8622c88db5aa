//! The groups of a coordinator. Classic, consumer and share groups share one namespace of ids.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::consumer::ConsumerGroup;
use super::group_type::GroupType;
use super::records::{OffsetValue, Record};
use super::share::ShareGroup;
use super::state::{ClassicGroup, State};
use crate::Millis;

/// A group of any type.
#[derive(Debug)]
pub(super) enum Group {
    Classic(Box<ClassicGroup>),
    Consumer(Box<ConsumerGroup>),
    Share(Box<ShareGroup>),
}

impl Group {
    /// A group that has only offsets.
    pub(super) fn simple(id: Arc<str>) -> Group {
        Group::Classic(Box::new(ClassicGroup::new(id)))
    }

    pub(super) fn kind(&self) -> GroupType {
        match self {
            Group::Classic(_) => GroupType::Classic,
            Group::Consumer(_) => GroupType::Consumer,
            Group::Share(_) => GroupType::Share,
        }
    }

    /// The estimated memory of the group, without its offsets.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Group::Classic(group) => group.bytes(),
            Group::Consumer(group) => group.bytes(),
            Group::Share(group) => group.bytes(),
        }
    }

    /// The group that readers see. A consumer group appears when its first records are committed.
    pub(super) fn visible(&self) -> Option<&Group> {
        match self {
            Group::Consumer(group) if !group.is_stored() => group.predecessor(),
            _ => Some(self),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        match self {
            Group::Classic(group) => group.is_empty(),
            Group::Consumer(group) => group.is_empty(),
            Group::Share(group) => group.is_empty(),
        }
    }

    /// Returns whether no change is waiting to be appended. Such a change would otherwise be written after the group's
    /// tombstones.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            Group::Classic(_) => true,
            Group::Consumer(group) => group.is_idle(),
            Group::Share(group) => group.is_idle(),
        }
    }

    /// Whether the group expires with its last offset.
    pub(super) fn is_vacant(&self) -> bool {
        match self {
            Group::Classic(group) => group.is_vacant(),
            Group::Consumer(group) => group.is_empty() && group.is_idle() && !group.is_dead,
            Group::Share(_) => false,
        }
    }

    pub(super) fn is_dead(&self) -> bool {
        match self {
            Group::Classic(group) => group.is_dead(),
            Group::Consumer(group) => group.is_dead,
            Group::Share(group) => group.is_dead,
        }
    }

    /// Begins or abandons the deletion of an empty group. Nothing can be added to a dead group, so that nothing follows
    /// its tombstones.
    pub(super) fn set_dead(&mut self, is_dead: bool) {
        match self {
            Group::Classic(group) => group.state = if is_dead { State::Dead } else { State::Empty },
            Group::Consumer(group) => group.is_dead = is_dead,
            Group::Share(group) => group.is_dead = is_dead,
        }
    }

    /// The tombstones of all records of the group but its offsets.
    pub(super) fn tombstones(&self) -> Vec<Record> {
        match self {
            Group::Classic(group) => vec![Record::Group { group: group.id.clone(), value: None }],
            Group::Consumer(group) => group.tombstones(),
            Group::Share(group) => group.tombstones(),
        }
    }

    /// Whether members may consume the topic, so that its offsets must stay.
    pub(super) fn is_subscribed_to(&self, topic: &Arc<str>) -> bool {
        match self {
            Group::Classic(group) => group.is_subscribed_to(topic),
            Group::Consumer(group) => group.is_subscribed_to(topic),
            Group::Share(_) => false,
        }
    }

    /// The topics that the members subscribe to, in order, if the group commits offsets and its subscriptions are known.
    pub(super) fn subscribed_topics(&self) -> Box<dyn Iterator<Item = &Arc<str>> + '_> {
        match self {
            Group::Classic(group) => Box::new(group.subscribed_topics.iter().flatten()),
            Group::Consumer(group) => Box::new(group.subscribed_topics()),
            Group::Share(_) => Box::new(std::iter::empty()),
        }
    }

    /// The time since when an offset is unused; `None` while members may use it.
    pub(super) fn unused_since(&self, value: &OffsetValue) -> Option<Millis> {
        match self {
            Group::Classic(group) => group.unused_since(value),
            Group::Consumer(group) => group.unused_since(value),
            Group::Share(_) => Some(value.committed_at),
        }
    }
}

/// All groups of a coordinator, by id, and their memory. Each group that a step borrows mutably is measured again at its end.
#[derive(Debug, Default)]
pub(super) struct Groups {
    by_id: BTreeMap<Arc<str>, Measured>,
    changed: BTreeSet<Arc<str>>,
    bytes: usize,
}

#[derive(Debug)]
struct Measured {
    id: Arc<str>,
    group: Group,
    /// The group's part of the total.
    bytes: usize,
}

impl Groups {
    pub(super) fn get(&self, id: &str) -> Option<&Group> {
        self.by_id.get(id).map(|measured| &measured.group)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Group> {
        let measured = self.by_id.get_mut(id)?;
        self.changed.insert(measured.id.clone());
        Some(&mut measured.group)
    }

    pub(super) fn classic_mut(&mut self, id: &str) -> Option<&mut ClassicGroup> {
        match self.get_mut(id) {
            Some(Group::Classic(group)) => Some(group),
            _ => None,
        }
    }

    pub(super) fn consumer_mut(&mut self, id: &str) -> Option<&mut ConsumerGroup> {
        match self.get_mut(id) {
            Some(Group::Consumer(group)) => Some(group),
            _ => None,
        }
    }

    /// Creates a group for offsets, unless the id has one.
    pub(super) fn ensure(&mut self, id: &Arc<str>) {
        if !self.by_id.contains_key(id) {
            self.insert(id.clone(), Group::simple(id.clone()));
        }
    }

    pub(super) fn insert(&mut self, id: Arc<str>, group: Group) {
        self.remove(&id);
        self.changed.insert(id.clone());
        self.by_id.insert(id.clone(), Measured { id, group, bytes: 0 });
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Group> {
        let measured = self.by_id.remove(id)?;
        self.changed.remove(id);
        self.bytes -= measured.bytes;
        Some(measured.group)
    }

    /// The groups from this bound on, in the order of their ids.
    pub(super) fn starting_at(
        &self,
        bound: Bound<&Arc<str>>,
    ) -> impl Iterator<Item = (&Arc<str>, &Group)> + use<'_> {
        self.by_id.range::<Arc<str>, _>((bound, Bound::Unbounded)).map(|(id, measured)| (id, &measured.group))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Arc<str>, &mut Group)> {
        self.changed.extend(self.by_id.keys().cloned());
        self.by_id.iter_mut().map(|(id, measured)| (id, &mut measured.group))
    }

    /// The estimated memory of all groups, without their offsets.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Measures the groups that may have changed.
    pub(super) fn measure_changed(&mut self) {
        while let Some(id) = self.changed.pop_first() {
            let measured = self.by_id.get_mut(&id).expect("a removed group is not marked as changed");
            self.bytes -= measured.bytes;
            measured.bytes = measured.group.bytes();
            self.bytes += measured.bytes;
        }
    }

    pub(super) fn assert_counted(&self) {
        let mut bytes = 0;
        for Measured { group, .. } in self.by_id.values() {
            match group {
                Group::Classic(_) => {}
                Group::Consumer(group) => group.assert_counted(),
                Group::Share(group) => group.assert_counted(),
            }
            bytes += group.bytes();
        }
        assert_eq!(self.bytes, bytes, "the memory of all groups must be the sum of each group's");
    }
}
