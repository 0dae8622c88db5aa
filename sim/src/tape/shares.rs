//! Worlds with share groups: their clients and settings, and faults at the steps of an acknowledgement.

use std::collections::BTreeMap;

use norn_clients::workload::share_plan::TOPIC;
use norn_clients::workload::Role;
use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_env::sim::Stream;

use super::schedule::{self, CALM_MS};
use super::{changes, Tape, Timed, World};
use crate::faults::operator::{self, LEVEL_MAX};
use crate::faults::Fault;
use crate::probes::KNOWN;

/// The share of the worlds that have share groups: of those without a focus, and of the others, whose faults stay as they are.
const SHARES: [f64; 2] = [0.45, 0.2];
/// The mean time between two faults that aim at share groups, and between two moves of their partitions.
const AIMED_EVERY_MS: u64 = 8_000;
const MOVES_EVERY_MS: u64 = 10_000;
/// The names of their probes have this word.
const PROBES: &str = "share";

/// Gives some worlds share groups. Their other clients pause longer, so that the seed costs little more.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    if tape.clients.idle_partitions > 0 || !rng.chance(SHARES[usize::from(tape.focus.is_some())]) {
        return;
    }
    tape.clients.clients.iter_mut().for_each(|client| client.think_ms += client.think_ms / 4);
    let may_lack_level = tape.world.brokers.iter().any(|host| host.config.contains_key(LEVEL_MAX));
    tape.clients.add_share_groups(rng, may_lack_level);
    let settings = settings(rng);
    tape.world.brokers.iter_mut().for_each(|broker| broker.config.extend(settings.clone()));
    let is_fault =
        |timed: &Timed| !operator::is_change(timed.fault.kind()) && timed.fault.kind() != "reconfigure";
    if tape.focus.is_none() && tape.faults.iter().any(is_fault) {
        let own = tape.clients.clients.iter().filter(|client| matches!(client.role, Role::Share(_)));
        let own = Vec::from_iter(own.map(|client| client.number));
        repeat(rng, tape, AIMED_EVERY_MS, |world| aimed(rng, world, *rng.pick(&own)));
    }
    if tape.world.is_changing() {
        repeat(rng, tape, MOVES_EVERY_MS, |_| {
            changes::reassign(rng, rng.pick::<&str>(&[TOPIC, SHARE_STATE_TOPIC]))
        });
    }
    tape.faults.sort_by_key(|timed| timed.at_ms);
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

/// Adds faults until the calm at the end, with this mean time between two.
fn repeat(rng: &Stream, tape: &mut Tape, every_ms: u64, draw: impl Fn(&World) -> Fault) {
    let mut at_ms = rng.below(every_ms);
    while at_ms < tape.world.phases.chaos_ms - CALM_MS {
        tape.faults.push(Timed { at_ms, fault: draw(&tape.world) });
        at_ms += rng.range(every_ms / 2..every_ms * 3 / 2);
    }
}

fn aimed(rng: &Stream, world: &World, client: usize) -> Fault {
    let for_ms = rng.range(50..3_000);
    let probes =
        Vec::from_iter(KNOWN.iter().filter(|name| name.split([' ', '-']).any(|word| word == PROBES)));
    match rng.below(8) {
        0..4 if !probes.is_empty() => {
            schedule::at_probe(rng.pick(&probes).to_string(), AIMED_EVERY_MS, rng, &world.brokers[0], for_ms)
        }
        4 => Fault::ClientCrash { client, down_ms: 2 * for_ms },
        5 => Fault::ClientPause { client, for_ms: 3 * for_ms },
        _ => {
            let log = format!("{}-0", rng.pick(&[TOPIC, SHARE_STATE_TOPIC, SHARE_STATE_TOPIC]));
            Fault::LogStall { broker: rng.below(world.brokers.len() as u64) as usize, log, for_ms }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_of_the_worlds_have_share_groups_and_some_begin_below_their_level() {
        let tapes = Vec::from_iter((0..400).map(Tape::draw));
        let groups = Vec::from_iter(tapes.iter().filter_map(|tape| tape.clients.share_groups().pop()));
        assert!((90..190).contains(&groups.len()), "{}", groups.len());
        assert!(groups.iter().any(|group| group.may_lack_level));
        assert!(groups
            .iter()
            .any(|group| group.read_committed && group.topics.iter().any(|it| it == "txn-in")));
    }
}
