//! Times the operations that occupy a replica's log, and handles reads that fail.
//!
//! Writes queue behind a deletion, a snapshot or the swap of a cleaned segment, so they never start if that operation hangs. The
//! partition therefore reports every operation, whatever its kind, and each can make the disk count as stalled.

use std::time::Instant;

use norn_protocol::types::NodeId;

use super::state::{Replica, Role};

impl Replica {
    pub(super) fn operation_ended(&mut self, now: Instant) {
        let Some(began) = self.shared.busy_since.take() else { return };
        let took = now - began;
        // A truncation or a padding does not count towards a series of slow flushes.
        if !self.is_writing() {
            self.shared.disk.operated(took, &self.shared.settings, now);
        }
        self.shared.disk.check_stall(took, &self.shared.settings, now);
    }

    /// Classifies the disk as slow, like one that has stalled.
    pub(super) fn read_failed(&mut self, now: Instant) {
        let settings = &self.shared.settings;
        self.shared.disk.check_stall(settings.write_time_max, settings, now);
    }

    pub(super) fn replication_stalled(&mut self, follower: NodeId, now: Instant) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.resign_if_awaiting(follower, &self.shared, now) {
            self.read_failed(now);
        }
    }
}
