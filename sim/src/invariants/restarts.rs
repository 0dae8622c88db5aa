//! `hw-monotonic`: a replica keeps its high watermark across a clean shutdown.
//!
//! Clients hardly notice one that forgets it, since the next leader raises it again at once. But a leader with too few replicas in sync
//! cannot, and then hides committed records. The replica also no longer refuses to truncate them.

use std::collections::BTreeMap;

use norn_core::replica::ReplicaState;
use norn_protocol::types::{NodeId, Offset, TopicId};

use super::{ensure, Checked, Process};

/// The faults after which a start may not find what the shutdown has written.
pub(super) const DAMAGES: [&str; 8] = [
    "bad-start",
    "bit-flip",
    "disk-error",
    "disk-full",
    "disk-replace",
    "disk-restore",
    "file-damage",
    "segment-loss",
];

/// For each replica, the last incarnation that has shown it, and its high watermark then.
#[derive(Default)]
pub(super) struct RestartCheck(BTreeMap<(NodeId, TopicId, i32), (u64, Offset)>);

impl RestartCheck {
    /// `is_intact` tells whether an incarnation has shut down cleanly, and nothing has changed its files since.
    pub fn observe(
        &mut self,
        Process { node, incarnation }: Process,
        (topic, partition): (TopicId, i32),
        state: &ReplicaState,
        is_intact: impl FnOnce(u64) -> bool,
    ) -> Checked {
        let has = state.high_watermark;
        let former = self.0.insert((node, topic, partition), (incarnation, has.min(state.flushed)));
        let Some((ended, had)) = former.filter(|(ended, _)| ended + 1 == incarnation) else { return Ok(()) };
        ensure(has >= had || !is_intact(ended), "hw-monotonic", || {
            format!("node {node} has shut down with the high watermark {had}, and has started with {has}")
        })
    }
}
