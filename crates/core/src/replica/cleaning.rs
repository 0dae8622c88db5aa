//! The information that a replica provides to the log cleaner and to the producer table.

use norn_protocol::types::{LeaderEpoch, NodeId, Offset};

use super::cleaned::Cleaned;
use super::state::{Replica, Role};

impl Replica {
    /// The replica of a log that was opened with this checkpoint.
    pub fn with_cleaned(mut self, cleaned: Cleaned) -> Replica {
        self.shared.log.cleaned = cleaned;
        self
    }

    /// Returns the compaction state for the checkpoint. It must be durable before the records of an Append are written.
    pub fn cleaned(&self) -> Cleaned {
        self.shared.log.cleaned
    }

    /// The offset up to which this log should be cleaned however little of it is dirty, since tombstones wait for all replicas.
    pub fn cleaning_target(&self) -> Offset {
        let leaders = match &self.role {
            Role::Follower(follower) => follower.leader_sparse_end,
            Role::Leader(_) | Role::Offline(_) => None,
        };
        self.shared.log.cleaned.sparse_end.max(leaders.unwrap_or(Offset::ZERO))
    }

    /// The end of the records that precede the last unclean election. Records that followed them may be lost.
    pub fn end_before_unclean_election(&self) -> Offset {
        let log = &self.shared.log;
        let unclean = self.partition().map(|partition| partition.last_unclean_epoch);
        let before = unclean.and_then(|epoch| log.epochs.end_of(LeaderEpoch(epoch.0 - 1), log.end));
        before.map_or(Offset::ZERO, |before| before.end)
    }

    /// The followers that are not known to have cleaned as far as this log, and so keep its tombstones from expiring. Empty unless
    /// this replica leads.
    pub fn followers_less_cleaned(&self) -> Vec<NodeId> {
        let Cleaned { offset, everywhere, .. } = self.cleaned();
        let Some(leader) = self.leader() else { return vec![] };
        if everywhere >= offset {
            return vec![];
        }

        let followers = leader.cleaned_offsets();
        followers.filter(|(_, cleaned)| *cleaned < Some(offset)).map(|(node, _)| node).collect()
    }
}
