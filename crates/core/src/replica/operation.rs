//! Times the operations that occupy a replica's log, and handles reads that fail.
//!
//! Writes queue behind a deletion, a snapshot or the swap of a cleaned segment, so they never start if that operation hangs. The
//! partition therefore reports every operation, whatever its kind, and each can make the disk count as stalled. This is the only
//! timer of an open log's changes: the partition's health and metrics follow [`Replica::stalls_at`] too.

use std::time::Instant;

use norn_protocol::types::NodeId;

use super::state::{Replica, Role};

impl Replica {
    /// When the log counts as stalled, unless its operations end before. An offline replica waits for none.
    pub fn stalls_at(&self) -> Option<Instant> {
        if matches!(self.role, Role::Offline(_)) {
            return None;
        }
        self.shared.stalls_at()
    }

    /// The start of the oldest write, flush or other operation in progress.
    pub fn waits_since(&self) -> Option<Instant> {
        self.shared.waits_since()
    }

    /// The start of the write in progress.
    pub fn write_began(&self) -> Option<Instant> {
        self.shared.log.write.as_ref().map(|write| write.began)
    }

    /// The start of the oldest flush in progress.
    pub fn flush_began(&self) -> Option<Instant> {
        self.shared.log.oldest_flush()
    }

    pub(super) fn directory_hung(&mut self, is_hung: bool, now: Instant) {
        if is_hung {
            self.shared.dir_hung_since.get_or_insert(now);
        } else {
            self.shared.dir_hung_since = None;
        }
    }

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

    pub(super) fn read_hangs(&mut self, now: Instant) {
        self.read_failed(now);
        if let Role::Leader(leader) = &mut self.role {
            leader.resign_if_replaceable(&self.shared, now);
        }
    }

    pub(super) fn replication_stalled(&mut self, follower: NodeId, now: Instant) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.resign_if_awaiting(follower, &self.shared, now) {
            self.read_failed(now);
        }
    }
}
