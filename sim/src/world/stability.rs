//! `stable`: a healthy cluster keeps its controller, and no replica leaves an ISR, even if the connections between brokers are reset.
//! A broker without network is not fenced before its session has ended.
//!
//! Clients hardly notice an unnecessary election or ISR shrink, because the cluster recovers at once. But operators get alerts,
//! and a real failure at that moment would be a double failure.
//!
//! Outside the grace periods of faults, an absent node, a missing replica or a health failure may last for
//! 3 s plus twice the latency limit. Planned changes always pass: new topics, reassignments, preferred
//! elections, a mirror's epochs, and the handover of a leader that is drained or has lost the object store.
//!
//! Such a problem keeps a grace period open until its deadline. Before and after its last experiments, a run
//! therefore waits until the problem has ended or can be reported. It does not wait while a node is down, or
//! is still running after a disk error.
//!
//! A single node that stays dead stops explaining delays of the others.
//!
//! # Not covered
//!
//! - Health failures of the object store and of OAuth are recognised by their text, and ignored.
//! - Only health failures count as false alarms, and warnings do not. After corruption or lost records, only
//!   failures of nodes, of the quorum, and of full or stalled disks count.

use std::time::Duration;

use norn_broker::Monitor;
use norn_env::clock;
use norn_env::sim::NetCtl;

use super::{BrokerHost, DisruptionLog, Scope};
use crate::report::Finding;

/// The metrics that must not rise, with what a rise means.
const METRICS: [(&str, &str); 2] = [
    ("kafka_server_raftmetrics_current_epoch", "the quorum began a new term"),
    ("kafka_server_replicamanager_isrshrinks_total", "a replica left an ISR"),
];
/// How long the brokers are watched after their connections were reset.
const WATCHED_FOR: Duration = Duration::from_secs(1);
/// Twice the election timeout of the quorum: a world's latency counts each spike and each lost packet at least twice.
const LATENCY_MAX: Duration = Duration::from_millis(600);

/// The brokers' metrics at a time at which all replicas were in sync.
pub struct Baseline(Vec<(Monitor, [u64; 2])>);

impl Baseline {
    /// Records the metrics.
    /// `None` for a single broker, and in a world where a response may take as long as one of the brokers' timeouts: `latency`.
    pub fn take(brokers: &[BrokerHost], latency: Duration) -> Option<Self> {
        if brokers.len() < 2 || latency >= timeout_min(brokers) {
            return None;
        }
        let of = |broker: &BrokerHost| broker.monitor().map(|monitor| (monitor.clone(), values(&monitor)));
        brokers.iter().map(of).collect::<Option<_>>().map(Self)
    }

    /// Resets all connections between the brokers, and reports a metric that has risen since the baseline.
    pub async fn check(self, brokers: &[BrokerHost], disruptions: &DisruptionLog) -> Option<Finding> {
        let _disruption = disruptions.declare("all links between nodes are reset", &[Scope::Anything]);
        for (index, broker) in brokers.iter().enumerate() {
            for other in &brokers[..index] {
                NetCtl::current().reset_connections(broker.key, Some(other.key));
            }
        }
        clock::sleep(WATCHED_FOR).await;
        self.0.iter().enumerate().find_map(|(broker, (monitor, before))| {
            let risen = values(monitor).iter().zip(before).position(|(now, before)| now > before)?;
            let detail = format!("{}: {} in a healthy cluster", brokers[broker].name(), METRICS[risen].1);
            Some(Finding::new("stable", detail))
        })
    }
}

/// The time from which a response may reach a timeout of the brokers.
pub fn timeout_min(brokers: &[BrokerHost]) -> Duration {
    let of =
        |broker: &BrokerHost| broker.stall_timeout().min(broker.duration("replica.lag.time.max.ms", 30_000));
    brokers.iter().map(of).fold(LATENCY_MAX, Duration::min)
}

/// Whether the disks of a cluster may be slower than a stall timeout, and so seem to hang at any time.
pub fn may_stall(brokers: &[BrokerHost], latency: Duration) -> bool {
    brokers.len() > 1 && brokers.iter().any(|broker| broker.stall_timeout() < latency)
}

/// The most fenced brokers that any broker knows of.
pub fn fenced_brokers(brokers: &[BrokerHost]) -> Option<u64> {
    let monitors = brokers.iter().filter_map(BrokerHost::monitor);
    monitors
        .map(|monitor| {
            value(&monitor.metrics_without_requests(), "kafka_controller_kafkacontroller_fencedbrokercount")
        })
        .max()
}

fn values(monitor: &Monitor) -> [u64; 2] {
    let metrics = monitor.metrics_without_requests();
    METRICS.map(|(name, _)| value(&metrics, name))
}

pub(super) fn value(metrics: &str, name: &str) -> u64 {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("the broker has no metric {name}"))
}
