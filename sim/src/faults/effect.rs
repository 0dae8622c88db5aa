//! What a fault strikes directly, and how hard. A fault that this file does not know is an outage of its node.

use std::time::Duration;

use norn_clients::check::OUTAGE;
use norn_env::sim::disk::Latency;
use norn_protocol::types::PartitionId;

use super::fail_points::{LATE_SWAP, NO_HIGH_WATERMARK};
use super::{operator, Fault};
use crate::tape::{Tape, World};
use crate::world::BrokerHost;

/// How many steps of one request a stall or a sleep may delay.
pub const DELAYED_STEPS: u32 = 4;
/// A longer step may reach a timeout of the brokers.
const STEP_MAX: Duration = Duration::from_millis(300);
/// The longest pause before a node dials another one again.
pub const REDIALS_WITHIN: Duration = Duration::from_millis(500);
/// How long a timer that a fault has started may run on in a cluster that seems to have recovered.
const ECHO: Duration = Duration::from_secs(5);
/// The longest pause before a node opens a log again that has found no space, or asks a store again that has failed.
const RETRIES_WITHIN: Duration = Duration::from_secs(5);
/// The pauses and timeouts of one recovery, beside a session: those of a link, of an offline replica, and of a change of its ISR.
const RECOVERY_PAUSES: Duration = Duration::from_secs(12);
/// How many of the world's slowest responses a recovery may take. A start may read thousands of segments.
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

/// A part of a cluster that may be slow or out. Nodes are named by the indexes of their hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Node(usize),
    /// The work of a node that no client waits for.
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
    /// The copying from a mirror's source.
    Source,
    Clock(usize),
    /// The slowest of all parts but the links to clients and the source.
    Cluster,
    /// The slowest of all parts.
    Anything,
}

impl Part {
    pub fn peers(one: usize, other: usize) -> Self {
        Self::Peers(one.min(other), one.max(other))
    }
}

/// What the outages of a cause may cost clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Felt {
    Not,
    /// Errors until something new is ready.
    AtFirst,
    /// Errors, also later from a former leader.
    Errors,
    /// Errors and time.
    Delays,
}

/// What a fault, or another cause of trouble, does.
#[derive(Clone, Debug)]
pub struct Effect {
    pub parts: Vec<Part>,
    /// A topic whose partitions are out too, under any id.
    pub topic: Option<String>,
    /// What each part adds to the time of a request.
    pub delay: Duration,
    /// How long the last delayed step may outlast the cause.
    pub outlasts: Duration,
    /// The name of a fail point, which does nothing between its strikes, and the longest time of a strike.
    pub fail_point: Option<(String, Duration)>,
    pub felt: Felt,
    /// The only client that feels the cause; `None` stands for all.
    pub client: Option<u32>,
    /// Whether leaders, ISRs and the controller may change, and nodes be fenced.
    pub is_rough: bool,
    /// How long such a change may follow after the cluster seems to have recovered.
    pub echo: Duration,
}

impl Effect {
    /// An outage that changes nothing in the cluster.
    pub fn outage(parts: Vec<Part>, felt: Felt) -> Self {
        Self {
            parts,
            topic: None,
            delay: OUTAGE,
            outlasts: Duration::ZERO,
            fail_point: None,
            felt,
            client: None,
            is_rough: false,
            echo: ECHO,
        }
    }

    /// A cause of changes in the cluster that strikes no part directly.
    pub fn rough(felt: Felt) -> Self {
        Self { is_rough: true, ..Self::outage(vec![], felt) }
    }

    pub fn of(fault: &Fault, world: &World, hosts: &[BrokerHost]) -> Self {
        let client = fault.client().map(|client| client as u32);
        let felt = match (fault.affected_client(), client) {
            (Some(_), _) => Felt::Delays,
            (None, Some(_)) => Felt::Errors,
            (None, None) => Felt::Not,
        };
        let delay = delay(fault, world, hosts);
        let parts = parts(fault, hosts.len());
        let strikes_node = parts.iter().any(|part| matches!(part, Part::Node(_) | Part::Peers(..)));
        let is_rough = (strikes_node && delay == OUTAGE) || operator::is_change(fault.kind());
        let outlasts = outlasts(fault, world, delay);

        let mut effect = Self { delay, outlasts, client, is_rough, ..Self::outage(parts, felt) };
        match fault {
            Fault::Recreate { topic } => effect.topic = Some(topic.clone()),
            Fault::Trim { .. } => effect.is_rough = false,
            Fault::FailPoint { point, delay_ms, .. } if point != NO_HIGH_WATERMARK => {
                effect.fail_point = Some((point.clone(), Duration::from_millis(*delay_ms)));
            }
            // Replicas compare their disks over the time of the stall timeout, and leave one that is much slower.
            Fault::DiskSlow { .. } => {
                effect.is_rough = true;
                effect.echo += hosts.iter().map(BrokerHost::stall_timeout).max().unwrap_or_default();
            }
            _ => {}
        }
        effect
    }
}

/// How long after the end of a fault clients are usually judged again. A schedule leaves this time, and more, before its next fault.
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

/// How long a cluster may take to be whole again, from the time at which it has noticed all that a fault has done.
pub fn recovers_within(tape: &Tape, hosts: &[BrokerHost]) -> Duration {
    let session = hosts.iter().map(BrokerHost::silence_timeout).max().unwrap_or_default();
    RECOVERY_PAUSES + session + tape.world.latency_max() * RECOVERY_STEPS + idle_logs_open_within(tape)
}

pub fn idle_logs_open_within(tape: &Tape) -> Duration {
    OPENED_WITHIN * tape.clients.idle_partitions.unsigned_abs()
}

/// What the fault may add to the time of a request.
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
    if delay / DELAYED_STEPS < STEP_MAX.min(stall_timeout) {
        delay
    } else {
        OUTAGE
    }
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
    let struck = broker.map_or(0..host_count, |broker| broker..broker + 1);
    match (fault, &fault.isolated()[..]) {
        _ if client.is_some() || fault.kind().starts_with("link-") => vec![Part::Link(broker, client)],
        _ if fault.needs_store() => struck.map(Part::Store).collect(),
        (Fault::ClockJump { .. } | Fault::ClockDrift { .. }, _) => struck.map(Part::Clock).collect(),
        (Fault::Copies { .. }, _) => (0..host_count).map(Part::Background).collect(),
        (Fault::TlsStall { .. } | Fault::TlsStranger { .. }, _) => struck.map(Part::Background).collect(),
        (Fault::FailPoint { point, .. }, _) if point == LATE_SWAP => struck.map(Part::Background).collect(),
        (Fault::FailPoint { .. }, _) if fault.affected_client().is_none() => vec![Part::Source],
        _ if fault.affected_client().is_none() => vec![],
        (_, &[one, other]) => vec![Part::peers(one, other)],
        (Fault::PeerReset { broker, other }, _) => vec![Part::Node(*broker), Part::Node(*other)],
        (Fault::LostMajority { .. }, _) => (0..host_count).map(Part::Node).collect(),
        (Fault::Recreate { .. }, _) => vec![Part::Metadata],
        // Kafka's rates limit only replicas that are not in sync.
        _ => broker.map(Part::Node).into_iter().collect(),
    }
}
