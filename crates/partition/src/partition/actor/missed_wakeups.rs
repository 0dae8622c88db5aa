//! Reports to the simulator any work of a partition that makes progress only because of a tick or an unrelated event.

use norn_env::{
    clock::Instant,
    stall::{Awaited, Kind, Work},
};
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionId};

use crate::partition::state::PartitionState;

/// Describes all replicas of a partition as the target of a wait.
pub fn awaits_partition(id: PartitionId) -> Awaited {
    Awaited::Partition { topic: id.topic.0.into_bytes(), index: id.index.0 }
}

fn awaits_replica(id: PartitionId, node: NodeId) -> Awaited {
    Awaited::Replica { topic: id.topic.0.into_bytes(), index: id.index.0, node: node.0 }
}

/// Reports the exchanges that a tick at `now` reopens. A throttled follower is silent on purpose, and is not reported.
pub(in crate::partition) fn report_silent_followers(state: &PartitionState, now: Instant) {
    for (node, silence) in state.replica.silent_followers(now) {
        if !state.replication.paces().is_held(node, now) {
            let follower = awaits_replica(state.context.id.partition_id(), node);
            Work::new("hear from a follower", follower).report(Kind::Expired, silence);
        }
    }
}

/// Notes whether readers have yet to learn of new records, or of a change of leadership.
pub(in crate::partition) fn note_unpublished(state: &mut PartitionState) {
    let view = state.publisher.view();
    let high_watermark = state.replica.bounds().high_watermark;
    let last_stable = state.producers.transactions().last_stable(high_watermark);
    let hides_records =
        view.high_watermark < high_watermark || (view.last_stable < last_stable && !view.is_stable_lowered);
    let has_other_epoch = view.epoch != state.replica.leads_in().unwrap_or(LeaderEpoch::NONE);

    let work = Work::new("publish a view", awaits_partition(state.context.id.partition_id()));
    state
        .publisher
        .wakeup_detector
        .note(work, has_other_epoch || (hides_records && view.unavailable.is_none()));
}
