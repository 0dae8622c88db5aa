//! The rule `trouble-shown`: a lasting health issue appears in its node's health status and in its gauge.
//!
//! The other rules only require that a healthy cluster reports no issues, so a node that never reports anything would pass them.
//!
//! `signs` has the delay for each problem. A report may be late by a further 0.5 s plus twice the latency
//! limit. Rendering the metrics is expensive, so a run confirms each kind of problem at most twice.
//!
//! # Not covered
//!
//! - Worlds with idle partitions, and problems that `signs` does not list.
//! - Exact counts, log lines, and the output of `norn cluster health`.
//! - A missing gauge of halted topics, and an offline directory or replica that the health report omits.

mod signs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use norn_broker::Monitor;
use norn_core::health::Subject;
use norn_core::metadata::Image;
use norn_env::clock;
use norn_env::sim::{node, world};
use norn_env::sync::Mutex;
use norn_env::task::Tasks;
use norn_node::observation::Observation;
use norn_protocol::types::{NodeId, PartitionId};

use self::signs::HealthIssue;
use crate::faults::Fault;
use crate::report::Finding;
use crate::tape::Tape;
use crate::world::{BrokerHost, Cluster, FaultLog, Scope, observe};

const INTERVAL: Duration = Duration::from_millis(500);
/// Rendering the metrics is expensive, so a run confirms each gauge only this many times.
const CONFIRMATIONS_MAX: usize = 2;

/// The health issues that one process must report.
#[derive(Default)]
struct Process {
    incarnation: u64,
    image: Arc<Image>,
    /// The start time of each health issue. `None` once the issue has been checked.
    since: BTreeMap<HealthIssue, Option<Duration>>,
}

struct Rule {
    hosts: Arc<Vec<BrokerHost>>,
    /// How long the node may take to report an issue.
    grace: Duration,
    /// The processes, by the keys of their hosts.
    processes: BTreeMap<u64, Process>,
    confirmations: BTreeMap<&'static str, usize>,
}

/// Applies the rule to a cluster until `tasks` is dropped.
pub fn watch(tape: &Tape, cluster: &Cluster, tasks: &mut Tasks<()>) {
    // Each sample visits all partitions.
    if tape.clients.idle_partitions > 0 {
        return;
    }

    let rule = Arc::new(Mutex::new(Rule {
        hosts: cluster.hosts.clone(),
        grace: INTERVAL + 2 * tape.world.latency_max(),
        processes: BTreeMap::new(),
        confirmations: BTreeMap::new(),
    }));
    let shared = rule.clone();
    observe(&cluster.hosts, move |value| {
        let Some(Observation::Image(image)) = value.downcast_ref() else { return };
        let mut rule = shared.lock();
        let process = rule.processes.entry(node::current()).or_default();
        process.image = image.clone();
        // A node may return and be fenced again between two samples.
        process.since.retain(|issue, _| !matches!(issue, HealthIssue::Fenced(node) if image.is_alive(*node)));
    });
    tasks.spawn("rule on reported health issues", run(rule, cluster.clone()));
}

async fn run(rule: Arc<Mutex<Rule>>, Cluster { hosts, fault_log }: Cluster) {
    loop {
        clock::idle_for(INTERVAL).await;
        for host in hosts.iter() {
            rule.lock().look(host, &mut fault_log.lock(), world().elapsed());
        }
    }
}

impl Rule {
    fn look(&mut self, host: &BrokerHost, log: &mut FaultLog, now: Duration) {
        let process = self.processes.entry(host.key).or_default();
        let is_new = std::mem::replace(&mut process.incarnation, host.incarnation()) != host.incarnation();
        let is_checked = !is_new && host.is_member() && !host.is_stopping();
        let monitor = if is_checked { host.monitor() } else { None };
        let Some(monitor) = monitor else {
            process.since.clear();
            return;
        };

        let mut present = admitted(&monitor);
        present.extend(for_partitions(host, &process.image, log, now));
        if !is_held_up(host, log, now) {
            present.extend(for_nodes(host, &self.hosts, &process.image, log, now));
            if has_full_disk(host, log, now) {
                present.insert(HealthIssue::FullDirectory);
            }
        }
        process.since.retain(|issue, _| present.contains(issue));

        let mut rendered = None;
        for issue in present {
            let Some(since) = *process.since.entry(issue).or_insert(Some(now)) else { continue };
            let sign = issue.sign();
            let confirmations = self.confirmations.entry(sign.gauge).or_default();
            if now < since + sign.after || *confirmations >= CONFIRMATIONS_MAX {
                continue;
            }

            let rendered = rendered.get_or_insert_with(|| monitor.metrics_without_requests());
            let reported: Vec<Subject> = monitor.problems().iter().map(|issue| issue.subject).collect();
            let bound = sign.after + self.grace;
            match issue.omission(&reported, rendered) {
                None => *confirmations += 1,
                Some(_) if now < since + bound => continue,
                Some(omission) => {
                    *confirmations = CONFIRMATIONS_MAX;
                    let detail = format!(
                        "{omission}; health issue: {issue:?}; node: {}; from {since:.3?} to {now:.3?}; \
                         bound: {bound:.3?}; last disruption: {}",
                        host.name(),
                        log.disruptions.nearest(&Scope::Node(host.index), now),
                    );
                    log.findings.push(Finding::new("trouble-shown", detail));
                }
            }
            process.since.insert(issue, None);
        }
    }
}

/// Whether a fault may keep the node's periodic checks from running.
fn is_held_up(host: &BrokerHost, log: &FaultLog, now: Duration) -> bool {
    let mut recent = log.active(now.saturating_sub(INTERVAL), now);
    recent.any(|fault| fault.broker() == Some(host.index) && !matches!(fault, Fault::DiskFull { .. }))
}

/// Whether the disk has filled up under a process that keeps the default of free space.
fn has_full_disk(host: &BrokerHost, log: &FaultLog, now: Duration) -> bool {
    // A process fits that default to the volume that it starts on.
    let started = || host.restarts().last().map_or(Duration::ZERO, |at| host.served_since(*at));
    let is_full = log.periods.iter().any(|period| {
        matches!(period.fault, Fault::DiskFull { broker, .. } if broker == host.index)
            && period.span.contains(&now)
            && started().max(log.healed) < *period.span.start()
    });
    is_full
        && host.spec.is_broker()
        && !host.met_failing_disk()
        && host.setting("log.dir.min.free.bytes").is_none()
}

/// Returns the health issues that only the node itself knows for certain. Its gauges must agree with its health status.
fn admitted(monitor: &Monitor) -> BTreeSet<HealthIssue> {
    let mut issues = BTreeSet::new();
    for reported in monitor.problems() {
        let issue = match reported.subject {
            Subject::OfflineDirectory => HealthIssue::OfflineDirectory,
            Subject::OfflineReplicas => HealthIssue::OfflineReplica,
            Subject::TierFailure if !monitor.awaits_store() => HealthIssue::FailingStore,
            _ => continue,
        };
        issues.insert(issue);
    }
    issues
}

/// Returns the health issues of other nodes that this host must know about.
fn for_nodes(
    host: &BrokerHost,
    hosts: &[BrokerHost],
    image: &Image,
    log: &FaultLog,
    now: Duration,
) -> Vec<HealthIssue> {
    let fenced = image.registrations().filter(|broker| broker.fenced).map(|broker| broker.node);
    let needed = fenced.filter(|node| *node != host.node() && image.replicas_on(*node).all > 0);
    let mut issues: Vec<_> = needed.map(HealthIssue::Fenced).collect();

    let voters = log.newest.voters();
    let stays_dead = |peer: &&BrokerHost| {
        !peer.is_running() && peer.is_member() && peer.restarts().last().is_none_or(|at| *at + INTERVAL < now)
    };
    let dead: Vec<NodeId> =
        hosts.iter().filter(stays_dead).map(BrokerHost::node).filter(|node| voters.contains(node)).collect();
    if !dead.is_empty() && 2 * dead.len() >= voters.len() {
        issues.push(HealthIssue::NoQuorum);
    } else if host.is_controller() {
        issues.extend(dead.into_iter().map(HealthIssue::DeadVoter));
    }
    issues
}

/// Returns the health issues of partitions in the host's own metadata image.
fn for_partitions(host: &BrokerHost, image: &Image, log: &FaultLog, now: Duration) -> Vec<HealthIssue> {
    // A replica that cannot lead resigns before the metadata shows that.
    let is_quiet = |scope| log.disruptions.delay(&scope, now.saturating_sub(INTERVAL)..=now).is_zero();
    let can_lead = !host.met_failing_disk()
        && !host.met_full_disk()
        && is_quiet(Scope::Node(host.index))
        && is_quiet(Scope::Metadata);

    let mut issues = vec![];
    for topic in image.topics() {
        if topic.mirrored().is_some_and(|origin| origin.halt().is_some()) {
            issues.push(HealthIssue::HaltedMirror);
        }
        for (index, partition) in topic.partitions() {
            if partition.leader.is_none() {
                issues.push(HealthIssue::Leaderless);
            }

            let id = PartitionId::new(topic.id, index);
            let leads = can_lead && partition.leader == Some(host.node());
            if !leads || partition.isr.len() >= partition.replication_factor() {
                continue;
            }
            if log.has_flipped(&topic.name, index.0) || log.store_waits.partitions.contains(&id) {
                continue;
            }
            issues.push(HealthIssue::UnderReplicated(id));
            if partition.isr.len() < image.min_insync_replicas_of(topic.id) {
                issues.push(HealthIssue::BelowMinIsr(id));
            }
        }
    }
    issues
}
