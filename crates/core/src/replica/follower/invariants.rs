//! Invariants of a follower after each step. Production builds do not check them.

use super::{AckedOffsets, Follower, Stage, acknowledged_offset, response_to_open};
use crate::replica::shared::Shared;

impl Follower {
    pub fn check_invariants(&self, shared: &Shared) {
        let partition = shared.partition.as_deref();
        let is_writing = shared.log.write.is_some();
        let is_elected = partition.is_some_and(|partition| partition.leader == Some(shared.node));
        assert!(
            is_writing || !is_elected,
            "an elected replica may delay becoming leader only for a write in progress"
        );
        assert!(
            is_writing || self.copies_from.is_none(),
            "only a write in progress may delay copying records again"
        );
        if let Some(open) = &shared.pending_open {
            assert!(
                response_to_open(open, partition, shared.node).is_some(),
                "an Open that can be accepted must not stay pending"
            );
        }

        let Some(exchange) = &self.exchange else { return };
        let epoch = partition.map(|partition| partition.leader_epoch);
        assert_eq!(
            Some(exchange.id.leader_epoch),
            epoch,
            "a replication session must have the current leader epoch"
        );
        assert!(
            !exchange.is_stalled || shared.stalls_at().is_some(),
            "a replication session must not be stalled while the disk is idle"
        );
        match exchange.stage {
            Stage::Writing | Stage::Replicating { appending: Some(_), .. } => {
                assert!(
                    is_writing,
                    "a replication session may wait only for a write in progress: {exchange:?}"
                );
            }
            Stage::Ready => {}
            Stage::Replicating { appending: None, acknowledged } => self.check_in_step(shared, acknowledged),
        }
    }

    /// Checks that the follower and its leader have each other's latest offsets between two Appends.
    fn check_in_step(&self, shared: &Shared, acknowledged: Option<AckedOffsets>) {
        let log = &shared.log;
        let flushed = acknowledged_offset(shared);
        let offsets = AckedOffsets {
            flushed,
            log_start: log.start,
            cleaned: log.cleaned.offset,
            headroom: shared.headroom,
        };
        assert_eq!(acknowledged, Some(offsets), "a follower reports each change of its offsets");

        assert!(
            self.leader_sparse_end.is_some(),
            "a replicating follower must know how far its leader's log is compacted"
        );
        assert!(
            self.followed.is_some_and(|leader| log.high_watermark >= leader.high_watermark.min(log.end)),
            "a follower must adopt its leader's high watermark, up to its own log end: {self:?}"
        );
    }
}
