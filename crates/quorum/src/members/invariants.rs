//! The invariants of each membership change. Production does not check them.

use std::collections::BTreeSet;

use raft::eraftpb::ConfState;

use super::{ENDED_MAX, Members};

impl Members {
    /// Checks the members that a leader proposes in place of these.
    pub(crate) fn check_successor(&self, next: &Members) {
        assert!(next.last_raft_id > self.last_raft_id, "newer members have a higher last Raft id");
        assert_ne!(*next, self.successor(), "a membership change is not empty");
        if next.addresses.values().all(|address| !address.host.is_empty()) {
            assert_eq!(Members::decode(&next.encode()).as_ref(), Ok(next), "all nodes read the same members");
        }

        let mut listed = next.voters.iter().chain(next.addresses.keys());
        assert!(listed.all(|id| next.get(*id).is_some()), "only members have votes and addresses: {next:?}");
        assert_eq!(next.voting_nodes().len(), next.voters.len(), "a node has one vote: {next:?}");
        assert!(
            self.ended.len() >= ENDED_MAX || next.ended.starts_with(&self.ended),
            "a removed member is remembered: {next:?}"
        );
        for (id, member) in &next.by_raft_id {
            assert!(
                *id > self.last_raft_id || self.get(*id) == Some(member),
                "no Raft id is given twice: {next:?}"
            );
            assert!(!next.ended.contains(member), "a removed member never returns: {next:?}");
            let has_moved = self.address(*id).is_some_and(|former| next.address(*id) != Some(former));
            assert!(
                !has_moved || next.moved.contains(&member.node),
                "a change of address is remembered: {next:?}"
            );
        }
        for node in next.moved.difference(&self.moved) {
            assert!(
                self.of_node(*node).any(|id| self.address(id).is_some()),
                "a node's first address does not count as a change of address: {next:?}"
            );
        }
    }

    /// Compares the members with the configuration of raft-rs, unless that is joint.
    pub(crate) fn check_configuration(&self, state: &ConfState) {
        if state.voters_outgoing.is_empty() {
            let mut ids: BTreeSet<u64> = state.voters.iter().copied().collect();
            assert_eq!(ids, self.voters, "Raft counts the votes of the listed voters");
            ids.extend(&state.learners);
            assert!(self.raft_ids().eq(ids), "Raft replicates to the listed members: {state:?} for {self:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    #[should_panic = "no Raft id is given twice"]
    fn a_new_disk_under_a_former_raft_id_is_noticed() {
        let members = Members::bootstrapped_with(&[(1, Uuid::nil())].into());
        members.check_successor(&Members::bootstrapped_with(&[(1, Uuid::max())].into()).successor());
    }
}
