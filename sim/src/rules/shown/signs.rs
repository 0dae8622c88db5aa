//! How a node must report each health issue, as docs/operating/monitoring.md promises. This module performs no I/O.

use std::time::Duration;

use norn_protocol::types::{NodeId, PartitionId};

use crate::rules::gauges::metrics;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HealthIssue {
    Fenced(NodeId),
    DeadVoter(NodeId),
    NoQuorum,
    Leaderless,
    UnderReplicated(PartitionId),
    BelowMinIsr(PartitionId),
    HaltedMirror,
    FullDirectory,
    OfflineDirectory,
    OfflineReplica,
    FailingStore,
}

pub(super) struct Sign {
    /// How long the issue may last before the node must report it.
    pub after: Duration,
    pub gauge: &'static str,
    /// A substring of the health message. Empty if only the gauge reports the issue.
    pub sentence: &'static str,
}

impl HealthIssue {
    pub fn sign(self) -> Sign {
        let (seconds, gauge, sentence) = match self {
            Self::Fenced(_) => (3, "norn_fenced_brokers", "is fenced:"),
            Self::DeadVoter(_) => (10, "norn_unreachable_peers", "is unreachable for Raft"),
            Self::NoQuorum => (6, "norn_quorum_unreachable", "reaches no metadata quorum"),
            Self::Leaderless => (0, "norn_cluster_leaderless_partitions", "have no leader"),
            Self::UnderReplicated(_) => (1, "kafka_server_replicamanager_underreplicatedpartitions", ""),
            Self::BelowMinIsr(_) => {
                (1, "kafka_server_replicamanager_underminisrpartitioncount", "fewer replicas in sync")
            }
            Self::HaltedMirror => (0, "norn_mirror_halted_topics", "has halted"),
            Self::FullDirectory => (2, "norn_log_directories_low_on_space", "too little free space"),
            Self::OfflineDirectory => (0, "kafka_log_logmanager_offlinelogdirectorycount", "is offline:"),
            Self::OfflineReplica => {
                (0, "kafka_server_replicamanager_offlinereplicacount", "partitions are offline")
            }
            Self::FailingStore => (0, "norn_tier_failing", "tiered storage fails"),
        };
        Sign { after: Duration::from_secs(seconds), gauge, sentence }
    }

    /// Describes what is missing from this health status and these metrics, if anything.
    pub fn omission(self, health: &str, rendered: &str) -> Option<String> {
        let Sign { gauge, sentence, .. } = self.sign();
        if !health.contains(sentence) {
            return Some(format!("the health status should contain `{sentence}`, but is `{health}`"));
        }

        let own = metrics::parse(rendered).filter(|series| series.name.split('{').next() == Some(gauge));
        match own.map(|series| series.value).reduce(f64::max) {
            Some(value) if value > 0.0 => None,
            Some(value) => Some(format!("`{gauge}` is {value}")),
            // Only the broker that supervises a mirror has its gauges.
            None if self == Self::HaltedMirror => None,
            None => Some(format!("`{gauge}` is missing")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disruption_needs_both_its_sentence_and_its_gauge() {
        let is_shown = |health, rendered| HealthIssue::Fenced(NodeId(2)).omission(health, rendered).is_none();
        let health = "broker 2 is fenced: it has ended";
        assert!(is_shown(health, "norn_fenced_brokers 1"));
        assert!(!is_shown("", "norn_fenced_brokers 1"));
        assert!(!is_shown(health, "norn_fenced_brokers 0"));
        assert!(!is_shown(health, "norn_fenced 1"));
    }
}
