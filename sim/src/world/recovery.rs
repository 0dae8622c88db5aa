//! Observes when the cluster has recovered from each fault. The fault excuses nothing after that.
//!
//! A cluster has recovered when all brokers serve and are healthy, all have the same metadata with full ISRs, the network has delivered
//! what it held back, and each table of pending work has been empty. None of this depends on the kind of the fault.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use norn_broker::Observation;
use norn_clients::check::{Causes, FaultSpan};
use norn_clients::workload::txn_plan;
use norn_core::metadata::{Departure, Image, ImageDelta, Partition, Topic};
use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::clock;
use norn_env::sim::{node, probes, world, NetCtl};
use norn_env::sync::Mutex;
use norn_protocol::types::NodeId;

use super::idle::Busy;
use super::tier::waits::Waits;
use super::{stability, tier, BrokerHost};
use crate::faults::injector::FaultLog;
use crate::faults::operator;
use crate::tape::Tape;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The owners of tables that are not empty while clients are connected.
const OF_CONNECTIONS: [&str; 4] =
    ["client connections", "fetch sessions", "share sessions", "pending logins"];
/// The `buggify!` point that clients notice by more than a delay.
pub(super) const COORDINATOR_GIVES_UP: &str = "a coordinator gives up on an append early";

/// What was observed beside the faults of the tape.
#[derive(Clone, Debug, Default)]
pub struct Aftermath {
    /// The recoveries, in order. The cluster has recovered at the end of each from all that had ended at its start.
    recoveries: Vec<RangeInclusive<Duration>>,
    /// Whether the cluster has yet to recover from anything.
    pub is_recovering: bool,
    /// When a topic of the plan was created. Its partitions take a moment to open.
    creations: Vec<Duration>,
    /// When the network broke a connection by itself, a coordinator gave up, or leaders and ISRs changed for a reason.
    upsets: Vec<RangeInclusive<Duration>>,
}

impl Aftermath {
    /// When the cluster had recovered from what ended at this time; `Duration::MAX` if it never has.
    pub fn recovered_from(&self, end: Duration) -> Duration {
        let next = self.recoveries.partition_point(|recovery| *recovery.start() <= end);
        self.recoveries.get(next).map_or(Duration::MAX, |recovery| *recovery.end())
    }

    #[cfg(test)]
    pub fn with_recoveries(recoveries: Vec<RangeInclusive<Duration>>) -> Self {
        Self { recoveries, ..Self::default() }
    }
}

/// All that may disturb clients, each with the client that it is limited to, if any: faults, upsets, and their end at the heal.
fn disturbances(log: &FaultLog) -> impl Iterator<Item = (Option<usize>, RangeInclusive<Duration>)> + '_ {
    let felt = log
        .periods
        .iter()
        .filter(|period| period.fault.affected_client().is_some() || period.fault.client().is_some());
    let faults = felt.map(|period| (period.fault.client(), period.span.clone()));
    // Without faults, the heal changes nothing.
    let heal = if log.periods.is_empty() { None } else { Some(log.healed..=log.healed) };
    faults.chain(log.aftermath.upsets.iter().cloned().chain(heal).map(|span| (None, span)))
}

/// The start of the brokers, and the creation of topics.
fn beginnings(log: &FaultLog) -> impl Iterator<Item = (Option<usize>, RangeInclusive<Duration>)> + '_ {
    log.aftermath.creations.iter().chain([&Duration::ZERO]).map(|at| (None, *at..=*at))
}

/// The causes of a run, for a history that `began` at this virtual time.
pub fn causes(tape: &Tape, brokers: &[BrokerHost], log: &FaultLog, began: Duration) -> Causes {
    let since = |at: Duration| at.saturating_sub(began);
    let until_recovered = |(client, span): (Option<usize>, RangeInclusive<Duration>)| FaultSpan {
        client: client.map(|client| client as u32),
        span: since(*span.start())..=since(log.aftermath.recovered_from(*span.end())),
    };
    // Corrupt records are met whenever they are read. And disks that are slower than the stall timeout seem to hang at any time.
    let stalls = |broker: &BrokerHost| broker.stall_timeout() < super::latencies_max(tape)[1];
    let lasting = log.corrupted.iter().map(|corrupted| corrupted.at).min();
    let lasting =
        if brokers.len() > 1 && brokers.iter().any(stalls) { Some(Duration::ZERO) } else { lasting };
    let idle_max = |broker: &BrokerHost| broker.smallest_setting("connections.max.idle.ms", 600_000);
    Causes {
        spans: merged(disturbances(log).chain(beginnings(log)).map(until_recovered).collect()),
        first_fault: disturbances(log).map(|(_, span)| since(*span.start())).min(),
        lasting_since: lasting.map(since),
        idle_max: Duration::from_millis(brokers.iter().map(idle_max).min().unwrap_or_default()),
    }
}

/// Joins the spans that overlap, and concern the same clients.
fn merged(mut spans: Vec<FaultSpan>) -> Vec<FaultSpan> {
    spans.sort_by_key(|span| (span.client, *span.span.start()));
    spans.dedup_by(|next, kept| {
        let overlaps = next.client == kept.client && next.span.start() <= kept.span.end();
        if overlaps {
            kept.span = *kept.span.start()..=*kept.span.end().max(next.span.end());
        }
        overlaps
    });
    spans
}

/// Watches one world.
pub struct Watcher {
    brokers: Arc<Vec<BrokerHost>>,
    fault_log: Arc<Mutex<FaultLog>>,
    /// The topics that are never deleted.
    topics: BTreeSet<String>,
    /// Whether disks and network alone may make a broker seem slow or dead.
    is_slow: bool,
    images: Mutex<Images>,
    /// `None` in a world without a store.
    store_waits: Option<Mutex<Waits>>,
}

#[derive(Default)]
struct Images {
    newest: Arc<Image>,
    /// The index of the last image of each node.
    applied: BTreeMap<u64, u64>,
}

/// One attempt to see the cluster recovered.
struct Attempt {
    began: Duration,
    drained_by: clock::Instant,
    /// `None` until the network has drained, since what it delivers makes new work.
    busy: Option<Busy>,
}

impl Watcher {
    pub fn new(tape: &Tape, brokers: Arc<Vec<BrokerHost>>, fault_log: Arc<Mutex<FaultLog>>) -> Arc<Self> {
        let topics = tape.clients.topics.iter().map(|topic| topic.name.clone());
        let others = ["__consumer_offsets", TRANSACTION_STATE_TOPIC, SHARE_STATE_TOPIC]
            .into_iter()
            .chain(txn_plan::TOPICS);
        let topics = topics.chain(others.map(str::to_owned)).collect();
        let is_slow =
            !stability::has_time(&brokers, super::latencies_max(tape)[1]) || tape.clients.idle_partitions > 0;
        let store_waits = Waits::new(tape, &brokers).map(Mutex::new);
        let watcher =
            Arc::new(Self { brokers, fault_log, topics, is_slow, images: Mutex::default(), store_waits });
        let observer = watcher.clone();
        super::observe(&watcher.brokers, move |value| observer.observe(value));
        watcher
    }

    fn log<T>(&self, f: impl FnOnce(&mut FaultLog) -> T) -> T {
        f(&mut self.fault_log.lock())
    }

    fn observe(&self, value: &dyn Any) {
        match value.downcast_ref() {
            Some(Observation::Image(image)) => {
                let mut images = self.images.lock();
                images.applied.insert(node::current(), image.applied());
                if image.applied() > images.newest.applied() {
                    self.note_changes(&images.newest, image);
                    images.newest = image.clone();
                }
            }
            Some(Observation::ControllerElected { .. }) if !self.is_first_term() => self.note_upset(false),
            _ => {}
        }
    }

    fn is_first_term(&self) -> bool {
        self.images.lock().newest.topic_count() == 0
    }

    fn note_changes(&self, before: &Image, image: &Image) {
        // A node that leaves closes its connections.
        let stops = |node: &NodeId| image.departure(*node) == Some(Departure::Stopping);
        let begins_to_stop = |node: &NodeId| stops(node) && before.departure(*node) != image.departure(*node);
        if image.node_changes().departures.keys().any(begins_to_stop) {
            self.note_upset(true);
        }

        if tier::is_taken_over(before, image) {
            self.note_upset(false);
            // The leaders may have read the store before the next look.
            let now = world().elapsed();
            self.log(|log| log.store_waits.spans.push(now..=now));
        }

        for changed in ImageDelta::between(before, image).changed {
            let Some(former) = before.topic(changed.topic.id) else {
                if self.topics.contains(&changed.topic.name.to_string()) {
                    self.log(|log| log.aftermath.creations.push(world().elapsed()));
                }
                continue;
            };
            for index in changed.partitions {
                // A commit of its tier leaves a partition as it is.
                let states = former.partition(index).zip(changed.topic.partition(index));
                if let Some((former, next)) = states.filter(|(former, next)| former != next) {
                    let is_preferred = next.leader == next.replicas.first().copied();
                    let lacks_store = former.leader.is_some_and(|leader| !image.reaches_store(leader));
                    let is_handed_over =
                        lacks_store && changed.topic.is_tiered() && next.leader != former.leader;
                    self.note_upset((is_preferred || is_handed_over) && next.isr.is_superset(&former.isr));
                }
            }
        }
    }

    /// A cluster that has had no fault and no operator needs a reason for a change. Otherwise the change excuses nothing.
    fn note_upset(&self, has_reason: bool) {
        let now = world().elapsed();
        self.log(|log| {
            let is_operated = log.periods.iter().any(|period| operator::is_change(period.fault.kind()));
            let has_reason = has_reason || self.is_slow || is_operated || disturbances(log).next().is_some();
            if has_reason && log.aftermath.upsets.last().is_none_or(|last| *last.end() < now) {
                log.aftermath.upsets.push(now..=now);
            }
        });
    }

    /// Records upsets and recoveries. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut attempt = None;
        let mut counted = 0;
        loop {
            let before = world().elapsed();
            clock::sleep(POLL_INTERVAL).await;
            let count = NetCtl::current().stats().random_resets + probes::hits(COORDINATOR_GIVES_UP);
            let is_due = self.log(|log| {
                if counted < count {
                    log.aftermath.upsets.push(before..=world().elapsed());
                }
                counted = count;
                if let Some(waits) = &self.store_waits {
                    waits.lock().look(&self.brokers, log, before, world().elapsed());
                }

                let last = disturbances(log).chain(beginnings(log)).map(|(_, span)| *span.end()).max();
                log.aftermath.is_recovering =
                    log.aftermath.recovered_from(last.unwrap_or_default()) == Duration::MAX;
                log.aftermath.is_recovering
            });
            attempt = if is_due && self.is_whole() { self.go_on(attempt) } else { None };
        }
    }

    /// Begins or continues an attempt. `None` if it has ended.
    fn go_on(&self, attempt: Option<Attempt>) -> Option<Attempt> {
        let Some(mut attempt) = attempt else {
            let drained_by = NetCtl::current().drained_by()?;
            return Some(Attempt { began: world().elapsed(), drained_by, busy: None });
        };
        if clock::now() < attempt.drained_by {
            return Some(attempt);
        }

        let busy = attempt.busy.get_or_insert_with(|| {
            Busy::now(|table| {
                // Work on the store holds up no client of the disks.
                !table.owner.starts_with("tier")
                    && !OF_CONNECTIONS.contains(&&*table.owner)
                    && self.brokers.iter().any(|broker| broker.key == table.node)
            })
        });
        busy.look_again();

        let images = self.images.lock();
        let mut applied = self
            .brokers
            .iter()
            .filter(|broker| broker.is_member())
            .filter_map(|broker| images.applied.get(&broker.key));
        if !busy.is_empty() || applied.any(|applied| *applied != images.newest.applied()) {
            return Some(attempt);
        }
        self.log(|log| log.aftermath.recoveries.push(attempt.began..=world().elapsed()));
        None
    }

    /// Whether all members serve, one of them is the controller, and all replicas are in sync but those that a move adds.
    fn is_whole(&self) -> bool {
        let members = || self.brokers.iter().filter(|host| host.is_member());
        let Some(monitors) = members().map(BrokerHost::monitor).collect::<Option<Vec<_>>>() else {
            return false;
        };
        let image = self.images.lock().newest.clone();
        let is_in_sync = |partition: &Partition| {
            partition.leader.is_some() && partition.original().iter().all(|node| partition.isr.contains(node))
        };
        let has_current_tiers =
            |topic: &Topic| !topic.is_tiered() || topic.tiers().all(|(_, tier)| !tier.is_outdated);
        let stays = |node: NodeId| image.is_alive(node) && image.departure(node) != Some(Departure::Stopping);
        let are_healthy = monitors
            .iter()
            .all(|monitor| monitor.failures().iter().all(|failure| tier::is_of_store(failure)));
        let controllers = monitors.iter().filter(|monitor| monitor.is_controller()).count();

        are_healthy
            && self.log(|log| log.store_waits.partitions.is_empty())
            && controllers == 1
            && members().all(|host| stays(host.node()))
            && image.topics().all(|topic| {
                has_current_tiers(topic) && topic.partitions().all(|(_, partition)| is_in_sync(partition))
            })
    }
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
