//! The Hello with which two nodes identify themselves when they connect, and the reasons to reject one.

use crate::members::{Founders, Member, Members};
use std::collections::BTreeSet;
use uuid::Uuid;

/// The versions of the protocol between nodes that a node speaks: from its cluster's feature level to the highest of its build.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ProtocolVersions {
    pub min: u16,
    pub max: u16,
}

impl ProtocolVersions {
    /// All that this build knows.
    pub const OF_THIS_BUILD: ProtocolVersions = ProtocolVersions { min: 1, max: 8 };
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
    /// The cluster that the data directories of the node belong to, once one of them says so.
    pub cluster_id: Option<String>,
}

/// The first frame of each connection, both ways.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Hello {
    pub from: Identity,
    /// The Raft id that the node takes part under.
    pub raft_id: Option<u64>,
    pub log: HelloLog,
}

/// What a node knows of the metadata log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum HelloLog {
    /// The node has no log.
    Unfounded {
        /// Node ids of the voters that its settings state; none if it has only bootstrap servers.
        stated: BTreeSet<u64>,
        /// The directories that it would found a log with, once it has heard of all of them.
        proposed: Option<Founders>,
    },
    Founded(Members),
}

/// Why a node refuses another.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum HelloError {
    #[error(
        "node {node} speaks versions {} to {} of the protocol between nodes, this build {} to {}: upgrade the older one",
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
        "node {node} has the metadata of a cluster that was founded apart from this node's: keep the one whose data count, \
         and move the data directories of the other's nodes away"
    )]
    OtherFounding { node: u64 },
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
    #[error("node {node} states the voters {theirs:?}, and this node {ours:?}: state the same on all nodes")]
    OtherVoters { node: u64, theirs: BTreeSet<u64>, ours: BTreeSet<u64> },
    #[error(
        "node {node} comes under Raft id {raft_id}, which its data directory does not have any more: start it again, so that \
         it follows under a new one"
    )]
    RaftId { node: u64, raft_id: u64 },
    #[error("node {node} was removed from the cluster, and cannot return with its data: stop it, or empty its log.dirs")]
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
        if let (Some(ours), Some(theirs)) = (&ours.cluster_id, &theirs.cluster_id) {
            if ours != theirs {
                let theirs = theirs.clone();
                let ours = ours.clone();
                return Err(HelloError::OtherCluster { node, theirs, ours });
            }
        }
        self.check_recovery(other)?;
        match (&self.log, &other.log) {
            (HelloLog::Unfounded { stated: ours, .. }, HelloLog::Unfounded { stated: theirs, .. })
                if ours != theirs && !ours.is_empty() && !theirs.is_empty() =>
            {
                Err(HelloError::OtherVoters { node, theirs: theirs.clone(), ours: ours.clone() })
            }
            (HelloLog::Founded(ours), HelloLog::Founded(theirs)) if ours.founders() != theirs.founders() => {
                Err(HelloError::OtherFounding { node })
            }
            (HelloLog::Founded(members), _) if members.has_ended(&other.member()) => {
                Err(HelloError::Ended { node })
            }
            (HelloLog::Founded(members), _) => other.check_raft_id(members),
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
            HelloLog::Founded(members) => Some(members),
            HelloLog::Unfounded { .. } => None,
        }
    }

    /// Whether the node knows that this Raft id was taken away. It is never given again.
    pub fn has_removed(&self, raft_id: u64) -> bool {
        match &self.log {
            HelloLog::Founded(members) => members.has_removed(raft_id),
            HelloLog::Unfounded { .. } => false,
        }
    }

    /// Checks that the sender's Raft id is not another member's. An id that these members do not have yet may be newer than they are.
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
