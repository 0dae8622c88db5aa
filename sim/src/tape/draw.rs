//! Generates a tape from a seed, by swarm testing: each seed enables a random selection of features and faults at
//! random rates, instead of a little of everything.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use norn_clients::workload::Plan;
use norn_clients::workload::WorldShape;
use norn_clients::workload::txn_plan::TIMEOUT_MS_MAX;
use norn_env::sim::Stream;
use norn_env::sim::net::NetConfig;

use super::changes::Shape;
use super::dense::{DenseFeature, is_dense};
use super::features::{self, Feature};
use super::sequence::Weather;
use super::{
    BrokerNode, Class, DiskSpeed, Phases, Tape, World, config, limits, replication_factor, single_faults,
};
use crate::faults::{Fault, FaultKind};

impl Tape {
    /// The tape of a default seed.
    pub fn draw(seed: u64) -> Self {
        if is_dense(seed) { Self::dense(seed) } else { Self::from_class(seed, Class::for_seed(seed)) }
    }

    pub(super) fn from_class(seed: u64, class: &Class) -> Self {
        let stream = |name: &str| Stream::detached(seed, name);
        let count = class.broker_count(seed);
        let mut features = features::draw(&stream("tape/features"), class, count);
        if features::is_tiered(seed) {
            features.push(Feature::Tiering);
        }
        // A mirror's copies may need all three brokers.
        let may_grow = count == 3 && !has_mirror(seed);
        let changes = Shape::draw(&stream("tape/changing"), count, &features)
            .with_growth(&stream("tape/growing"), may_grow);
        // Without faults, the checks tolerate no effect of a membership change on the clients.
        let has_faults = !stream("tape/quiet").chance(if features.contains(&Feature::Changes) {
            QUIET_CHANGING
        } else {
            QUIET
        });
        let restarts = features
            .iter()
            .any(|feature| matches!(feature, Feature::Changes | Feature::Upgrade | Feature::IdlePartitions));
        let only_delays = !restarts && count > 1 && stream("tape/only-delays").chance(ONLY_DELAYS);
        let mut tape = Self::without_features(seed, class, changes, only_delays);
        class.reduce(&stream("tape/roles"), &mut tape.clients);

        let add = |tape: &mut Tape, feature, draw: &dyn Fn(&Stream, &mut Tape)| {
            if features.contains(&feature) {
                draw(&stream(&format!("tape/{feature:?}")), tape);
            }
        };
        add(&mut tape, Feature::IdlePartitions, &|rng, tape| {
            tape.clients.idle_partitions = tape.world.phases.scaled(rng.range(300..2_001)) as i32;
        });
        add(&mut tape, Feature::Cleaner, &|rng, tape| {
            super::compaction::draw(rng, tape, has_faults && !only_delays)
        });
        add(&mut tape, Feature::Changes, &|rng, tape| changes.add_changes(rng, tape));
        add(&mut tape, Feature::Upgrade, &super::levels::draw);
        add(&mut tape, Feature::Transactions, &super::transactions::draw);
        add(&mut tape, Feature::ShareGroups, &super::shares::draw);
        add(&mut tape, Feature::ConsumerGroups, &super::groups::draw);
        add(&mut tape, Feature::Tiering, &|rng, tape| super::tiering::draw(rng, tape, !only_delays));
        add(&mut tape, Feature::Tls, &|rng, tape| super::tls::draw(rng, tape, has_faults && !only_delays));
        add(&mut tape, Feature::Logins, &super::auth::draw);
        tape.hasten_turnover();
        if features::has_mirror(&stream("tape/has-mirror"), &features) {
            super::mirror::draw(&stream("tape/Mirror"), &mut tape, has_faults);
        }
        super::throughput::draw(&stream("tape/throughput"), &mut tape);
        let weather = weather(&stream("tape/storm"), &tape.world, only_delays);
        if has_faults {
            single_faults::draw(&stream("tape/sequences"), &mut tape, weather);
        }
        tape.fit_unclean_elections(&stream("tape/unclean"));
        tape.fit_timeouts(only_delays);
        tape.fit_journals();
        super::racks::complete(&stream("tape/new-rack"), &mut tape.world.brokers);
        limits::draw(&stream("tape/small-limits"), &mut tape);
        limits::draw_open_files(&stream("tape/open-files"), &mut tape);
        class.draw_experiments(&stream("tape/experiments"), &mut tape);
        if has_faults {
            super::tiering::draw_mishaps(&stream("tape/mishaps"), &mut tape, only_delays);
        }
        super::mirror::draw_scenarios(&stream("tape/mirror-acts"), &mut tape);
        super::compression::draw(&stream("tape/compression"), &mut tape, has_faults && !only_delays);
        tape.add_quiet(weather);
        tape.draw_bursts(&stream("tape/bursts"));
        super::changes::add_requests(&stream("tape/requests"), &mut tape);
        super::misbehaviour::draw(&stream("tape/manners"), &mut tape);
        tape.draw_liveness();
        tape
    }

    /// The hosts and the basic clients of a seed, without faults.
    pub(super) fn without_features(seed: u64, class: &Class, changes: Shape, is_fast: bool) -> Self {
        let stream = |name: &str| Stream::detached(seed, name);
        let count = class.broker_count(seed) - usize::from(changes.is_growing);
        let world = World {
            brokers: brokers(seed, count, changes, is_fast),
            net: net(&stream("tape/net"), is_fast),
            splits_one_in: NonZeroU64::new(*stream("tape/splits").pick(&SPLITS_ONE_IN)),
            buggify: stream("tape/buggify").chance(0.7),
            small_limits: false,
            hasty_operator: stream("tape/hasty-operator").chance(0.5),
            security: Default::default(),
            store: None,
            phases: phases(&stream("tape/phases"), class),
        };
        let clients = clients(seed, &world, count);
        // The idle world supplies the empty values of all other parts.
        Self { world, clients, ..Self::idle(seed) }
    }

    /// Adapts the world to its unclean elections. They lose nothing unless a leader commits alone, and the quorum can spare its
    /// followers.
    pub(super) fn fit_unclean_elections(&mut self, rng: &Stream) {
        let has = |kind| self.faults.iter().any(|timed| timed.fault.kind() == kind);
        let has_election = has(FaultKind::UncleanElection);
        let has_recovery = has(FaultKind::LostMajority);
        // A transaction that its coordinator has lost stays open for this long.
        if has_recovery || (has_election && rng.chance(0.3)) {
            self.world.configure("transaction.max.timeout.ms", TIMEOUT_MS_MAX);
        }
        if !has_election {
            return;
        }
        self.clients.replication_factor = 2;
        for topic in self.clients.topics.iter_mut().filter(|topic| !topic.auto) {
            topic.configs.insert("min.insync.replicas".to_owned(), "1".to_owned());
        }
        if rng.chance(0.7) {
            // Both halves of an election must outlast a session, and the second one also the choice of a controller.
            self.world.configure("broker.session.timeout.ms", 1_500);
            for timed in &mut self.faults {
                if let Fault::UncleanElection { lag_ms, down_ms, .. } = &mut timed.fault {
                    *lag_ms = (*lag_ms).max(3_000);
                    *down_ms = (*down_ms).max(4_000);
                }
            }
        }
        if rng.chance(0.25) {
            self.world.configure("unclean.leader.election.enable", true);
        }
    }

    /// Adapts the brokers' timeouts to the world. A timeout below the world's latency could expire at any time, so the checks
    /// would have to tolerate everything.
    pub(super) fn fit_timeouts(&mut self, only_delays: bool) {
        let least_ms = self.world.latency_max().as_millis() as u64 + if only_delays { 2_000 } else { 100 };
        for settings in self.settings_mut() {
            let names = ["log.dir.stall.timeout.ms", "replica.lag.time.max.ms"];
            for (_, ms) in settings
                .iter_mut()
                .filter(|(name, _)| names[..1 + usize::from(only_delays)].contains(&name.as_str()))
            {
                *ms = ms.parse().unwrap_or(0).max(least_ms).to_string();
            }
        }
    }

    /// Gives the brokers of a world with idle partitions the default journal. A short one has no space for the leader epochs of
    /// thousands of logs, and writing their files takes longer than the checks allow.
    fn fit_journals(&mut self) {
        if self.clients.idle_partitions > 0 {
            for settings in self.settings_mut() {
                settings.remove(JOURNAL_BYTES);
            }
        }
    }

    /// The settings of all brokers, restarts and topics.
    pub(super) fn settings_mut(&mut self) -> impl Iterator<Item = &mut BTreeMap<String, String>> {
        let of_faults = self.faults.iter_mut().filter_map(|timed| match &mut timed.fault {
            Fault::Reconfigure { settings, .. } => Some(settings),
            _ => None,
        });
        let of_topics = self.clients.topics.iter_mut().map(|topic| &mut topic.configs);
        self.world.brokers.iter_mut().map(|broker| &mut broker.config).chain(of_faults).chain(of_topics)
    }
}

const JOURNAL_BYTES: &str = "internal.journal.file.bytes";
/// The probability that a changing world has no faults.
const QUIET_CHANGING: f64 = 0.12;
/// The probability that any other world has no faults.
const QUIET: f64 = 0.02;
/// The share of the clusters without restarts that are fast, and whose faults only delay.
const ONLY_DELAYS: f64 = 0.25;
/// The share of the other worlds that have no quiet periods between their faults.
const STORMY: f64 = 0.27;
/// The choices for [`World::splits_one_in`]. Each piece of a write costs several events, so most worlds split few.
const SPLITS_ONE_IN: [u64; 16] = [1, 4, 4, 16, 16, 16, 16, 16, 16, 16, 16, 16, 16, 16, 16, 16];
/// The probability that a host has another kind of disk than the others.
const OTHER_DISK: f64 = 0.15;
/// The probability that the brokers of a larger cluster are in two racks.
const RACKS: f64 = 0.5;

/// The number of brokers with which the world of a seed begins. A growing cluster begins with two instead of three.
pub fn broker_count(seed: u64) -> usize {
    Class::for_seed(seed).broker_count(seed)
}

/// Whether the world of a seed has a mirror.
pub fn has_mirror(seed: u64) -> bool {
    if is_dense(seed) {
        return DenseFeature::for_seed(seed) == Some(DenseFeature::Mirror);
    }
    let stream = |name: &str| Stream::detached(seed, name);
    let others = features::draw(&stream("tape/features"), Class::for_seed(seed), broker_count(seed));
    features::has_mirror(&stream("tape/has-mirror"), &others)
}

/// The clients that need no feature, for a world that begins with `count` brokers.
fn clients(seed: u64, world: &World, count: usize) -> Plan {
    let stream = |name: &str| Stream::detached(seed, name);
    let shape =
        WorldShape { settings: world.brokers[0].config.clone(), has_fast_network: is_fast(&world.net) };
    let plan = Plan { idle_partitions: 0, ..Plan::draw(&mut stream("tape/workload"), &shape) };
    let plan = plan.with_old_clients(&stream("tape/old-clients"));
    match replication_factor(count) {
        1 => plan,
        replicas => plan.replicated(replicas as i16, &stream("tape/min-isr")),
    }
}

fn brokers(seed: u64, count: usize, changes: Shape, is_fast: bool) -> Vec<BrokerNode> {
    let stream = |name: &str| Stream::detached(seed, name);
    let host = |index| {
        let rng = stream(&format!("tape/broker/{index}"));
        let disk = disk(&if rng.chance(OTHER_DISK) { rng.clone() } else { stream("tape/disks") }, is_fast);
        broker(&rng, index, disk)
    };
    let mut brokers: Vec<BrokerNode> = (0..changes.controllers + count).map(host).collect();
    if count > 1 {
        let fewest_voters = if count < 3 { 1 } else { 3 };
        let voters = if stream("tape/voters").chance(0.5) { fewest_voters } else { count };
        let voters = if changes.controllers > 0 { changes.controllers } else { voters };
        // All nodes of a cluster have the same settings, except those that identify them.
        for (index, broker) in brokers.iter_mut().enumerate() {
            broker.config = config::draw_member(&stream("tape/broker/0"), index, voters);
        }
        if count > replication_factor(count) && stream("tape/racks").chance(RACKS) {
            // With alternating racks, even a placement that ignores them has replicas in both.
            let run = *stream("tape/rack-runs").pick(&[1, 3]);
            for (index, broker) in brokers.iter_mut().enumerate() {
                broker.config.insert("broker.rack".to_owned(), ["left", "right"][index / run % 2].to_owned());
            }
        }
    }
    changes.complete(&stream("tape/spares"), &mut brokers, host);
    super::racks::draw_selector(&stream("tape/rack-aware"), &mut brokers);

    let limits = config::distant_limits(&stream("tape/distant-limits"));
    for broker in &mut brokers {
        broker.config.extend(limits.clone());
    }
    brokers
}

fn weather(rng: &Stream, world: &World, only_delays: bool) -> Weather {
    // A world that is too slow for strict checks gains little from quiet periods.
    let is_stormy = rng.chance(STORMY) || world.latency_max() > Duration::from_millis(1_800);
    if only_delays {
        Weather::Delays
    } else if is_stormy {
        Weather::Storm
    } else {
        Weather::Showers
    }
}

fn phases(rng: &Stream, class: &Class) -> Phases {
    Phases {
        start_ms: 1_000,
        steady_ms: rng.range(class.steady_ms.clone()),
        chaos_ms: rng.range(class.chaos_ms.clone()),
        heal_ms_max: 90_000,
        read_back_ms_max: 300_000,
    }
}

fn broker(rng: &Stream, index: usize, disk: DiskSpeed) -> BrokerNode {
    let wrong_clock = rng.chance(0.5);
    let clock = |range: u64| if wrong_clock { rng.range(0..2 * range) as i64 - range as i64 } else { 0 };
    BrokerNode {
        clock_offset_ms: clock(120_000),
        clock_drift_ppm: clock(500),
        disk,
        config: config::draw(rng, index),
    }
}

fn disk(rng: &Stream, is_fast: bool) -> DiskSpeed {
    let cold_reads = *rng.pick(&[0.0, 0.02, 0.1, 0.5]);
    let (read_us, write_us, sync_us, meta_us, slow) = match rng.below(if is_fast { 75 } else { 100 }) {
        // A disk with a battery-backed cache.
        0..=24 => (5..50, 2..10, 20..200, 5..50, 0.001),
        // A solid-state disk.
        25..=82 => (20..300, 4..40, 50..2_000, 10..200, 0.005),
        // A busy solid-state disk.
        83..=97 => (50..2_000, 4..200, 500..10_000, 50..2_000, 0.02),
        // A hard disk.
        _ => (1_000..12_000, 4..100, 3_000..20_000, 100..8_000, 0.01),
    };
    DiskSpeed { read_us, write_us, sync_us, meta_us, slow, cold_reads, throughput: None }
}

fn is_fast(net: &NetConfig) -> bool {
    let is_steady = net.loss == 0.0 && net.spike_probability == 0.0;
    is_steady && net.bandwidth.is_none() && net.latency.end < Duration::from_millis(1)
}

fn net(rng: &Stream, is_fast: bool) -> NetConfig {
    let ms =
        |range: std::ops::Range<u64>| Duration::from_micros(range.start)..Duration::from_micros(range.end);
    let latency = match rng.below(if is_fast { 3 } else { 4 }) {
        0 => ms(20..120),
        1 | 2 => ms(100..2_000),
        _ => ms(500..12_000),
    };
    let mut net = NetConfig { latency, ..NetConfig::default() };
    if is_fast {
        return NetConfig { spike_probability: 0.0, ..net };
    }
    net.spike_probability = *rng.pick(&[0.0, 0.002, 0.01]);
    // A lasting loss lets any response take seconds. Other worlds lose packets during some faults.
    if rng.chance(0.015) {
        net.loss = rng.unit() * 0.01;
    }
    if rng.chance(0.2) {
        net.bandwidth = Some(rng.range(2..50) << 20);
    }

    // With high latency, a small window would be too slow for the clients' time limits.
    if rng.chance(0.3) && net.latency.end <= Duration::from_millis(2) {
        net.window = 4 << 10..16 << 10;
    }
    if rng.chance(0.1) {
        net.reset_probability = rng.unit() * 0.000_2;
    }
    net.kill_fin_probability = rng.unit();
    net
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_generates_the_same_tape() {
        let text = |seed| serde_json::to_string(&Tape::draw(seed)).unwrap();
        assert_eq!(text(7), text(7));
        assert_ne!(text(7), text(8));
    }
}
