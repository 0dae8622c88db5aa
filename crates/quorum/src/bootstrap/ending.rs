//! Decides whether a starting node was removed from its cluster. Its own log rarely says so: the leader stops sending to it.

use super::{ClusterBootstrap, LogAtStart};
use crate::members::Member;

impl ClusterBootstrap {
    /// Returns whether the node was removed from the cluster, and so may not rejoin with its current data.
    pub(super) fn has_ended(&self) -> bool {
        let own = Member { node: self.own.node, directory: self.own.directory };
        let mut known = self.members_of_others();
        if let LogAtStart::Bootstrapped(members) = &self.log {
            known.push(members);
        }
        if known.iter().any(|members| members.has_ended(&own)) {
            return true;
        }
        // The removed member may be an earlier disk of this node, or this data with another metadata log. Use the newest
        // membership, since a single node may not know that the node id is in use again.
        let newest = known.into_iter().max_by_key(|members| members.last_raft_id());
        self.own.cluster_id.is_some()
            && newest.is_some_and(|newest| newest.has_left(own.node))
            && self.has_other_majority()
    }
}
