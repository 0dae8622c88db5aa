//! Two rules for everything that a broker counts: its metrics, budgets, tables of pending work, tasks and open files.
//!
//! - `idle-zero`: after the clients have left, each gauge returns to zero, or to the value that the metadata implies, unless
//!   [`policy`] exempts it. A leak affects clients only when it reaches a limit, long after a run has ended.
//! - `metrics-valid`: no metric is negative or has wrapped, no counter falls within a process, and counters agree with [`tallies`].
//!
//! A gauge has 320 s to reach zero. Only the experiment `idle-empty` waits for most of the gauges that a
//! timer resets. Some of its runs wait for a minute, until fetch sessions and the cache of tiered storage
//! have expired.
//!
//! # Not covered
//!
//! - Tables without a gauge, and the exempt gauges, such as those of mirrors, groups and quota buckets.
//! - The times in histograms, most request counters that are too high, and counters that `tallies` does not
//!   list.

mod load;
pub(super) mod metrics;
mod policy;
mod tallies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use norn_env::sim::pending::{self, Usage};
use norn_env::sim::{DiskCtl, NetCtl, world};
use norn_env::{clock, wait_report};

use self::metrics::Counters;
use self::policy::{Implied, Policy, Waits};
pub(super) use self::tallies::Tallies;
use crate::report::Finding;
use crate::tape::{Experiment, Tape};
use crate::world::{BrokerHost, Clients, Cluster, FaultLog, Scope};

/// Longer than any deadline of a request. The longest is that of a new member's JoinGroup, five minutes.
const ZERO_WITHIN: Duration = Duration::from_secs(320);
/// The pauses between samples grow, and are deliberately out of step with periodic work.
const PAUSE_MIN: Duration = Duration::from_millis(37);
const PAUSE_MAX: Duration = Duration::from_millis(4_370);
/// The share of a single broker's experiments that also wait for a minute. Clusters wait less often, since each idle node has its cost.
const MINUTE_ONE_IN: u64 = 2;
/// Rendering the metrics is expensive, so a run samples only three hosts, each three times.
const SAMPLES: usize = 3;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(4_700);

/// A gauge that has not returned to its idle value.
struct Suspect {
    value: i64,
    expected: RangeInclusive<i64>,
    is_metric: bool,
}

/// Checks `metrics-valid` now and then.
pub(super) async fn sample(seed: u64, tallies: Tallies, Cluster { hosts, fault_log }: Cluster) {
    let mut reported = BTreeSet::new();
    let mut processes: BTreeMap<(usize, u64), Counters> = BTreeMap::new();
    let first = seed as usize % hosts.len();
    for round in 0..SAMPLES * SAMPLES {
        clock::sleep(SAMPLE_INTERVAL).await;
        let host = &hosts[(first + round / SAMPLES) % hosts.len()];
        let Some(monitor) = host.monitor() else { continue };
        let counters = processes.entry((host.index, host.incarnation())).or_default();
        let text = monitor.metrics_without_requests();
        let mut broken = tallies.check(host, &text);
        // The metrics of the load end with the broker, before its process does.
        if !host.is_stopping() && host.setting("metrics.series.max").is_none() {
            broken.extend(load::flaw(&text).map(|flaw| ("load", flaw)));
        }
        for (counter, wrong) in broken {
            if reported.insert(counter.to_owned()) {
                let detail = format!("{}: {wrong} at {:.3?}", host.name(), world().elapsed());
                fault_log.lock().findings.push(Finding::new("metrics-valid", detail));
            }
        }
        for series in metrics::parse(&text) {
            let Some(wrong) = counters.check(&series) else { continue };
            if reported.insert(policy::kind_of(series.name)) {
                let detail = format!("{}: {} {wrong} at {:.3?}", host.name(), series.name, world().elapsed());
                fault_log.lock().findings.push(Finding::new("metrics-valid", detail));
            }
        }
    }
}

/// Checks `idle-zero`: waits until each gauge has had its idle value once, and reports the gauges that never did. Periodic work
/// raises a gauge only briefly.
pub async fn check_idle(tape: &Tape, nodes: &[BrokerHost], fault_log: &FaultLog) -> Vec<Finding> {
    let links: Vec<_> = nodes.iter().map(|host| Scope::Clients(host.index)).collect();
    drop(fault_log.disruptions.declare("all links to clients are reset", &links));

    // A broker cannot know that a client has ended while their link was cut.
    let clients = Clients { count: tape.clients.client_count() };
    for client in clients.keys() {
        NetCtl::current().reset_connections(client, None);
    }
    clock::sleep(PAUSE_MIN).await;

    let policy = policy_of(tape, fault_log);
    let began = world().elapsed();
    let mut left: Vec<_> = nodes.iter().map(|host| (host, look(host, &policy, fault_log, true))).collect();
    let mut pause = PAUSE_MIN;
    loop {
        left.retain(|(_, suspects)| !suspects.is_empty());
        if left.is_empty() || world().elapsed() >= began + ZERO_WITHIN {
            break;
        }
        pause = (pause * 2).min(PAUSE_MAX);
        clock::sleep(pause).await;
        for (host, suspects) in &mut left {
            let needs_metrics = suspects.values().any(|suspect| suspect.is_metric);
            let mut still = look(host, &policy, fault_log, needs_metrics);
            still.retain(|name, _| suspects.contains_key(name));
            tracing::debug!("{} is not at rest: {:?}", host.name(), still.keys());
            *suspects = still;
        }
    }

    let mut findings = BTreeMap::new();
    for (host, suspects) in left {
        let disruption = fault_log.disruptions.nearest(&Scope::Node(host.index), began);
        for (name, Suspect { value, expected, .. }) in suspects {
            let detail = format!(
                "{}: `{name}` is {value}, and never returned to {expected:?} within {ZERO_WITHIN:?} of \
                 idle time from {began:.3?} on ({disruption})",
                host.name()
            );
            findings.entry(policy::kind_of(&name)).or_insert_with(|| Finding::new("idle-zero", detail));
        }
    }
    findings.into_values().collect()
}

/// The budgets and caches that the host's current process uses.
pub fn usages(host: &BrokerHost) -> Vec<Usage> {
    pending::usages(host.key, host.restarts().last().copied().unwrap_or_default())
}

fn policy_of(tape: &Tape, fault_log: &FaultLog) -> Policy {
    let waits = match tape.lists(Experiment::IdleEmpty) {
        Some(false) => Waits::Moments,
        _ if tape.seed.is_multiple_of(MINUTE_ONE_IN * tape.world.brokers.len() as u64) => Waits::Minute,
        _ => Waits::Seconds,
    };
    let corrupt_logs = fault_log.corrupted.iter().map(|flip| format!("{}-{}", flip.topic, flip.partition));
    Policy {
        waits,
        corrupt_logs: corrupt_logs.collect(),
        may_keep_transactions: tape.mirror.is_some()
            || !fault_log.declared_losses.is_empty()
            || !fault_log.losses.is_empty(),
    }
}

/// Returns the host's gauges that do not have their idle value now, by name.
fn look(
    host: &BrokerHost,
    policy: &Policy,
    fault_log: &FaultLog,
    needs_metrics: bool,
) -> BTreeMap<String, Suspect> {
    let mut suspects = BTreeMap::new();
    let Some(monitor) = host.monitor() else { return suspects };
    let implied = Implied::by(&fault_log.newest.image(), host.node(), monitor.is_controller());
    let mut check = |name: &str, value: i64, is_metric| {
        let expected = implied.range_of(name);
        if !expected.contains(&value) && !policy.exempts(name, value) {
            suspects.insert(name.to_owned(), Suspect { value, expected, is_metric });
        }
    };

    for (name, value) in resources(host) {
        check(&name, value, false);
    }
    if needs_metrics {
        for series in metrics::parse(&monitor.metrics_without_requests()).filter(|series| !series.is_counter)
        {
            check(series.name, series.value as i64, true);
        }
    }
    suspects
}

/// Returns the host's gauges that are not exported as metrics.
fn resources(host: &BrokerHost) -> BTreeMap<String, i64> {
    let mut all: BTreeMap<String, i64> = BTreeMap::new();
    for (table, len) in pending::tables().into_iter().filter(|(table, _)| table.node == host.key) {
        all.insert(format!("{} of {}", table.name, table.owner), len as i64);
    }
    for usage in usages(host) {
        all.insert(format!("use of {}", usage.name), usage.used as i64);
    }
    for task in wait_report::task_names(&host.name()) {
        *all.entry(policy::gauge_of_task(&task)).or_default() += 1;
    }
    all.insert(
        "open files that are removed".to_owned(),
        DiskCtl::current().open_removed_files(host.key) as i64,
    );
    all
}
