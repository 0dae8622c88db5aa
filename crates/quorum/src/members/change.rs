//! The membership changes that an operator can request, and their steps. `core::changes` decides whether a step is safe now,
//! which depends on the members that respond to the leader.

use super::Members;

/// A change of a node's role in the quorum. Each variant names a target state, so it is idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Make the node with this id a voter.
    Promote(u64),
    /// Make the node a learner. It still replicates the log, as every broker must.
    Demote(u64),
    /// Remove the node from the quorum. Its data directory can never rejoin.
    End(u64),
}

/// Why a change was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "The cluster's feature level allows no change of the voters: raise it with `norn cluster upgrade`."
    )]
    Level,
    #[error(
        "Node {node} has not joined the cluster: start it with controller.quorum.bootstrap.servers, or check its log if it is \
         already running."
    )]
    NotAMember { node: u64 },
    #[error("Node {node} is the last voter: add another one first.")]
    LastVoter { node: u64 },
    #[error(
        "Node {node} is down, unreachable, or has not caught up with the metadata log, so it cannot vote yet: try again once it \
         is running."
    )]
    Behind { node: u64 },
    #[error(
        "The change needs a majority of the voters {voters:?}, and of these {silent:?} are down or behind: start them, or remove \
         them first."
    )]
    NoMajority { voters: Vec<u64>, silent: Vec<u64> },
}

/// One change of Raft's configuration, by the Raft id that it concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Promote(u64),
    Demote(u64),
    RemoveLearner(u64),
}

impl Members {
    /// Returns whether this membership already satisfies the change.
    ///
    /// # Errors
    /// If no leader could make the change.
    pub fn fulfil(&self, change: Change) -> Result<bool, Refusal> {
        Ok(self.next_step(change)?.is_none())
    }

    /// The next step of the change; `None` once it is made.
    pub(crate) fn next_step(&self, change: Change) -> Result<Option<Step>, Refusal> {
        let (Change::Promote(node) | Change::Demote(node) | Change::End(node)) = change;
        let voter = self.of_node(node).find(|raft_id| self.is_voter(*raft_id));
        let learner = self.of_node(node).filter(|raft_id| !self.is_voter(*raft_id)).max();
        Ok(match (change, voter, learner) {
            (Change::Promote(_), Some(_), _) => None,
            (Change::Promote(_), None, Some(learner)) => Some(Step::Promote(learner)),
            (Change::Promote(_), None, None) => return Err(Refusal::NotAMember { node }),
            (_, Some(_), _) if self.voters.len() == 1 => return Err(Refusal::LastVoter { node }),
            (_, Some(voter), _) => Some(Step::Demote(voter)),
            (Change::Demote(_), None, _) => None,
            (Change::End(_), None, learner) => learner.map(Step::RemoveLearner),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::{Address, Member};
    use uuid::Uuid;

    fn member(node: u64) -> Member {
        Member { node, directory: Uuid::from_u128(node.into()) }
    }

    /// Voters 1 and 2, and learner 3, each under its node id as Raft id.
    fn members() -> Members {
        let initial_voters = [1, 2].map(|node| (node, member(node).directory)).into();
        Members::bootstrapped_with(&initial_voters).admit(3, member(3).directory).unwrap().members
    }

    #[test]
    fn a_change_takes_the_steps_that_the_members_lack() {
        let steps = |node| {
            [Change::Promote, Change::Demote, Change::End].map(|change| members().next_step(change(node)))
        };
        assert_eq!(steps(2), [Ok(None), Ok(Some(Step::Demote(2))), Ok(Some(Step::Demote(2)))]);
        assert_eq!(steps(3), [Ok(Some(Step::Promote(3))), Ok(None), Ok(Some(Step::RemoveLearner(3)))]);
        assert_eq!(steps(4), [Err(Refusal::NotAMember { node: 4 }), Ok(None), Ok(None)]);
        let alone = members().with_voters(&[1], &[2, 3]).unwrap();
        assert_eq!(alone.next_step(Change::End(1)), Err(Refusal::LastVoter { node: 1 }));
    }

    #[test]
    fn an_ended_directory_never_returns_and_an_empty_disk_may_have_its_node_id() {
        let ended = Members::decode(&members().without(3).encode()).unwrap();
        assert!(ended.has_ended(&member(3)) && ended.has_left(3) && ended.has_removed(3));
        assert_eq!(ended.admit(3, member(3).directory), None);
        let reused = ended.admit(3, Uuid::max()).unwrap().members;
        assert!(reused.has_ended(&member(3)) && !reused.has_left(3) && reused.has_moved(3));
    }

    #[test]
    fn only_another_address_changes_the_members_and_only_a_second_one_is_a_move() {
        let at = |port| [(member(2), Address { host: "two".to_owned(), port })].into();
        let first = members().with_addresses(&at(1)).unwrap();
        assert_eq!(first.with_addresses(&at(1)), None);
        let second = Members::decode(&first.with_addresses(&at(2)).unwrap().encode()).unwrap();
        let state = |members: &Members| {
            (members.address(2).map(|address| address.port), members.has_moved(2), members.last_raft_id())
        };
        assert_eq!([&first, &second].map(state), [(Some(1), false, 4), (Some(2), true, 5)]);
    }
}
