//! `move-complete`: a reassignment completes only when the partition is as safe on its target replicas as it was before
//! (KAFKA-15665). Each removal of a replica starts a new leader epoch.
//!
//! `no-move-back`: the planner never returns a partition to replicas that it has moved the partition away from, while the brokers,
//! the operator's requests and the controller stay the same.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::metadata::{Image, ImageDelta, Partition};
use norn_protocol::types::{NodeId, PartitionId};

use super::{Checked, ensure, with_subject};

const CHECKER: &str = "move-complete";

/// Checks two states of a partition, between which there may have been others. `min_isr` is the lowest value in effect in
/// between.
pub(super) fn check(former: &Partition, next: &Partition, min_isr: usize) -> Checked {
    let stray =
        next.isr.iter().chain(&next.elr).chain(&next.leader).find(|node| !next.replicas.contains(node));
    ensure(stray.is_none(), CHECKER, || {
        format!("{stray:?} is the leader or electable, but is not a replica of {next:?}")
    })?;
    let removed: Vec<_> =
        former.replicas.iter().copied().filter(|node| !next.replicas.contains(node)).collect();
    ensure(removed.is_empty() || next.leader_epoch > former.leader_epoch, CHECKER, || {
        format!("the replicas {removed:?} were removed without a bump of leader epoch {}", next.leader_epoch)
    })?;
    if next.partition_epoch.0 != former.partition_epoch.0 + 1 {
        return Ok(());
    }

    let original = former.reassignment.as_ref().map_or(&former.replicas, |moving| &moving.original);
    let has_counted = removed.iter().any(|node| original.contains(node) || former.is_electable(*node));
    if next.reassignment.is_some() {
        return ensure(!has_counted, CHECKER, || {
            format!("the replicas {removed:?} were removed before the reassignment completed: {former:?}")
        });
    }

    let lagging = next.replicas.iter().find(|node| !original.contains(node) && !next.isr.contains(node));
    ensure(lagging.is_none(), CHECKER, || {
        format!("a reassignment completed as {next:?}, but the new replica {lagging:?} is not in the ISR")
    })?;
    // The change that completes the reassignment may also have removed original replicas from the ISR, unless it is a leader's
    // request to expand the ISR.
    let has_shrunk = former.isr.iter().any(|node| next.replicas.contains(node) && !next.isr.contains(node));
    let has_grown = former.leader == next.leader && !next.isr.is_subset(&former.isr) && !has_shrunk;
    let is_in_sync = |node: &&NodeId| has_grown && former.isr.contains(node);
    let originals_in_sync = original.iter().filter(is_in_sync).count();
    let needed = min_isr.max(originals_in_sync).min(next.replicas.len());
    ensure(!has_counted || (next.leader.is_some() && next.isr.len() >= needed), CHECKER, || {
        format!(
            "a reassignment removed {removed:?} and completed as {next:?}, although it needs a leader \
             and {needed} in-sync replicas"
        )
    })
}

/// The planner's moves since its inputs last changed.
#[derive(Default)]
pub(super) struct MoveBackCheck {
    /// The sets of replicas that each partition has left.
    left: BTreeMap<PartitionId, Vec<BTreeSet<NodeId>>>,
    /// Whether the next moves may have been planned before the change, so that a new plan may revert them.
    may_be_stale: bool,
}

impl MoveBackCheck {
    /// Notes a change of the planner's inputs, or a new controller, after this image.
    pub fn forget(&mut self, before: &Image) {
        self.left.clear();
        self.may_be_stale |= before.node_changes().is_under_way();
    }

    pub fn follow(&mut self, before: &Image, image: &Image, delta: &ImageDelta) -> Checked {
        let old = before.node_changes();
        let new = image.node_changes();
        let has_request =
            old.departures != new.departures || old.balances != new.balances || old.drained != new.drained;
        let keeps_store =
            image.brokers().all(|broker| before.store_reach(broker.node) == image.store_reach(broker.node));
        if has_request || !keeps_store || !delta.brokers.is_empty() {
            self.forget(before);
        }

        let is_stale = self.may_be_stale;
        for changed in &delta.changed {
            for index in &changed.partitions {
                let id = PartitionId::new(changed.topic.id, *index);
                let Some((former, next)) = before.partition(id).zip(image.partition(id)) else { continue };
                if former.target() == next.target() {
                    continue;
                }
                let planned = new.moves.get(&id);
                let is_planned =
                    planned != old.moves.get(&id) && planned.is_some_and(|to| to == next.target());
                if is_planned {
                    self.may_be_stale = false;
                }
                if is_planned && !is_stale {
                    let moved = self.note_move(id, former.target(), next.target());
                    moved.map_err(|finding| {
                        with_subject(format_args!("{}-{index}", changed.topic.name), finding)
                    })?;
                } else {
                    self.left.remove(&id);
                }
            }
        }
        Ok(())
    }

    fn note_move(&mut self, id: PartitionId, from: &[NodeId], to: &[NodeId]) -> Checked {
        let [from, to] = [from, to].map(|nodes| nodes.iter().copied().collect::<BTreeSet<_>>());
        // Another order only changes the preferred leader.
        if from == to {
            return Ok(());
        }
        let left = self.left.entry(id).or_default();
        left.push(from);
        ensure(!left.contains(&to), "no-move-back", || {
            format!("the planner moves the partition back to {to:?}, after it has left {left:?} in turn")
        })
    }
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::Reassignment;
    use norn_protocol::types::{LeaderEpoch, PartitionIndex, TopicId};

    use super::*;
    use crate::invariants::tests::assignment as partition;

    fn nodes(ids: &[i32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_move_ends_with_its_new_replicas_and_enough_others_in_sync() {
        let moving = Some(Box::new(Reassignment { original: nodes(&[1, 2, 3]), target: nodes(&[1, 2, 4]) }));
        let former = Partition { reassignment: moving, ..partition(0, &[1, 2, 4, 3], &[1, 3]) };
        let holds = |next: Partition, min_isr| check(&former, &next, min_isr).is_ok();
        assert!(holds(partition(1, &[1, 2, 4], &[1, 4]), 2));
        assert!(!holds(partition(1, &[1, 2, 4], &[1, 4]), 3));
        assert!(!holds(partition(1, &[1, 2, 4], &[1, 2]), 1));
        assert!(!holds(Partition { leader_epoch: LeaderEpoch(0), ..partition(1, &[1, 2, 4], &[1, 4]) }, 2));
        // A cancellation removes a replica that has never counted.
        assert!(holds(partition(1, &[1, 2, 3], &[1, 3]), 3));
    }

    #[test]
    fn a_partition_returns_to_former_replicas_only_after_a_change() {
        let id = PartitionId::new(TopicId::NONE, PartitionIndex(0));
        let mut check = MoveBackCheck::default();
        assert!(check.note_move(id, &nodes(&[1, 2]), &nodes(&[2, 1])).is_ok());
        assert!(check.note_move(id, &nodes(&[2, 1]), &nodes(&[1, 3])).is_ok());
        assert!(check.note_move(id, &nodes(&[1, 3]), &nodes(&[1, 2])).is_err());
        check.forget(&Image::default());
        assert!(check.note_move(id, &nodes(&[1, 2]), &nodes(&[1, 3])).is_ok());
    }
}
