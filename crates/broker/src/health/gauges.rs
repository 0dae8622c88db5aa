//! Exposes this node's health issues as gauges. Each gauge is 0 in a healthy cluster.

use std::{collections::BTreeSet, fmt};

use norn_core::health::{HealthIssue, Subject};
use norn_node::metrics::encode_gauges;
use norn_protocol::types::NodeId;
use prometheus_client::encoding::DescriptorEncoder;

/// The gauges that sum the counts of one subject's issues, with their names and help texts.
const SUMS: [(Subject, &str, &str); 13] = [
    (Subject::NoQuorum, "norn_quorum_unreachable", "1 while this node reaches no metadata quorum"),
    (
        Subject::Isolated,
        "norn_isolated_partitions",
        "Partitions that reject records, because this node is isolated and another broker may lead them",
    ),
    (
        Subject::Frozen,
        "norn_frozen_topics",
        "Topics with replicas here whose settings this node cannot honour",
    ),
    (
        Subject::StalledShares,
        "norn_share_stalled_partitions",
        "Share-partitions whose state cannot be stored",
    ),
    (
        Subject::BootstrapsAlone,
        "norn_bootstraps_alone",
        "1 if other nodes vote, but this node's settings would bootstrap a new cluster on an empty disk",
    ),
    (Subject::OfflineDirectory, "kafka_log_logmanager_offlinelogdirectorycount", "Log directories offline"),
    (
        Subject::DescriptorShortage,
        "norn_descriptor_shortage",
        "1 while files take three quarters of the file descriptors",
    ),
    (
        Subject::RejectedClients,
        "norn_rejection_causes",
        "Above 0 if a connection, a topic auto-creation or new client state was rejected in the last 10 s",
    ),
    (
        Subject::AwaitingRepair,
        "norn_repair_blocked_partitions",
        "Partitions led here that reject idempotent producers until a repair",
    ),
    (
        Subject::ShortInternalTopic,
        "norn_internal_partitions_short",
        "Partitions of internal topics with fewer replicas than the cluster could give them",
    ),
    (
        Subject::ShortTopic,
        "norn_partitions_short",
        "Partitions of other than internal topics with fewer replicas than their replication factor",
    ),
    (
        Subject::SharedRacks,
        "norn_partitions_sharing_racks",
        "Partitions with replicas in fewer racks than possible",
    ),
    (
        Subject::OverruledRetention,
        "norn_retention_overruled_settings",
        "Number of this broker's retention settings that do not apply because other brokers keep more",
    ),
];

pub(super) fn encode(encoder: &mut DescriptorEncoder, own: NodeId, issues: &[HealthIssue]) -> fmt::Result {
    let sum = |subject: Subject| -> usize {
        issues.iter().filter(|issue| issue.subject == subject).map(|issue| issue.count).sum()
    };
    encode_gauges(encoder, SUMS.map(|(subject, name, help)| (name, help, sum(subject) as i64)))?;

    // These subjects name a node.
    let mut fenced = 0;
    let mut stuck = 0;
    let mut blocked = 0;
    let mut conflicts = 0;
    let mut unreachable = BTreeSet::new();
    for issue in issues {
        match issue.subject {
            Subject::Fenced(_) => fenced += 1,
            Subject::Stuck(_) => stuck += issue.count,
            Subject::BlockedRemoval(_) => blocked += 1,
            Subject::Conflict(_) => conflicts += 1,
            Subject::Unreachable(node, _) => {
                unreachable.insert(node);
            }
            _ => {}
        }
    }
    let gauges = [
        (
            "norn_unreachable_peers",
            "Nodes that this one cannot reach for Raft or replication",
            unreachable.len(),
        ),
        ("norn_fenced", "1 while this broker knows that it is fenced", sum(Subject::Fenced(own))),
        (
            "norn_fenced_brokers",
            "Fenced brokers that are voters or have replicas, according to this node's metadata",
            fenced,
        ),
        ("norn_stuck_replicas", "Followers of partitions led here that make no progress", stuck),
        ("norn_blocked_removals", "Nodes whose removal is blocked; only one broker reports them", blocked),
        (
            "norn_conflicting_peers",
            "Nodes whose metadata conflicts with this node's, because a voter has lost its data",
            conflicts,
        ),
    ];
    encode_gauges(encoder, gauges.map(|(name, help, value)| (name, help, value as i64)))
}
