//! What a fault strikes directly, and how hard. A fault that this file does not know is an outage of its node.

use std::time::Duration;

use norn_clients::check::{Subject, OUTAGE};
use norn_core::metadata::{Image, Topic};
use norn_env::sim::disk::Latency;

use super::Fault;
use crate::tape::World;
use crate::world::BrokerHost;

/// How many steps of one request a stall or a sleep may delay.
pub const DELAYED_STEPS: u32 = 4;
/// A longer step may reach a timeout of the brokers.
const STEP_MAX: Duration = Duration::from_millis(300);
/// The longest time by which a delayed step outlasts its fault.
pub const OUTLASTS_MAX: Duration = Duration::from_secs(12);
/// The fail points that only delay a step.
pub const LATE_POINTS: [&str; 5] = [
    "call is late",
    "controller is slow",
    "forwarded request is late",
    "marker is late",
    "verification is late",
];

/// What the fault may add to the time of a request.
pub fn delay(fault: &Fault, world: &World, hosts: &[BrokerHost]) -> Duration {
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
        Fault::FailPoint { ref point, .. } if point == super::fail_points::LATE_SWAP => Duration::ZERO,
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
pub fn outlasts(fault: &Fault, world: &World, delay: Duration) -> Duration {
    match *fault {
        _ if delay != OUTAGE => delay,
        Fault::DiskSlow { broker, factor, .. } => {
            let latency = world.brokers[broker].disk.latency(factor);
            latency.sync.end.max(latency.read.end) * if latency.slow > 0.0 { Latency::SLOW } else { 1 }
        }
        _ => Duration::ZERO,
    }
}

pub fn partitions(topic: &Topic) -> impl Iterator<Item = Subject> + '_ {
    topic.partitions().map(|(index, _)| Subject::Partition(topic.name.to_string(), index.0))
}

pub fn subjects(fault: &Fault, image: &Image) -> Vec<Subject> {
    let client = fault.client().map(|client| client as u32);
    let is_alive = |index: usize| image.is_alive(BrokerHost::node_of(index));
    match (fault, &fault.isolated()[..]) {
        _ if client.is_some() || fault.kind().starts_with("link-") => {
            vec![Subject::Link(fault.broker(), client)]
        }
        _ if fault.affected_client().is_none() => vec![],
        // The others do without a node that is fenced, and so without their links to it.
        (_, &[one, other]) => {
            let ends = [(one, other), (other, one)].into_iter().filter(|(_, other)| is_alive(*other));
            ends.map(|(end, _)| Subject::Node(end)).collect()
        }
        (Fault::PeerReset { broker, other }, _) => vec![Subject::Node(*broker), Subject::Node(*other)],
        (Fault::LostMajority { .. }, _) => image
            .registrations()
            .map(|registration| Subject::Node(registration.node.0 as usize - 1))
            .collect(),
        (Fault::Recreate { topic }, _) => image
            .topic_by_name(topic)
            .into_iter()
            .flat_map(|topic| partitions(topic))
            .chain([Subject::Metadata])
            .collect(),
        // Kafka's rates limit only replicas that are not in sync.
        _ => fault.broker().map(Subject::Node).into_iter().collect::<Vec<_>>(),
    }
}
