//! `hw-monotonic`: a replica keeps its high watermark across a clean shutdown.
//!
//! Clients hardly notice a replica that forgets its high watermark, because the next leader raises it again at once. But a leader
//! with too few in-sync replicas cannot, and then hides committed records. The replica also no longer refuses to truncate those
//! records.

use std::collections::BTreeMap;

use norn_core::metadata::PartitionEpoch;
use norn_core::replica::ReplicaState;
use norn_protocol::types::{NodeId, Offset, PartitionId};

use super::{Checked, Process, ensure};
use crate::faults::FaultKind;

/// Whether after this kind of fault a shutdown may leave no marker, or a start may not find what the shutdown has written.
pub(super) fn may_lose_checkpoint(kind: FaultKind) -> bool {
    let others = [FaultKind::BadStart, FaultKind::FailPoint];
    kind.hinders_disk() || FaultKind::CORRUPTIONS.contains(&kind) || others.contains(&kind)
}

#[derive(Default)]
pub(super) struct RestartCheck {
    replicas: BTreeMap<(NodeId, PartitionId), Replica>,
    /// The newest state of each partition that a move has left without that replica.
    removals: BTreeMap<(NodeId, PartitionId), PartitionEpoch>,
}

/// The last state that a replica reported.
struct Replica {
    incarnation: u64,
    state: ReplicaState,
    /// The high watermark that its log must keep.
    kept: Offset,
}

impl RestartCheck {
    /// The replica is moved away. If it is added again, it may begin with a new log.
    pub fn note_removal(&mut self, node: NodeId, partition: PartitionId, epoch: PartitionEpoch) {
        self.removals.insert((node, partition), epoch);
    }

    /// Checks a replica's new state.
    /// `is_intact` tells whether an incarnation has shut down cleanly, and nothing has changed its files since.
    pub fn observe(
        &mut self,
        process: Process,
        partition: PartitionId,
        state: &ReplicaState,
        is_intact: impl FnOnce(u64) -> bool,
    ) -> Checked {
        let Process { node, incarnation } = process;
        let id = (node, partition);
        let has = state.high_watermark;
        let former = self.replicas.remove(&id);
        let recorded = match &former {
            Some(former) if former.incarnation == incarnation => {
                // A data directory drops the high watermarks of a new log until its first group commit is done.
                let is_recorded = has != former.state.high_watermark && former.state.flushed > Offset::ZERO;
                if is_recorded { has } else { former.kept }
            }
            _ => Offset::ZERO,
        };
        let kept = recorded.min(has).min(state.flushed);
        self.replicas.insert(id, Replica { incarnation, state: *state, kept });

        let Some(former) = former.filter(|former| former.incarnation + 1 == incarnation) else {
            return Ok(());
        };
        let was_removed = self.removals.get(&id).copied() > former.state.partition_epoch;
        ensure(has >= former.kept || was_removed || !is_intact(former.incarnation), "hw-monotonic", || {
            format!(
                "node {node} shut down with high watermark {}, but restarted with the lower high \
                 watermark {has}",
                former.kept
            )
        })
    }
}
