//! Generates the faults: a random selection of kinds, each at its own rate.

use std::collections::BTreeMap;

use norn_env::sim::Stream;

use super::{config, BrokerNode, Timed, World};
use crate::faults::fail_points::{self, FAIL_POINTS};
use crate::faults::{
    log_damage, operator, slow_network, tls, Direction, DiskVerb, Fault, FileKind, Mistake, Strike,
};
use crate::probes::KNOWN;

/// One in this many seeds has no faults.
const QUIET_ONE_IN: u64 = 40;
/// The time from the last fault to the end of chaos, so that clients are still active after it.
pub(super) const CALM_MS: u64 = 2_000;
/// The probability that another fault interrupts a clean shutdown, and the time in which it does.
const STOP_DISTURBED: f64 = 0.5;
const STOP_TAKES_MS: u64 = 60;
/// The probability that power losses interrupt slow syncs, and the time between two such interruptions.
const SYNCS_INTERRUPTED: f64 = 0.3;
const INTERRUPTION_EVERY_MS: u64 = 12_000;
/// The probability that all hosts of a cluster lose power at once.
const BLACKED_OUT: f64 = 0.15;
/// The probability that all hosts of one rack do, and the longest time for which they stay without.
const RACK_GONE: f64 = 0.5;
const RACK_GONE_MS_MAX: u64 = 30_000;
/// The probability that the brokers of a cluster fail one after the other, and the time between two such series.
const SERIES: f64 = 0.5;
const SERIES_EVERY_MS: u64 = 12_000;
/// The probability that the brokers of a cluster are parted for seconds, and the time between two such partings.
const PARTED: f64 = 0.5;
const PARTED_EVERY_MS: u64 = 15_000;
/// The probability that the brokers of a cluster are restarted in turn, and the time between two such rounds.
const ROLLED: f64 = 0.3;
const ROLLED_EVERY_MS: u64 = 30_000;
/// The probability that the links of a broker flap, and the time between two such episodes.
const FLAPPING: f64 = 0.2;
const FLAPPING_EVERY_MS: u64 = 25_000;
/// The longest time that a process continues after a disk fault.
const STAYS_MS_MAX: u64 = 20_000;
/// The longest duration of a fault.
const LASTS_MS_MAX: u64 = 15_000;

/// Generates the faults of a tape.
pub fn draw(seed: u64, world: &World, clients: usize) -> Vec<Timed> {
    let stream = |name: &str| Stream::detached(seed, name);
    let mut faults = independent(&stream("tape/faults"), world, clients);
    disturb_stops(&stream("tape/disturbed-stops"), &mut faults);
    interrupt_syncs(&stream("tape/interrupted-syncs"), world, &mut faults);
    super::quorum::slow_all_disks(&stream("tape/all-disks-slow"), world, &mut faults);
    black_out(&stream("tape/black-outs"), world, &mut faults);
    fail_in_series(&stream("tape/series"), world, &mut faults);
    part(&stream("tape/partings"), world, &mut faults);
    flap(&stream("tape/flaps"), world, &mut faults);
    roll(&stream("tape/rolls"), world, &mut faults);
    faults.retain(|timed| timed.at_ms < world.phases.chaos_ms - CALM_MS);
    faults.sort_by_key(|timed| timed.at_ms);
    faults
}

fn independent(rng: &Stream, world: &World, clients: usize) -> Vec<Timed> {
    if rng.below(QUIET_ONE_IN) == 0 {
        return vec![];
    }
    let end = world.phases.chaos_ms - CALM_MS;
    let mut faults = vec![];
    while faults.is_empty() {
        for kind in
            Fault::KINDS.into_iter().filter(|kind| !operator::is_change(kind) && !tls::KINDS.contains(kind))
        {
            if !rng.chance(probability(kind) * world.phases.scale()) || !world.permits(kind) {
                continue;
            }
            let mut at_ms = 0;
            loop {
                at_ms += world.phases.scaled(pause_ms(kind, rng));
                if at_ms >= end {
                    break;
                }
                let broker = rng.below(world.brokers.len() as u64) as usize;
                faults
                    .push(Timed { at_ms, fault: fault(kind, rng, world, clients, (broker, lasts_ms(rng))) });
            }
        }
    }
    faults
}

impl World {
    /// Whether the world has what a kind of fault needs.
    pub fn permits(&self, kind: &str) -> bool {
        match kind {
            "disk-replace" => replaceable(self).next().is_some(),
            "metadata-damage" => self.brokers.iter().any(BrokerNode::can_lose_metadata),
            "disk-restore" => self.brokers.len() > 1 && self.brokers[0].dir_count() > 1,
            "segment-loss" | "log-damage" | "fail-point" | "address-change" => self.brokers.len() > 1,
            kind if operator::is_change(kind) => self.is_changing(),
            kind if tls::KINDS.contains(&kind) => super::tls::permits(self, kind),
            kind if is_fail_point(kind) || slow_network::KINDS.contains(&kind) => self.brokers.len() > 1,
            kind => self.brokers.len() > 1 || !kind.starts_with("peer-"),
        }
    }
}

/// Whether this kind of fault is the name of one fail point.
pub(super) fn is_fail_point(kind: &str) -> bool {
    FAIL_POINTS.iter().any(|point| point.name == kind)
}

/// Kills some processes during a clean shutdown, while the marker is being written.
fn disturb_stops(rng: &Stream, faults: &mut Vec<Timed>) {
    let stops = faults.iter().filter_map(|timed| match timed.fault {
        Fault::GracefulStop { broker, down_ms } => Some((timed.at_ms, broker, down_ms)),
        _ => None,
    });
    let disturbed = stops.filter(|_| rng.chance(STOP_DISTURBED)).map(|(at_ms, broker, down_ms)| {
        let fault = match rng.below(3) {
            0 => Fault::Kill { broker, down_ms },
            1 => Fault::PowerLoss { broker, down_ms },
            _ => Fault::Restart { broker },
        };
        Timed { at_ms: at_ms + rng.below(STOP_TAKES_MS), fault }
    });
    let disturbed: Vec<Timed> = disturbed.collect();
    faults.extend(disturbed);
}

/// In some worlds, power fails while batches wait for their sync that producers have retried, because they got no
/// response.
fn interrupt_syncs(rng: &Stream, world: &World, faults: &mut Vec<Timed>) {
    // Worlds without faults are not changed.
    if faults.is_empty() || !rng.chance(SYNCS_INTERRUPTED * world.phases.scale()) {
        return;
    }
    let end = world.phases.chaos_ms - CALM_MS;
    let mut at_ms = world.phases.scaled(rng.range(0..INTERRUPTION_EVERY_MS));
    loop {
        let broker = rng.below(world.brokers.len() as u64) as usize;
        let reset_ms = at_ms + rng.range(500..2_000);
        // By then clients have reconnected and retried.
        let dark_ms = reset_ms + rng.range(300..2_500);
        if dark_ms >= end {
            break;
        }
        // Writes return quickly, since only syncs are slowed down by a factor of hundreds.
        let sync_us = rng.range(1_000_000..4_000_000);
        let factor = (sync_us / world.brokers[broker].disk.sync_us.end.max(1)) as u32;
        let down_ms = rng.range(50..1_000);
        faults.extend([
            Timed { at_ms, fault: Fault::DiskSlow { broker, factor, for_ms: dark_ms - at_ms } },
            Timed { at_ms: reset_ms, fault: Fault::LinkReset { broker, client: None } },
            Timed { at_ms: dark_ms, fault: Fault::PowerLoss { broker, down_ms } },
        ]);
        at_ms = dark_ms + rng.range(INTERRUPTION_EVERY_MS / 2..INTERRUPTION_EVERY_MS * 2);
    }
}

/// The probability that a seed enables a kind of fault. Each kind shortens the times without faults, in which most can be checked.
fn probability(kind: &str) -> f64 {
    match kind {
        "write-stall" | "bad-start" | "accept-error" | "client-pause" | "segment-loss" => 0.15,
        "peer-loss" | "address-change" => 0.2,
        "fail-point" | "at-unsynced" => 0.25,
        "peer-throttle" | "slow-resolver" | "dead-address" => 0.25,
        // Few worlds can have it.
        "disk-restore" => 0.7,
        _ => 0.4,
    }
}

/// The time between two faults of a kind. Faults that make the broker unavailable for long are rarer.
fn pause_ms(kind: &str, rng: &Stream) -> u64 {
    let mean = match kind {
        "disk-error" | "disk-full" | "reconfigure" | "clock-drift" | "disk-slow" | "address-change" => 45_000,
        "disk-replace" | "kill" | "graceful-stop" | "power-loss" | "pause" | "disk-stall" | "log-stall"
        | "link-cut" | "peer-cut" | "client-crash" | "write-stall" | "accept-error" | "disk-restore" => {
            25_000
        }
        // Most of these wait in vain.
        "at-probe" | "fail-point" => 3_000,
        _ => 15_000,
    };
    rng.range(mean / 10..mean * 2)
}

/// Mostly short, sometimes long.
pub(super) fn lasts_ms(rng: &Stream) -> u64 {
    match rng.below(10) {
        0..=4 => rng.range(50..1_000),
        5..=7 => rng.range(1_000..4_000),
        _ => rng.range(4_000..LASTS_MS_MAX),
    }
}

/// How long a process continues after a disk fault.
fn stays_ms(rng: &Stream) -> u64 {
    match rng.chance(0.5) {
        true => 0,
        false => rng.range(500..STAYS_MS_MAX),
    }
}

/// The disks that can be replaced in a cluster, by broker and directory.
fn replaceable(world: &World) -> impl Iterator<Item = (usize, usize)> + '_ {
    let brokers = world.brokers.iter().enumerate().filter(|_| world.brokers.len() > 1);
    brokers.flat_map(|(broker, node)| node.replaceable_dirs().map(move |dir| (broker, dir)))
}

fn disk_replace(rng: &Stream, world: &World) -> Fault {
    let disks: Vec<_> = replaceable(world).collect();
    let (broker, dir) = disks[rng.below(disks.len() as u64) as usize];
    Fault::DiskReplace { broker, dir, down_ms: rng.range(1_000..12_000) }
}

/// Another broker than this one.
fn another(broker: usize, rng: &Stream, world: &World) -> usize {
    let others = world.brokers.len() as u64 - 1;
    (broker + 1 + rng.below(others) as usize) % world.brokers.len()
}

/// A fault of the link between two brokers.
fn peer_fault(kind: &str, rng: &Stream, (broker, other): (usize, usize), for_ms: u64) -> Fault {
    match kind {
        "peer-slow" => Fault::PeerSlow { broker, other, factor: rng.range(2..100) as u32, for_ms },
        "peer-loss" => Fault::PeerLoss { broker, other, percent: rng.range(1..40) as u32, for_ms },
        "peer-cut" => {
            let cut = [Direction::Both, Direction::ToBroker, Direction::FromBroker][rng.below(3) as usize];
            Fault::PeerCut { broker, other, cut, for_ms }
        }
        "peer-reset" => Fault::PeerReset { broker, other },
        kind if slow_network::KINDS.contains(&kind) => slow_network::draw(kind, rng, (broker, other), for_ms),
        other => unreachable!("{other} is not a kind of fault"),
    }
}

/// In some clusters the power fails at once, for all hosts or for those of one rack.
fn black_out(rng: &Stream, world: &World, faults: &mut Vec<Timed>) {
    let probability =
        if world.brokers[0].config.contains_key("broker.rack") { RACK_GONE } else { BLACKED_OUT };
    if world.brokers.len() < 2 || faults.is_empty() || !rng.chance(probability) {
        return;
    }
    let end = world.phases.chaos_ms - CALM_MS;
    for _ in 0..rng.range(1..3) {
        let at_ms = rng.range(1_000..end);
        let rack = world.brokers[rng.below(world.brokers.len() as u64) as usize].config.get("broker.rack");
        let is_dark =
            |broker: &usize| rack.is_none() || world.brokers[*broker].config.get("broker.rack") == rack;
        // The other rack has to go on without this one for longer than any session lasts.
        let gone_ms = if rack.is_some() { rng.range(0..RACK_GONE_MS_MAX) } else { 0 };
        for broker in (0..world.brokers.len()).filter(is_dark) {
            let down_ms = gone_ms + rng.range(50..4_000);
            faults.push(Timed { at_ms, fault: Fault::PowerLoss { broker, down_ms } });
        }
    }
}

/// Adds episodes to some clusters, at random intervals around `every_ms`. `episode` adds the faults of one that begins at the given
/// time (ms), and returns its end.
pub(super) fn add_episodes(
    rng: &Stream,
    world: &World,
    faults: &mut Vec<Timed>,
    (probability, every_ms): (f64, u64),
    episode: impl Fn(u64, &mut Vec<Timed>) -> u64,
) {
    if world.brokers.len() < 2 || faults.is_empty() || !rng.chance(probability * world.phases.scale()) {
        return;
    }
    let (end, every_ms) = (world.phases.chaos_ms - CALM_MS, world.phases.scaled(every_ms));
    let mut at_ms = rng.range(500..every_ms);
    while at_ms < end {
        at_ms = episode(at_ms, faults) + rng.range(every_ms / 2..every_ms * 2);
    }
}

/// In some clusters an operator restarts all brokers, one after the other, half of the time with other settings.
fn roll(rng: &Stream, world: &World, faults: &mut Vec<Timed>) {
    add_episodes(rng, world, faults, (ROLLED, ROLLED_EVERY_MS), |mut at_ms, faults| {
        let settings = if rng.chance(0.5) { config::changes(rng) } else { BTreeMap::new() };
        let (down_ms, pause_ms) = (rng.range(20..1_000), rng.range(500..4_000));
        for broker in 0..world.brokers.len() {
            let fault = Fault::Reconfigure { broker, settings: settings.clone(), down_ms };
            faults.push(Timed { at_ms, fault });
            at_ms += down_ms + pause_ms;
        }
        at_ms
    });
}

/// In some clusters brokers fail in quick succession: a leader ends before its followers have all records, and its successor
/// before the first one is back in sync.
fn fail_in_series(rng: &Stream, world: &World, faults: &mut Vec<Timed>) {
    add_episodes(rng, world, faults, (SERIES, SERIES_EVERY_MS), |mut at_ms, faults| {
        let mut broker = rng.below(world.brokers.len() as u64) as usize;
        for _ in 0..rng.range(2..6) {
            let other = another(broker, rng, world);
            let down_ms = rng.range(20..2_000);
            let fault = match rng.below(8) {
                0..=2 => Fault::Kill { broker, down_ms },
                3 => Fault::Restart { broker },
                4 => Fault::PowerLoss { broker, down_ms },
                5 => Fault::Pause { broker, for_ms: down_ms },
                6 => Fault::PeerCut { broker, other, cut: Direction::Both, for_ms: down_ms },
                _ => Fault::PeerSlow { broker, other, factor: rng.range(20..200) as u32, for_ms: down_ms },
            };
            faults.push(Timed { at_ms, fault });
            at_ms += rng.range(30..1_200);
            broker = other;
        }
        at_ms
    });
}

/// In some clusters one broker is parted from all others for seconds, or all are far from each other, while some of them end. So
/// leaders change among brokers that know different things.
fn part(rng: &Stream, world: &World, faults: &mut Vec<Timed>) {
    let count = world.brokers.len();
    add_episodes(rng, world, faults, (PARTED, PARTED_EVERY_MS), |at_ms, faults| {
        let for_ms = rng.range(2_000..LASTS_MS_MAX);
        let broker = rng.below(count as u64) as usize;
        let (is_cut, factor) = (rng.chance(0.5), rng.range(20..400) as u32);
        for (one, other) in (0..count).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let fault = match is_cut {
                true if one == broker || other == broker => {
                    Fault::PeerCut { broker: one, other, cut: Direction::Both, for_ms }
                }
                true => continue,
                false => Fault::PeerSlow { broker: one, other, factor, for_ms },
            };
            faults.push(Timed { at_ms, fault });
        }
        for _ in 0..rng.below(6) {
            let (broker, down_ms) = (rng.below(count as u64) as usize, rng.range(20..5_000));
            faults.push(Timed { at_ms: at_ms + rng.below(for_ms), fault: Fault::Kill { broker, down_ms } });
        }
        at_ms + for_ms
    });
}

/// In some clusters the link between two brokers, or all links of one, go down and up again and again, at about the pace of an election.
fn flap(rng: &Stream, world: &World, faults: &mut Vec<Timed>) {
    add_episodes(rng, world, faults, (FLAPPING, FLAPPING_EVERY_MS), |mut at_ms, faults| {
        let broker = rng.below(world.brokers.len() as u64) as usize;
        let only = rng.chance(0.5).then(|| another(broker, rng, world));
        let others = (0..world.brokers.len())
            .filter(|other| *other != broker && only.is_none_or(|only| only == *other));
        for _ in 0..rng.range(4..12) {
            let for_ms = rng.range(50..1_000);
            let cut = |other| Timed {
                at_ms,
                fault: Fault::PeerCut { broker, other, cut: Direction::Both, for_ms },
            };
            faults.extend(others.clone().map(cut));
            at_ms += for_ms + rng.range(50..1_000);
        }
        at_ms
    });
}

/// A fault of this kind. It strikes `broker` for at most `for_ms`, as far as its kind has a broker and a duration.
pub(super) fn fault(
    kind: &str,
    rng: &Stream,
    world: &World,
    clients: usize,
    (broker, for_ms): (usize, u64),
) -> Fault {
    let some_client = |rng: &Stream| rng.below(clients.max(1) as u64) as usize;
    let client = |rng: &Stream| rng.chance(0.6).then(|| some_client(rng));
    let down_ms = for_ms.min(8_000);
    match kind {
        "kill" => Fault::Kill { broker, down_ms },
        "restart" => Fault::Restart { broker },
        "pause" => Fault::Pause { broker, for_ms },
        "graceful-stop" => Fault::GracefulStop { broker, down_ms },
        "reconfigure" => Fault::Reconfigure { broker, settings: config::changes(rng), down_ms },
        "power-loss" => Fault::PowerLoss { broker, down_ms },
        "disk-slow" => Fault::DiskSlow { broker, factor: rng.range(2..30) as u32, for_ms },
        "disk-stall" => {
            let dirs = world.brokers[broker].dir_count();
            let dir = rng.chance(0.7).then(|| rng.below(dirs as u64) as usize);
            Fault::DiskStall { broker, dir, for_ms: for_ms.min(8_000) }
        }
        "log-stall" => {
            let log = ["t0-0", "__consumer_offsets-0"][rng.below(2) as usize].to_owned();
            Fault::LogStall { broker, log, for_ms: for_ms.min(8_000) }
        }
        "disk-error" => {
            let op = [DiskVerb::Sync, DiskVerb::SegmentSync, DiskVerb::Write, DiskVerb::Read, DiskVerb::Meta];
            let op = op[rng.below(5) as usize];
            Fault::DiskError {
                broker,
                op,
                count: rng.range(1..4),
                for_ms: if op == DiskVerb::SegmentSync { LASTS_MS_MAX } else { for_ms.min(5_000) },
                stays_ms: stays_ms(rng),
            }
        }
        "disk-full" => {
            let room_bytes = rng.range(0..64) << 10;
            Fault::DiskFull { broker, room_bytes, for_ms: for_ms.min(5_000) }
        }
        "link-slow" => {
            Fault::LinkSlow { broker, client: client(rng), factor: rng.range(2..100) as u32, for_ms }
        }
        "link-loss" => {
            Fault::LinkLoss { broker, client: client(rng), percent: rng.range(1..40) as u32, for_ms }
        }
        "link-cut" => {
            let cut = [Direction::Both, Direction::ToBroker, Direction::FromBroker][rng.below(3) as usize];
            Fault::LinkCut { broker, client: client(rng), cut, for_ms }
        }
        "link-reset" => Fault::LinkReset { broker, client: client(rng) },
        "client-crash" => Fault::ClientCrash { client: some_client(rng), down_ms },
        "clock-jump" => Fault::ClockJump { broker, by_ms: rng.range(0..1_200_000) as i64 - 600_000 },
        "clock-drift" => Fault::ClockDrift { broker, ppm: rng.range(0..20_000) as i64 - 10_000 },
        "client-pause" => Fault::ClientPause { client: some_client(rng), for_ms },
        kind => other_fault(kind, rng, world, broker, for_ms),
    }
}

fn other_fault(kind: &str, rng: &Stream, world: &World, broker: usize, for_ms: u64) -> Fault {
    let node = &world.brokers[broker];
    let dir_from = |first| rng.range(first..node.dir_count() as u64) as usize;
    match kind {
        "disk-replace" => disk_replace(rng, world),
        "bit-flip" => Fault::BitFlip { broker, file: rng.u64(), batch: rng.u64(), bit: rng.u64() },
        "segment-loss" => Fault::SegmentLoss {
            broker,
            of_offsets: rng.chance(0.5),
            file: rng.u64(),
            down_ms: for_ms.min(1_000),
        },
        "log-damage" => log_damage::draw(rng, broker, for_ms),
        "write-stall" => Fault::WriteStall { broker, dir: dir_from(0), for_ms: for_ms.min(8_000) },
        "file-damage" => {
            let (file, is_lost) = (*rng.pick(&FileKind::ALL), rng.chance(0.4));
            Fault::FileDamage { broker, file, is_lost, choice: rng.u64(), down_ms: for_ms.min(1_000) }
        }
        "bad-start" => Fault::BadStart {
            broker,
            mistake: *rng.pick(&Mistake::ALL),
            choice: rng.u64(),
            for_ms: rng.range(500..5_000),
        },
        "metadata-damage" => super::quorum::metadata_damage(rng, world, broker, for_ms),
        "disk-restore" => {
            Fault::DiskRestore { broker, dir: dir_from(1), age_ms: for_ms, down_ms: rng.range(1_000..5_000) }
        }
        "address-change" => Fault::AddressChange { broker, for_ms },
        "accept-error" => Fault::AcceptError { broker, for_ms: for_ms.min(5_000) },
        "peer-misresolved" => {
            let other = another(broker, rng, world);
            Fault::PeerMisresolved { broker, other, to: another(other, rng, world), for_ms }
        }
        "at-probe" => at_probe(probe(rng), 30_000, rng, node, for_ms.min(4_000)),
        "at-unsynced" => crate::faults::unsynced::draw(rng, node, for_ms),
        "fail-point" => other_fault(rng.pick(&FAIL_POINTS).name, rng, world, broker, for_ms),
        kind if operator::is_change(kind) => super::changes::change(kind, rng, broker, for_ms),
        kind => fail_points::draw(kind, rng, broker, for_ms)
            .unwrap_or_else(|| peer_fault(kind, rng, (broker, another(broker, rng, world)), for_ms)),
    }
}

/// A fault that waits for a probe, and strikes at once or within the next few operations of a disk like that of `node`.
pub(super) fn at_probe(probe: String, within_ms: u64, rng: &Stream, node: &BrokerNode, for_ms: u64) -> Fault {
    let after_us = rng.range(0..*rng.pick(&[0, 3 * node.disk.meta_us.end, 2 * node.disk.sync_us.end]));
    let strikes = [Strike::Kill, Strike::PowerLoss, Strike::PowerLoss, Strike::Pause, Strike::DiskStall];
    Fault::AtProbe { probe, within_ms, after_us, strike: *rng.pick(&strikes), for_ms }
}

/// A probe to strike at. Half of them stand before or between the steps of an operation on files, which their names tell.
fn probe(rng: &Stream) -> String {
    let is_any = rng.chance(0.5);
    let probes = Vec::from_iter(
        KNOWN.iter().filter(|name| is_any || name.contains(", before") || name.contains("begins")),
    );
    rng.pick(&probes).to_string()
}
