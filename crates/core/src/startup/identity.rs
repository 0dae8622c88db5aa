//! Decides whether a node may join its cluster with the identity and the metadata log that it has.
//!
//! Startup learns the evidence in stages: from the data directories, from other nodes, and from the metadata. It calls [`decide`]
//! with the complete evidence of each stage.
//!
//! Some supervisors restart a process whatever its exit status is. Each refusal must therefore recur at the next startup. Most do
//! because their evidence remains. The evidence from another process disappears while that process is down, so the caller stores
//! such a refusal in the data directories.

#[cfg(test)]
mod tests;

use norn_protocol::types::{BrokerEpoch, NodeId};

use crate::metadata::Endpoint;

/// The advice after the loss of a voter's data. A recovery from one of several brokers would lose the others' records.
pub const RECOVER: &str = "stop all nodes, run `norn metadata recover` on the nodes that have their current data (with --report \
     and --survivor if there are several), and start them";

/// The facts that one stage of the startup has found.
#[derive(Clone, Copy, Debug)]
pub enum Evidence<'a> {
    /// The node has opened its data directories.
    Directories {
        cluster_ids: ClusterIds<'a>,
        paths: &'a [String],
        /// The message of a refusal that an earlier process has stored.
        stored_refusal: Option<&'a str>,
    },
    /// Another node or the metadata has revealed the cluster's id.
    Cluster(ClusterIds<'a>),
    /// Another process is running as the same node.
    Duplicate(&'a Duplicate),
    /// This node has no metadata log and would bootstrap a cluster alone, but a node that has a log connects to it.
    EmptyVoter {
        node: NodeId,
        peer: Peer<'a>,
        cluster_ids: ClusterIds<'a>,
        /// Whether the peer's cluster has a member with this node's id.
        is_member: bool,
        /// Whether the peer's cluster records this node's address for that member.
        has_own_address: bool,
    },
    /// This node is the only voter, and a member connects that has received no entries from this process.
    SoleVoterLog { node: NodeId, log: &'a LogTerms, peer: Peer<'a>, committed: EntryId },
    /// This node is the only voter, and has applied its metadata log.
    SoleVoterRegistration {
        /// The highest epoch that a data directory has recorded since the cluster's last recovery.
        in_dirs: Option<BrokerEpoch>,
        in_metadata: Option<BrokerEpoch>,
    },
}

/// The cluster id according to two sources.
#[derive(Clone, Copy, Debug)]
pub struct ClusterIds<'a> {
    /// The setting `cluster.id`.
    pub stated: Option<&'a str>,
    /// The id in the data directories, in another node's handshake, or in the metadata.
    pub found: Option<&'a str>,
}

/// Another node, and the peer address that it advertises.
#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    pub node: NodeId,
    pub endpoint: &'a Endpoint,
}

/// Identifies an entry of the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    pub index: u64,
    pub term: u64,
}

/// The terms of a metadata log: its last trimmed entry, followed by the last entry of each term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTerms(Vec<EntryId>);

/// The cluster's refusal of this process, because another process is running as the same node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    pub reason: String,
    pub kind: DuplicateKind,
}

/// The identity that two processes share, with the facts that tell which of them is the original.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DuplicateKind {
    /// One data directory is a copy of the other.
    Directory {
        /// The peer address that this process advertises.
        own: Endpoint,
        /// The node's peer address according to this data directory, or else according to `controller.quorum.voters`.
        recorded: Option<Endpoint>,
        /// The peer address that the other process advertises. Version 0.6 does not report it.
        other: Option<Endpoint>,
    },
    /// The processes have different data directories.
    NodeId {
        /// Whether no data directory of this process belonged to a cluster before this startup.
        is_new: bool,
    },
}

/// The reason why a node must not start until an operator has acted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "cluster.id (CLUSTER_ID) is {stated}, but this node's data or its peers belong to cluster {found}: correct log.dirs and \
         the controller.quorum settings, or set cluster.id={found} if that is the right cluster"
    )]
    OtherCluster { stated: String, found: String },
    #[error(
        "the cluster has refused this node as a duplicate: {reason}. To add this node beside the other process, give it a \
         node.id of its own and empty log.dirs. To replace the other process permanently, stop it"
    )]
    Duplicate { reason: String },
    #[error(
        "node {node} has no data, and would bootstrap a second cluster: node {peer} has the metadata of a cluster that node \
         {node} belongs to. Mount or restore the data of node {node}. If that data is lost, start node {node} with \
         controller.quorum.bootstrap.servers={address} instead of controller.quorum.voters. Before that, if no majority of the \
         voters is left, {RECOVER}"
    )]
    SecondCluster { node: NodeId, peer: NodeId, address: String },
    #[error(
        "node {node}, the only voter, has an old copy of the metadata log: it lacks entry {index}, which node {peer} has \
         received, so producer ids could be assigned twice. Restore the current data of node {node}. If that data is lost, \
         {RECOVER}. Then run that command on node {node} alone, and start it with \
         controller.quorum.bootstrap.servers={address} instead of controller.quorum.voters"
    )]
    BehindPeer { node: NodeId, peer: NodeId, address: String, index: u64 },
    #[error(
        "{message}. This refusal is stored in the data directory. Once its cause is resolved, run `norn node clear-refusal \
         {dirs}`, and start this node again"
    )]
    Stored { message: String, dirs: String },
    #[error(
        "the metadata log is an old copy: it lacks this node's last registration, so producer ids could be assigned twice. \
         Restore the current log. To continue with this one, and lose the later metadata changes, run `norn metadata recover \
         --force` with this node's settings"
    )]
    OldMetadata,
}

/// Returns the refusal that the evidence calls for.
///
/// A duplicate that may be the original gets none. Its startup fails too, but the next one succeeds once the clone has stopped.
pub fn decide(evidence: Evidence<'_>) -> Result<(), Refusal> {
    match evidence {
        Evidence::Directories { cluster_ids, paths, stored_refusal } => {
            cluster_ids.check()?;
            match stored_refusal {
                Some(message) => Err(Refusal::Stored { message: message.to_owned(), dirs: paths.join(" ") }),
                None => Ok(()),
            }
        }
        Evidence::Cluster(cluster_ids) => cluster_ids.check(),
        Evidence::Duplicate(duplicate) => {
            if duplicate.kind.may_be_original() {
                return Ok(());
            }
            Err(Refusal::Duplicate { reason: duplicate.reason.clone() })
        }
        Evidence::EmptyVoter { node, peer, cluster_ids, is_member, has_own_address } => {
            // A `cluster.id` does not show that a cluster exists, since images set it at the first startup too. It can only show
            // that the peer has connected to the wrong cluster.
            let is_misdirected = cluster_ids.check().is_err() && !has_own_address;
            if !is_member || is_misdirected {
                return Ok(());
            }
            Err(Refusal::SecondCluster { node, peer: peer.node, address: peer.endpoint.address() })
        }
        Evidence::SoleVoterLog { node, log, peer, committed } => {
            // A sole voter commits an entry only after its own fsync, so an intact log has every committed entry.
            if log.may_contain(committed) {
                return Ok(());
            }
            let address = peer.endpoint.address();
            Err(Refusal::BehindPeer { node, peer: peer.node, address, index: committed.index })
        }
        Evidence::SoleVoterRegistration { in_dirs, in_metadata } => {
            // A directory records a registration only after it is committed, so intact metadata is never behind.
            if in_dirs > in_metadata {
                return Err(Refusal::OldMetadata);
            }
            Ok(())
        }
    }
}

impl Refusal {
    /// Returns whether the next startup may lack the evidence, so that the data directories must store this refusal.
    pub fn must_be_stored(&self) -> bool {
        match self {
            Refusal::Duplicate { .. } | Refusal::SecondCluster { .. } | Refusal::BehindPeer { .. } => true,
            Refusal::OtherCluster { .. } | Refusal::Stored { .. } | Refusal::OldMetadata => false,
        }
    }
}

impl ClusterIds<'_> {
    fn check(self) -> Result<(), Refusal> {
        match (self.stated, self.found) {
            (Some(stated), Some(found)) if stated != found => {
                Err(Refusal::OtherCluster { stated: stated.to_owned(), found: found.to_owned() })
            }
            _ => Ok(()),
        }
    }
}

impl LogTerms {
    /// Summarizes a log. `entries` begins with the last trimmed entry.
    pub fn new(entries: impl Iterator<Item = EntryId>) -> LogTerms {
        let mut ends: Vec<EntryId> = vec![];
        for entry in entries {
            if ends.len() > 1 && ends.last().is_some_and(|last| last.term == entry.term) {
                ends.pop();
            }
            ends.push(entry);
        }
        LogTerms(ends)
    }

    /// Returns whether the log has this entry, or may have trimmed it.
    fn may_contain(&self, entry: EntryId) -> bool {
        if let Some(trimmed) = self.0.first().filter(|trimmed| entry.index < trimmed.index) {
            return entry.term <= trimmed.term;
        }
        let end = self.0.iter().find(|end| entry.index <= end.index);
        end.is_some_and(|end| end.term == entry.term)
    }
}

impl DuplicateKind {
    /// Whether the other process may have taken this node's place while the node was down.
    fn may_be_original(&self) -> bool {
        match self {
            // A clone has a new address, or else it advertises the address at which its original runs.
            DuplicateKind::Directory { own, recorded, other } => {
                recorded.as_ref() == Some(own) && other.as_ref() != Some(own)
            }
            DuplicateKind::NodeId { is_new } => !is_new,
        }
    }
}
