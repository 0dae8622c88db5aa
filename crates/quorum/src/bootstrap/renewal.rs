//! Decides when a node that lost its log may rejoin under a new id. Until then the node leaves its disk unchanged: without a
//! quorum, its files or a copy of them may be the operator's only way to recover.

use super::{Action, ClusterBootstrap, HelloLog, LogAtStart};

/// The smallest number of voters that still has a majority after losing one.
const VOTERS_MIN: usize = 3;

impl ClusterBootstrap {
    /// Returns the action for a node that lost its log. Returns `None` while it waits for responses, and for any other node.
    pub(super) fn renewal(&self) -> Option<Action> {
        if self.log != LogAtStart::Missing {
            return None;
        }
        if self.stated.contains(&self.own.node) && self.stated.len() < VOTERS_MIN {
            return Some(Action::LogMissing);
        }
        // A node that never completed a startup has nothing to preserve, and the others may need it to bootstrap their cluster.
        let may_renew = self.own.cluster_id.is_none() || self.has_other_majority();
        may_renew.then_some(Action::RenewDirectory)
    }

    /// Returns whether a majority of the newest voters has answered, each with the log that it votes with.
    pub(super) fn has_other_majority(&self) -> bool {
        let Some(newest) = self.newest_of_others() else { return false };
        let with_log =
            self.responses.values().flatten().filter(|hello| matches!(hello.log, HelloLog::Bootstrapped(_)));
        let raft_ids = with_log.filter_map(|hello| newest.raft_id(hello.from.node, hello.from.directory));
        let answered = raft_ids.filter(|raft_id| newest.is_voter(*raft_id)).count();
        let voters = newest.voters().count();
        2 * answered > voters
    }
}
