//! How a node must report each health issue, as docs/operating/monitoring.md promises. This module performs no I/O.

use std::time::Duration;

use norn_core::health::{Link, Subject};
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
}

impl HealthIssue {
    pub fn sign(self) -> Sign {
        let (seconds, gauge) = match self {
            Self::Fenced(_) => (3, "norn_fenced_brokers"),
            Self::DeadVoter(_) => (10, "norn_unreachable_peers"),
            Self::NoQuorum => (6, "norn_quorum_unreachable"),
            Self::Leaderless => (0, "norn_cluster_leaderless_partitions"),
            Self::UnderReplicated(_) => (1, "kafka_server_replicamanager_underreplicatedpartitions"),
            Self::BelowMinIsr(_) => (1, "kafka_server_replicamanager_underminisrpartitioncount"),
            Self::HaltedMirror => (0, "norn_mirror_halted_topics"),
            Self::FullDirectory => (2, "norn_log_directories_low_on_space"),
            Self::OfflineDirectory => (0, "kafka_log_logmanager_offlinelogdirectorycount"),
            Self::OfflineReplica => (0, "kafka_server_replicamanager_offlinereplicacount"),
            Self::FailingStore => (0, "norn_tier_failing"),
        };
        Sign { after: Duration::from_secs(seconds), gauge }
    }

    /// Returns whether a health status with these subjects reports the issue.
    fn is_among(self, reported: &[Subject]) -> bool {
        match self {
            Self::Fenced(_) => reported.iter().any(|subject| matches!(subject, Subject::Fenced(_))),
            Self::DeadVoter(_) => {
                reported.iter().any(|subject| matches!(subject, Subject::Unreachable(_, Link::Raft)))
            }
            Self::NoQuorum => reported.contains(&Subject::NoQuorum),
            Self::Leaderless => reported.contains(&Subject::Leaderless),
            // Only the gauge reports this issue.
            Self::UnderReplicated(_) => true,
            Self::BelowMinIsr(_) => reported.contains(&Subject::UnderMinIsr),
            Self::HaltedMirror => reported.contains(&Subject::HaltedMirror),
            Self::FullDirectory => reported.contains(&Subject::LowOnSpace),
            Self::OfflineDirectory => reported.contains(&Subject::OfflineDirectory),
            Self::OfflineReplica => reported.contains(&Subject::OfflineReplicas),
            Self::FailingStore => reported.contains(&Subject::TierFailure),
        }
    }

    /// Describes what is missing from this health status and these metrics, if anything.
    pub fn omission(self, reported: &[Subject], rendered: &str) -> Option<String> {
        if !self.is_among(reported) {
            return Some(format!("the health status has only {reported:?}"));
        }

        let gauge = self.sign().gauge;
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
    fn a_disruption_needs_both_its_health_issue_and_its_gauge() {
        let is_shown = |health: &[Subject], rendered: &str| {
            HealthIssue::Fenced(NodeId(2)).omission(health, rendered).is_none()
        };
        let health = &[Subject::Fenced(NodeId(2))];
        assert!(is_shown(health, "norn_fenced_brokers 1"));
        assert!(!is_shown(&[], "norn_fenced_brokers 1"));
        assert!(!is_shown(health, "norn_fenced_brokers 0"));
        assert!(!is_shown(health, "norn_fenced 1"));
    }
}
