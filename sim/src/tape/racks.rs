//! Clusters whose leaders send consumers to the followers in their racks, and clusters that gain a rack.

use norn_clients::workload::racks::{RACKS, SELECTOR};
use norn_env::sim::Stream;

use super::BrokerNode;

/// The probability that a cluster lets consumers fetch from followers.
const RACK_AWARE: f64 = 0.4;
/// The probability that the nodes which join a cluster are in a new rack, to which Norn must then move replicas.
const NEW_RACK: f64 = 0.4;
const RACK: &str = "broker.rack";

/// Enables fetching from followers in some clusters.
pub(super) fn draw_selector(rng: &Stream, brokers: &mut [BrokerNode]) {
    if brokers.len() > 1 && rng.chance(RACK_AWARE) {
        for broker in brokers.iter_mut() {
            broker.config.insert(SELECTOR.0.to_owned(), SELECTOR.1.to_owned());
        }
    }
}

/// Gives the brokers of such clusters the racks that they lack. This comes after the faults are drawn: a power failure would
/// otherwise hit one rack, and never all hosts.
pub(super) fn complete(rng: &Stream, brokers: &mut [BrokerNode]) {
    let gains_rack = brokers.iter().any(BrokerNode::is_newcomer) && rng.chance(NEW_RACK);
    let [old_racks @ .., new_rack] = RACKS;
    let racks = if gains_rack { &old_racks[..rng.range(1..3) as usize] } else { &RACKS[..] };
    for (broker, rack) in brokers.iter_mut().zip(racks.iter().copied().cycle()) {
        if gains_rack && broker.is_newcomer() {
            broker.config.insert(RACK.to_owned(), new_rack.to_owned());
        } else if gains_rack || broker.config.contains_key(SELECTOR.0) {
            broker.config.entry(RACK.to_owned()).or_insert_with(|| rack.to_owned());
        }
    }
}
