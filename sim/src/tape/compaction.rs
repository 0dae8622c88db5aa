//! Generates worlds with a frequently running log cleaner: its settings, and a compacted topic.

use norn_clients::workload::COMPACTED_TOPIC;
use norn_env::sim::Stream;

use super::{Tape, Timed, World};
use crate::faults::Fault;
use crate::faults::fail_points::LATE_SWAP;

/// The share of these worlds that have the topic. The others clean internal topics.
const WITH_TOPIC: f64 = 0.8;
/// The share of them in which some cleaners are busy elsewhere, so that replicas copy and repair what others have cleaned.
const UNEVEN: f64 = 0.5;
/// The share of the bit flips in such a world that are aimed at the compacted topic.
const AIMED: f64 = 0.6;
/// A key map for each data directory that 18 keys fill.
const SMALLEST_MAP_BYTES: usize = 400;

/// Gives the world such a cleaner.
pub(super) fn draw(rng: &Stream, tape: &mut Tape, has_faults: bool) {
    configure_brokers(rng, &mut tape.world);
    if rng.chance(WITH_TOPIC) {
        tape.clients.add_compacted_topic(rng);
    }

    let count = tape.world.brokers.len();
    let for_ms = tape.world.phases.chaos_ms;
    if !has_faults || count == 1 || !rng.chance(UNEVEN) {
        return;
    }

    let prompt = rng.below(count as u64) as usize;
    for broker in (0..count).filter(|broker| *broker != prompt) {
        let point = LATE_SWAP.to_owned();
        let fault = Fault::FailPoint { broker, point, percent: 100, count: 100, delay_ms: 10_000, for_ms };
        tape.faults.push(Timed::new(0, fault));
    }
    for [file, batch, bit] in [(); 3].map(|()| [(); 3].map(|()| rng.u64())) {
        let is_aimed = tape.clients.is_compacted(COMPACTED_TOPIC) && rng.chance(AIMED);
        let flip = Fault::BitFlip {
            broker: prompt,
            file,
            batch,
            bit,
            log: is_aimed.then(|| format!("{COMPACTED_TOPIC}-0")),
            in_epoch: false,
            in_frame: bit >> 62 == 0,
            within_ms: for_ms,
        };
        tape.faults.push(Timed::new(rng.range(for_ms / 3..for_ms / 2), flip));
    }
}

/// Shrinks the cleaner's offset map if transactional topics are compacted, so that passes end in the middle of a segment.
/// Does nothing if the high-traffic `COMPACTED_TOPIC` is compacted too, because cleaning it would be too slow.
pub(super) fn shrink_map_for_transactions(tape: &mut Tape) {
    let is_compacted =
        tape.clients.transactions.as_ref().is_some_and(|plan| plan.configs.contains_key("cleanup.policy"));
    if !is_compacted || tape.clients.is_compacted(COMPACTED_TOPIC) {
        return;
    }
    for broker in &mut tape.world.brokers {
        let bytes = SMALLEST_MAP_BYTES * broker.dir_count();
        broker.config.insert("log.cleaner.dedupe.buffer.size".to_owned(), bytes.to_string());
        broker.config.remove("log.cleaner.io.max.bytes.per.second");
    }
}

fn configure_brokers(rng: &Stream, world: &mut World) {
    world.configure("log.cleaner.backoff.ms", rng.range(400..3_000));

    // With both limits, a cleaner would never catch up.
    if rng.chance(0.3) {
        world.configure("log.cleaner.dedupe.buffer.size", 1_u64 << rng.range(10..12));
    } else if rng.chance(0.25) {
        world.configure("log.cleaner.io.max.bytes.per.second", 1_u64 << rng.range(16..19));
    }
    if rng.chance(0.6) {
        world.configure("log.cleaner.delete.retention.ms", rng.range(300..5_000));
    }
    if rng.chance(0.5) {
        world.configure("log.cleaner.min.cleanable.ratio", "0.1");
    }

    // Internal topics have no small segments, and roll by time.
    if rng.chance(0.5) {
        world.configure("log.roll.ms", rng.range(3_000..12_000));
    }
}
