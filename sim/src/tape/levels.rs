//! Worlds that begin with an old build, and so below the highest feature level.

use std::collections::BTreeMap;

use norn_core::metadata::FeatureLevel;
use norn_env::sim::Stream;

use super::{BrokerNode, Tape, Timed, World};
use crate::faults::operator::LEVEL_MAX;
use crate::faults::Fault;

/// The share of the worlds without other changes that do, if they have so many brokers at most. More are not restarted in time.
const OLD: f64 = 0.12;
const BROKERS_MAX: usize = 5;

/// Upgrades some of the worlds that have faults and no other changes.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    let world = &mut tape.world;
    if world.is_changing() || world.brokers.len() > BROKERS_MAX || tape.faults.is_empty() || !rng.chance(OLD)
    {
        return;
    }
    install_old_build(rng, &mut world.brokers);
    let at_ms = roll(rng, world, &mut tape.faults);
    tape.faults.push(Timed { at_ms, fault: Fault::Upgrade });
    tape.faults.sort_by_key(|timed| timed.at_ms);
}

/// Caps these hosts at one of the former levels.
pub(super) fn install_old_build(rng: &Stream, founders: &mut [BrokerNode]) {
    let level = rng.range(1..u64::from(FeatureLevel::HIGHEST.0));
    founders.iter_mut().for_each(|host| _ = host.config.insert(LEVEL_MAX.to_owned(), level.to_string()));
}

/// Restarts the founders with the new build, in some clusters back and forth. Before the last has it, an upgrade must be refused.
/// Returns the time of the end (ms).
pub(super) fn roll(rng: &Stream, world: &World, changes: &mut Vec<Timed>) -> u64 {
    let founders = world.brokers.iter().filter(|host| !host.is_newcomer()).count();
    let (old, new) = (&world.brokers[0].config[LEVEL_MAX], &FeatureLevel::HIGHEST.0.to_string());
    let builds = if rng.chance(0.3) { vec![new, old, new] } else { vec![new] };
    let mut at_ms = rng.range(2_000..12_000);
    for (round, build) in builds.into_iter().enumerate() {
        for broker in 0..founders {
            if round == 0 && broker == founders - 1 {
                changes.push(Timed { at_ms, fault: Fault::Upgrade });
                at_ms += 500;
            }
            let settings = BTreeMap::from([(LEVEL_MAX.to_owned(), build.clone())]);
            let fault = Fault::Reconfigure { broker, settings, down_ms: rng.range(20..500) };
            changes.push(Timed { at_ms, fault });
            at_ms += rng.range(500..2_500);
        }
    }
    at_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn about_a_tenth_of_the_worlds_rise_from_one_of_the_former_levels() {
        let rises =
            |tape: &Tape| tape.faults.iter().filter(|timed| timed.fault == Fault::Upgrade).count() == 2;
        let tapes = (0..500).map(Tape::draw).filter(rises);
        let levels = Vec::from_iter(tapes.map(|tape| tape.world.brokers[0].config[LEVEL_MAX].clone()));
        assert!((30..100).contains(&levels.len()), "{levels:?}");
        assert!(["1", "2"].iter().all(|level| levels.iter().filter(|it| it == level).count() > 10));
    }
}
