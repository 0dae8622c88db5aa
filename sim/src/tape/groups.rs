//! Worlds with groups of the consumer protocol: their clients and settings.

use norn_env::sim::Stream;

use super::Tape;

/// Gives the world such groups.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    let session_ms = rng.range(3_000..9_000);
    let plan = tape.clients.add_groups(rng, session_ms as i32);
    plan.has_copiers = rng.chance(0.7);

    let world = &mut tape.world;
    world.configure("group.consumer.min.session.timeout.ms", 1_000);
    world.configure("group.consumer.session.timeout.ms", session_ms);
    world.configure("group.consumer.min.heartbeat.interval.ms", 100);
    world.configure("group.consumer.heartbeat.interval.ms", rng.range(400..1_000));
    if rng.chance(0.3) {
        world.configure("group.consumer.assignors", "range,uniform");
    }

    // Such a group stays a consumer group, also with classic members alone.
    if rng.chance(0.15) {
        world.configure("group.consumer.migration.policy", "upgrade");
    }
}
