//! Worlds with transactions: their clients and settings.

use norn_clients::workload::txn_plan::TIMEOUT_MS_MAX;
use norn_env::sim::Stream;

use super::Tape;

/// The share of these worlds whose topics have `flush.mode=async`.
const ASYNC: f64 = 0.15;

/// Gives the world transactions. Its other clients pause longer, so that the seed costs little more.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    for client in &mut tape.clients.clients {
        client.think_ms *= 2;
    }

    let is_offsets_async = !tape.clients.offsets_sync;
    let plan = tape.clients.add_transactions(rng);
    plan.sync = !rng.chance(ASYNC);
    plan.configs.insert("flush.mode".to_owned(), if plan.sync { "sync" } else { "async" }.to_owned());
    if tape.world.brokers[0].config.contains_key("log.cleaner.backoff.ms") && rng.chance(0.8) {
        let compacted = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0"),
            ("internal.segment.bytes", *rng.pick(&["300", "600", "1500"])),
        ];
        plan.configs.extend(compacted.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    plan.ids_expire = rng.chance(0.3);

    let world = &mut tape.world;
    world.configure("transaction.state.log.num.partitions", rng.range(1..4));
    if rng.chance(0.5) {
        world.configure("internal.producer.first.epoch", rng.range(32_762..32_767));
    }
    if plan.ids_expire {
        world.configure("transactional.id.expiration.ms", rng.range(3_000..20_000));
    }

    // After this time a leader looks for the coordinator of an open transaction. With the default, one that hangs outlasts the run.
    let may_lose_markers = is_offsets_async || !plan.sync;
    if may_lose_markers || rng.chance(0.25) {
        world.configure("transaction.max.timeout.ms", TIMEOUT_MS_MAX);
    }
    super::compaction::shrink_map_for_transactions(tape);
}
