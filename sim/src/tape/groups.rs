//! Worlds with groups of the consumer protocol: their clients and settings.

use std::collections::BTreeMap;

use norn_env::sim::Stream;

use super::Tape;

/// Gives the world such groups.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    let session_ms = rng.range(3_000..9_000);
    let plan = tape.clients.add_groups(rng, session_ms as i32);
    plan.has_copiers = rng.chance(0.7);
    tape.world.configure(&settings(rng, session_ms));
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
