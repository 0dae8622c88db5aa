//! `slow-network`: brokers that can reach each other only slowly still connect and replicate.
//!
//! The faults of a tape end, so a cluster that mistakes a slow peer for a dead one recovers with them. Some clusters therefore
//! get one lasting slow condition after the faults: a link on which one batch takes many seconds, DNS that answers after the
//! connection timeout, or names whose first address is dead. Their connections are reset, and a follower must replicate a batch.

use std::ops::Range;
use std::time::Duration;

use norn_clients::workload::slow_network::{TOPIC, produce_batch};
use norn_env::clock::{self, Instant};
use norn_env::sim::{DiskCtl, NetCtl, Stream};

use super::{BrokerHost, DisruptionLog, Scope, addresses, client_hosts, disks, host_numbers};
use crate::report::Finding;
use crate::tape::{Experiment, Tape};

/// The probability that a cluster is checked, if its tape lists no experiments.
const CHECKED: f64 = 0.6;
/// The rate of a slow link, and the seconds that the batch takes on it. It stays below the default of `message.max.bytes`.
const BYTES_PER_S: Range<u64> = 16 << 10..48 << 10;
const TRANSFER_S: Range<u64> = 4..9;
const LOOKUP_MS: Range<u64> = 2_500..10_000;
/// The length of the batch where the link is not slow.
const SHORT_BATCH_BYTES: usize = 1_000;
/// The time limit: an election, the creation of a topic on slow disks, and the transfer.
const COPIED_WITHIN: Duration = Duration::from_secs(45);
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// How long the cluster is left to recover afterwards.
const RECOVERS_FOR: Duration = Duration::from_secs(2);

/// The slow condition that a cluster gets.
#[derive(Clone, Copy, Debug)]
enum Slowness {
    Link { bytes_per_s: u64, transfer_s: u64 },
    Lookups(Duration),
    DeadFirstAddresses,
}

/// Checks some of the clusters.
pub async fn check(tape: &Tape, brokers: &[BrokerHost], disruptions: &DisruptionLog) -> Option<Finding> {
    let rng = Stream::detached(tape.seed, "slow-network");
    if brokers.len() < 2 || !tape.lists(Experiment::SlowNetwork).unwrap_or(rng.chance(CHECKED)) {
        return None;
    }

    let slowness = match rng.below(4) {
        0 => Slowness::Lookups(Duration::from_millis(rng.range(LOOKUP_MS))),
        1 => Slowness::DeadFirstAddresses,
        _ => Slowness::Link { bytes_per_s: rng.range(BYTES_PER_S), transfer_s: rng.range(TRANSFER_S) },
    };
    let leader = rng.below(brokers.len() as u64) as usize;
    let replicas = [leader, (leader + 1) % brokers.len()];
    tracing::info!(target: "norn_sim::slow_network", "the check `slow-network` begins with {slowness:?}");

    let _disruption = disruptions.declare("the network is slow", &[Scope::Anything]);
    let deadline = clock::now() + COPIED_WITHIN;
    let copied = clock::timeout_at(deadline, copy(tape.seed, brokers, replicas, slowness, deadline)).await;
    let [leader, follower] = replicas.map(|index| brokers[index].key);
    NetCtl::current().unthrottle(leader, follower);
    slow_down_names(brokers, slowness, clock::now());
    clock::sleep(RECOVERS_FOR).await;

    let [leader, follower] = replicas.map(|index| brokers[index].name());
    let detail = format!(
        "{follower} did not replicate a batch from {leader} within {COPIED_WITHIN:?}, with {slowness:?}"
    );
    copied.is_err().then(|| Finding::new("slow-network", detail))
}

/// Slows the network, and returns once the second replica has the batch that the first one received.
async fn copy(seed: u64, brokers: &[BrokerHost], replicas: [usize; 2], slowness: Slowness, until: Instant) {
    let [leader, follower] = replicas.map(|index| &brokers[index]);
    let bytes = match slowness {
        Slowness::Link { bytes_per_s, transfer_s } => {
            NetCtl::current().throttle(leader.key, follower.key, bytes_per_s);
            (bytes_per_s * transfer_s) as usize
        }
        Slowness::Lookups(_) | Slowness::DeadFirstAddresses => SHORT_BATCH_BYTES,
    };
    slow_down_names(brokers, slowness, until);
    NetCtl::current().reset_connections(leader.key, Some(follower.key));

    let ids = [leader, follower].map(|host| host.node().0);
    let produce = produce_batch(seed, addresses(brokers), ids, bytes);
    client_hosts::on_host(TOPIC, host_numbers::SLOW_NETWORK, produce).await;
    // A leader that resigns because its writes hang loses a batch that only it has.
    while has_batch(leader) && !has_batch(follower) {
        clock::sleep(POLL_PAUSE).await;
    }
}

fn slow_down_names(brokers: &[BrokerHost], slowness: Slowness, until: Instant) {
    for broker in brokers {
        match slowness {
            Slowness::Lookups(delay) => NetCtl::current().slow_lookups(broker.key, delay, until),
            Slowness::DeadFirstAddresses => NetCtl::current().add_dead_address(broker.key, until),
            Slowness::Link { .. } => {}
        }
    }
}

fn has_batch(broker: &BrokerHost) -> bool {
    let disk = DiskCtl::current();
    let dir = format!("/{TOPIC}-0/");
    let files = disk.files(broker.key);
    let mut segments = files.iter().filter(|file| file.path.contains(&dir) && file.path.ends_with(".log"));
    segments
        .any(|file| !disks::stored_batches(&disk.read_cached(broker.key, &file.path, 0, 1_024)).is_empty())
}
