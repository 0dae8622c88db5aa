//! Checks that a cluster without clients becomes idle: it writes nothing, and does only periodic work and peer traffic.
//!
//! Sessions, transactions and segments still expire for a while, so it is enough if each measurement stays within its bound for
//! one window. An internal topic that grows shows in the disk writes.

use std::collections::{BTreeMap, BTreeSet};

use norn_env::clock;
use norn_env::sim::activity::Activity;
use norn_env::sim::{DiskCtl, NetCtl, world};

use super::{Figure, WINDOW, lease_intervals};
use crate::report::Finding;
use crate::world::{BrokerHost, FaultLog};

/// Even idle time costs CPU, so only some seeds wait for the cluster to become idle.
const SEEDS_ONE_IN: u64 = 3;
const WINDOWS_MAX: usize = 40;
/// The polls for Raft's clock and the periodic jobs of a node.
const POLLS_PER_S: u64 = 200;
/// The polls for heartbeats and pings, whose bytes may arrive in pieces.
const POLLS_PER_PEER_S: u64 = 300;
/// The polls for retention, the cleaner and the tier, each of which may look at a replica about once a second.
const POLLS_PER_REPLICA_S: u64 = 6;
/// The bytes of heartbeats, pings, and a mirror's questions to its source.
const BYTES_PER_PEER_S: u64 = 8 << 10;
const BYTES_PER_REPLICA_S: u64 = 64;
/// The requests that check and renew the lease, and those of sweeps. The busiest node makes up to half as many.
const STORE_REQUESTS_PER_INTERVAL: u64 = 16;

/// Waits until each measurement has stayed within its bound for one window, and reports those that never did.
pub async fn check_rest(seed: u64, nodes: &[BrokerHost], fault_log: &FaultLog) -> Vec<Finding> {
    if !seed.is_multiple_of(SEEDS_ONE_IN) {
        return vec![];
    }
    let began = world().elapsed();
    let mut before = totals(nodes, fault_log);
    let mut suspects: Vec<usize> = (0..before.len()).collect();
    let mut window = vec![];
    for _ in 0..WINDOWS_MAX {
        clock::sleep(WINDOW).await;
        let now = totals(nodes, fault_log);
        window = rises(before, &now);
        before = now;
        for index in &suspects {
            window[*index].log();
        }
        suspects.retain(|index| window[*index].is_excess());
        if suspects.is_empty() {
            break;
        }
    }

    let span = began..=world().elapsed();
    let by_kind: BTreeMap<_, _> =
        suspects.iter().map(|index| (window[*index].kind, &window[*index])).collect();
    by_kind.into_values().map(|figure| figure.finding(&span, &fault_log.disruptions)).collect()
}

fn rises(mut before: Vec<Figure>, now: &[Figure]) -> Vec<Figure> {
    for (figure, now) in before.iter_mut().zip(now) {
        figure.value = now.value.saturating_sub(figure.value);
    }
    before
}

/// The totals so far, always in the same order, each with the bound on its rise in one window.
fn totals(nodes: &[BrokerHost], fault_log: &FaultLog) -> Vec<Figure> {
    let activity = Activity::so_far();
    let image = fault_log.newest.image();
    let subject = format!("the cluster, per {WINDOW:?}");
    let mut figures =
        vec![Figure { kind: "metadata entries while idle", subject, value: image.applied(), bound: 0 }];
    figures.push(Figure {
        kind: "changed objects while idle",
        subject: format!("the store, per {WINDOW:?}"),
        value: fault_log.tiers.changed_objects(),
        bound: 0,
    });
    // The brokers of a mirror's source are peers too.
    let links: Vec<_> = NetCtl::current().connections().iter().map(|connection| connection.nodes).collect();
    for host in nodes {
        let dialed: BTreeSet<_> = links.iter().filter(|[src, _]| *src == host.key).collect();
        let peers = dialed.len().max(nodes.len() - 1) as u64;
        let partitions = image.topics().flat_map(|topic| topic.partitions());
        let replicas =
            partitions.filter(|(_, partition)| partition.replicas.contains(&host.node())).count() as u64;
        let subject = format!("{} with {peers} peers and {replicas} replicas, per {WINDOW:?}", host.name());
        let mut add = |kind: &'static str, value: u64, bound: u64| {
            figures.push(Figure { kind, subject: subject.clone(), value, bound });
        };
        let of_host = |counts: &BTreeMap<u64, u64>| counts.get(&host.key).copied().unwrap_or_default();

        let disks = DiskCtl::current().stats(host.key);
        add("writes while idle", disks.writes, 0);
        add("fsyncs while idle", disks.syncs + disks.dir_syncs, 0);

        let polls_per_s = POLLS_PER_S + POLLS_PER_PEER_S * peers + POLLS_PER_REPLICA_S * replicas;
        add("task polls while idle", of_host(&activity.polls), polls_per_s * WINDOW.as_secs());

        let sent = activity.bytes_sent.range((host.key, 0)..=(host.key, u64::MAX));
        let bytes_per_s = BYTES_PER_PEER_S * peers + BYTES_PER_REPLICA_S * replicas;
        add("bytes sent while idle", sent.map(|(_, bytes)| *bytes).sum(), bytes_per_s * WINDOW.as_secs());

        let requests_max = STORE_REQUESTS_PER_INTERVAL * lease_intervals(host);
        add("object store requests while idle", of_host(&activity.store_requests), requests_max);
    }
    figures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_writes_within_a_window_count() {
        let writes = |value| Figure { kind: "writes while idle", subject: String::new(), value, bound: 0 };
        assert!(!rises(vec![writes(7)], &[writes(7)])[0].is_excess());
        assert!(rises(vec![writes(7)], &[writes(8)])[0].is_excess());
    }
}
