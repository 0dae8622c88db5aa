//! Decides which values each gauge of an idle node may have. A gauge that this file does not name must be zero.
//! This module performs no I/O.
//!
//! An entry of a list applies to each gauge whose name contains it.

use std::ops::RangeInclusive;

use norn_core::metadata::Image;
use norn_protocol::types::NodeId;

use super::metrics::is_plausible;

/// The gauges that do not measure resource usage.
const EXEMPT: &[&str] = &[
    // Settings and identities.
    "norn_authorizer_",
    "norn_budget_bytes",
    "norn_cluster_node_",
    "norn_feature_level_max",
    "norn_internal_partitions_short",
    "norn_jwks_",
    "norn_node_info",
    "norn_partitions_sharing_racks",
    "norn_partitions_short",
    "norn_retention_overruled_settings",
    "norn_tier_cache_bytes",
    "norn_tier_owner",
    "norn_tls_certificate_expiry",
    // Stored state, and what stays open for it.
    "kafka_log_log_size",
    "kafka_server_brokermetadatametrics_",
    "kafka_server_raftmetrics_",
    "kafka_server_replicamanager_produceridcount",
    "norn_consumer_lag_",
    "norn_coordinator_state_bytes",
    "norn_groups",
    "norn_log_aborted_transactions",
    "norn_log_compacted_topics_bytes",
    "norn_log_directory_free_bytes",
    "norn_log_directory_total_bytes",
    "norn_log_open_files",
    "norn_log_stray_bytes",
    "norn_open_connections{listener=\"CONTROLLER\"",
    "norn_producer_state_bytes",
    "norn_quota_buckets",
    "norn_share_states",
    "norn_tier_bytes",
    "norn_tier_forks",
    "norn_tier_unknown_topics",
    "norn_topic_size_bytes",
    "norn_transactional_ids",
    // Background work that is not due. The source of a mirror has stopped by now.
    "kafka_log_logcleaner_",
    "kafka_log_logcleanermanager_max_dirty_percent",
    "kafka_log_logcleanermanager_time_since_last_run_ms",
    "norn_cleaner_awaited_replicas",
    "norn_mirror_",
    "norn_tier_copy_lag_offsets",
    "norn_tier_waiting_bytes",
];

/// The gauges that return to zero only after a timer, grouped by how long that takes. Idle time costs CPU, so only some runs wait
/// for them. Do not list a gauge that only a rare fault raises, because too few runs would check it.
const AFTER_SECONDS: &[&str] = &[
    "unanswered requests of the coordinator of __consumer_offsets",
    "norn_rejection_causes",
    "norn_tier_failing",
];
const AFTER_A_MINUTE: &[&str] = &[
    "fetch sessions",
    "fetch_sessions",
    "the expiry of a session",
    "use of the tier cache",
    "norn_tier_cache_used_bytes",
    "norn_transactions_open",
    "norn_last_stable_offset_lag_max",
];

/// The gauges that stay above zero if no replica has a valid copy of some records.
const OF_CORRUPTION: &[&str] = &[
    "_blocked",
    "_corrupt_",
    "_lag_",
    "_uncleanable_",
    "norn_incomplete_logs",
    "norn_share_stalled_partitions",
    "norn_stuck_replicas",
    "norn_tier_failing",
    "open files that are removed",
    "the tails of logs",
    "transactions",
    "underminisrpartitioncount",
];

/// The gauges that a transaction without a coordinator keeps above zero.
const OF_TRANSACTIONS: &[&str] = &["norn_last_stable_offset_lag_max", "partitionswithlatetransactionscount"];

/// The tasks of one kind for each node of the cluster, such as those of its connections.
const TASKS_PER_NODE: i64 = 12;

/// The longest timers that a run waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Waits {
    Moments,
    Seconds,
    Minute,
}

/// The facts that determine which gauges are exempt in one run.
pub struct Policy {
    pub waits: Waits,
    /// The corrupt logs. A repair never ends for records that no replica has, and neither does a follower's wait for them.
    pub corrupt_logs: Vec<String>,
    /// Whether a partition may have a transaction that no coordinator of this cluster knows.
    pub may_keep_transactions: bool,
}

impl Policy {
    pub fn exempts(&self, name: &str, value: i64) -> bool {
        let is_in = |list: &[&str]| list.iter().any(|part| name.contains(part));
        let is_corrupt = |log: &String| is_in(OF_CORRUPTION) || name.rsplit(' ').next() == Some(log.as_str());
        let is_listed = is_in(EXEMPT)
            || (self.waits < Waits::Seconds && is_in(AFTER_SECONDS))
            || (self.waits < Waits::Minute && is_in(AFTER_A_MINUTE))
            || (self.may_keep_transactions && is_in(OF_TRANSACTIONS))
            || self.corrupt_logs.iter().any(is_corrupt);
        is_listed && is_plausible(name, value)
    }
}

/// The gauge values that the metadata implies for one node. The partitions are counted here, because the image's own totals feed
/// the metrics.
#[derive(Default)]
pub struct Implied {
    is_controller: bool,
    nodes: i64,
    active_brokers: i64,
    fenced_brokers: i64,
    feature_level: i64,
    acls: i64,
    topics: i64,
    partitions: i64,
    leaderless: i64,
    imbalanced: i64,
    replicas: i64,
    led: i64,
    led_internal: i64,
    under_replicated: i64,
    moving: i64,
}

impl Implied {
    pub fn by(image: &Image, node: NodeId, is_controller: bool) -> Self {
        let mut implied = Self {
            is_controller,
            nodes: image.registrations().count() as i64,
            active_brokers: image.brokers().filter(|broker| !broker.fenced).count() as i64,
            fenced_brokers: image.brokers().filter(|broker| broker.fenced).count() as i64,
            feature_level: image.feature_level().0.into(),
            acls: image.acls().iter().count() as i64,
            ..Self::default()
        };
        for topic in image.topics() {
            implied.topics += 1;
            for (_, partition) in topic.partitions() {
                let preferred = partition.replicas.first().copied();
                implied.partitions += 1;
                implied.leaderless += i64::from(partition.leader.is_none());
                implied.imbalanced += i64::from(partition.leader.is_some() && partition.leader != preferred);
                implied.replicas += i64::from(partition.replicas.contains(&node));
                if partition.leader == Some(node) {
                    implied.led += 1;
                    implied.led_internal += i64::from(topic.is_internal());
                    implied.under_replicated +=
                        i64::from(partition.isr.len() < partition.replication_factor());
                    implied.moving += i64::from(partition.reassignment.is_some());
                }
            }
        }
        implied
    }

    /// Returns the values that a gauge may have on an idle node.
    pub fn range_of(&self, name: &str) -> RangeInclusive<i64> {
        if let Some(kind) = name.strip_prefix("tasks: ") {
            return 0..=self.tasks_max(kind);
        }
        let value = match name.strip_prefix("kafka_controller_kafkacontroller_") {
            Some(rest) if self.is_controller => self.for_controller(rest),
            _ => self.for_node(name),
        };
        value..=value
    }

    fn for_controller(&self, name: &str) -> i64 {
        match name {
            "activecontrollercount" => 1,
            "activebrokercount" => self.active_brokers,
            "fencedbrokercount" => self.fenced_brokers,
            "globaltopiccount" => self.topics,
            "globalpartitioncount" => self.partitions,
            "offlinepartitionscount" => self.leaderless,
            "preferredreplicaimbalancecount" => self.imbalanced,
            _ => 0,
        }
    }

    fn for_node(&self, name: &str) -> i64 {
        match name {
            "kafka_server_replicamanager_partitioncount" => self.replicas,
            "kafka_server_replicamanager_leadercount" => self.led,
            "kafka_server_replicamanager_underreplicatedpartitions" => self.under_replicated,
            "kafka_server_replicamanager_reassigningpartitions" => self.moving,
            "norn_acls" => self.acls,
            "norn_cluster_topics" => self.topics,
            "norn_cluster_partitions" => self.partitions,
            "norn_cluster_leaderless_partitions" => self.leaderless,
            "norn_feature_level" => self.feature_level,
            _ => 0,
        }
    }

    fn tasks_max(&self, kind: &str) -> i64 {
        match kind {
            "partition" => self.replicas,
            "tier of" => self.led,
            "coordinator" => self.led_internal,
            "connection" | "the expiry of a session" => 0,
            _ => TASKS_PER_NODE * self.nodes,
        }
    }
}

/// A name without its labels, and without the words that number a partition, a node or an address.
pub fn kind_of(name: &str) -> String {
    let words = name.split('{').next().unwrap_or_default().split(' ');
    words.filter(|word| !word.contains(|letter: char| letter.is_ascii_digit())).collect::<Vec<_>>().join(" ")
}

/// The name of the gauge that counts this task.
pub fn gauge_of_task(task: &str) -> String {
    let kind = kind_of(task);
    format!("tasks: {}", if kind.ends_with(" coordinator") { "coordinator" } else { kind.as_str() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(waits: Waits) -> Policy {
        Policy { waits, corrupt_logs: vec![], may_keep_transactions: false }
    }

    #[test]
    fn a_new_gauge_must_be_zero_and_no_exempt_one_is_negative() {
        assert_eq!(Implied::default().range_of("norn_new_queue"), 0..=0);
        let policy = waiting(Waits::Moments);
        assert!(!policy.exempts("norn_new_queue", 1));
        assert!(policy.exempts("norn_tier_bytes", 1));
        assert!(!policy.exempts("norn_tier_bytes", -1));
    }

    #[test]
    fn timers_and_corruption_exempt_only_their_own_gauges() {
        assert!(waiting(Waits::Seconds).exempts("use of fetch sessions", 1));
        assert!(!waiting(Waits::Minute).exempts("use of fetch sessions", 1));
        let corrupt = Policy { corrupt_logs: vec!["t0-1".to_owned()], ..waiting(Waits::Minute) };
        let names =
            ["syncs of t0-1", "norn_stuck_replicas", "syncs of t0-2", "use of the memory for responses"];
        assert_eq!(names.map(|name| corrupt.exempts(name, 1)), [true, true, false, false]);
    }

    #[test]
    fn counts_and_tasks_follow_from_the_metadata() {
        let implied =
            Implied { nodes: 1, topics: 2, replicas: 7, led: 3, led_internal: 2, ..Implied::default() };
        assert_eq!(implied.range_of("kafka_server_replicamanager_leadercount"), 3..=3);
        let tasks =
            ["partition t0-1", "group coordinator 4", "connection 10.0.1.1:4000", "partition manager"];
        assert_eq!(
            tasks.map(|task| *implied.range_of(&gauge_of_task(task)).end()),
            [7, 2, 0, TASKS_PER_NODE]
        );

        let topics = "kafka_controller_kafkacontroller_globaltopiccount";
        assert_eq!(implied.range_of(topics), 0..=0);
        assert_eq!(Implied { is_controller: true, ..implied }.range_of(topics), 2..=2);
    }
}
