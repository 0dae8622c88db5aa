//! Worlds with share groups: their clients and settings.

use norn_env::sim::Stream;

use super::Tape;

/// Gives the world share groups. Its other clients pause longer, so that the seed costs little more.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    for client in &mut tape.clients.clients {
        client.think_ms += client.think_ms / 4;
    }
    tape.clients.add_share_groups(rng);

    let world = &mut tape.world;
    world.configure("share.coordinator.state.topic.num.partitions", rng.range(1..4));
    world.configure("group.share.session.timeout.ms", rng.range(3_000..9_000));
    world.configure("group.share.heartbeat.interval.ms", rng.range(500..1_500));
    world.configure("group.share.min.session.timeout.ms", 3_000);
    world.configure("group.share.min.heartbeat.interval.ms", 500);
    world.configure("group.share.min.record.lock.duration.ms", 1_000);
    world.configure("group.share.min.partition.max.record.locks", 30);
}
