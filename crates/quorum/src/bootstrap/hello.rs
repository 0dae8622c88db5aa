//! The Hello with which two nodes identify themselves when they connect, and the reasons to reject one.

use crate::members::{InitialVoters, Member, Members};
use std::collections::BTreeSet;
use uuid::Uuid;

/// The inter-node protocol versions that a node supports: from its cluster's feature level up to the highest that its build knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ProtocolVersions {
    pub min: u16,
    pub max: u16,
}

impl ProtocolVersions {
    /// All versions that this build supports.
    pub const OF_THIS_BUILD: ProtocolVersions = ProtocolVersions { min: 1, max: 9 };
}

/// The identity of a node's process.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Identity {
    pub node: u64,
    /// The id of the data directory that holds the metadata log.
    pub directory: Uuid,
    /// An id that is new for each process.
    pub incarnation: Uuid,
    pub protocol: ProtocolVersions,
    /// The cluster id, once one of the node's data directories records it.
    pub cluster_id: Option<String>,
}

/// The first frame of each connection, both ways.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Hello {
    pub from: Identity,
    /// The Raft id under which the node participates in the quorum.
    pub raft_id: Option<u64>,
    pub log: HelloLog,
}

/// The state of a node's metadata log, as announced in its Hello.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum HelloLog {
    /// The node has no log.
    Unfounded {
        /// The node ids of the configured voters. Empty if the node is configured with bootstrap servers only.
        stated: BTreeSet<u64>,
        /// The data directories that the node proposes as initial voters, once it has heard from all of them.
        proposed: Option<InitialVoters>,
    },
    Bootstrapped(Members),
}

/// Why a node refuses another.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum HelloError {
    #[error(
        "node {node} speaks versions {} to {} of the protocol between nodes, but this build speaks {} to {}: upgrade the older one",
        theirs.min, theirs.max, ours.min, ours.max
    )]
    Protocol { node: u64, theirs: ProtocolVersions, ours: ProtocolVersions },
    #[error("another node has this node's node.id {node}: give each node its own")]
    SameNode { node: u64 },
    #[error("the address of node {expected} leads to node {found}: correct the addresses of the voters")]
    OtherNode { expected: u64, found: u64 },
    #[error(
        "node {node} belongs to cluster {theirs}, and this node to {ours}: correct the addresses of the voters, or set the \
         log.dirs of one cluster on both"
    )]
    OtherCluster { node: u64, theirs: String, ours: String },
    #[error(
        "node {node} has the metadata of a cluster that was bootstrapped separately from this node's: keep the cluster whose \
         data you need, and move the data directories of the other cluster's nodes away"
    )]
    OtherBootstrap { node: u64 },
    #[error(
        "node {node} has metadata from before the cluster was recovered from a lost majority: stop it, and run `norn metadata \
         recover` there, or empty its log.dirs"
    )]
    BeforeRecovery { node: u64 },
    #[error(
        "node {node} has taken part in a recovery from a lost majority, and this node has not: stop this node, and run `norn \
         metadata recover` on it"
    )]
    AfterRecovery { node: u64 },
    #[error(
        "node {node} is configured with the voters {theirs:?}, but this node with {ours:?}: configure the same voters on all nodes"
    )]
    OtherVoters { node: u64, theirs: BTreeSet<u64>, ours: BTreeSet<u64> },
    #[error(
        "node {node} uses Raft id {raft_id}, which no longer belongs to its data directory: restart that node, so that it \
         rejoins under a new Raft id"
    )]
    RaftId { node: u64, raft_id: u64 },
    #[error(
        "node {node} was removed from the cluster, and cannot return with its data: stop it, or empty its log.dirs"
    )]
    Ended { node: u64 },
}

impl Hello {
    /// Checks that the sender of this Hello accepts the sender of `other`.
    pub fn accept(&self, other: &Hello) -> Result<(), HelloError> {
        let ours = &self.from;
        let theirs = &other.from;
        let node = theirs.node;
        if ours.protocol.min > theirs.protocol.max || theirs.protocol.min > ours.protocol.max {
            return Err(HelloError::Protocol { node, theirs: theirs.protocol, ours: ours.protocol });
        }
        if ours.node == node {
            return Err(HelloError::SameNode { node });
        }
        if let (Some(ours), Some(theirs)) = (&ours.cluster_id, &theirs.cluster_id)
            && ours != theirs
        {
            let theirs = theirs.clone();
            let ours = ours.clone();
            return Err(HelloError::OtherCluster { node, theirs, ours });
        }
        self.check_recovery(other)?;
        match (&self.log, &other.log) {
            (HelloLog::Unfounded { stated: ours, .. }, HelloLog::Unfounded { stated: theirs, .. })
                if ours != theirs && !ours.is_empty() && !theirs.is_empty() =>
            {
                Err(HelloError::OtherVoters { node, theirs: theirs.clone(), ours: ours.clone() })
            }
            (HelloLog::Bootstrapped(ours), HelloLog::Bootstrapped(theirs))
                if ours.initial_voters() != theirs.initial_voters() =>
            {
                Err(HelloError::OtherBootstrap { node })
            }
            (HelloLog::Bootstrapped(members), _) if members.has_ended(&other.member()) => {
                Err(HelloError::Ended { node })
            }
            (HelloLog::Bootstrapped(members), _) => other.check_raft_id(members),
            _ => Ok(()),
        }
    }

    /// The sender's node and data directory.
    pub fn member(&self) -> Member {
        Member { node: self.from.node, directory: self.from.directory }
    }

    /// The members that the node knows, if it has a log.
    pub fn members(&self) -> Option<&Members> {
        match &self.log {
            HelloLog::Bootstrapped(members) => Some(members),
            HelloLog::Unfounded { .. } => None,
        }
    }

    /// Returns whether the node knows that this Raft id was removed. Raft ids are never reused.
    pub fn has_removed(&self, raft_id: u64) -> bool {
        match &self.log {
            HelloLog::Bootstrapped(members) => members.has_removed(raft_id),
            HelloLog::Unfounded { .. } => false,
        }
    }

    /// Checks that the sender's Raft id does not belong to another member. An unknown id may come from a newer membership.
    fn check_raft_id(&self, members: &Members) -> Result<(), HelloError> {
        let Some(raft_id) = self.raft_id else { return Ok(()) };
        let Identity { node, directory, .. } = self.from;
        match members.get(raft_id) {
            Some(owner) if (owner.node, owner.directory) != (node, directory) => {
                Err(HelloError::RaftId { node, raft_id })
            }
            None if members.has_removed(raft_id) => Err(HelloError::RaftId { node, raft_id }),
            _ => Ok(()),
        }
    }
}
