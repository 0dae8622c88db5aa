//! Detects when a cluster has recovered, which ends the grace periods of its faults early. Also reports what is still unhealthy
//! after those periods.
//!
//! A cluster has recovered when it is fully healthy, the network has drained, and each table of pending work has been empty since
//! then.
//!
//! The cluster is *whole* when all of these hold:
//!
//! - All brokers serve and are healthy, and one is the controller.
//! - All brokers have the same metadata, and all replicas are in sync, except those that a reassignment adds.
//! - No coordinator is loading or waiting for its restart.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use norn_broker::Monitor;
use norn_core::health::Subject;
use norn_core::metadata::{Departure, Image, Topic};
use norn_env::clock;
use norn_env::sim::{NetCtl, node, world};
use norn_env::sync::Mutex;
use norn_node::observation::Observation;
use norn_protocol::types::PartitionIndex;

use super::BrokerHost;
use super::idle::Busy;
use crate::faults::FaultKind;
use crate::world::FaultLog;

/// The interval between health checks of a cluster that should be fully healthy.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may report a failure that has ended.
const REPORTED_FOR: Duration = Duration::from_secs(3);
/// How long a node may take to load its repaired key files.
const KEYS_LOADED_WITHIN: Duration = Duration::from_secs(10);
/// The owners of tables that are not empty while clients are connected.
const OF_CONNECTIONS: [&str; 4] =
    ["client connections", "fetch sessions", "share sessions", "pending logins"];
/// The tables that must be empty at the moment of a recovery. A coordinator that gives up empties its own tables, and fills these.
const OF_RESTARTS: [&str; 2] = ["coordinators to start again", "loads"];

/// The times at which the cluster was seen to have recovered. A recovery can end a grace period, but never starts one.
#[derive(Clone, Debug, Default)]
pub struct Aftermath {
    /// The recoveries, in order. At the end of each, the cluster had recovered from all disruptions that had ended by its start.
    recoveries: Vec<RangeInclusive<Duration>>,
    /// Whether the cluster has yet to recover from anything.
    pub is_recovering: bool,
}

impl Aftermath {
    /// Returns when the cluster had recovered from a disruption that ended at this time. `Duration::MAX` if it never did.
    pub fn recovered_from(&self, end: Duration) -> Duration {
        let next = self.recoveries.partition_point(|recovery| *recovery.start() <= end);
        self.recoveries.get(next).map_or(Duration::MAX, |recovery| *recovery.end())
    }

    #[cfg(test)]
    pub fn with_recoveries(recoveries: Vec<RangeInclusive<Duration>>) -> Self {
        Self { recoveries, ..Self::default() }
    }
}

/// A failure of the node's own components and links.
pub(super) fn own_failure(monitor: &Monitor) -> Option<String> {
    let failure = monitor.problems().into_iter().find(|issue| is_own_failure(issue.subject))?;
    Some(failure.text)
}

fn is_own_failure(subject: Subject) -> bool {
    // The object store and the identity provider have checks of their own.
    let is_external =
        matches!(subject, Subject::TierFailure | Subject::RemoteReadFailure | Subject::OAuthKeys);
    let is_of_clients_or_topics = matches!(
        subject,
        Subject::RejectedClients
            | Subject::UnderMinIsr
            | Subject::AwaitingRepair
            | Subject::Mirror
            | Subject::AwaitingUpgrade
            | Subject::Leaderless
            | Subject::ShortInternalTopic
            | Subject::ShortTopic
            | Subject::SharedRacks
            | Subject::HaltedMirror
            | Subject::OverruledRetention
    );
    !is_external && !is_of_clients_or_topics
}

/// A reason why a cluster is not fully healthy.
enum Flaw {
    Absent(usize),
    Controllers(usize),
    Partition(Arc<Topic>, PartitionIndex),
    Ill(usize, String),
}

/// Watches one cluster.
pub struct Watcher {
    brokers: Arc<Vec<BrokerHost>>,
    /// The index of the last image of each node.
    applied: Arc<Mutex<BTreeMap<u64, u64>>>,
    attempt: Option<Attempt>,
    looked_at: Duration,
    /// The time since which each sample outside the grace periods has found the cluster unhealthy.
    flawed_since: Option<Duration>,
}

/// One attempt to confirm that the cluster has recovered.
struct Attempt {
    began: Duration,
    drained_by: clock::Instant,
    /// `None` until the network has drained, because delivered messages create new work.
    busy: Option<Busy>,
}

impl Watcher {
    pub fn new(brokers: Arc<Vec<BrokerHost>>) -> Self {
        let applied = Arc::<Mutex<BTreeMap<u64, u64>>>::default();
        let shared = applied.clone();
        super::observe(&brokers, move |value| {
            if let Some(Observation::Image(image)) = value.downcast_ref() {
                shared.lock().insert(node::current(), image.applied());
            }
        });
        Self { brokers, applied, attempt: None, looked_at: Duration::ZERO, flawed_since: None }
    }

    /// Records a recovery, if the cluster has had none since the last cause ended.
    pub fn look(&mut self, log: &mut FaultLog, last_end: Duration) {
        let attempt = self.attempt.take();
        if log.aftermath.recovered_from(last_end) == Duration::MAX && self.is_whole(log) {
            self.attempt = self.go_on(attempt, log);
        }
    }

    /// Returns the kind and details of a health problem that has lasted outside the grace periods for longer than `grace`.
    pub fn lasting_flaw(
        &mut self,
        log: &FaultLog,
        is_in_window: bool,
        grace: Duration,
        now: Duration,
    ) -> Option<(&'static str, String)> {
        if is_in_window {
            self.flawed_since = None;
        }
        if is_in_window || now < self.looked_at + LOOK_INTERVAL {
            return None;
        }
        self.looked_at = now;

        let since = self.flawed_since.take().unwrap_or(now);
        let flaw = checked_flaw(&self.brokers, log, now)?;
        self.flawed_since = Some(since);
        let bound = REPORTED_FOR + grace;
        if now < since + bound {
            return None;
        }

        let (kind, detail) = match flaw {
            Flaw::Absent(host) => ("a node is not serving clients", self.brokers[host].name()),
            Flaw::Controllers(count) => (
                "the cluster does not have exactly one controller",
                format!("{count} nodes claim to be the controller"),
            ),
            Flaw::Partition(topic, index) => (
                "a partition lacks a replica",
                format!("{}-{index} is {:?}", topic.name, topic.partition(index)?),
            ),
            Flaw::Ill(host, failure) => {
                ("a node is unhealthy", format!("{} reports `{failure}`", self.brokers[host].name()))
            }
        };
        Some((kind, format!("{detail}, since {:.3} s, and the bound is {bound:?}", since.as_secs_f64())))
    }

    /// Begins or continues an attempt. `None` if it has ended.
    fn go_on(&self, attempt: Option<Attempt>, log: &mut FaultLog) -> Option<Attempt> {
        let Some(mut attempt) = attempt else {
            let drained_by = NetCtl::current().drained_by()?;
            return Some(Attempt { began: world().elapsed(), drained_by, busy: None });
        };
        if clock::now() < attempt.drained_by {
            return Some(attempt);
        }

        let busy = attempt.busy.get_or_insert_with(|| {
            Busy::now(|table| {
                // Work on the object store blocks no client that uses only the local disks.
                !table.owner.starts_with("tier")
                    && !OF_CONNECTIONS.contains(&&*table.owner)
                    && self.brokers.iter().any(|broker| broker.key == table.node)
            })
        });
        busy.look_again();

        let newest = log.newest.image().applied();
        let applied = self.applied.lock();
        let lags =
            |host: &BrokerHost| host.is_member() && applied.get(&host.key).is_some_and(|own| *own != newest);
        if !busy.is_empty() || self.brokers.iter().any(lags) {
            return Some(attempt);
        }

        let restarts = Busy::now(|table| {
            table.owner.contains("coordinator")
                && OF_RESTARTS.contains(&table.name)
                && self.brokers.iter().any(|broker| broker.key == table.node)
        });
        if !restarts.is_empty() {
            return Some(attempt);
        }
        log.aftermath.recoveries.push(attempt.began..=world().elapsed());
        None
    }

    fn is_whole(&self, log: &FaultLog) -> bool {
        let image = log.newest.image();
        let has_current_tiers =
            |topic: &Arc<Topic>| !topic.is_tiered() || topic.tiers().all(|(_, tier)| !tier.is_outdated);
        let is_flawless =
            log.store_waits.partitions.is_empty() && flaw(&self.brokers, &image, |_, _| false).is_none();
        is_flawless && image.topics().all(has_current_tiers)
    }
}

/// Waits until the cluster is fully healthy, or `stable` has had time to report the problem. A problem keeps the last grace
/// periods open until their deadlines, so the end of the run, or an experiment that restarts the node, would hide it.
pub(super) async fn await_verdict(hosts: &[BrokerHost], log: &FaultLog) {
    let deadline = clock::now() + log.disruptions.flaw_tolerated_max() + REPORTED_FOR + 2 * LOOK_INTERVAL;
    // The grace period of such a node has no deadline.
    let is_out = |host: &BrokerHost| host.is_member() && (!host.is_running() || host.met_failing_disk());
    let is_undecided = || !hosts.iter().any(is_out) && has_flaw(hosts, log);
    while clock::now() < deadline && is_undecided() {
        clock::sleep(LOOK_INTERVAL / 4).await;
    }
}

/// Whether the cluster lacks a node, a controller or a replica, or is unhealthy, and no lasting damage explains that.
pub(super) fn has_flaw(hosts: &[BrokerHost], log: &FaultLog) -> bool {
    checked_flaw(hosts, log, world().elapsed()).is_some()
}

/// Returns a health problem that no permanent corruption explains.
fn checked_flaw(brokers: &[BrokerHost], log: &FaultLog, now: Duration) -> Option<Flaw> {
    let image = log.newest.image();
    let keys_since = now.saturating_sub(KEYS_LOADED_WITHIN);
    match flaw(brokers, &image, |topic, index| log.has_flipped(&topic.name, index.0))? {
        Flaw::Ill(..) if log.was_active(&[FaultKind::TlsFileCorruption], keys_since, now) => None,
        Flaw::Ill(..) if may_lack_records(log) => {
            brokers.iter().filter(|host| host.is_member()).find_map(failure_of_machine)
        }
        other => Some(other),
    }
}

/// `None` if all members serve and are healthy, one is the controller, and all replicas are in sync but those that a move adds.
fn flaw(
    brokers: &[BrokerHost],
    image: &Image,
    is_exempt: impl Fn(&Topic, PartitionIndex) -> bool,
) -> Option<Flaw> {
    let mut monitors = vec![];
    for host in brokers.iter().filter(|host| host.is_member()) {
        let stays = image.is_alive(host.node()) && image.departure(host.node()) != Some(Departure::Stopping);
        match host.monitor() {
            Some(monitor) if stays => monitors.push((host.index, monitor)),
            _ => return Some(Flaw::Absent(host.index)),
        }
    }
    let controllers = monitors.iter().filter(|(_, monitor)| monitor.is_controller()).count();
    if controllers != 1 {
        return Some(Flaw::Controllers(controllers));
    }

    for topic in image.topics() {
        for (index, partition) in topic.partitions() {
            let lacks_replica = partition.original().iter().any(|node| !partition.isr.contains(node));
            if (partition.leader.is_none() || lacks_replica) && !is_exempt(topic, index) {
                return Some(Flaw::Partition(topic.clone(), index));
            }
        }
    }
    monitors.iter().find_map(|(host, monitor)| Some(Flaw::Ill(*host, own_failure(monitor)?)))
}

/// A failure that no loss of records explains.
fn failure_of_machine(host: &BrokerHost) -> Option<Flaw> {
    let failure = host.monitor()?.problems().into_iter().find(|issue| {
        matches!(
            issue.subject,
            Subject::Fenced(_)
                | Subject::Unreachable(..)
                | Subject::NoQuorum
                | Subject::Isolated
                | Subject::LowOnSpace
                | Subject::StalledPartitions
                | Subject::StalledMetadataLog
        )
    })?;
    Some(Flaw::Ill(host.index, failure.text))
}

/// Returns whether a fault may have destroyed records, which nodes correctly report to their operator.
fn may_lack_records(log: &FaultLog) -> bool {
    let has_async_loss =
        !log.losses.is_empty() && (log.is_async_by_default || !log.async_txn_topics.is_empty());
    has_async_loss || !log.corrupted.is_empty() || !log.declared_losses.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_attempt_that_began_after_a_fault_shows_its_recovery() {
        let secs = Duration::from_secs;
        let aftermath = Aftermath::with_recoveries(vec![secs(2)..=secs(5), secs(6)..=secs(7)]);
        assert_eq!(
            [1, 3, 6].map(|end| aftermath.recovered_from(secs(end))),
            [secs(5), secs(7), Duration::MAX]
        );
    }
}
