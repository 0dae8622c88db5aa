//! Invariants of the metadata with which a recovered cluster starts. Production builds do not check them.

use std::collections::BTreeMap;

use norn_protocol::types::NodeId;

use super::{PartitionPlan, Report};
use crate::metadata::Image;

pub fn check_recovered(
    before: &Image,
    after: &Image,
    survivors: &BTreeMap<NodeId, &Report>,
    plans: &[PartitionPlan],
) {
    for (former, next) in before.registrations().zip(after.registrations()) {
        assert!(
            next.fenced && next.epoch > former.epoch,
            "a recovery must fence each node and raise its broker epoch: {next:?}"
        );
        let departure = if survivors.contains_key(&next.node) { None } else { before.departure(next.node) };
        assert_eq!(
            after.departure(next.node),
            departure,
            "a recovery must cancel the removals of surviving nodes only"
        );
    }
    assert!(
        after.tier_store().is_none_or(|store| store.is_superseded),
        "after a recovery, the object store must be read-only for the cluster"
    );

    assert_eq!(plans.len(), after.partition_totals().all, "the plan shows each partition");
    for plan in plans {
        let states = [before, after]
            .map(|image| image.topic_by_name(&plan.topic).and_then(|topic| topic.partition(plan.index)));
        let [Some(former), Some(next)] = states else { continue };
        assert!(
            next.leader.is_none() && next.last_unclean_epoch == next.leader_epoch,
            "each partition must be leaderless in an unclean leader epoch: {next:?}"
        );
        assert!(
            plan.end.is_none_or(|end| end.epoch <= next.leader_epoch),
            "no surviving log may have a later epoch than the new leader epoch: {plan:?}"
        );
        let is_electable = |node: &NodeId| match plan.end {
            Some(_) => plan.in_sync.contains(node),
            None => former.is_electable(*node),
        };
        assert!(
            next.replicas.iter().all(|node| next.is_electable(*node) == is_electable(node))
                && plan.in_sync.iter().all(|node| next.replicas.contains(node)),
            "the electable replicas must be the survivors with the best log, or the lost replicas if \
             none survives: {next:?} for {plan:?}"
        );
    }
}
