//! Worlds with transactions: their clients and settings, and faults at the steps of a commit.

use std::collections::BTreeMap;

use norn_clients::workload::txn_plan::{TIMEOUT_MS_MAX, TOPICS};
use norn_clients::workload::Role;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::sim::Stream;

use super::{changes, Tape, World};
use crate::faults::fail_points::{self, OF_TRANSACTIONS};
use crate::faults::Fault;

/// The share of these worlds whose topics have `flush.mode=async`.
const ASYNC: f64 = 0.15;
/// The mean time between two faults that aim at transactions, and between two moves of their partitions.
const AIMED_EVERY_MS: u64 = 4_000;
const MOVES_EVERY_MS: u64 = 8_000;
/// The names of the probes at the steps of a commit have one of these words.
const PROBES: [&str; 3] = ["transaction", "marker", "verifi"];
const LOGS: [&str; 3] = [TOPICS[0], TOPICS[1], TRANSACTION_STATE_TOPIC];

/// Gives the world transactions. Its other clients pause longer, so that the seed costs little more.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    tape.clients.clients.iter_mut().for_each(|client| client.think_ms *= 2);
    let is_offsets_async = !tape.clients.offsets_sync;
    let plan = tape.clients.add_transactions(rng);
    plan.sync = !rng.chance(ASYNC);
    plan.configs.insert("flush.mode".to_owned(), if plan.sync { "sync" } else { "async" }.to_owned());
    plan.ids_expire = rng.chance(0.3);
    plan.may_lack_level = tape.world.may_lack_level();
    tape.world.configure(&settings(rng, plan.ids_expire, is_offsets_async || !plan.sync));
    super::compaction::shrink_map_for_transactions(tape);
    if tape.takes_aimed_faults() {
        let own = tape.numbers_of(|role| matches!(role, Role::Transactional(_)));
        tape.repeat(rng, AIMED_EVERY_MS, |world| aimed(rng, world, *rng.pick(&own)));
    }
    if tape.world.is_changing() {
        tape.repeat(rng, MOVES_EVERY_MS, |_| vec![changes::reassign(rng, rng.pick::<&str>(&LOGS))]);
    }
}

fn settings(rng: &Stream, ids_expire: bool, may_lose_markers: bool) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    let mut set = |name: &str, value: u64| settings.insert(name.to_owned(), value.to_string());
    set("transaction.state.log.num.partitions", rng.range(1..4));
    if rng.chance(0.5) {
        set("internal.producer.first.epoch", rng.range(32_762..32_767));
    }
    if ids_expire {
        set("transactional.id.expiration.ms", rng.range(3_000..20_000));
    }
    // After this time a leader looks for the coordinator of an open transaction. With the default, one that hangs outlasts the run.
    if may_lose_markers || rng.chance(0.25) {
        set("transaction.max.timeout.ms", TIMEOUT_MS_MAX);
    }
    settings
}

/// Faults that begin together. A fail point is set on all brokers, since any may lead.
fn aimed(rng: &Stream, world: &World, client: usize) -> Vec<Fault> {
    let (brokers, for_ms) = (0..world.brokers.len(), rng.range(50..3_000));
    match rng.below(10) {
        0..4 => vec![world.at_probe(rng, &PROBES, AIMED_EVERY_MS, for_ms)],
        4..8 => {
            let point = rng.pick(&OF_TRANSACTIONS).name;
            brokers.filter_map(|broker| fail_points::draw(point, rng, broker, 3 * for_ms)).collect()
        }
        8 if rng.chance(0.5) => vec![Fault::ClientCrash { client, down_ms: 2 * for_ms }],
        8 => vec![Fault::ClientPause { client, for_ms: 2 * for_ms }],
        _ => {
            let log = format!("{}-0", rng.pick(&LOGS));
            vec![Fault::LogStall { broker: rng.below(brokers.end as u64) as usize, log, for_ms }]
        }
    }
}
