//! Worlds with share groups: their clients and settings, and faults at the steps of an acknowledgement.

use std::collections::BTreeMap;

use norn_clients::workload::share_plan::TOPIC;
use norn_clients::workload::Role;
use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_env::sim::Stream;

use super::{changes, Tape, World};
use crate::faults::Fault;

/// The mean time between two faults that aim at share groups, and between two moves of their partitions.
const AIMED_EVERY_MS: u64 = 8_000;
const MOVES_EVERY_MS: u64 = 10_000;
/// The names of their probes have one of these parts.
const PROBES: [&str; 2] = ["share ", "share-"];

/// Gives the world share groups. Its other clients pause longer, so that the seed costs little more.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    tape.clients.clients.iter_mut().for_each(|client| client.think_ms += client.think_ms / 4);
    tape.clients.add_share_groups(rng, tape.world.may_lack_level());
    tape.world.configure(&settings(rng));
    if tape.takes_aimed_faults() {
        let own = tape.numbers_of(|role| matches!(role, Role::Share(_)));
        tape.repeat(rng, AIMED_EVERY_MS, |world| vec![aimed(rng, world, *rng.pick(&own))]);
    }
    if tape.world.is_changing() {
        let topics = [TOPIC, SHARE_STATE_TOPIC];
        tape.repeat(rng, MOVES_EVERY_MS, |_| vec![changes::reassign(rng, rng.pick::<&str>(&topics))]);
    }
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

fn aimed(rng: &Stream, world: &World, client: usize) -> Fault {
    let for_ms = rng.range(50..3_000);
    match rng.below(8) {
        0..4 => world.at_probe(rng, &PROBES, AIMED_EVERY_MS, for_ms),
        4 => Fault::ClientCrash { client, down_ms: 2 * for_ms },
        5 => Fault::ClientPause { client, for_ms: 3 * for_ms },
        _ => {
            let log = format!("{}-0", rng.pick(&[TOPIC, SHARE_STATE_TOPIC, SHARE_STATE_TOPIC]));
            Fault::LogStall { broker: rng.below(world.brokers.len() as u64) as usize, log, for_ms }
        }
    }
}
