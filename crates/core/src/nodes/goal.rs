//! What the planner may do to a topic without an operator's request.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::types::{NodeId, PartitionIndex};

use super::internal::{FACTOR_UNLESS_STATED, InternalFactors};
use super::planner::PlannedMove;
use crate::metadata::{Image, Topic, WantedPlacement};

/// The replication factor that a topic should have, and the partitions that a repair may change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Goal {
    pub(super) factor: usize,
    pub(super) factor_min: usize,
    /// `None` for an internal topic from before feature level 9.
    pub(super) stored: Option<Arc<WantedPlacement>>,
}

impl Goal {
    /// Returns `None` if the topic's wanted factor is unknown. The brokers' settings decide the factor of an internal topic.
    pub fn of(topic: &Topic, internal: &InternalFactors) -> Option<Goal> {
        let stored = topic.wanted_placement();
        if !topic.is_internal() {
            return stored.cloned().map(Goal::from);
        }
        let stated = internal.of(&topic.name)?.factor;
        Some(Goal {
            factor: stated.unwrap_or(FACTOR_UNLESS_STATED),
            factor_min: stated.unwrap_or(1),
            stored: stored.cloned(),
        })
    }

    /// Whether a repair may add replicas to the partition.
    pub(super) fn may_grow(&self, index: PartitionIndex) -> bool {
        self.stored.as_ref().is_none_or(|stored| !stored.manual.contains(&index))
    }

    /// Whether a repair may move replicas of the partition to other racks. An upgrade alone must not move a replica.
    pub(super) fn may_move(&self, index: PartitionIndex) -> bool {
        self.stored.is_some() && self.may_grow(index)
    }

    /// Whether a node's removal may leave the topic with this number of replicas. A stated factor stays.
    pub fn may_shrink_to(&self, replicas: usize) -> bool {
        (self.factor_min..self.factor).contains(&replicas)
    }
}

impl From<Arc<WantedPlacement>> for Goal {
    fn from(stored: Arc<WantedPlacement>) -> Goal {
        Goal { factor: stored.factor, factor_min: stored.factor_min, stored: Some(stored) }
    }
}

impl PlannedMove {
    /// Whether the move may begin without an operator's request. Each such move adds a replica or a rack, so none undoes another.
    pub(crate) fn is_repair(&self, image: &Image) -> bool {
        let goal = image.topic(self.topic).and_then(|topic| Goal::of(topic, &InternalFactors::unstated()));
        let Some(goal) = goal else { return false };
        let is_moving = image.partition(self.id()).is_some_and(|partition| partition.reassignment.is_some());
        if is_moving || image.node_changes().is_under_way() {
            return false;
        }

        let adds_replica = self.to.len() > self.from.len();
        let adds_rack = self.to.len() == self.from.len() && racks(image, &self.to) > racks(image, &self.from);
        (adds_replica && goal.may_grow(self.index)) || (adds_rack && goal.may_move(self.index))
    }
}

fn racks(image: &Image, nodes: &[NodeId]) -> usize {
    let racks: BTreeSet<&String> =
        nodes.iter().filter_map(|node| image.broker(*node)?.rack.as_ref()).collect();
    racks.len()
}
