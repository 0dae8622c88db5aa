//! Keeps nodes that predate a disaster [recovery](crate::recovery) from connecting to the recovered nodes.

use super::hello::{Hello, HelloError};
use crate::members::Members;
use crate::recovery::Lineage;

impl Hello {
    /// The number of the recovery that began the node's log; `None` if it has no log.
    pub fn recovery(&self) -> Option<u32> {
        self.members().map(Members::recovery)
    }

    /// The number of the latest recovery that the node has taken part in, with or without a log.
    fn latest_recovery(&self) -> u32 {
        Lineage::recovery_of(self.from.directory).max(self.recovery().unwrap_or(0))
    }

    pub(super) fn check_recovery(&self, other: &Hello) -> Result<(), HelloError> {
        let node = other.from.node;
        if other.recovery().is_some_and(|theirs| theirs < self.latest_recovery()) {
            return Err(HelloError::BeforeRecovery { node });
        }
        if self.recovery().is_some_and(|ours| ours < other.latest_recovery()) {
            Err(HelloError::AfterRecovery { node })
        } else {
            Ok(())
        }
    }

    /// Returns the number of the recovery that made this node's log obsolete, if `other` proves that there was one. That requires
    /// `other` to have the newer log, and both nodes to be known to belong to the same cluster.
    pub fn outdated_by(&self, other: &Hello) -> Option<u32> {
        let is_same_cluster = self.from.cluster_id.is_some() && self.from.cluster_id == other.from.cluster_id;
        let ours = self.recovery()?;
        let theirs = other.recovery()?;
        (is_same_cluster && ours < theirs).then_some(theirs)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Action, ClusterBootstrap, Event, Identity, LogAtStart, ProtocolVersions};
    use super::*;
    use uuid::Uuid;

    /// The id of a node's log after this many recoveries.
    fn id(node: u8, recovery: u32) -> Uuid {
        match recovery {
            0 => Uuid::from_u128(node.into()),
            _ => Lineage { recovery, initial_voters: 3 }.id([node; 16]),
        }
    }

    fn node(node: u8, recovery: u32, members: Option<Members>) -> ClusterBootstrap {
        let own = Identity {
            node: node.into(),
            directory: id(node, recovery),
            incarnation: Uuid::nil(),
            protocol: ProtocolVersions::OF_THIS_BUILD,
            cluster_id: Some("c".to_owned()),
        };
        ClusterBootstrap::new(
            own,
            [1, 2, 3].into(),
            members.map_or(LogAtStart::None, LogAtStart::Bootstrapped),
        )
    }

    fn former_voter() -> Hello {
        let initial_voters = [1, 2, 3].map(|node| (u64::from(node), id(node, 0)));
        node(3, 0, Some(Members::bootstrapped_with(&initial_voters.into()))).hello()
    }

    fn recovered() -> Members {
        Members::bootstrapped_with(&[(1, id(1, 1))].into())
    }

    #[test]
    fn only_a_newer_log_of_the_same_cluster_outdates_a_log() {
        let former = former_voter();
        let initial_voter = node(1, 1, Some(recovered()));
        let joiner = node(2, 1, None);
        for after in [initial_voter.hello(), joiner.hello()] {
            assert_eq!(after.accept(&former), Err(HelloError::BeforeRecovery { node: 3 }));
            assert_eq!(former.accept(&after), Err(HelloError::AfterRecovery { node: after.from.node }));
            assert_eq!(after.outdated_by(&former), None);
        }
        assert_eq!(initial_voter.hello().accept(&joiner.hello()), Ok(()));
        assert_eq!(
            [&initial_voter, &joiner].map(|other| former.outdated_by(&other.hello())),
            [Some(1), None]
        );
        for cluster_id in [None, Some("other".to_owned())] {
            let mut foreign = initial_voter.hello();
            foreign.from.cluster_id = cluster_id;
            assert_eq!(former.outdated_by(&foreign), None);
        }
    }

    #[test]
    fn an_empty_node_that_has_heard_a_former_voter_joins_the_recovered_quorum() {
        let mut empty = node(2, 0, None);
        let mut actions = vec![];
        empty.own.directory = Uuid::from_u128(20);
        empty.step(Event::Response { requested: 3, hello: former_voter() }, &mut actions);
        let admitted = recovered().admit(2, empty.own.directory).unwrap().members;
        empty.step(Event::Response { requested: 1, hello: node(1, 1, Some(admitted)).hello() }, &mut actions);
        assert_eq!(
            actions,
            [Action::Start { initial_voters: recovered().initial_voters().clone(), raft_id: 2 }]
        );
    }
}
