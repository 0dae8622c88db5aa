//! Worlds with a prompt cleaner: its settings, a compacted topic, and faults between the steps of its passes.

use std::collections::BTreeMap;

use norn_clients::workload::COMPACTED_TOPIC;
use norn_env::sim::Stream;

use super::schedule::{self, CALM_MS};
use super::{Tape, Timed};
use crate::faults::fail_points::{self, LATE_SWAP};
use crate::faults::{Fault, Strike};
use crate::probes::KNOWN;

/// The share of the worlds that have such a cleaner, and the share of these that have the topic. The others clean internal topics.
const PROMPT: f64 = 0.6;
const WITH_TOPIC: f64 = 0.8;
/// The share of them in which faults wait for the cleaner, unless they have a focus, and the mean time between two such faults.
const AIMED: f64 = 0.7;
const AIMED_EVERY_MS: u64 = 6_000;
/// The names of the probes between the steps of a pass have one of these words.
const PROBES: [&str; 3] = ["cleaned", "cleaner", "cleaning"];
/// A key map for each data directory that 18 keys fill.
const SMALLEST_MAP_BYTES: usize = 400;

/// Makes some worlds such.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    if !rng.chance(PROMPT) {
        return;
    }
    let settings = settings(rng);
    tape.world.brokers.iter_mut().for_each(|broker| broker.config.extend(settings.clone()));
    if rng.chance(WITH_TOPIC) {
        tape.clients.add_compacted_topic(rng);
    }
    if tape.focus.is_none() && !tape.faults.is_empty() && rng.chance(AIMED) {
        aim(rng, tape);
    }
}

/// Lets passes end within the segments of compacted transactions, unless the busy topic would make that expensive.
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

fn settings(rng: &Stream) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    let mut set = |name: &str, value: String| settings.insert(format!("log.cleaner.{name}"), value);
    set("backoff.ms", rng.range(400..3_000).to_string());
    // With both limits, a cleaner would never catch up.
    if rng.chance(0.3) {
        set("dedupe.buffer.size", (1_u64 << rng.range(10..12)).to_string());
    } else if rng.chance(0.25) {
        set("io.max.bytes.per.second", (1_u64 << rng.range(16..19)).to_string());
    }
    if rng.chance(0.6) {
        set("delete.retention.ms", rng.range(300..5_000).to_string());
    }
    if rng.chance(0.5) {
        set("min.cleanable.ratio", "0.1".to_owned());
    }
    // Internal topics have no small segments, and roll by time.
    if rng.chance(0.5) {
        settings.insert("log.roll.ms".to_owned(), rng.range(3_000..12_000).to_string());
    }
    settings
}

fn aim(rng: &Stream, Tape { world, faults, .. }: &mut Tape) {
    let probes = Vec::from_iter(KNOWN.iter().filter(|name| PROBES.iter().any(|word| name.contains(word))));
    let mut at_ms = rng.below(AIMED_EVERY_MS);
    while at_ms < world.phases.chaos_ms - CALM_MS {
        let (probe, for_ms) = (rng.pick(&probes).to_string(), rng.range(50..3_000));
        let mut fault = schedule::at_probe(probe, AIMED_EVERY_MS, rng, &world.brokers[0], for_ms);
        if let (Fault::AtProbe { strike, .. }, true) = (&mut fault, rng.chance(0.3)) {
            *strike = *rng.pick(&[Strike::DiskFull, Strike::DiskFull, Strike::SyncError, Strike::MetaError]);
        }
        faults.push(Timed { at_ms, fault });
        if rng.chance(0.3) {
            let broker = rng.below(world.brokers.len() as u64) as usize;
            faults.extend(
                fail_points::draw(LATE_SWAP, rng, broker, for_ms).map(|fault| Timed { at_ms, fault }),
            );
        }
        at_ms += rng.range(AIMED_EVERY_MS / 2..AIMED_EVERY_MS * 3 / 2);
    }
    faults.sort_by_key(|timed| timed.at_ms);
}
