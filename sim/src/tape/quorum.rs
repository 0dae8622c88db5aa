//! Generates the faults that aim at the metadata quorum.

use norn_env::sim::Stream;

use super::schedule::add_episodes;
use super::{Timed, World};
use crate::faults::{Fault, MetadataHarm};

/// The probability that all disks of a cluster are slow at once, and the time between two such episodes.
const ALL_SLOW: f64 = 0.15;
const ALL_SLOW_EVERY_MS: u64 = 40_000;

/// A follower needs a snapshot only where the leader takes them often, and only after some time.
pub(super) fn metadata_damage(rng: &Stream, world: &World, broker: usize, for_ms: u64) -> Fault {
    let has_snapshots =
        world.brokers.iter().any(|node| node.config.contains_key("internal.metadata.snapshot.entries"));
    let (harm, down_ms) = match has_snapshots && rng.chance(0.6) {
        true => (MetadataHarm::FlipLeaderSnapshot, 15_000),
        false => (*rng.pick(&MetadataHarm::OWN), for_ms.min(1_000)),
    };
    Fault::MetadataDamage { broker, harm, choice: rng.u64(), down_ms }
}

/// In some clusters all disks are slow at once, as under one load, and a broker may end meanwhile. Each sync takes longer than the
/// timeouts of the quorum.
pub fn slow_all_disks(rng: &Stream, world: &World, faults: &mut Vec<Timed>) {
    add_episodes(rng, world, faults, (ALL_SLOW, ALL_SLOW_EVERY_MS), |at_ms, faults| {
        let (sync_us, for_ms) = (rng.range(400_000..1_200_000), rng.range(4_000..12_000));
        for (broker, node) in world.brokers.iter().enumerate() {
            let factor = (sync_us / node.disk.sync_us.end.max(1)) as u32;
            faults.push(Timed { at_ms, fault: Fault::DiskSlow { broker, factor, for_ms } });
        }
        if rng.chance(0.7) {
            let (broker, down_ms) = (rng.below(world.brokers.len() as u64) as usize, rng.range(20..5_000));
            faults
                .push(Timed { at_ms: at_ms + rng.below(for_ms / 2), fault: Fault::Kill { broker, down_ms } });
        }
        at_ms + for_ms
    });
}
