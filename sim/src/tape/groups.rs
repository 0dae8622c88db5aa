//! Worlds with groups of the consumer protocol: their clients and settings, and faults that aim at members and coordinators.

use std::collections::BTreeMap;

use norn_clients::workload::Role;
use norn_env::sim::Stream;

use super::schedule::{self, CALM_MS};
use super::{Tape, Timed, World};
use crate::faults::operator::{self, LEVEL_MAX};
use crate::faults::{fail_points, Fault};
use crate::probes::KNOWN;

/// The share of the worlds that have such groups: of those without a focus, and of the others, whose faults stay as they are.
const SHARES: [f64; 2] = [0.5, 0.3];
/// The mean time between two faults that aim at them.
const AIMED_EVERY_MS: u64 = 10_000;
/// The names of the probes of a group coordinator have this word.
const PROBES: &str = "group";

/// Gives some worlds such groups.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    if tape.clients.idle_partitions > 0 || !rng.chance(SHARES[usize::from(tape.focus.is_some())]) {
        return;
    }
    let session_ms = rng.range(3_000..9_000);
    let plan = tape.clients.add_groups(rng, session_ms as i32);
    plan.may_lack_level = tape.world.brokers.iter().any(|host| host.config.contains_key(LEVEL_MAX));
    plan.has_copiers = !plan.may_lack_level && rng.chance(0.7);
    let settings = settings(rng, session_ms);
    tape.world.brokers.iter_mut().for_each(|broker| broker.config.extend(settings.clone()));
    let is_fault =
        |timed: &Timed| !operator::is_change(timed.fault.kind()) && timed.fault.kind() != "reconfigure";
    if tape.focus.is_none() && tape.faults.iter().any(is_fault) {
        aim(rng, tape);
    }
}

fn settings(rng: &Stream, session_ms: u64) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    let mut set = |name: &str, value: String| settings.insert(format!("group.consumer.{name}"), value);
    set("min.session.timeout.ms", "1000".to_owned());
    set("session.timeout.ms", session_ms.to_string());
    set("min.heartbeat.interval.ms", "100".to_owned());
    set("heartbeat.interval.ms", rng.range(400..1_000).to_string());
    if rng.chance(0.3) {
        set("assignors", "range,uniform".to_owned());
    }
    // Such a group stays a consumer group, also with classic members alone.
    if rng.chance(0.15) {
        set("migration.policy", "upgrade".to_owned());
    }
    settings
}

fn aim(rng: &Stream, Tape { world, faults, clients, .. }: &mut Tape) {
    let own = clients.clients.iter().filter(|client| matches!(client.role, Role::Grouped(_)));
    let own = Vec::from_iter(own.map(|client| client.number));
    let mut at_ms = rng.below(AIMED_EVERY_MS);
    while at_ms < world.phases.chaos_ms - CALM_MS {
        faults.extend(aimed(rng, world, *rng.pick(&own)).into_iter().map(|fault| Timed { at_ms, fault }));
        at_ms += rng.range(AIMED_EVERY_MS / 2..AIMED_EVERY_MS * 3 / 2);
    }
    faults.sort_by_key(|timed| timed.at_ms);
}

/// Faults that begin together. A fail point is set on all brokers, since any may be the coordinator.
fn aimed(rng: &Stream, world: &World, client: usize) -> Vec<Fault> {
    let for_ms = rng.range(50..3_000);
    match rng.below(6) {
        0 | 1 => {
            let probes = Vec::from_iter(KNOWN.iter().filter(|name| name.contains(PROBES)));
            vec![schedule::at_probe(
                rng.pick(&probes).to_string(),
                AIMED_EVERY_MS,
                rng,
                &world.brokers[0],
                for_ms,
            )]
        }
        2 | 3 => (0..world.brokers.len())
            .filter_map(|broker| fail_points::draw("coordinator has a short timeout", rng, broker, for_ms))
            .collect(),
        4 => vec![Fault::ClientCrash { client, down_ms: 2 * for_ms }],
        _ => vec![Fault::ClientPause { client, for_ms: 4 * for_ms }],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_worlds_have_such_groups_also_without_faults_and_below_their_level() {
        let tapes = Vec::from_iter((0..400).map(Tape::draw).filter(|tape| tape.clients.groups.is_some()));
        assert!((110..210).contains(&tapes.len()), "{}", tapes.len());
        assert!(tapes.iter().any(|tape| tape.faults.is_empty()));
        assert!(tapes.iter().flat_map(|tape| &tape.clients.groups).any(|plan| plan.may_lack_level));
    }
}
