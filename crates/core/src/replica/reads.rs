//! Decides which followers serve consumers (KIP-392).
//!
//! A leader sends consumers only to followers that will agree to serve them once their image is current. Otherwise a consumer
//! would be redirected back and forth forever.

use std::time::Duration;

use norn_protocol::types::{LeaderEpoch, NodeId, Offset};

use super::bounds::Bounds;
use super::state::{Replica, Role};

/// The leader of a follower that serves consumers, up to its own high watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Following {
    pub leader: NodeId,
    pub epoch: LeaderEpoch,
}

/// A follower to which its leader may send consumers. As a member of the ISR it has all committed records from its log start on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReplica {
    pub node: NodeId,
    pub log_start: Offset,
}

impl ReadReplica {
    /// Whether a consumer at `offset` may be sent there. Only the leader, whose `bounds` these are, decides what is out of range.
    pub fn has(&self, offset: Offset, bounds: Bounds) -> bool {
        (self.log_start.max(bounds.start)..=bounds.high_watermark).contains(&offset)
    }
}

impl Replica {
    /// Lets a new high watermark wait up to `delay` to be sent together with records, in a partition that sends no consumers to
    /// followers. That saves a third of the messages, but the successor of a failed leader may start with an older high
    /// watermark.
    pub fn with_high_watermark_delay(mut self, delay: Duration) -> Replica {
        self.shared.high_watermark_delay = delay;
        self
    }

    /// The leader, if this replica is in the ISR, its log is a prefix of that leader's, and its disk responds.
    pub fn following(&self) -> Option<Following> {
        let (Role::Follower(follower), Some(partition)) = (&self.role, &self.shared.partition) else {
            return None;
        };
        let serves = partition.isr.contains(&self.shared.node) && !follower.is_stalled();
        if !serves {
            return None;
        }
        let leader = follower.followed?.leader;
        Some(Following { leader, epoch: partition.leader_epoch })
    }

    /// The members of the ISR that replicate from this one now. Empty unless it leads.
    pub fn read_replicas(&self) -> impl Iterator<Item = ReadReplica> {
        let followers =
            self.leader().into_iter().flat_map(|leader| leader.successors(&self.shared).followers.values());
        followers
            .filter(|follower| {
                follower.is_replicating() && self.shared.isr().any(|member| *member == follower.node)
            })
            .map(|follower| ReadReplica { node: follower.node, log_start: follower.log_start })
    }
}
