//! Decides whether a node may join its cluster with the identity and the metadata log that it has.
//!
//! Startup learns the evidence in steps: from the data directories, from other nodes, and from the metadata. It calls [`decide`]
//! after each step, with the evidence of that step.
//!
//! Some supervisors restart a process whatever its exit status is. Each refusal must therefore recur at the next startup. Most do
//! because their evidence remains. The evidence of a duplicate disappears while the other process restarts, so the caller stores
//! that refusal in the data directories.

use norn_protocol::types::BrokerEpoch;

use crate::metadata::Endpoint;

/// The facts that a starting node has about its identity. The default contains no reason for a refusal.
#[derive(Clone, Copy, Debug, Default)]
pub struct Evidence<'a> {
    /// The setting `cluster.id`.
    pub stated_cluster_id: Option<&'a str>,
    /// The cluster id according to the data directories, another node, or the metadata.
    pub cluster_id: Option<&'a str>,
    /// The paths of the data directories, for the command that clears a stored refusal.
    pub dirs: &'a [String],
    /// The reason for which an earlier process of these data directories was refused as a duplicate.
    pub stored_refusal: Option<&'a str>,
    pub duplicate: Option<&'a Duplicate>,
    /// Set if this node is the only voter, so that no other node can correct its metadata.
    pub sole_voter: Option<Registrations>,
}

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

/// This node's latest registration, according to two sources.
#[derive(Clone, Copy, Debug)]
pub struct Registrations {
    /// The highest epoch that a data directory has recorded since the cluster's last recovery.
    pub in_dirs: Option<BrokerEpoch>,
    pub in_metadata: Option<BrokerEpoch>,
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
        "the cluster has refused this node as a duplicate: {reason}. The refusal is stored in the data directory. To replace the \
         other process permanently, stop it, run `norn node clear-refusal {dirs}`, and start this node again"
    )]
    Duplicate { reason: String, dirs: String },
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
pub fn decide(evidence: &Evidence<'_>) -> Result<(), Refusal> {
    if let (Some(stated), Some(found)) = (evidence.stated_cluster_id, evidence.cluster_id) {
        if stated != found {
            return Err(Refusal::OtherCluster { stated: stated.to_owned(), found: found.to_owned() });
        }
    }

    let impostor = evidence.duplicate.filter(|duplicate| !duplicate.kind.may_be_original());
    let reason = impostor.map(|duplicate| duplicate.reason.as_str());
    if let Some(reason) = evidence.stored_refusal.or(reason) {
        return Err(Refusal::Duplicate { reason: reason.to_owned(), dirs: evidence.dirs.join(" ") });
    }

    // A directory records a registration only after it is committed, so intact metadata is never behind.
    if evidence.sole_voter.is_some_and(|epochs| epochs.in_dirs > epochs.in_metadata) {
        return Err(Refusal::OldMetadata);
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Endpoint {
        Endpoint { host: "h".to_owned(), port }
    }

    fn same_directory(own: u16, recorded: Option<u16>, other: Option<u16>) -> Option<DuplicateKind> {
        Some(DuplicateKind::Directory { own: at(own), recorded: recorded.map(at), other: other.map(at) })
    }

    fn sole_voter(in_dirs: Option<i64>, in_metadata: Option<i64>) -> Option<Registrations> {
        Some(Registrations { in_dirs: in_dirs.map(BrokerEpoch), in_metadata: in_metadata.map(BrokerEpoch) })
    }

    #[test]
    fn each_combination_of_evidence_gets_the_first_refusal_that_applies() {
        let other_cluster = Some(Refusal::OtherCluster { stated: "a".to_owned(), found: "b".to_owned() });
        let clusters = [
            (None, None, None),
            (None, Some("b"), None),
            (Some("a"), None, None),
            (Some("a"), Some("a"), None),
            (Some("a"), Some("b"), other_cluster),
        ];

        let refused =
            |reason: &str| Some(Refusal::Duplicate { reason: reason.to_owned(), dirs: "/a /b".to_owned() });
        let duplicates = [
            ("no other process", None, None, None),
            ("a clone whose original is down", Some("earlier"), None, refused("earlier")),
            ("a clone at a new address", None, same_directory(2, Some(1), Some(1)), refused("now")),
            (
                "a clone that advertises its original",
                None,
                same_directory(1, Some(1), Some(1)),
                refused("now"),
            ),
            ("a clone of a node that has moved", None, same_directory(3, Some(1), Some(2)), refused("now")),
            ("a clone with an unreadable log", None, same_directory(2, None, Some(1)), refused("now")),
            ("a clone that 0.6 refuses", None, same_directory(2, Some(1), None), refused("now")),
            ("an original whose clone runs", None, same_directory(1, Some(1), Some(2)), None),
            ("an original that 0.6 refuses", None, same_directory(1, Some(1), None), None),
            ("a new node with a used id", None, Some(DuplicateKind::NodeId { is_new: true }), refused("now")),
            ("a member whose id was taken", None, Some(DuplicateKind::NodeId { is_new: false }), None),
        ];

        let logs = [
            (None, None),
            (sole_voter(None, None), None),
            (sole_voter(None, Some(5)), None),
            (sole_voter(Some(4), Some(5)), None),
            (sole_voter(Some(5), Some(5)), None),
            (sole_voter(Some(6), Some(5)), Some(Refusal::OldMetadata)),
            (sole_voter(Some(1), None), Some(Refusal::OldMetadata)),
        ];

        let dirs = ["/a".to_owned(), "/b".to_owned()];
        for (stated_cluster_id, cluster_id, first) in &clusters {
            for (name, stored_refusal, kind, second) in &duplicates {
                for (sole_voter, third) in &logs {
                    let duplicate = kind.clone().map(|kind| Duplicate { reason: "now".to_owned(), kind });
                    let evidence = Evidence {
                        stated_cluster_id: *stated_cluster_id,
                        cluster_id: *cluster_id,
                        dirs: &dirs,
                        stored_refusal: *stored_refusal,
                        duplicate: duplicate.as_ref(),
                        sole_voter: *sole_voter,
                    };
                    let expected = [first, second, third].into_iter().flatten().next();
                    assert_eq!(decide(&evidence).err().as_ref(), expected, "{name}: {evidence:?}");
                }
            }
        }
    }
}
