//! Worlds that begin with an old build, and so below the highest feature level.

use std::collections::BTreeMap;

use norn_core::metadata::FeatureLevel;
use norn_env::sim::Stream;

use super::{BrokerNode, Tape, Timed, World};
use crate::faults::operator::LEVEL_MAX;
use crate::faults::Fault;

/// The least time from the last restart to the end of the faults, in which clients use the new level.
const RAISED_FOR_MS: u64 = 6_000;
/// The levels of old builds. Those with tiered storage share one sixth, so that a new level changes nothing else in a seed's world.
const OLD_LEVELS: [u16; 24] = [1, 1, 1, 1, 2, 2, 2, 2, 3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 5, 5, 6, 6, 7, 8];
const _: () = assert!(OLD_LEVELS[OLD_LEVELS.len() - 1] + 1 == FeatureLevel::HIGHEST.0);

/// Upgrades the world, unless its other changes do.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    let world = &mut tape.world;
    if world.is_changing() {
        return;
    }
    install_old_build(rng, &mut world.brokers);
    let at_ms = roll(rng, world, &mut tape.faults);
    tape.faults.push(Timed::new(at_ms, Fault::Upgrade));
    tape.faults.sort_by_key(|timed| timed.at_ms);
}

/// Caps these hosts at one of the former levels.
pub(super) fn install_old_build(rng: &Stream, founders: &mut [BrokerNode]) {
    let level = rng.pick(&OLD_LEVELS);
    for host in founders.iter_mut() {
        host.config.insert(LEVEL_MAX.to_owned(), level.to_string());
    }
}

/// Whether the world begins with an old build that has tiered storage.
pub(super) fn has_old_tiers(world: &World) -> bool {
    let cap = world.brokers[0].config.get(LEVEL_MAX).and_then(|level| level.parse::<u16>().ok());
    cap.is_some_and(|level| level >= FeatureLevel::TIERS_AND_MIRRORS.0)
}

/// Restarts the initial nodes with the new build, in some clusters with rollbacks. Until the last node has the new build, an
/// upgrade must be rejected. Returns the end time (ms), and extends the chaos phase beyond it.
pub(super) fn roll(rng: &Stream, world: &mut World, changes: &mut Vec<Timed>) -> u64 {
    let founders = world.brokers.iter().filter(|host| !host.is_newcomer()).count();
    let old = &world.brokers[0].config[LEVEL_MAX];
    let new = &FeatureLevel::HIGHEST.0.to_string();
    let builds = if rng.chance(0.3 * world.phases.scale()) { vec![new, old, new] } else { vec![new] };
    let mut at_ms = world.phases.scaled(rng.range(2_000..12_000));
    for (round, build) in builds.into_iter().enumerate() {
        for broker in 0..founders {
            if round == 0 && broker == founders - 1 {
                changes.push(Timed::new(at_ms, Fault::Upgrade));
                at_ms += 500;
            }
            let settings = BTreeMap::from([(LEVEL_MAX.to_owned(), build.clone())]);
            let fault = Fault::Reconfigure { broker, settings, down_ms: rng.range(20..500) };
            changes.push(Timed::new(at_ms, fault));
            at_ms += rng.range(500..2_500);
        }
    }
    world.phases.chaos_ms = world.phases.chaos_ms.max(at_ms + RAISED_FOR_MS);
    at_ms
}
