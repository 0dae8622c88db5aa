//! How far the replicas of a compacted partition have cleaned their logs, and when a cleaned log can no
//! longer be trusted.
//!
//! Each replica cleans its own log, at its own pace. Two invariants keep the replicas equivalent:
//!
//! 1. A record may be missing only while the record that replaced it exists.
//! 2. A tombstone may be removed only when no replica has an older record of its key.
//!
//! Expiring tombstones by time alone would break the second one. A replica that is down for longer than
//! `delete.retention.ms` would never get the tombstone, and would serve the deleted key once it leads. So
//! each Ack reports the follower's cleaned offset, and each Append carries the minimum over all assigned
//! replicas (`everywhere`). Tombstones expire only below that minimum. After a new exchange with a follower,
//! the minimum cannot rise until that follower reports again, since its disk may be new.
//!
//! A follower that copies cleaned records inherits the leader's `sparse_end`, because it lacks the replaced
//! records too.
//!
//! A follower empties its log and copies the leader's if either invariant may be broken:
//!
//! - An unclean election may have lost the records that replaced some of its own (`predates`).
//! - The others have advanced the minimum without it (`was_left_out`). That happens if the replica was
//!   reassigned away and back while its broker was down, or if its disk was restored from a backup.

use norn_protocol::types::{LeaderEpoch, Offset};

/// A replica's compaction state. The partition's task stores it in the log's checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cleaned {
    /// Below this offset the log has at most one record of each key (Kafka's first dirty offset).
    pub offset: Offset,
    /// The end of the sparse part of the log, which may lack records that a record below this offset has replaced. The log may
    /// end before this offset while it copies a compacted log.
    pub sparse_end: Offset,
    /// All replicas have cleaned up to here, or have copied only from such replicas. Tombstones below it may expire.
    pub everywhere: Offset,
    /// The newest unclean election after which the log is known to agree with a leader's.
    pub unclean_epoch: LeaderEpoch,
}

/// The part of the leader's [`Cleaned`] that each Append carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderCleaned {
    pub sparse_end: Offset,
    pub everywhere: Offset,
}

impl LeaderCleaned {
    /// The offsets of a log that was never cleaned.
    pub const NONE: LeaderCleaned = Cleaned::NONE.for_followers();
}

impl Cleaned {
    /// The offsets of a log that was never cleaned.
    pub const NONE: Cleaned = Cleaned {
        offset: Offset::ZERO,
        sparse_end: Offset::ZERO,
        everywhere: Offset::ZERO,
        unclean_epoch: LeaderEpoch::NONE,
    };

    /// Whether compaction has touched the log. Otherwise nothing here has to be stored.
    pub fn is_any(&self) -> bool {
        self.sparse_end > Offset::ZERO || self.everywhere > Offset::ZERO
    }

    /// Returns whether the checkpoint, which contains `stored`, must be written before the log's next records. An increase of the
    /// replicas' minimum cleaned offset that this log has itself reached can wait for the next pass.
    pub fn must_replace(&self, stored: &Cleaned) -> bool {
        self.sparse_end != stored.sparse_end
            || (self.is_any() && self.unclean_epoch != stored.unclean_epoch)
            || self.everywhere < stored.everywhere
            || self.everywhere > stored.everywhere.max(self.offset)
    }

    pub(super) const fn for_followers(&self) -> LeaderCleaned {
        LeaderCleaned { sparse_end: self.sparse_end, everywhere: self.everywhere }
    }

    /// Whether an unclean election may have lost records that replaced some of this log, whose last record has `last_epoch`.
    pub(super) fn predates(&self, unclean_epoch: LeaderEpoch, last_epoch: LeaderEpoch) -> bool {
        self.is_any() && unclean_epoch > self.unclean_epoch.max(last_epoch)
    }

    /// Whether the others may have removed tombstones without waiting for this log: it was moved away and back while its broker was
    /// down, or is an old copy of a disk.
    pub(super) fn was_left_out(&self, leader: LeaderCleaned, log_start: Offset) -> bool {
        leader.everywhere > self.offset.max(self.everywhere).max(log_start)
    }

    /// Adopts the leader's compaction state from an Append. `copied_from` is the first offset of its records, if it has any.
    pub(super) fn follow(&mut self, leader: LeaderCleaned, copied_from: Option<Offset>) {
        self.everywhere = self.everywhere.max(leader.everywhere);
        if copied_from.is_some_and(|from| from < leader.sparse_end) {
            self.sparse_end = self.sparse_end.max(leader.sparse_end);
        }
    }

    /// Updates the state for a replica that becomes leader at `end`. If it was elected before it had copied everything, the
    /// offsets from `end` on get new records.
    pub(super) fn lead(&mut self, end: Offset, unclean_epoch: LeaderEpoch) {
        self.sparse_end = self.sparse_end.min(end);
        self.everywhere = self.everywhere.min(end);
        self.unclean_epoch = unclean_epoch;
    }
}
