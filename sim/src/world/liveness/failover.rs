//! `failover`: after a healthy cluster loses a node, producers and admin clients resume within a time limit.
//!
//! Many worlds with three or more brokers run this experiment, while a client produces to each partition. The liveness phase grants
//! its clients seconds for a round, so a cluster that detects a dead process only by a timeout would pass it. These producers
//! retry without delay, and their outage has the tighter limit of `Timeouts::outage_max`. The rules on delays stay on.
//!
//! While a killed or stopped process is down, clients must be able to create a topic, add partitions and produce to it. The
//! process is then restarted, and must rejoin its ISRs while clients produce. In the other phases it could wait for the load to
//! end.
//!
//! # Not covered
//!
//! - Clusters with fewer than three replicas or three voters.
//! - Voters that miss the exit of their leader's process, and wait for its timeout, pass nearly all seeds.

use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::TopicPartition;
use norn_clients::workload::liveness::node_down::{self, Down};
use norn_clients::workload::liveness::{BROKER_TIMEOUT, Client, FAILOVER_TOPIC, Settings, Work, new_topic};
use norn_core::metadata::Topic;
use norn_env::clock;
use norn_env::sim::probes::{self, FailRule};
use norn_env::sim::{NetCtl, Stream};

use super::deadline::EXIT_OUTAGE_MAX;
use super::load::Load;
use super::{Failed, LASTS_MAX, Phase, becomes_true, fail, onset};
use crate::faults::Fault;
use crate::faults::injector::FaultInjector;
use crate::report::Finding;
use crate::tape::{Experiment, Extent, LastingFault, Liveness, Tape};
use crate::world::FaultLog;
use crate::world::{
    BrokerHost, Scope, brokers, changes, host_numbers, members, metadata_logs, on_host, stability,
};

pub const CHECK: &str = "failover";
const ELECTION: &str = "controller elected";
const PARTITIONS: i32 = 6;
const REPLICATION_FACTOR: i16 = 3;
/// The smallest number of voters that tolerates the loss of one.
const VOTERS_MIN: usize = 3;
/// How long the producers run before the loss, and at least after it.
const PRODUCES_FOR: Duration = Duration::from_millis(500);
/// The probability that the last frame of a killed process arrives after the end of its other connections.
const LATE_FRAME: f64 = 0.5;
/// How much later the controller may then be sure that the process has ended: it backs off, and reconnects once more.
const LATE_FRAME_DELAY: Duration = Duration::from_millis(150);
/// The probability that the lost broker has a network outage first.
const OUTAGE: f64 = 0.3;
/// How long that outage lasts.
const OUTAGE_FOR_MS: std::ops::Range<u64> = 500..7_000;
/// The time from that outage to the loss.
const OUTAGE_AGO: Duration = Duration::from_secs(3);
/// How long before an outage the controller may have had the last frame of a healthy broker.
const SESSION_MARGIN: Duration = Duration::from_millis(500);
/// How long a change of the metadata may take once the producers go on. A controller whose disks hang leads for 10 s more.
const CHANGED_WITHIN: Duration = Duration::from_secs(20);

const HUNG: LastingFault = LastingFault::DiskStall { extent: Extent::Node };
const FAULTS: [LastingFault; 9] = [
    LastingFault::Kill,
    LastingFault::Kill,
    LastingFault::Kill,
    LastingFault::Stop,
    LastingFault::Stop,
    LastingFault::Pause,
    HUNG,
    LastingFault::Wipe,
    LastingFault::Blackout,
];

/// Runs the experiment, if the tape has it.
pub async fn check(tape: &Tape, hosts: &[BrokerHost], injector: &FaultInjector) -> Result<(), Failed> {
    let fault_log = injector.fault_log();
    let is_listed = tape.lists(Experiment::Failover).unwrap_or(true);
    if !is_listed || !can_lose_one(tape, brokers(hosts).len(), &fault_log) {
        return Ok(());
    }

    let nodes = members(hosts);
    let rng = Stream::detached(tape.seed, "failover");
    let spec = draw(&nodes, &fault_log, &rng);
    let Some(phase) = Phase::new(CHECK, tape, spec, hosts, injector) else { return Ok(()) };
    if rng.chance(OUTAGE) {
        isolate_briefly(&phase, &nodes, &rng).await?;
    }

    let load = plan(&phase);
    let _running = phase.start("failover", host_numbers::FAILOVER, &load).await?;
    if metadata_logs::is_in_one_rack(&nodes, FAILOVER_TOPIC).await {
        let detail = "all replicas of a new partition are in the same rack, although there are two racks";
        return phase.fail(detail.to_owned()).await;
    }
    clock::sleep(PRODUCES_FOR).await;
    lose_node(&phase, &load, &rng).await
}

/// Draws the fault and its node. The loss of the controller costs the most, and one whose disks hang must notice that by itself.
fn draw(nodes: &[BrokerHost], fault_log: &FaultLog, rng: &Stream) -> Liveness {
    let mut fault = FAULTS[rng.below(FAULTS.len() as u64) as usize];
    let controller = nodes.iter().position(BrokerHost::is_controller);
    let controller = controller.filter(|_| fault == HUNG || rng.chance(0.4));
    let drawn = controller.unwrap_or(rng.below(nodes.len() as u64) as usize);
    let index = without_vote(nodes, fault_log).unwrap_or(drawn);
    if fault == LastingFault::Wipe && has_only_replica(&nodes[index], fault_log) {
        fault = LastingFault::Kill;
    }
    Liveness::on_one_node(fault, Some(index))
}

/// One producer per partition, and a client that changes the metadata once they go on.
fn plan(phase: &Phase<'_>) -> Load {
    // With `flush.mode=async`, a partition may have to wait for the broker that lost power.
    let topic = new_topic(FAILOVER_TOPIC, PARTITIONS, REPLICATION_FACTOR, &[("flush.mode", "sync")]);
    // A client stays with a broker whose disks hang for as long as that broker's REQUEST_TIMED_OUT arrives in time.
    let request_timeout = if phase.spec.fault == HUNG { 2 * BROKER_TIMEOUT } else { BROKER_TIMEOUT };
    let producer = |index| {
        let partition = TopicPartition::new(&FAILOVER_TOPIC.into(), index);
        Client::new(Work::Acks(partition), Settings::impatient(request_timeout))
    };
    Load {
        creators: vec![phase.creator(topic)],
        busy: (0..PARTITIONS).map(producer).collect(),
        idle: vec![phase.creator(new_topic("after-failover", 1, 1, &[]))],
    }
}

/// Takes the node down, checks the clients, and brings the node back.
async fn lose_node(phase: &Phase<'_>, load: &Load, rng: &Stream) -> Result<(), Failed> {
    let lost = phase.victims.first();
    let kind = phase.spec.fault;
    let mut outage_max = phase.timeouts.outage_max(lost);
    if kind == LastingFault::Kill && rng.chance(LATE_FRAME) {
        delay_last_frame(phase.hosts);
        outage_max += LATE_FRAME_DELAY;
    }

    let elections_before = probes::hits(ELECTION);
    let is_blackout = kind == LastingFault::Blackout;
    let scope = if is_blackout { Scope::Anything } else { Scope::Node(lost.index) };
    let disruption = phase.fault_log.disruptions.declare("a node is lost", &[scope]);
    let fault = onset::begin(phase).await;
    let occasion = format!("while {}\n{fault}", kind.description());
    let resumed = resume(phase, load, outage_max, &occasion).await;
    fault.end(phase);
    drop(disruption);

    if matches!(kind, LastingFault::Kill | LastingFault::Stop) {
        resumed?;
        administer(phase, &occasion).await?;
        return bring_back(phase, load, &occasion).await;
    }

    // Only the first controller after the blackout knows which replicas were in sync then. A later one awaits the last member.
    let has_second_controller = probes::hits(ELECTION) > elections_before + 1;
    let is_exempt = is_blackout && has_second_controller && is_awaited(lost, &phase.fault_log);
    lost.heal();
    if is_exempt { Ok(()) } else { resumed }
}

/// Requires that the producers go on in time, and that the metadata can then be changed.
async fn resume(phase: &Phase<'_>, load: &Load, outage_max: Duration, occasion: &str) -> Result<(), Failed> {
    for producer in &load.busy {
        // The request ends the producer's pause, so that it sees the loss at once.
        producer.request_round();
        producer.repeat_rounds();
    }
    clock::sleep(PRODUCES_FOR).await;
    phase.complete_round(&load.busy, LASTS_MAX, occasion).await?;

    let slowest = load.busy.iter().max_by_key(|producer| producer.longest_round());
    let slowest = slowest.expect("the topic has partitions");
    let outage = slowest.longest_round();
    let detail = format!("no acknowledgement for {outage:?}, with a limit of {outage_max:?}, {occasion}");
    tracing::info!(target: "norn_sim::failover", "{detail}");
    if outage > outage_max {
        return phase.fail(format!("{detail}\n{}", phase.describe(slowest))).await;
    }
    phase.complete_round(&load.idle, CHANGED_WITHIN, occasion).await
}

/// Creates, grows, fills and moves topics while the node has no process.
async fn administer(phase: &Phase<'_>, occasion: &str) -> Result<(), Failed> {
    let Phase { tape, spec, hosts, victims, fault_log, .. } = phase;
    let lost = victims.first();
    if lost.is_broker() {
        let others = brokers(&victims.healthy).iter().map(|host| (host.node().0, host.address())).collect();
        let down = Down { node: lost.node().0, was_stopped: spec.fault == LastingFault::Stop };
        let work =
            on_host("node-down", host_numbers::NODE_DOWN, node_down::administer(tape.seed, others, down));
        let done = clock::timeout_at(clock::now() + LASTS_MAX, work).await.ok().flatten();
        let overdue = || Err(format!("a topic was not created, grown and filled within {LASTS_MAX:?}"));
        if let Err(detail) = done.unwrap_or_else(overdue) {
            return phase.fail(format!("{detail} {occasion}")).await;
        }
    }
    match changes::check_without(tape.seed, hosts, &fault_log.newest, lost).await {
        Some(finding) => fail(finding).await,
        None => Ok(()),
    }
}

/// Starts the node again. Under load, it must rejoin the ISRs of the producers' topic and of the one that was created without it.
async fn bring_back(phase: &Phase<'_>, load: &Load, occasion: &str) -> Result<(), Failed> {
    let lost = phase.victims.first();
    lost.heal();
    for producer in &load.busy {
        producer.repeat_rounds();
    }

    let is_in_sync = |name: &str| {
        let image = phase.fault_log.newest.image();
        let Some(topic) = image.topic_by_name(name) else { return true };
        topic.partitions().all(|(_, partition)| partition.isr.len() == partition.replicas.len())
    };
    if becomes_true(|| lost.served() && is_in_sync(FAILOVER_TOPIC) && is_in_sync(node_down::TOPIC)).await {
        return Ok(());
    }
    phase
        .fail(format!(
            "a broker did not rejoin the ISRs under load within {LASTS_MAX:?} of its restart {occasion}"
        ))
        .await
}

/// Whether a partition of the producers waits for this node, although an eligible leader replica runs.
fn is_awaited(host: &BrokerHost, fault_log: &FaultLog) -> bool {
    let image = fault_log.newest.image();
    let Some(topic) = image.topic_by_name(FAILOVER_TOPIC) else { return false };
    let mut awaited = topic.partitions().filter_map(|(_, partition)| image.awaited_member(partition));
    awaited.any(|node| node == host.node())
}

/// Delays the last frame from the next process that ends, so that the controller receives it late.
fn delay_last_frame(brokers: &[BrokerHost]) {
    for controller in brokers.iter().filter(|host| host.is_controller()) {
        probes::add_fail_rule(FailRule {
            node: controller.key,
            point: "last frame of a process is late".to_owned(),
            probability: 1.0,
            count: 1,
            delay_max: Duration::ZERO,
            until: clock::now() + EXIT_OUTAGE_MAX,
        });
    }
}

/// Returns whether the cluster has enough brokers and voters to lose one. The defaults of a cluster that began with two brokers
/// guarantee less.
fn can_lose_one(tape: &Tape, brokers: usize, fault_log: &FaultLog) -> bool {
    let needed = REPLICATION_FACTOR;
    let has_replicas =
        brokers >= usize::from(needed.unsigned_abs()) && tape.clients.replication_factor >= needed;
    let initial_voters = fault_log.newest.members().initial_voters().len();
    has_replicas && fault_log.newest.voters().len().min(initial_voters) >= VOTERS_MIN
}

/// Whether a move has left a partition on this broker alone, whose disk must then not be wiped.
fn has_only_replica(host: &BrokerHost, fault_log: &FaultLog) -> bool {
    let is_alone =
        |topic: &Arc<Topic>| topic.partitions().any(|(_, partition)| partition.replicas == [host.node()]);
    fault_log.newest.image().topics().any(is_alone)
}

/// The voter whose metadata log is gone with its disk. The quorum may need all others.
fn without_vote(brokers: &[BrokerHost], fault_log: &FaultLog) -> Option<usize> {
    let voters = fault_log.newest.voters();
    fault_log.applied().find_map(|fault| match fault {
        Fault::DiskReplace { broker, dir: 0, .. } => {
            brokers.iter().position(|host| host.index == *broker && voters.contains(&host.node()))
        }
        _ => None,
    })
}

/// Isolates the faulty node for some time, with or without resetting its connections, and returns some time later. The node must not
/// be fenced before its session times out.
async fn isolate_briefly(phase: &Phase<'_>, nodes: &[BrokerHost], rng: &Stream) -> Result<(), Failed> {
    let _disruption = phase.fault_log.disruptions.declare("a node has no network", &[Scope::Anything]);
    let outage = Duration::from_millis(rng.range(OUTAGE_FOR_MS));
    let resets = rng.chance(0.5);
    let net = NetCtl::current();
    let own = phase.victims.first().key;
    let fenced_before = stability::fenced_brokers(nodes);
    for other in &phase.victims.healthy {
        net.cut_both(own, other.key);
        if resets {
            net.reset_connections(own, Some(other.key));
        }
    }
    clock::sleep(outage).await;

    let session = nodes.iter().map(BrokerHost::silence_timeout).min().unwrap_or_default();
    let is_fenced = stability::fenced_brokers(nodes) > fenced_before;
    for other in &phase.victims.healthy {
        net.heal_both(own, other.key);
    }
    if is_fenced && outage + phase.timeouts.latency + SESSION_MARGIN < session {
        let detail = format!(
            "a broker was fenced after only {outage:?} without network, although the session timeout is {session:?}"
        );
        return fail(Finding::new("stable", detail)).await;
    }
    clock::sleep(OUTAGE_AGO).await;
    Ok(())
}
