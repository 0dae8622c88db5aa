//! The reasons why a node has not joined the quorum yet, as log messages. Each says what the operator can do, unless waiting is
//! enough.

use super::hello::{HelloError, HelloLog};
use super::{ClusterBootstrap, LogAtStart};
use crate::members::Members;

/// A reason why a node has not joined the quorum yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("node {node} has not answered")]
    NoResponse { node: u64 },
    #[error(transparent)]
    Refused(HelloError),
    #[error(
        "node {node} has not heard from all other voters yet, or knows one of them with a different data directory"
    )]
    NotAgreed { node: u64 },
    #[error(
        "node {node} has data of cluster {cluster_id}, but no voter that answered has that cluster's metadata: start the voter \
         that has it, or restore its __cluster_metadata; to bootstrap a new cluster, move the data directories of the old one \
         away"
    )]
    FormerCluster { node: u64, cluster_id: String },
    #[error(
        "the metadata leader has not added this node's data directory yet: a majority of the voters {voters:?} must be up with \
         their existing disks, and no other process may run with this node.id. If those disks are permanently lost, stop all \
         nodes, and run `norn metadata recover` on a surviving node"
    )]
    NotAdmitted { voters: Vec<u64> },
    #[error(
        "no other voter that has answered has the cluster's metadata: a majority of the voters {voters:?} must be up with their \
         existing disks. If those disks are permanently lost, stop all nodes, and run `norn metadata recover`"
    )]
    NoOtherLog { voters: Vec<u64> },
    #[error(
        "a majority of the voters {voters:?} must be up with intact metadata logs: start them. If too few have one, stop all \
         nodes, and run `norn metadata recover`"
    )]
    NoMajority { voters: Vec<u64> },
    #[error("the nodes that answer have the metadata of two clusters: correct their addresses")]
    TwoClusters,
    #[error(
        "no node of controller.quorum.bootstrap.servers has answered with the metadata of a cluster: check that those nodes are \
         running, and that the setting lists their inter-node ports. A new cluster needs controller.quorum.voters, or one node \
         that lists only itself"
    )]
    NoBootstrapServer,
}

impl ClusterBootstrap {
    /// Returns the reasons why this node has not joined the quorum yet. The list is empty once it has joined.
    pub fn obstacles(&self) -> Vec<Obstacle> {
        if self.raft_id.is_some() {
            return vec![];
        }

        let mut nodes = self.other_voters();
        nodes.extend(self.responses.keys());
        let missing = nodes.iter().filter_map(|node| match self.responses.get(node) {
            None => Some(Obstacle::NoResponse { node: *node }),
            Some(Err(error)) => Some(Obstacle::Refused(error.clone())),
            Some(Ok(_)) => None,
        });
        let mut obstacles: Vec<Obstacle> = missing.collect();
        if nodes.is_empty() && self.stated.is_empty() {
            return vec![Obstacle::NoBootstrapServer];
        }

        let voters = self.newest_of_others().map_or_else(|| self.stated.clone(), Members::voting_nodes);
        let voters: Vec<_> = voters.into_iter().collect();
        let responses = || self.responses.values().flatten();
        let is_bootstrapped = responses().any(|hello| matches!(hello.log, HelloLog::Bootstrapped(_)));
        if self.log == LogAtStart::Missing {
            obstacles.push(Obstacle::NoMajority { voters });
        } else if self.newest_of_others().is_some() {
            obstacles.push(Obstacle::NotAdmitted { voters });
        } else if is_bootstrapped {
            obstacles.push(Obstacle::TwoClusters);
        } else if let LogAtStart::Bootstrapped(members) = &self.log {
            let voters = members.voters().filter_map(|raft_id| members.node_id(raft_id)).collect();
            obstacles.push(Obstacle::NoOtherLog { voters });
        } else {
            let known = responses().map(|hello| &hello.from).chain([&self.own]);
            let former = known.filter_map(|from| {
                let node = from.node;
                let cluster_id = from.cluster_id.clone()?;
                Some(Obstacle::FormerCluster { node, cluster_id })
            });
            obstacles.extend(former);
        }
        if obstacles.is_empty() {
            let own = self.proposal();
            let differs = responses().filter(|hello| match &hello.log {
                HelloLog::Unfounded { proposed, .. } => *proposed != own,
                HelloLog::Bootstrapped(_) => false,
            });
            obstacles.extend(differs.map(|hello| Obstacle::NotAgreed { node: hello.from.node }));
        }
        obstacles
    }
}
