//! Clusters whose leaders send consumers to the followers in their racks.

use norn_clients::workload::racks::{RACKS, SELECTOR};
use norn_env::sim::Stream;

use super::BrokerNode;

/// The probability that a cluster lets consumers fetch from followers.
const RACK_AWARE: f64 = 0.4;

/// Enables fetching from followers in some clusters.
pub(super) fn draw_selector(rng: &Stream, brokers: &mut [BrokerNode]) {
    if brokers.len() > 1 && rng.chance(RACK_AWARE) {
        for broker in brokers.iter_mut() {
            broker.config.insert(SELECTOR.0.to_owned(), SELECTOR.1.to_owned());
        }
    }
}

/// Gives the brokers of such a cluster the racks that they lack. This comes after the faults are drawn: a power failure would
/// otherwise hit one rack, and never all hosts.
pub(super) fn complete(brokers: &mut [BrokerNode]) {
    for (broker, rack) in brokers.iter_mut().zip(RACKS.into_iter().cycle()) {
        if broker.config.contains_key(SELECTOR.0) {
            broker.config.entry("broker.rack".to_owned()).or_insert_with(|| rack.to_owned());
        }
    }
}
