//! Worlds with transactions: their clients and settings, and faults at the steps of a commit.

use std::collections::BTreeMap;

use norn_clients::workload::txn_plan::{TIMEOUT_MS_MAX, TOPICS};
use norn_clients::workload::Role;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::sim::Stream;

use super::schedule::{self, CALM_MS};
use super::{changes, Tape, Timed, World};
use crate::faults::fail_points::{self, OF_TRANSACTIONS};
use crate::faults::operator::{self, LEVEL_MAX};
use crate::faults::Fault;
use crate::probes::KNOWN;

/// The share of the worlds that have transactions: of those without a focus, and of the others, whose faults stay as they are.
const SHARES: [f64; 2] = [0.6, 0.25];
/// The share of them whose topics have `flush.mode=async`.
const ASYNC: f64 = 0.15;
/// The mean time between two faults that aim at transactions, and between two moves of their partitions.
const AIMED_EVERY_MS: u64 = 4_000;
const MOVES_EVERY_MS: u64 = 8_000;
/// The names of the probes at the steps of a commit have one of these words.
const PROBES: [&str; 3] = ["transaction", "marker", "verifi"];

/// Gives some worlds transactions. Their other clients pause longer, so that the seed costs little more.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    if tape.clients.idle_partitions > 0 || !rng.chance(SHARES[usize::from(tape.focus.is_some())]) {
        return;
    }
    tape.clients.clients.iter_mut().for_each(|client| client.think_ms *= 2);
    let is_offsets_async = !tape.clients.offsets_sync;
    let plan = tape.clients.add_transactions(rng);
    plan.sync = !rng.chance(ASYNC);
    plan.configs.insert("flush.mode".to_owned(), if plan.sync { "sync" } else { "async" }.to_owned());
    plan.ids_expire = rng.chance(0.3);
    plan.may_lack_level = tape.world.brokers.iter().any(|host| host.config.contains_key(LEVEL_MAX));
    let settings = settings(rng, plan.ids_expire, is_offsets_async || !plan.sync);
    tape.world.brokers.iter_mut().for_each(|broker| broker.config.extend(settings.clone()));
    let is_fault =
        |timed: &Timed| !operator::is_change(timed.fault.kind()) && timed.fault.kind() != "reconfigure";
    if tape.focus.is_none() && tape.faults.iter().any(is_fault) {
        aim(rng, tape);
    }
    if tape.world.is_changing() {
        move_partitions(rng, tape);
    }
    tape.faults.sort_by_key(|timed| timed.at_ms);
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

fn aim(rng: &Stream, Tape { world, faults, clients, .. }: &mut Tape) {
    let own = clients.clients.iter().filter(|client| matches!(client.role, Role::Transactional(_)));
    let own = Vec::from_iter(own.map(|client| client.number));
    let mut at_ms = rng.below(AIMED_EVERY_MS);
    while at_ms < world.phases.chaos_ms - CALM_MS {
        faults.extend(aimed(rng, world, *rng.pick(&own)).into_iter().map(|fault| Timed { at_ms, fault }));
        at_ms += rng.range(AIMED_EVERY_MS / 2..AIMED_EVERY_MS * 3 / 2);
    }
}

/// Faults that begin together. A fail point is set on all brokers, since any may lead.
fn aimed(rng: &Stream, world: &World, client: usize) -> Vec<Fault> {
    let (brokers, for_ms) = (0..world.brokers.len(), rng.range(50..3_000));
    match rng.below(10) {
        0..4 => {
            let probes =
                Vec::from_iter(KNOWN.iter().filter(|name| PROBES.iter().any(|word| name.contains(word))));
            vec![schedule::at_probe(
                rng.pick(&probes).to_string(),
                AIMED_EVERY_MS,
                rng,
                &world.brokers[0],
                for_ms,
            )]
        }
        4..8 => {
            let point = rng.pick(&OF_TRANSACTIONS).name;
            brokers.filter_map(|broker| fail_points::draw(point, rng, broker, 3 * for_ms)).collect()
        }
        8 if rng.chance(0.5) => vec![Fault::ClientCrash { client, down_ms: 2 * for_ms }],
        8 => vec![Fault::ClientPause { client, for_ms: 2 * for_ms }],
        _ => {
            let log = format!("{}-0", rng.pick(&[TOPICS[0], TOPICS[1], TRANSACTION_STATE_TOPIC]));
            vec![Fault::LogStall { broker: rng.below(brokers.end as u64) as usize, log, for_ms }]
        }
    }
}

fn move_partitions(rng: &Stream, tape: &mut Tape) {
    let mut at_ms = rng.below(MOVES_EVERY_MS);
    while at_ms < tape.world.phases.chaos_ms - CALM_MS {
        let topic = *rng.pick(&[TOPICS[0], TOPICS[1], TRANSACTION_STATE_TOPIC]);
        tape.faults.push(Timed { at_ms, fault: changes::reassign(rng, topic) });
        at_ms += rng.below(2 * MOVES_EVERY_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_worlds_have_transactions_and_those_without_faults_get_none() {
        let tapes =
            Vec::from_iter((0..400).map(Tape::draw).filter(|tape| tape.clients.transactions.is_some()));
        assert!((120..240).contains(&tapes.len()), "{}", tapes.len());
        assert!(tapes.iter().any(|tape| tape.faults.is_empty()));
    }
}
