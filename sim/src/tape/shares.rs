//! Worlds with share groups: their clients and settings.

use std::collections::BTreeMap;

use norn_env::sim::Stream;

use super::Tape;

/// Gives the world share groups. Its other clients pause longer, so that the seed costs little more.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    for client in &mut tape.clients.clients {
        client.think_ms += client.think_ms / 4;
    }
    tape.clients.add_share_groups(rng);
    tape.world.configure(&settings(rng));
}

fn settings(rng: &Stream) -> BTreeMap<String, String> {
    let settings = [
        ("share.coordinator.state.topic.num.partitions", rng.range(1..4)),
        ("group.share.session.timeout.ms", rng.range(3_000..9_000)),
        ("group.share.heartbeat.interval.ms", rng.range(500..1_500)),
        ("group.share.min.session.timeout.ms", 3_000),
        ("group.share.min.heartbeat.interval.ms", 500),
        ("group.share.min.record.lock.duration.ms", 1_000),
        ("group.share.min.partition.max.record.locks", 30),
    ];
    settings.into_iter().map(|(name, value)| (name.to_owned(), value.to_string())).collect()
}
