//! Draws the parameters of single faults.

use norn_env::sim::Stream;
use strum::VariantArray;

use super::{BrokerNode, World, changes, config};
use crate::faults::{
    Direction, DiskVerb, Fault, FaultKind, FileKind, MetadataHarm, Mistake, ProbeFault, log_corruption,
    slow_network, store,
};

/// The time from the last fault to the end of chaos, so that clients are still active after it.
pub(super) const QUIET_MS: u64 = 2_000;
/// The longest time that a process continues after a disk fault.
const STAYS_MS_MAX: u64 = 6_000;
/// The longest duration of a fault.
const LASTS_MS_MAX: u64 = 15_000;

impl World {
    /// Whether the world has what a kind of fault needs.
    pub fn permits(&self, kind: FaultKind) -> bool {
        let is_cluster = self.brokers.len() > 1;
        match kind {
            FaultKind::DiskReplace => replaceable(self).next().is_some(),
            FaultKind::MetadataCorruption => self.brokers.iter().any(BrokerNode::can_lose_metadata),
            FaultKind::DiskRestore => is_cluster && self.brokers[0].dir_count() > 1,
            FaultKind::SegmentLoss
            | FaultKind::LogCorruption
            | FaultKind::FailPoint
            | FaultKind::AddressChange => is_cluster,
            FaultKind::Reassign
            | FaultKind::Balance
            | FaultKind::Drain
            | FaultKind::Throttle
            | FaultKind::UncleanElection => is_cluster,
            FaultKind::Configure | FaultKind::Trim | FaultKind::Recreate | FaultKind::Requests => true,
            // In a changing cluster, these requests may have become legal by the time they arrive.
            FaultKind::Blunder | FaultKind::LostMajority => {
                is_cluster && !self.is_changing() && !self.has_old_build()
            }
            // The clones would need their own certificates.
            FaultKind::Copies => is_cluster && self.security.tls.is_none(),
            kind if kind.is_of_store() || kind == FaultKind::SwitchTier => self.store.is_some(),
            kind if kind.is_change() => self.is_changing(),
            FaultKind::SecureCluster => false,
            kind if kind.is_of_tls() => self.security.tls.is_some(),
            kind => is_cluster || (!kind.is_of_peers() && !slow_network::KINDS.contains(&kind)),
        }
    }
}

/// Draws the duration of a fault: mostly short, sometimes long.
pub(super) fn lasts_ms(rng: &Stream) -> u64 {
    match rng.below(10) {
        0..=4 => rng.range(50..1_000),
        5..=7 => rng.range(1_000..4_000),
        _ => rng.range(4_000..LASTS_MS_MAX),
    }
}

/// How long a process continues after a disk fault.
fn stays_ms(rng: &Stream) -> u64 {
    if rng.chance(0.5) { 0 } else { rng.range(500..STAYS_MS_MAX) }
}

/// The disks that can be replaced in a cluster, by broker and directory.
fn replaceable(world: &World) -> impl Iterator<Item = (usize, usize)> {
    let brokers = if world.brokers.len() > 1 { &world.brokers[..] } else { &[] };
    brokers
        .iter()
        .enumerate()
        .flat_map(|(broker, node)| node.replaceable_dirs().map(move |dir| (broker, dir)))
}

fn disk_replace(rng: &Stream, world: &World, broker: usize) -> Fault {
    let own: Vec<_> = replaceable(world).filter(|(owner, _)| *owner == broker).collect();
    let candidates = if own.is_empty() { replaceable(world).collect() } else { own };
    let (broker, dir) = *rng.pick(&candidates);
    Fault::DiskReplace { broker, dir, down_ms: rng.range(500..6_000) }
}

/// Draws the factor of a slow disk.
/// Some disks become so slow that each sync outlasts the timeouts of the quorum, and those of clients. Their writes still return quickly.
fn slowdown(rng: &Stream, world: &World) -> u32 {
    let sync_us = world.brokers.iter().map(|node| node.disk.sync_us.end).max().unwrap_or(1);
    let slowest_us = *rng.pick(&[1_200_000, 4_000_000]);
    let factor = match rng.below(5) {
        0 => rng.range(2..30),
        // Such a disk reaches no timeout, and only a comparison with the others shows it.
        1 | 2 => rng.range(60_000..160_000) / sync_us.max(1),
        _ => rng.range(400_000..slowest_us) / sync_us.max(1),
    };
    factor as u32
}

/// Generates an operator error that is possible on this node.
fn mistake(rng: &Stream, node: &BrokerNode) -> Mistake {
    let mut mistakes = Mistake::VARIANTS.to_vec();
    if node.can_lose_metadata() {
        mistakes.retain(|mistake| !mistake.is_of_metadata());
    }
    if node.dir_count() > 1 {
        // Only such a node serves without a directory, so it loses one more often.
        mistakes.push(Mistake::MissingDir);
    } else {
        mistakes.retain(|mistake| *mistake != Mistake::SwappedDirs);
    }
    *rng.pick(&mistakes)
}

/// A follower needs a snapshot only where the leader takes them often, and only after some time.
fn metadata_corruption(rng: &Stream, world: &World, broker: usize, for_ms: u64) -> Fault {
    let has_snapshots =
        world.brokers.iter().any(|node| node.config.contains_key("internal.metadata.snapshot.entries"));
    let (harm, down_ms) = if has_snapshots && rng.chance(0.4) {
        (MetadataHarm::FlipLeaderSnapshot, 10_000)
    } else {
        (*rng.pick(&MetadataHarm::OWN), for_ms.min(1_000))
    };
    Fault::MetadataCorruption { broker, harm, choice: rng.u64(), down_ms }
}

/// Another broker than this one.
fn another(broker: usize, rng: &Stream, world: &World) -> usize {
    let others = world.brokers.len() as u64 - 1;
    (broker + 1 + rng.below(others) as usize) % world.brokers.len()
}

/// A fault of the link between two brokers.
fn peer_fault(kind: FaultKind, rng: &Stream, broker: usize, other: usize, for_ms: u64) -> Fault {
    match kind {
        FaultKind::PeerSlow => Fault::PeerSlow { broker, other, factor: rng.range(2..100) as u32, for_ms },
        FaultKind::PeerLoss => Fault::PeerLoss { broker, other, percent: rng.range(1..40) as u32, for_ms },
        FaultKind::PeerCut => {
            let cut = *rng.pick(&[Direction::Both, Direction::ToBroker, Direction::FromBroker]);
            Fault::PeerCut { broker, other, cut, for_ms }
        }
        FaultKind::PeerReset => Fault::PeerReset { broker, other },
        kind if slow_network::KINDS.contains(&kind) => slow_network::draw(kind, rng, broker, other, for_ms),
        other => unreachable!("{other} is not a fault of a link"),
    }
}

/// Generates a fault of a kind that needs no target partition. It affects `broker` or `client` for at most `for_ms`.
pub(super) fn fault(
    kind: FaultKind,
    rng: &Stream,
    world: &World,
    some_client: usize,
    broker: usize,
    for_ms: u64,
) -> Fault {
    let client = |rng: &Stream| rng.chance(0.6).then_some(some_client);
    let down_ms = for_ms.min(8_000);
    let dir_from = |first| rng.range(first..world.brokers[broker].dir_count() as u64) as usize;
    match kind {
        FaultKind::Kill => Fault::Kill { broker, down_ms },
        FaultKind::Restart => Fault::Restart { broker },
        FaultKind::Pause => Fault::Pause { broker, for_ms },
        FaultKind::GracefulStop => Fault::GracefulStop { broker, down_ms },
        FaultKind::Reconfigure => Fault::Reconfigure { broker, settings: config::changes(rng), down_ms },
        FaultKind::PowerLoss => Fault::PowerLoss { broker, down_ms },
        FaultKind::Remount => Fault::Remount { broker, down_ms },
        FaultKind::PartialCopy => Fault::PartialCopy { broker, dir: dir_from(0), down_ms: for_ms.min(1_000) },
        FaultKind::DiskSlow => Fault::DiskSlow { broker, factor: slowdown(rng, world), for_ms },
        FaultKind::DiskStall => {
            let dirs = world.brokers[broker].dir_count();
            let dir = rng.chance(0.7).then(|| rng.below(dirs as u64) as usize);
            Fault::DiskStall { broker, dir, for_ms: for_ms.min(8_000) }
        }
        FaultKind::DiskError => {
            let op = [DiskVerb::Sync, DiskVerb::SegmentSync, DiskVerb::Write, DiskVerb::Read, DiskVerb::Meta];
            let op = op[rng.below(5) as usize];
            Fault::DiskError {
                broker,
                op,
                count: rng.range(1..4),
                for_ms: if op == DiskVerb::SegmentSync { 5_000 } else { for_ms.min(5_000) },
                stays_ms: stays_ms(rng),
            }
        }
        FaultKind::DiskFull => {
            let room_bytes = rng.range(0..64) << 10;
            Fault::DiskFull { broker, room_bytes, for_ms: for_ms.min(5_000) }
        }
        FaultKind::LinkSlow => {
            Fault::LinkSlow { broker, client: client(rng), factor: rng.range(2..100) as u32, for_ms }
        }
        FaultKind::LinkLoss => {
            Fault::LinkLoss { broker, client: client(rng), percent: rng.range(1..40) as u32, for_ms }
        }
        FaultKind::LinkCut => {
            let cut = *rng.pick(&[Direction::Both, Direction::ToBroker, Direction::FromBroker]);
            Fault::LinkCut { broker, client: client(rng), cut, for_ms }
        }
        FaultKind::LinkReset => Fault::LinkReset { broker, client: client(rng) },
        FaultKind::ClientCrash => Fault::ClientCrash { client: some_client, down_ms },
        FaultKind::ClockJump => Fault::ClockJump { broker, by_ms: rng.range(0..600_000) as i64 - 300_000 },
        FaultKind::ClockDrift => Fault::ClockDrift { broker, ppm: rng.range(0..20_000) as i64 - 10_000 },
        FaultKind::ClientPause => Fault::ClientPause { client: some_client, for_ms },
        FaultKind::DiskReplace => disk_replace(rng, world, broker),
        FaultKind::LogCorruption => log_corruption::draw(rng, broker, for_ms),
        FaultKind::WriteStall => Fault::WriteStall { broker, dir: dir_from(0), for_ms: for_ms.min(8_000) },
        FaultKind::FileCorruption => {
            // A start reads only some journal files and snapshots, so their corruption is drawn more often.
            let kinds = [FileKind::VARIANTS, &[FileKind::Journal, FileKind::ProducerSnapshot][..]].concat();
            let file = *rng.pick(&kinds);
            let is_lost = rng.chance(0.4);
            Fault::FileCorruption { broker, file, is_lost, choice: rng.u64(), down_ms: for_ms.min(1_000) }
        }
        FaultKind::BadStart => Fault::BadStart {
            broker,
            mistake: mistake(rng, &world.brokers[broker]),
            choice: rng.u64(),
            for_ms: rng.range(500..5_000),
        },
        FaultKind::MetadataCorruption => metadata_corruption(rng, world, broker, for_ms),
        FaultKind::DiskRestore => {
            Fault::DiskRestore { broker, dir: dir_from(1), age_ms: for_ms, down_ms: rng.range(1_000..5_000) }
        }
        FaultKind::AddressChange => Fault::AddressChange { broker, for_ms },
        FaultKind::AcceptError => Fault::AcceptError { broker, for_ms: for_ms.min(5_000) },
        FaultKind::PeerMisresolved => {
            let other = another(broker, rng, world);
            Fault::PeerMisresolved { broker, other, to: another(other, rng, world), for_ms }
        }
        FaultKind::AtUnsynced => crate::faults::unsynced::draw(rng, &world.brokers[broker], for_ms),
        FaultKind::Balance => changes::balance(rng),
        FaultKind::Drain => changes::drain(rng, broker),
        FaultKind::Requests => changes::requests(rng),
        FaultKind::Throttle => changes::throttle(rng, for_ms),
        kind if kind.is_of_store() => store::draw(kind, rng, broker, for_ms),
        kind => peer_fault(kind, rng, broker, another(broker, rng, world), for_ms),
    }
}

/// Generates a fault that waits for a probe, and is injected at once or within the next few operations of a disk like that of
/// `node`.
pub(super) fn at_probe(probe: String, within_ms: u64, rng: &Stream, node: &BrokerNode, for_ms: u64) -> Fault {
    let after_us_max = *rng.pick(&[0, 3 * node.disk.meta_us.end, 2 * node.disk.sync_us.end]);
    let after_us = rng.range(0..after_us_max);
    let faults: &[ProbeFault] = if rng.chance(0.75) {
        &[
            ProbeFault::Kill,
            ProbeFault::PowerLoss,
            ProbeFault::PowerLoss,
            ProbeFault::Pause,
            ProbeFault::DiskStall,
        ]
    } else {
        &[ProbeFault::DiskFull, ProbeFault::DiskFull, ProbeFault::SyncError, ProbeFault::MetaError]
    };
    Fault::AtProbe { probe, within_ms, after_us, strike: *rng.pick(faults), for_ms }
}
