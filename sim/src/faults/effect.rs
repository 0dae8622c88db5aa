//! Describes which parts of the cluster each fault affects directly, and how severely. A fault that is not listed here counts as
//! an outage of its node.

use std::time::Duration;

use norn_clients::check::OUTAGE;
use norn_env::sim::disk::Latency;
use norn_protocol::types::PartitionId;

use super::Fault;
use super::fail_points::{LATE_SWAP, NO_HIGH_WATERMARK};
use crate::tape::{Tape, World};
use crate::world::BrokerHost;

/// How many steps of one request a stall or a sleep may delay.
pub const DELAYED_STEPS: u32 = 4;
/// The longest step that cannot trigger one of the brokers' timeouts.
const STEP_MAX: Duration = Duration::from_millis(300);
/// The longest backoff before a node reconnects to a peer.
pub const REDIALS_WITHIN: Duration = Duration::from_millis(500);
/// How long a timer that a fault started may keep running after the cluster appears to have recovered.
const ECHO: Duration = Duration::from_secs(5);
/// The longest backoff before a node reopens a log that ran out of space, or retries a failed object store.
const RETRIES_WITHIN: Duration = Duration::from_secs(5);
/// The total backoffs and timeouts of one recovery, excluding the session timeout: for a connection, an offline replica and an
/// ISR change.
const RECOVERY_PAUSES: Duration = Duration::from_secs(12);
/// The length of a recovery, as a multiple of the world's slowest response. Startup may read thousands of segments.
const RECOVERY_STEPS: u32 = 25;
/// The time that each idle partition may take to open.
const OPENED_WITHIN: Duration = Duration::from_millis(15);
/// The fail points that only delay a step.
pub const LATE_POINTS: [&str; 5] = [
    "call is late",
    "controller is slow",
    "forwarded request is late",
    "marker is late",
    "verification is late",
];

/// A part of a cluster that may be slow or unavailable. Nodes are identified by their host index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Node(usize),
    /// A node's background work, which no client waits for.
    Background(usize),
    /// The link between two nodes, the lower one first.
    Peers(usize, usize),
    /// The links between a node and a client. `None` stands for all.
    Link(Option<usize>, Option<u32>),
    Partition(PartitionId),
    /// The replicas of a partition that its clients do not wait for.
    Replicas(PartitionId),
    Metadata,
    /// The requests to the controller, and the markers of transactions.
    Proposals,
    /// Any log of any node.
    Logs,
    /// A node's access to the object store.
    Store(usize),
    /// Replication from a mirror's source cluster.
    Source,
    Clock(usize),
    /// The slowest of all parts, except the links to clients and a mirror's source.
    Cluster,
    /// The slowest of all parts.
    Anything,
}

impl Part {
    pub fn peers(one: usize, other: usize) -> Self {
        Self::Peers(one.min(other), one.max(other))
    }

    /// The node, or both ends of the link between two nodes.
    pub fn hosts(&self) -> Vec<usize> {
        match *self {
            Self::Node(host) => vec![host],
            Self::Peers(one, other) => vec![one, other],
            _ => vec![],
        }
    }
}

/// The effects that clients may observe during an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Unnoticed,
    /// Errors until a new resource, such as a topic, is ready.
    AtFirst,
    /// Errors, including later ones from a former leader.
    Errors,
    /// Errors and delays.
    Delays,
}

/// The effects of a fault or of another disruption.
#[derive(Clone, Debug)]
pub struct Effect {
    pub parts: Vec<Part>,
    /// A topic whose partitions are also unavailable, whatever its topic id.
    pub topic: Option<String>,
    /// The delay that each affected part adds to a request.
    pub delay: Duration,
    /// How long the last delayed step may outlast the cause.
    pub outlasts: Duration,
    /// The name of a fail point, which has no effect between its triggers, and the longest duration of one trigger.
    pub fail_point: Option<(String, Duration)>,
    pub severity: Severity,
    /// The only affected client. `None` means all clients.
    pub client: Option<u32>,
    /// Whether the nodes among the parts may be fenced, or lose their roles as leader, ISR member or controller. If the parts
    /// include no node, any node may.
    pub is_rough: bool,
    /// How long such changes may still occur after the cluster appears to have recovered.
    pub echo: Duration,
    /// How long a node's replicas may stay out of their ISRs afterwards, because its disk still counts as slow.
    pub exclusion: Duration,
}

impl Effect {
    /// Returns an outage that causes no leader, ISR or controller change.
    pub fn outage(parts: Vec<Part>, severity: Severity) -> Self {
        Self {
            parts,
            topic: None,
            delay: OUTAGE,
            outlasts: Duration::ZERO,
            fail_point: None,
            severity,
            client: None,
            is_rough: false,
            echo: ECHO,
            exclusion: Duration::ZERO,
        }
    }

    /// Returns an effect that may change leaders and ISRs, but makes no part slow or unavailable directly.
    pub fn rough(severity: Severity) -> Self {
        Self { is_rough: true, ..Self::outage(vec![], severity) }
    }

    pub fn new(fault: &Fault, world: &World, hosts: &[BrokerHost]) -> Self {
        let client = fault.client().map(|client| client as u32);
        let severity = match (fault.affected_client(), client) {
            (Some(_), _) => Severity::Delays,
            (None, Some(_)) => Severity::Errors,
            (None, None) => Severity::Unnoticed,
        };
        let delay = delay(fault, world, hosts);
        let parts = parts(fault, hosts.len());
        let affects_node = parts.iter().any(|part| matches!(part, Part::Node(_) | Part::Peers(..)));
        let is_rough = (affects_node && delay == OUTAGE) || fault.kind().is_change();
        let outlasts = outlasts(fault, world, delay);

        let mut effect = Self { delay, outlasts, client, is_rough, ..Self::outage(parts, severity) };
        match fault {
            Fault::Recreate { topic } => effect.topic = Some(topic.clone()),
            Fault::Trim { .. } => effect.is_rough = false,
            Fault::FailPoint { point, delay_ms, .. } if point != NO_HIGH_WATERMARK => {
                effect.fail_point = Some((point.clone(), Duration::from_millis(*delay_ms)));
            }
            // Replicas compare their disk latencies over the stall timeout, and one with a much slower disk leaves the ISR.
            Fault::DiskSlow { .. } => {
                effect.is_rough = true;
                effect.echo += hosts.iter().map(BrokerHost::stall_timeout).max().unwrap_or_default();
            }
            _ => {}
        }
        if effect.is_rough && fault.kind().delays_disk() {
            effect.exclusion = fault.broker().map_or(Duration::ZERO, |broker| hosts[broker].slow_for());
        }
        effect
    }
}

/// Returns how long after a fault the strict checks of clients usually resume. A schedule waits longer than this before its next
/// fault.
pub fn settles_within(fault: &Fault, world: &World) -> Duration {
    let reconnects = REDIALS_WITHIN + world.latency_max().min(world.net.retransmit.end);
    match fault {
        _ if fault.affected_client() != Some(None) => Duration::ZERO,
        Fault::DiskFull { .. } => reconnects + RETRIES_WITHIN / 2,
        Fault::PowerLoss { .. }
        | Fault::PeerCut { .. }
        | Fault::PeerLoss { .. }
        | Fault::LinkCut { .. }
        | Fault::LinkLoss { .. } => reconnects + world.net.retransmit.end,
        _ => reconnects,
    }
}

/// Returns how long a cluster may take to recover fully, once it has detected all effects of a fault.
pub fn recovers_within(tape: &Tape, hosts: &[BrokerHost]) -> Duration {
    let session = hosts.iter().map(BrokerHost::silence_timeout).max().unwrap_or_default();
    RECOVERY_PAUSES + session + tape.world.latency_max() * RECOVERY_STEPS + idle_logs_open_within(tape)
}

pub fn idle_logs_open_within(tape: &Tape) -> Duration {
    OPENED_WITHIN * tape.clients.idle_partitions.unsigned_abs()
}

/// Returns the delay that the fault may add to a request.
fn delay(fault: &Fault, world: &World, hosts: &[BrokerHost]) -> Duration {
    let stall = |ms: u64| Duration::from_millis(ms) * DELAYED_STEPS;
    let delay = match *fault {
        Fault::DiskSlow { broker, factor, .. } => world.brokers[broker].disk.latency_max() * factor,
        Fault::PeerSlow { factor, .. } | Fault::LinkSlow { factor, .. } => {
            world.network_latency_max() * factor
        }
        Fault::DiskStall { for_ms, .. }
        | Fault::LogStall { for_ms, .. }
        | Fault::WriteStall { for_ms, .. } => stall(for_ms),
        Fault::FailPoint { ref point, delay_ms, .. } if LATE_POINTS.contains(&point.as_str()) => {
            stall(delay_ms)
        }
        _ => return OUTAGE,
    };
    let stall_timeout = fault.broker().map_or(STEP_MAX, |broker| hosts[broker].stall_timeout() / 2);
    if delay / DELAYED_STEPS < STEP_MAX.min(stall_timeout) { delay } else { OUTAGE }
}

/// How long the last delayed step may outlast a fault with this `delay`.
fn outlasts(fault: &Fault, world: &World, delay: Duration) -> Duration {
    match *fault {
        _ if delay != OUTAGE => delay,
        _ if fault.needs_store() => {
            RETRIES_WITHIN + Duration::from_millis(fault.number("delay_ms").unwrap_or_default())
        }
        Fault::DiskSlow { broker, factor, .. } => {
            let latency = world.brokers[broker].disk.latency(factor);
            latency.sync.end.max(latency.read.end) * if latency.slow > 0.0 { Latency::SLOW } else { 1 }
        }
        _ => Duration::ZERO,
    }
}

fn parts(fault: &Fault, host_count: usize) -> Vec<Part> {
    let broker = fault.broker();
    let client = fault.client().map(|client| client as u32);
    let affected = broker.map_or(0..host_count, |broker| broker..broker + 1);
    match (fault, &fault.isolated()[..]) {
        _ if client.is_some() || fault.kind().is_of_links() => vec![Part::Link(broker, client)],
        _ if fault.needs_store() => affected.map(Part::Store).collect(),
        (Fault::ClockJump { .. } | Fault::ClockDrift { .. }, _) => affected.map(Part::Clock).collect(),
        (Fault::Copies { .. }, _) => (0..host_count).map(Part::Background).collect(),
        (Fault::TlsStall { .. } | Fault::TlsUnknownPeer { .. }, _) => {
            affected.map(Part::Background).collect()
        }
        (Fault::FailPoint { point, .. }, _) if point == LATE_SWAP => affected.map(Part::Background).collect(),
        (Fault::FailPoint { .. }, _) if fault.affected_client().is_none() => vec![Part::Source],
        _ if fault.affected_client().is_none() => vec![],
        (_, &[one, other]) => vec![Part::peers(one, other)],
        (Fault::PeerReset { broker, other }, _) => vec![Part::Node(*broker), Part::Node(*other)],
        (Fault::LostMajority { .. }, _) => (0..host_count).map(Part::Node).collect(),
        (Fault::Recreate { .. }, _) => vec![Part::Metadata],
        // Kafka's throttle rates limit only replicas that are not in sync.
        _ => broker.map(Part::Node).into_iter().collect(),
    }
}
