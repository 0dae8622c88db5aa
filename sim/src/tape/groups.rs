//! Worlds with groups of the consumer protocol: their clients and settings, and faults that aim at members and coordinators.

use std::collections::BTreeMap;

use norn_clients::workload::Role;
use norn_env::sim::Stream;

use super::{Tape, World};
use crate::faults::{fail_points, Fault};

/// The mean time between two faults that aim at them.
const AIMED_EVERY_MS: u64 = 10_000;
/// The names of the probes of a group coordinator have this word.
const PROBES: &str = "group";

/// Gives the world such groups.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    let session_ms = rng.range(3_000..9_000);
    let plan = tape.clients.add_groups(rng, session_ms as i32);
    plan.may_lack_level = tape.world.may_lack_level();
    plan.has_copiers = !plan.may_lack_level && rng.chance(0.7);
    tape.world.configure(&settings(rng, session_ms));
    if tape.takes_aimed_faults() {
        let own = tape.numbers_of(|role| matches!(role, Role::Grouped(_)));
        tape.repeat(rng, AIMED_EVERY_MS, |world| aimed(rng, world, *rng.pick(&own)));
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

/// Faults that begin together. A fail point is set on all brokers, since any may be the coordinator.
fn aimed(rng: &Stream, world: &World, client: usize) -> Vec<Fault> {
    let for_ms = rng.range(50..3_000);
    match rng.below(6) {
        0 | 1 => vec![world.at_probe(rng, &[PROBES], AIMED_EVERY_MS, for_ms)],
        2 | 3 => (0..world.brokers.len())
            .filter_map(|broker| fail_points::draw("coordinator has a short timeout", rng, broker, for_ms))
            .collect(),
        4 => vec![Fault::ClientCrash { client, down_ms: 2 * for_ms }],
        _ => vec![Fault::ClientPause { client, for_ms: 4 * for_ms }],
    }
}
