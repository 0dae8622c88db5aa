//! `failover`: after a healthy cluster loses a broker, producers and admin clients resume within a time limit.
//!
//! Many worlds with three or more brokers run this check last, while a client produces to each partition. A process is killed,
//! stopped or suspended, or its disks hang, or it restarts at once with an empty disk, or all brokers lose power and one does not
//! return. No other check bounds the time without an acknowledgement, because a cluster that detects a dead process only by a
//! timeout also recovers eventually.
//!
//! While a killed or stopped process is down, clients must be able to create a topic, add partitions and produce to it. The
//! process is then restarted, and must rejoin its ISRs while clients produce. In the other phases it could wait for the load to
//! end.
//!
//! For a process that has exited, the time limit follows from the world's disks and network. It is at most
//! one second, or two for a controller on hard disks. In half of the kills, the process's last frame reaches
//! the controller late, which may add 150 ms.
//!
//! # Not covered
//!
//! - Clusters with fewer than three replicas or three voters.
//! - Voters that miss the exit of their leader's process, and wait for its timeout, pass nearly all seeds.

use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Handle;
use norn_clients::workload::failover::{self, LongestGap, Stage};
use norn_clients::workload::node_down::{self, Down};
use norn_core::metadata::Topic;
use norn_env::sim::probes::{self, FailRule};
use norn_env::sim::{DiskCtl, NetCtl, Stream};
use norn_env::{clock, task};
use tokio::sync::watch;

use super::{
    BrokerHost, Scope, addresses, changes, host_numbers, members, metadata_logs, on_host, stability,
};
use crate::faults::Fault;
use crate::report::Finding;
use crate::run::{logs, waits};
use crate::tape::Tape;
use crate::world::{FaultLog, FaultPeriod};

/// The smallest number of voters that tolerates the loss of one.
const VOTERS_MIN: usize = 3;
/// How long the producers run before the loss.
const WHOLE_FOR: Duration = Duration::from_millis(500);
/// How long the other brokers may need to notice that a process has ended, apart from their disks and network.
const NOTICED_WITHIN: Duration = Duration::from_millis(150);
/// The probability that the last frame of a killed process arrives after the end of its other connections.
const LATE_FRAME: f64 = 0.5;
/// How much later the controller may then be sure that the process has ended: it backs off, and reconnects once more.
const LATE_FRAME_DELAY: Duration = Duration::from_millis(150);
/// How many of the world's slowest responses a failover may take in addition: an election, and the request that is repeated.
const RESPONSES: u32 = 2;
/// How long a partition may be without an acknowledgement when a process ends. A client that is sent to the former
/// leader waits for a second, and must exceed this.
const GAP_MAX: Duration = Duration::from_millis(1_000);
/// The longest gap when a process loses power and its successor starts at once. That ends the session before its timeout.
const SUCCEEDED_GAP_MAX: Duration = Duration::from_secs(7);
const SUCCEEDED_GAP_WITH_HARD_DISKS_MAX: Duration = Duration::from_secs(14);
/// How long clients may need to find the new leaders once a suspended process counts as unresponsive: two unanswered requests.
const SUSPENDED_GAP_MARGIN: Duration = Duration::from_secs(5);
/// How long a partition may be without an acknowledgement when the disks of the controller hang. Its next write to the metadata log may
/// come only after 9 s, when followers have left an ISR. The log waits for the disk for 10 s, then its quorum elects another
/// controller, whose session with the hung broker has to end (9 s). Clients learn of the new leaders within 2 s.
const HUNG_CONTROLLER_GAP_MAX: Duration = Duration::from_secs(32);
/// How long partitions may need to get new leaders once their disk counts as hung.
const HUNG_GAP_MARGIN: Duration = Duration::from_secs(3);
/// How long the power is off when all brokers lose it.
const DARK_FOR: Duration = Duration::from_secs(1);
/// How long a partition may be without an acknowledgement when all brokers lose power: a new controller waits for the session of
/// the one that does not return, after it was elected itself. Those that return may recover thousands of logs from slow disks, for
/// which some worlds need 24 s, or thousands of segments from hard disks, for 40 s.
const DARK_GAP_MAX: Duration = Duration::from_secs(30);
const DARK_GAP_WITH_HARD_DISKS_MAX: Duration = Duration::from_secs(55);
/// The longest sync of a disk that is no hard disk, in microseconds.
const FAST_SYNC_US_MAX: u64 = 10_000;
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
/// The time limit for the producers, and for the return of a broker, which may recover thousands of segments.
pub(super) const LASTS_MAX: Duration = Duration::from_secs(75);

/// How a broker is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Killed,
    Stopped,
    Suspended,
    /// The disks hang.
    Hung,
    /// The broker loses power, and returns with one empty disk while it is still in every ISR.
    Wiped,
    /// All brokers lose power, and all but this one regain it.
    LeftDark,
}

const LOSSES: [Loss; 9] = [
    Loss::Killed,
    Loss::Killed,
    Loss::Killed,
    Loss::Stopped,
    Loss::Stopped,
    Loss::Suspended,
    Loss::Hung,
    Loss::Wiped,
    Loss::LeftDark,
];

impl Loss {
    /// How long a partition may be without an acknowledgement. Asked before the broker is lost. A response takes at most `latency`.
    fn gap_max(self, brokers: &[BrokerHost], broker: &BrokerHost, latency: Duration) -> Duration {
        let has_hard_disk = brokers.iter().any(|broker| broker.spec.disk.sync_us.end > FAST_SYNC_US_MAX);
        match self {
            // One slow sync of a vote takes most of the time for which a broker lets clients wait for the new leaders.
            Self::Killed | Self::Stopped if broker.is_controller() && has_hard_disk => 2 * GAP_MAX,
            Self::Killed | Self::Stopped => GAP_MAX.min(NOTICED_WITHIN + latency * RESPONSES),
            Self::Wiped if !has_hard_disk => SUCCEEDED_GAP_MAX,
            Self::Wiped => SUCCEEDED_GAP_WITH_HARD_DISKS_MAX,
            Self::Suspended => {
                brokers.iter().map(BrokerHost::silence_timeout).max().unwrap_or_default()
                    + SUSPENDED_GAP_MARGIN
            }
            Self::Hung if broker.is_controller() => HUNG_CONTROLLER_GAP_MAX,
            Self::Hung => broker.stall_timeout() + HUNG_GAP_MARGIN,
            Self::LeftDark if has_hard_disk => DARK_GAP_WITH_HARD_DISKS_MAX,
            Self::LeftDark => DARK_GAP_MAX,
        }
    }
}

/// Takes down one broker, and reports if clients waited too long for an acknowledgement. If they never resume, `waits` gets the
/// wait-for report.
pub async fn check(
    tape: &Tape,
    hosts: &[BrokerHost],
    fault_log: &FaultLog,
    waits: &mut Vec<String>,
) -> Vec<Finding> {
    let brokers = &members(hosts);
    let bootstrap = addresses(&super::brokers(hosts));
    if !can_lose_one(tape, bootstrap.len(), fault_log) {
        return vec![];
    }

    let rng = Stream::detached(tape.seed, "failover");
    let loss = LOSSES[rng.below(LOSSES.len() as u64) as usize];
    let index = without_vote(brokers, fault_log).unwrap_or(draw_lost(brokers, loss, &rng));
    let loss =
        if loss == Loss::Wiped && has_only_replica(&brokers[index], fault_log) { Loss::Killed } else { loss };
    let had_outage = rng.chance(OUTAGE);
    let latency = tape.world.latency_max();
    if had_outage {
        let _disruption = fault_log.disruptions.declare("a node has no network", &[Scope::Anything]);
        if let Some(fenced_early) = part(brokers, index, &rng, latency).await {
            return vec![fenced_early];
        }
    }

    let (stage, mut stages) = watch::channel(Stage::Prepare);
    let longest = LongestGap::default();
    let producers = longest.clone().measure(tape.seed, bootstrap, stage.clone(), loss == Loss::Hung);
    let mut producers = task::spawn("failover", on_host("failover", host_numbers::FAILOVER, producers));
    let lost = &brokers[index];
    let mut lost_at = None;
    let elections_before = controller_elections();
    let mut disruption = None;
    let measured = async {
        let _ = stages.wait_for(|stage| *stage == Stage::Whole).await;
        clock::sleep(WHOLE_FOR).await;
        let mut gap_max = loss.gap_max(brokers, lost, latency);
        if loss == Loss::Killed && rng.chance(LATE_FRAME) {
            delay_last_frame(brokers);
            gap_max += LATE_FRAME_DELAY;
        }
        lost_at = Some(norn_env::sim::world().elapsed());
        if loss == Loss::LeftDark {
            fault_log.blackout.get_or_init(|| norn_env::sim::world().elapsed());
        }
        let scope = if loss == Loss::LeftDark { Scope::Anything } else { Scope::Node(lost.index) };
        disruption = Some(fault_log.disruptions.declare("a node is lost", &[scope]));
        lose(brokers, index, loss).await;
        stage.send_replace(Stage::Lost);
        (gap_max, (&mut producers).await)
    };
    let ended = in_time(measured, waits).await;
    let is_changed = changes_metadata(tape.seed, brokers, lost).await;
    release(lost, loss);
    if let (Loss::Hung, Some(began)) = (loss, lost_at) {
        note_stall(lost, began, fault_log);
    }
    drop(disruption);

    // Only the first controller after the blackout knows which replicas were in sync then. A later one awaits the last member.
    let has_second_controller = controller_elections() > elections_before + 1;
    if loss == Loss::LeftDark && has_second_controller && is_awaited(lost, fault_log) {
        return vec![];
    }

    // After an outage the only broker of a rack may still be fenced.
    if !had_outage && metadata_logs::is_in_one_rack(brokers, failover::TOPIC).await {
        return vec![Finding::new(
            "failover",
            "all replicas of a new partition are in the same rack, although there are two racks",
        )];
    }

    let when = occasion(lost, loss, lost_at);
    let (gap, partition) = longest.so_far();
    let detail = match ended {
        Some(_) if !is_changed => format!("no topic was created within {CHANGED_WITHIN:?} {when}"),
        Some((gap_max, Ok(Some(true)))) if gap <= gap_max => {
            tracing::info!(target: "norn_sim::failover", "no acknowledgement for {gap:?} {when}");
            let wrong = go_on(tape.seed, hosts, fault_log, lost, loss, waits).await.err();
            let detail = |wrong: &Finding| format!("{}, {}", wrong.detail, occasion(lost, loss, lost_at));
            return wrong
                .map(|wrong| Finding { detail: detail(&wrong), ..wrong })
                .into_iter()
                .collect::<Vec<_>>();
        }
        Some((gap_max, Ok(Some(true)))) => {
            format!("{partition}: no acknowledgement for {gap:?} {when}; the limit is {gap_max:?}")
        }
        _ => format!("{partition}: clients did not resume within {LASTS_MAX:?} {when}"),
    };
    vec![Finding::new("failover", detail)]
}

fn controller_elections() -> u64 {
    probes::probes().get("controller elected").copied().unwrap_or(0)
}

/// Whether a partition of the producers waits for this node, although an eligible leader replica runs.
fn is_awaited(host: &BrokerHost, fault_log: &FaultLog) -> bool {
    let image = fault_log.newest.image();
    let Some(topic) = image.topic_by_name(failover::TOPIC) else { return false };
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
            until: clock::now() + GAP_MAX,
        });
    }
}

/// Returns whether the cluster has enough brokers and voters to lose one. The defaults of a cluster that began with two brokers
/// guarantee less.
fn can_lose_one(tape: &Tape, brokers: usize, fault_log: &FaultLog) -> bool {
    let needed = failover::REPLICATION_FACTOR;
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

/// The result of `work`. If that takes longer than [`LASTS_MAX`], `waits` gets the wait-for report instead.
pub(super) async fn in_time<T>(work: impl Future<Output = T>, waits: &mut Vec<String>) -> Option<T> {
    let ended = clock::timeout_at(clock::now() + LASTS_MAX, work).await.ok();
    if ended.is_none() {
        *waits = waits::lines().await;
    }
    ended
}

/// If the lost node's process has ended: creates, grows, fills and moves topics, and then brings the node back.
async fn go_on(
    seed: u64,
    hosts: &[BrokerHost],
    fault_log: &FaultLog,
    lost: &BrokerHost,
    loss: Loss,
    waits: &mut Vec<String>,
) -> Result<(), Finding> {
    if !matches!(loss, Loss::Killed | Loss::Stopped) {
        return Ok(());
    }

    let brokers = super::brokers(hosts);
    let failed = |detail: String| Finding::new("failover", detail);
    if lost.is_broker() {
        let others =
            brokers.iter().filter(|host| host.key != lost.key).map(|host| (host.node().0, host.address()));
        let down = Down { node: lost.node().0, was_stopped: loss == Loss::Stopped };
        let work = node_down::administer(seed, others.collect(), down);
        let done = in_time(on_host("node-down", host_numbers::NODE_DOWN, work), waits).await.flatten();
        let overdue = || {
            Err(format!(
                "creating a topic, adding partitions and producing to it did not finish within {LASTS_MAX:?}"
            ))
        };
        done.unwrap_or_else(overdue).map_err(failed)?;
    }
    if let Some(finding) = changes::check_without(seed, hosts, &fault_log.newest, lost).await {
        return Err(finding);
    }
    let back = in_time(bring_back(seed, &brokers, lost), waits).await;
    back.ok_or_else(|| {
        failed(format!("a restarted broker did not rejoin the ISRs within {LASTS_MAX:?} under load"))
    })
}

/// Starts a node again, and waits until it serves and is in the ISRs of the producers' topic and of the one created without it.
async fn bring_back(seed: u64, brokers: &[BrokerHost], lost: &BrokerHost) {
    tracing::info!(target: logs::LOSSES, "the lost broker is started again");
    lost.allow_start();
    let host = lost.clone();
    let load = failover::load_until_in_sync(seed, addresses(brokers), move || host.served());
    on_host("failover-load", host_numbers::FAILOVER_LOAD, load).await;
    if lost.is_broker() {
        on_host("node-back", host_numbers::NODE_BACK, node_down::until_in_sync(seed, addresses(brokers)))
            .await;
    }
}

/// Resumes a suspended or hung broker, so that it can be stopped.
fn release(broker: &BrokerHost, loss: Loss) {
    match loss {
        Loss::Suspended => Handle::current().resume(broker.id),
        Loss::Hung => DiskCtl::current().clear_stalls(broker.key),
        _ => {}
    }
}

/// Records that the disks of the broker have hung until now. Its replicas may stay out of their ISRs for some time.
fn note_stall(broker: &BrokerHost, began: Duration, fault_log: &FaultLog) {
    let now = norn_env::sim::world().elapsed();
    let for_ms = (now - began).as_millis() as u64;
    let fault = Fault::DiskStall { broker: broker.index, dir: None, for_ms };
    fault_log.failover_stall.get_or_init(|| FaultPeriod { fault, span: began..=now });
}

/// Returns the last part of a finding's message. The HTML report opens with its two times in view.
fn occasion(lost: &BrokerHost, loss: Loss, lost_at: Option<Duration>) -> String {
    let broker = lost.name();
    let now_s = norn_env::sim::world().elapsed().as_secs_f64();
    match lost_at.map(|at| at.as_secs_f64()) {
        Some(at_s) => format!("when {broker} was {loss:?} at {at_s:.3} s (checked at {now_s:.3} s)"),
        None => format!("even before {broker} was {loss:?} (checked at {now_s:.3} s)"),
    }
}

/// Draws the broker to lose.
/// The loss of the controller costs the most, and one whose disks hang must notice it by itself.
fn draw_lost(brokers: &[BrokerHost], loss: Loss, rng: &Stream) -> usize {
    let controller = brokers.iter().position(BrokerHost::is_controller);
    let controller = controller.filter(|_| loss == Loss::Hung || rng.chance(0.4));
    controller.unwrap_or(rng.below(brokers.len() as u64) as usize)
}

/// Whether the brokers other than the `lost` one change the metadata in time.
async fn changes_metadata(seed: u64, nodes: &[BrokerHost], lost: &BrokerHost) -> bool {
    let bootstrap = addresses(nodes.iter().filter(|host| host.is_broker() && host.key != lost.key));
    let changed =
        on_host("failover-admin", host_numbers::FAILOVER_ADMIN, failover::change_metadata(seed, bootstrap));
    clock::timeout_at(clock::now() + CHANGED_WITHIN, changed).await.is_ok()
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

/// Isolates the broker for some time, with or without resetting its connections, and returns some time later. The broker must not
/// be fenced before its session times out.
async fn part(brokers: &[BrokerHost], index: usize, rng: &Stream, latency: Duration) -> Option<Finding> {
    let outage = Duration::from_millis(rng.range(OUTAGE_FOR_MS));
    let resets = rng.chance(0.5);
    let net = NetCtl::current();
    let own = brokers[index].key;
    let others = || brokers.iter().map(|host| host.key).filter(|key| *key != own);
    let fenced_before = stability::fenced_brokers(brokers);
    for other in others() {
        net.cut_both(own, other);
    }
    if resets {
        for other in others() {
            net.reset_connections(own, Some(other));
        }
    }
    clock::sleep(outage).await;

    let session = brokers.iter().map(BrokerHost::silence_timeout).min()?;
    let is_early =
        outage + latency + SESSION_MARGIN < session && stability::fenced_brokers(brokers) > fenced_before;
    for other in others() {
        net.heal_both(own, other);
    }
    clock::sleep(OUTAGE_AGO).await;

    let detail = format!(
        "a broker was fenced after only {outage:?} without network, although the session timeout is \
             {session:?}"
    );
    is_early.then(|| Finding::new("stable", detail))
}

/// Returns when the broker is lost, and the others have power.
async fn lose(brokers: &[BrokerHost], index: usize, loss: Loss) {
    let broker = &brokers[index];
    let name = brokers[index].name();
    tracing::info!(target: logs::LOSSES, broker = %name, "{name} is {loss:?} by the check `failover`");
    broker.keep_stopped();
    match loss {
        Loss::Hung => DiskCtl::current().stall(broker.key, "", clock::now() + 2 * LASTS_MAX),
        Loss::LeftDark => {
            for broker in brokers {
                broker.lose_power();
            }
            clock::sleep(DARK_FOR).await;
            for other in brokers.iter().filter(|other| other.key != broker.key) {
                other.regain_power();
            }
        }
        Loss::Wiped => {
            broker.lose_power();
            let last = broker.data_dirs().pop().expect("a broker has a data directory");
            DiskCtl::current().replace(broker.key, &last);
            broker.regain_power();
            broker.allow_start();
        }
        Loss::Killed => broker.kill(),
        Loss::Suspended => broker.suspend(),
        Loss::Stopped => {
            broker.tell_to_stop();
            broker.ended().await;
        }
    }
}
