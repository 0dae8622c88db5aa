//! Worlds that begin with an old build, which has the feature level of the previous release.

use std::collections::BTreeMap;

use norn_core::metadata::FeatureLevel;
use norn_env::sim::Stream;
use serde_json::Value;

use super::{BrokerNode, Tape, Timed, World};
use crate::faults::Fault;
use crate::faults::operator::LEVEL_MAX;

/// The least time from the last restart to the end of the faults, in which clients use the new level.
const RAISED_FOR_MS: u64 = 6_000;
/// The level of an old build. Nodes serve no clients below it.
const OLD_LEVEL: u16 = FeatureLevel::LOWEST_SERVED.0;
const _: () = assert!(OLD_LEVEL + 1 == FeatureLevel::HIGHEST.0);

/// Upgrades the world, unless its other changes do.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    let world = &mut tape.world;
    if world.is_changing() {
        return;
    }
    install_old_build(&mut world.brokers);
    let at_ms = roll(rng, world, &mut tape.faults);
    tape.faults.push(Timed::new(at_ms, Fault::Upgrade));
    tape.faults.sort_by_key(|timed| timed.at_ms);
}

/// Caps these hosts at the previous level.
pub(super) fn install_old_build(initial_voters: &mut [BrokerNode]) {
    for host in initial_voters {
        host.config.insert(LEVEL_MAX.to_owned(), OLD_LEVEL.to_string());
    }
}

/// Restarts the initial nodes with the new build, in some clusters with rollbacks. Until the last node has the new build, an
/// upgrade must be rejected. Returns the end time (ms), and extends the chaos phase beyond it.
pub(super) fn roll(rng: &Stream, world: &mut World, changes: &mut Vec<Timed>) -> u64 {
    let initial_voters = world.brokers.iter().filter(|host| !host.is_newcomer()).count();
    let old = &OLD_LEVEL.to_string();
    let new = &FeatureLevel::HIGHEST.0.to_string();
    let builds = if rng.chance(0.3 * world.phases.scale()) { vec![new, old, new] } else { vec![new] };
    let mut at_ms = world.phases.scaled(rng.range(2_000..12_000));
    for (round, build) in builds.into_iter().enumerate() {
        for broker in 0..initial_voters {
            if round == 0 && broker == initial_voters - 1 {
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

/// Converts the JSON of a tape that an earlier release has written. Its lower levels become that of an old build, and its clients
/// lose the field that let them tolerate those.
pub(super) fn raise_stored(json: &mut Value) {
    match json {
        Value::Object(fields) => {
            fields.remove("may_lack_level");
            let cap = fields.get(LEVEL_MAX).and_then(|cap| cap.as_str()?.parse::<u16>().ok());
            if cap.is_some_and(|level| level < OLD_LEVEL) {
                fields.insert(LEVEL_MAX.to_owned(), OLD_LEVEL.to_string().into());
            }
            fields.values_mut().for_each(raise_stored);
        }
        Value::Array(items) => items.iter_mut().for_each(raise_stored),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_tape_of_a_lower_level_runs_at_the_previous_level() {
        let is_suited = |tape: &Tape| tape.world.has_old_build() && tape.clients.transactions.is_some();
        let tape = (0..).map(Tape::draw).find(is_suited).unwrap();
        let current = serde_json::to_value(tape).unwrap();

        let mut stored = current.clone();
        stored["world"]["brokers"][0]["config"][LEVEL_MAX] = "2".into();
        stored["clients"]["transactions"]["may_lack_level"] = true.into();
        let loaded = Tape::from_json(stored, "old").unwrap();
        assert_eq!(serde_json::to_value(loaded).unwrap(), current);
    }
}
