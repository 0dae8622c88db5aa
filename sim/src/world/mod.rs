//! Executes a tape: creates the world, runs its phases, and calls the checkers.
//!
//! After the faults, groups read to the end and the operator completes its changes. A new client reads all
//! records, and the disks are compared. The experiments that the tape lists run next, and the idle gauges
//! must reach zero. The checkers, the lasting faults and a clean shutdown end the run.
//!
//! A world has all its hosts from the start, and a host's position gives its node id. A new fault or check
//! takes the current members from `broker::presence`, and the voters from `newest`.
//!
//! # Not covered
//!
//! - No world varies `auto.create.topics.enable` or `delete.topic.enable`.
//! - The queue of a partition is never full.
//! - No node starts on data of format 1.

mod broker;
mod changes;
mod client_hosts;
mod clients;
mod compaction;
#[cfg(test)]
mod degraded;
mod disks;
mod disruptions;
mod ending;
mod gauges;
pub mod host_numbers;
mod idle;
pub mod liveness;
pub mod metadata_logs;
mod mirror;
mod newest;
mod orphans;
mod placement;
mod recovery;
mod replicas;
mod retention;
pub mod security;
mod shares;
mod slow_network;
mod stability;
mod stored;
pub mod tier;

use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

pub use broker::presence::{Presence, addresses, brokers, current_host, members};
pub use broker::{BrokerHost, ConfigRejected, Exit};
pub use client_hosts::on_host;
pub use clients::Clients;
pub use disks::{FRAME_AT, stored_batches, topic_id};
pub use disruptions::{DisruptionLog, FaultLog, FaultPeriod, Scope};
pub use ending::Ending;
pub use newest::Newest;
use norn_clients::check::{self, CheckContext, Event, History, Stats};
use norn_clients::workload::{Phase, Plan, Workload, WorldShape};
use norn_env::sim::{self, ClockCtl, world};
use norn_env::sync::Mutex;
use norn_env::{clock, task};
pub use recovery::Aftermath;
use security::Secured;
pub use stored::segment_name;
use tokio::sync::watch;

use crate::faults::injector::FaultInjector;
use crate::faults::{FaultKind, Unclean, clean_shutdown, operator};
use crate::invariants::Invariants;
use crate::report::{Finding, Terms};
use crate::run::errors::check_exit;
use crate::run::logs::PHASES;
use crate::run::waits;
use crate::tape::{Experiment, Tape};

/// The result of a world.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Whether the world ran to its end, so that the checkers ran.
    pub checked: bool,
    /// Empty if no check failed.
    pub findings: Vec<Finding>,
    pub fault_log: FaultLog,
    /// The context that the checkers had in addition to the history.
    pub context: CheckContext,
    pub stats: Stats,
    /// `None` for a single broker.
    pub terms: Option<Terms>,
    /// The wait-for report at the time of a failure.
    pub waits: Vec<String>,
}

/// The hosts of the world's cluster or of a mirror's source, and the record of their faults. Clones refer to the same.
#[derive(Clone)]
pub struct Cluster {
    pub hosts: Arc<Vec<BrokerHost>>,
    pub fault_log: Arc<Mutex<FaultLog>>,
}

/// The state that all phases of a run share.
struct Run {
    tape: Tape,
    cluster: Cluster,
    history: History,
    /// The virtual time at which the history started.
    began: Duration,
    ending: Ending,
}

/// Runs the world of `tape` on the main node of the current simulation, at most until its `ending`. The clients' observations are added to
/// `history`, which begins now, and the faults to `fault_log`.
pub async fn execute(
    tape: Tape,
    ending: Ending,
    history: History,
    fault_log: Arc<Mutex<FaultLog>>,
) -> Result<Outcome, ConfigRejected> {
    let began = world().elapsed();
    if tape.world.small_limits {
        sim::probes::use_small_limits();
    }
    if let Some(connections) = tape.world.splits_one_in {
        sim::NetCtl::current().split_one_in(connections);
    }
    Secured::install(&tape);
    let (cluster, invariants) = start_cluster(&tape, &fault_log)?;
    let log = || fault_log.lock();
    shares::watch(&tape.clients, cluster.hosts.clone(), history.clone(), log().newest.clone());
    tier::watch(&tape, cluster.hosts.clone(), history.clone(), log().tiers.clone());

    let mut managers = task::Tasks::new();
    security::auth::start(&tape, &cluster.hosts, &history, &mut managers);
    managers.spawn("sampler of disruptions", disruptions::watch(&tape, cluster.clone()));
    crate::rules::watch(&tape, &cluster, &mut managers);
    for broker in cluster.hosts.iter() {
        managers.spawn(format!("manager of {}", sim::node::name(broker.key)), broker.clone().manage());
    }

    let run = Run { tape, cluster, history, began, ending };
    let mut outcome = ending.run(run_phases(&run), &invariants, &fault_log).await;
    drop(managers);

    // A broken invariant is closer to the cause than its effects on clients.
    let mut findings = invariants.findings();
    for finding in outcome.findings.iter().chain(&log().findings) {
        if !findings.contains(finding) {
            findings.push(finding.clone());
        }
    }
    outcome.findings = findings;
    outcome.terms = invariants.terms();
    Ok(outcome)
}

/// Builds the hosts of one cluster, and watches them from their start.
fn start_cluster(
    tape: &Tape,
    fault_log: &Arc<Mutex<FaultLog>>,
) -> Result<(Cluster, Invariants), ConfigRejected> {
    let mut brokers = vec![];
    for (index, spec) in tape.world.brokers.iter().enumerate() {
        brokers.push(BrokerHost::build(index, spec.clone())?);
    }

    let brokers = Arc::new(brokers);
    let log = || fault_log.lock();
    log().async_txn_topics = tape.clients.async_txn_topics();
    log().is_async_by_default = !tape.clients.default_sync;
    log().host_keys = brokers.iter().map(|host| host.key).collect();
    let newest = log().newest.clone();
    observe(&brokers, move |value| newest.observe(value));
    if brokers.iter().any(|host| host.setting("unclean.leader.election.enable").as_deref() == Some("true")) {
        log().unclean = Unclean::BySetting;
    }
    log().plans_unclean_election =
        tape.faults.iter().any(|timed| timed.fault.kind() == FaultKind::UncleanElection);
    let invariants = Invariants::watch(brokers.clone(), fault_log.clone());
    Ok((Cluster { hosts: brokers, fault_log: fault_log.clone() }, invariants))
}

/// Adds an observer of these hosts, and of the simulator unless the hosts are a mirror's source. Clones of nodes are not
/// observed, because they form a separate cluster.
pub fn observe(hosts: &[BrokerHost], observer: impl Fn(&dyn Any) + Send + Sync + 'static) {
    let first = hosts.first().filter(|host| host.spec.is_source()).map_or(0, |host| host.key);
    let last = hosts.iter().map(|host| host.key).max().unwrap_or_default();
    sim::probes::add_observer(move |value| {
        if (first..=last).contains(&sim::node::current())
            || (first == 0 && value.is::<operator::Rebootstrapped>())
            || value.is::<sim::objects::Change>()
            || value.is::<sim::objects::RequestedChange>()
        {
            observer(value);
        }
    });
}

async fn run_phases(run: &Run) -> Outcome {
    let Run { tape, cluster, history, ending, .. } = run;
    let phases = &tape.world.phases;
    let ms = Duration::from_millis;
    let (phase, phases_seen) = watch::channel(Phase::Start);
    let enter = |next: Phase| {
        tracing::info!(target: PHASES, "{next:?}");
        phase.send_replace(next);
    };
    let mirror = mirror::start(tape, cluster, &phases_seen);
    let plan = Arc::new(plan(tape));
    let bootstrap = addresses(cluster.hosts.iter());
    let workload = Workload { plan, bootstrap, history: history.clone(), phase: phases_seen };
    let mut drive = task::spawn(
        "workload",
        client_hosts::drive(workload.clone(), tape.timed_misbehaviour(), cluster.hosts.clone()),
    );

    clock::sleep(ms(phases.start_ms)).await;
    enter(Phase::Steady);
    clock::sleep(ms(phases.steady_ms)).await;
    enter(Phase::Chaos);
    let end = clock::now() + ms(phases.chaos_ms);
    let clients = Clients { count: tape.clients.client_count() };
    let injector = FaultInjector::new(cluster.hosts.clone(), clients, end, cluster.fault_log.clone());
    let changes = start_operator(tape, &injector, history);
    let _reclaims = operator::start_reclaims(&injector, tape, workload.phase.clone());
    injector.run(tape.faults.clone()).await;
    clock::sleep_until(end).await;
    injector.heal();
    enter(Phase::Heal);

    let mut findings = vec![];
    let mut waits = vec![];
    let bound = clock::now() + ms(phases.heal_ms_max);
    if clock::timeout_at(bound, &mut drive).await.is_err() {
        waits = waits::lines().await;
        let detail =
            format!("clients did not finish within {} s after the faults ended", phases.heal_ms_max / 1000);
        findings.push(Finding::new("liveness", detail));
    }
    findings.extend(changes.await);
    findings.extend(mirror.await);
    let goes_on = |findings: &[Finding]| {
        !ending.at_first_finding || (findings.is_empty() && is_flawless(run, &injector.fault_log()))
    };
    if goes_on(&findings) {
        enter(Phase::ReadBack);
        findings.extend(read_back(&workload, phases.read_back_ms_max, &mut waits).await);
    }
    drop(drive);
    if goes_on(&findings) {
        inspect(run, workload, &injector.fault_log(), &mut findings).await;
    }
    enter(Phase::Done);

    let so_far = Outcome { findings, waits, fault_log: injector.fault_log(), ..Outcome::default() };
    conclude(run, so_far, &injector).await
}

/// Starts the operator, if the tape has operator actions. The future returns findings for the actions that did not complete.
fn start_operator(
    tape: &Tape,
    injector: &FaultInjector,
    history: &History,
) -> impl Future<Output = Vec<Finding>> + use<> {
    let operator = tape.faults.iter().any(|timed| timed.fault.kind().is_change()).then(|| {
        let work = operator::run(injector.clone(), tape.clone(), history.clone());
        task::spawn("operator", on_host("operator", host_numbers::OPERATOR, work))
    });
    async move {
        let Some(operator) = operator else { return vec![] };
        operator.await.ok().flatten().unwrap_or_default()
    }
}

/// Reads all records with a new client. If that does not end in time, `waits` gets the wait-for report, unless it has an earlier one.
async fn read_back(workload: &Workload, ms_max: u64, waits: &mut Vec<String>) -> Option<Finding> {
    let bound = clock::now() + Duration::from_millis(ms_max);
    let mut reader =
        task::spawn("read-back", on_host("reader", host_numbers::READER, workload.clone().read_back()));
    clock::timeout_at(bound, &mut reader).await.err()?;
    if waits.is_empty() {
        *waits = waits::lines().await;
    }
    Some(Finding::new("liveness", format!("the final read did not finish within {} s", ms_max / 1000)))
}

/// Whether neither the faults nor the checkers have a finding so far.
fn is_flawless(run: &Run, fault_log: &FaultLog) -> bool {
    let context = context(run, fault_log);
    fault_log.findings.is_empty() && run.history.with(|events| check::violations(events, &context)).is_empty()
}

/// Runs the checkers and the lasting faults, stops the brokers, and combines all findings.
async fn conclude(run: &Run, so_far: Outcome, injector: &FaultInjector) -> Outcome {
    let Run { tape, cluster: Cluster { hosts, .. }, history, ending, .. } = run;
    let Outcome { mut findings, mut waits, mut fault_log, .. } = so_far;
    let context = context(run, &fault_log);
    let violations = history.with(|events| check::violations(events, &context));
    let violations: Vec<Finding> = violations.into_iter().map(Finding::from_violation).collect();
    if !violations.is_empty() {
        waits = waits_at_failure(history, waits).await;
    }

    // Lost or duplicate records are more informative than operations that did not end.
    findings = violations.into_iter().chain(findings).chain(fault_log.findings.clone()).collect();
    if findings.is_empty()
        && let Err(failed) = liveness::check(tape, hosts, injector).await
    {
        findings.push(failed.finding);
        waits = failed.waits;
    }
    // A lasting fault explains errors. It does not count as a fault of the healthy nodes, whose shutdown is checked as usual.
    fault_log = injector.fault_log().with_applied_of(fault_log);
    if !ending.at_first_finding || findings.is_empty() {
        findings.extend(stop_brokers(hosts, &fault_log).await);
    }
    if findings.is_empty() {
        findings.extend(tier::scenarios::check(tape).await);
    }

    let exits = hosts.iter().flat_map(BrokerHost::exits);
    findings.extend(exits.filter_map(|exit| check_exit(&exit, &fault_log)));
    findings.extend(Secured::current().leaks());
    Outcome {
        checked: true,
        findings,
        fault_log,
        context,
        stats: history.with(Stats::of),
        terms: None,
        waits,
    }
}

/// The wait-for report for the findings: that of the first overdue operation, or of a phase's time limit (`waits`),
/// or the current one.
async fn waits_at_failure(history: &History, waits: Vec<String>) -> Vec<String> {
    let overdue = || history.with(|events| events.iter().find_map(Event::waits_when_overdue));
    match overdue() {
        Some(overdue) => overdue,
        None if waits.is_empty() => waits::lines().await,
        None => waits,
    }
}

/// The tape's plan, completed with the broker's configuration.
fn plan(tape: &Tape) -> Plan {
    let settings = tape.world.brokers.first().map(|broker| broker.config.clone()).unwrap_or_default();
    let default_append_time = WorldShape { settings, ..WorldShape::default() }.append_time();
    Plan { default_append_time, ..tape.clients.clone() }
}

/// Examines the healed brokers once the clients have ended: their disks, their responses to the scenarios, their remaining resources,
/// and their stability meanwhile.
async fn inspect(run: &Run, workload: Workload, fault_log: &FaultLog, findings: &mut Vec<Finding>) {
    let Run { tape, cluster: Cluster { hosts, .. }, began, .. } = run;
    let nodes = &members(hosts);
    let brokers = &brokers(hosts);
    findings.extend(placement::check(tape, brokers, fault_log).await);
    if findings.is_empty() && tape.lists(Experiment::Balance) == Some(true) {
        findings.extend(placement::check_balance(tape.seed, hosts, fault_log).await);
    }
    findings.extend(tier::check(tape, brokers, fault_log).await);
    findings.extend(replicas::differences(brokers, fault_log).await);
    findings.extend(compaction::check(tape, brokers, &workload.history, fault_log).await);
    findings.extend(metadata_logs::differences(nodes, fault_log).await);

    let mut baseline = None;
    let runs = |experiment| tape.lists(experiment).unwrap_or(true);
    // Scenarios need healthy brokers.
    if findings.is_empty() {
        baseline = stability::Baseline::take(nodes, tape.world.latency_max());
        findings.extend(client_hosts::run_scenarios(workload.clone()).await);
        findings.extend(changes::check_returns(hosts, &fault_log.disruptions).await);
    }
    if baseline.is_some() && runs(Experiment::Throttle) {
        findings.extend(changes::check_throttle(tape.seed, hosts, fault_log).await);
    }
    findings.extend(retention::check(&tape.clients.topics, brokers, fault_log));
    disks::record_logs(brokers, &workload.history, *began).await;
    findings.extend(orphans::check(nodes).await);
    if findings.is_empty() {
        findings.extend(crate::rules::gauges::check_idle(tape, nodes, fault_log).await);
    }
    if findings.is_empty() {
        findings.extend(crate::rules::waste::check_rest(tape.seed, nodes, fault_log).await);
    }
    if let Some(baseline) = baseline {
        findings.extend(baseline.check(nodes, &fault_log.disruptions).await);
    }
    if findings.is_empty() && runs(Experiment::Tls) {
        findings.extend(security::check::after_faults(tape.seed, hosts, &fault_log.disruptions).await);
    }
    if findings.is_empty() {
        recovery::await_verdict(hosts, fault_log).await;
        findings.extend(tier::end_dead(tape, brokers, fault_log).await);
        findings.extend(slow_network::check(tape, brokers, &fault_log.disruptions).await);
    }
    if findings.is_empty() {
        recovery::await_verdict(hosts, fault_log).await;
    }
}

/// Stops the brokers like an operator. Each must shut down cleanly.
async fn stop_brokers(brokers: &[BrokerHost], fault_log: &FaultLog) -> Vec<Finding> {
    fault_log.disruptions.declare_stop();
    let mut findings = vec![];
    for broker in brokers {
        broker.keep_stopped();
        broker.tell_to_stop();
        match clock::timeout_at(clock::now() + clean_shutdown::STOP_MAX, broker.ended()).await {
            Ok(true) => findings.extend(clean_shutdown::missing(broker, fault_log)),
            Ok(false) => {}
            Err(_) => findings.push(clean_shutdown::overdue(broker).await),
        }
    }
    findings
}

/// Computes [`CheckContext::transfer_of_mib_max`] for this world: each window of a connection takes a round trip.
fn transfer_of_mib_max(tape: &Tape) -> Duration {
    const MIB: u64 = 1 << 20;
    let net = &tape.world.net;
    let sending = net.bandwidth.map_or(Duration::ZERO, |per_s| Duration::from_millis(MIB * 1_000 / per_s));
    sending + 2 * net.latency.end * (MIB / net.window.start.max(1)) as u32
}

/// Computes [`CheckContext::clock_max_ms`] for a history that `began` at this virtual time.
fn clock_max_ms(began: Duration) -> i64 {
    let began_ms = clock::wall_ms() - (world().elapsed() - began).as_millis() as i64;
    // Each of the three times is rounded down.
    began_ms + ClockCtl::current().error_ms_max() + 3
}

fn context(run: &Run, fault_log: &FaultLog) -> CheckContext {
    let Run { ref tape, began, .. } = *run;
    let brokers = &run.cluster.hosts[..];
    let since = |at: Duration| at.saturating_sub(began);
    let during = |span: &RangeInclusive<Duration>| since(*span.start())..=since(*span.end());
    let losses = fault_log.losses.iter().map(|(broker, span)| {
        // Other replicas serve what this one has lost, until it returns and may lead.
        let end = match brokers.len() {
            1 => *span.end(),
            _ => brokers[*broker].served_since(*span.end()),
        };
        since(*span.start())..=since(end)
    });
    let mut restarts = vec![];
    let mut isolations = vec![];
    for broker in brokers {
        restarts.extend(broker.restarts().into_iter().map(|at| (broker.index, since(at))));
    }
    for FaultPeriod { fault, span } in &fault_log.periods {
        isolations.extend(fault.isolated().into_iter().map(|broker| (broker, during(span))));
    }
    CheckContext {
        losses: losses.collect(),
        declared_losses: fault_log.declared_losses.clone(),
        store: tier::facts(tape, fault_log, began),
        flips: fault_log.corrupted.iter().map(|flip| flip.in_history(began)).collect(),
        restarts,
        latencies_max: [tape.world.latency_max(); 2],
        transfer_of_mib_max: transfer_of_mib_max(tape),
        clock_max_ms: Some(clock_max_ms(began)),
        healed: since(fault_log.healed),
        isolations,
        metadata_lags: fault_log.metadata_lags.iter().map(|(broker, lag)| (*broker, during(lag))).collect(),
        single_broker: brokers.len() == 1,
        is_replicated: brokers.len() > 1,
        ..fault_log.disruptions.for_checks(tape, brokers, fault_log, began)
    }
}
