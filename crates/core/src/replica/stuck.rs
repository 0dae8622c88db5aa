//! Finds the followers that make no progress: they lack records of their leader, and acknowledge none.
//!
//! The ISR does not show this. A replica outside it may be catching up or not, and a member leaves only after
//! `replica.lag.time.max.ms`, and only if there is a controller.

use std::time::{Duration, Instant};

use norn_protocol::types::{NodeId, Offset};

/// The time without progress after which a follower is stuck: ten of the leader's retries, and the default timeout of a stalled
/// disk.
pub const STUCK_AFTER: Duration = Duration::from_secs(10);

/// The followers of one partition that lack records.
#[derive(Clone, Debug, Default)]
pub struct StuckFollowers(Vec<Behind>);

#[derive(Clone, Debug)]
struct Behind {
    node: NodeId,
    flushed: Option<Offset>,
    /// The time at which the follower will count as stuck; `None` once it does.
    stuck_at: Option<Instant>,
}

impl StuckFollowers {
    /// Takes the followers that lack records now, with their flushed offsets. Returns whether the stuck ones have changed.
    pub fn update(
        &mut self,
        behind: impl Iterator<Item = (NodeId, Option<Offset>)> + Clone,
        now: Instant,
    ) -> bool {
        let mut has_changed = false;
        self.0.retain_mut(|known| {
            let is_same = behind.clone().any(|follower| follower == (known.node, known.flushed));
            has_changed |= if is_same {
                known.stuck_at.take_if(|at| *at <= now).is_some()
            } else {
                known.stuck_at.is_none()
            };
            is_same
        });
        for (node, flushed) in behind {
            if self.0.iter().all(|known| known.node != node) {
                self.0.push(Behind { node, flushed, stuck_at: Some(now + STUCK_AFTER) });
            }
        }
        has_changed
    }

    /// The followers that are stuck.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|known| known.stuck_at.is_none()).map(|known| known.node)
    }

    /// When the next follower is stuck, unless it acknowledges records before.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.0.iter().filter_map(|known| known.stuck_at).min()
    }
}
