//! Times the operations that occupy a replica's log.
//!
//! Writes queue behind a deletion, a snapshot or the swap of a cleaned segment, so they never start if that operation hangs. The
//! partition therefore reports every operation, whatever its kind, and each can make the disk count as stalled.

use std::time::Instant;

use norn_protocol::types::NodeId;

use super::message::Action;
use super::state::{Replica, Role};

impl Replica {
    /// Records that an operation has started on the log. Only one runs at a time.
    pub fn operation_began(&mut self, now: Instant) {
        self.shared.busy_since = Some(now);
    }

    /// Begins or ends a stall that the partition has detected before the stall timeout, because its whole data directory hangs.
    /// The replica reacts as to any stall. Its disk counts as slow afterwards only if the operation took the full timeout.
    pub fn set_stalled_early(&mut self, is_stalled: bool, now: Instant, actions: &mut Vec<Action>) {
        self.shared.stalled_early_at = is_stalled.then_some(now);
        self.advance(now, actions);
    }

    /// The disk has failed a read. It counts as slow, like one that has stalled, so a leader resigns if enough healthy replicas remain.
    pub fn read_failed(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let settings = &self.shared.settings;
        self.shared.disk.check_stall(settings.write_time_max, settings, now);
        self.advance(now, actions);
    }

    /// A read that hangs or fails on this node's disk blocks the messages to `follower`. A leader that waits for this follower cannot
    /// commit, so it resigns once another replica has all acknowledged records.
    pub fn replication_stalled(&mut self, follower: NodeId, now: Instant, actions: &mut Vec<Action>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.resign_if_awaiting(follower, &self.shared, now) {
            self.read_failed(now, actions);
        }
    }

    /// The operation has ended. If it had stalled, a follower tells its leader that the disk responds again.
    pub fn operation_ended(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(began) = self.shared.busy_since.take() else { return };
        let took = now - began;
        // A write is timed together with its flush.
        if !self.is_writing() {
            self.shared.disk.operated(took, &self.shared.settings, now);
        }
        if took >= self.shared.settings.write_time_max {
            self.shared.disk.check_stall(took, &self.shared.settings, now);
            self.advance(now, actions);
        }
    }
}
