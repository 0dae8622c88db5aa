//! The kinds of health issues. Code and metrics select an issue by its subject, and only people read its text.

use norn_protocol::types::NodeId;

use super::Link;

/// A health issue that needs an operator's attention.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HealthIssue {
    pub subject: Subject,
    /// The number of affected things that the subject's gauge counts, or else 1.
    pub count: usize,
    /// One line, with advice.
    pub text: String,
}

/// Identifies a health issue while its details change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subject {
    // The node as a member of its cluster. `HealthIssues` tracks and logs only these subjects.
    NoQuorum,
    Isolated,
    Fenced(NodeId),
    Unreachable(NodeId, Link),
    Stuck(NodeId),
    Frozen,
    BlockedRemoval(NodeId),
    StalledShares,
    BootstrapsAlone,
    Conflict(NodeId),

    // The node's disks and logs.
    OfflineDirectory,
    LowOnSpace,
    OfflineReplicas,
    IncompleteReplicas,
    StalledPartitions,
    StalledMetadataLog,
    DescriptorShortage,
    Uncleanable,

    // The node's coordinators.
    LateTransactions,
    OverdueMarkers,
    UnreadableTransactionState,
    LostShareState,

    // The node's keys, and the object store.
    TlsKeys,
    OAuthKeys,
    PlaintextPeers,
    StoreKeys,
    TierFailure,

    // Clients are rejected or lack records, although the node's components work.
    RejectedClients,
    UnderMinIsr,
    AwaitingRepair,
    RemoteReadFailure,
    Mirror,

    // The metadata.
    AwaitingUpgrade,
    Leaderless,
    ShortInternalTopic,
    ShortTopic,
    SharedRacks,
    HaltedMirror,
    OverruledRetention,
}

/// Says from which nodes `norn cluster health` gets an issue. `/healthz` reports all issues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visibility {
    /// Only the affected node can detect the issue.
    Node,
    /// Every node reads the issue from the metadata, so one node's report is enough.
    Cluster,
    /// The command does not get the issue.
    HttpOnly,
}

impl Subject {
    pub fn visibility(self) -> Visibility {
        match self {
            Subject::AwaitingUpgrade
            | Subject::Leaderless
            | Subject::ShortInternalTopic
            | Subject::ShortTopic
            | Subject::SharedRacks
            | Subject::HaltedMirror => Visibility::Cluster,
            // The command finds the fenced brokers in the metadata.
            Subject::Fenced(_) => Visibility::HttpOnly,
            // These issues reject no clients, and would block a rolling restart that waits for the command.
            Subject::LostShareState | Subject::PlaintextPeers | Subject::OverruledRetention => {
                Visibility::HttpOnly
            }
            _ => Visibility::Node,
        }
    }
}
