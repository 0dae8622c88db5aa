//! A clean stop and start of the whole cluster, as for maintenance. Independent faults hardly ever stop all nodes in turn, so they
//! miss what depends on the order: the last nodes stop without a quorum, and the first ones start without the last leaders.

use std::ops::Range;

use norn_clients::workload::Role;
use norn_env::sim::Stream;

use super::{Tape, Timed};
use crate::faults::Fault;

/// The probability that the operator pauses between two nodes. Otherwise the nodes stop, or start, nearly at once.
const IN_TURN: f64 = 0.75;
const AT_ONCE_MS: Range<u64> = 0..100;
/// These pauses let producers find the remaining leaders.
const STOP_PAUSE_MS: Range<u64> = 600..1_500;
/// These pauses let the running nodes elect a controller and leaders.
const START_PAUSE_MS: Range<u64> = 1_000..3_000;
/// The probability that the last node starts much later than the others.
const IS_LATE: f64 = 0.6;
/// This delay outlasts the election of a controller and most session timeouts, so the others must decide without the last node.
const LATE_MS: Range<u64> = 4_000..7_000;
/// The time from the last SIGTERM to the first startup. A shutdown without a quorum takes about this long.
const ALL_DOWN_MS: u64 = 1_000;
/// The probability that the first node has crashed before the others are stopped.
const HAS_CRASHED: f64 = 0.3;
/// The probability that the nodes start in the order in which they stopped.
const SAME_ORDER: f64 = 0.5;
/// The pause of the producer with `acks=1`, which is far shorter than that between two nodes.
const THINK_MS: u64 = 100;

/// Adds a restart at the start of the chaos phase, and returns its end. The phase grows by as much, so other faults keep their room.
pub(super) fn add(rng: &Stream, tape: &mut Tape) -> u64 {
    add_producer(rng, tape);

    let mut order: Vec<usize> = (0..tape.world.brokers.len()).collect();
    order.sort_by_cached_key(|_| rng.u64());
    let stop_pause_ms = if rng.chance(IN_TURN) { STOP_PAUSE_MS } else { AT_ONCE_MS };
    let mut at_ms = 0;
    let mut stops = vec![];
    for broker in order {
        at_ms += rng.range(stop_pause_ms.clone());
        stops.push((broker, at_ms));
    }

    let crashed = rng.chance(HAS_CRASHED).then_some(stops[0].0);
    if !rng.chance(SAME_ORDER) {
        stops.sort_by_cached_key(|_| rng.u64());
    }
    let start_pause_ms = if rng.chance(IN_TURN) { START_PAUSE_MS } else { AT_ONCE_MS };
    let late = rng.chance(IS_LATE).then_some(stops[stops.len() - 1].0);
    at_ms += ALL_DOWN_MS;
    for (broker, stopped_ms) in stops {
        if late == Some(broker) {
            at_ms += rng.range(LATE_MS);
        }
        let down_ms = at_ms - stopped_ms;
        let fault = if crashed == Some(broker) {
            Fault::Kill { broker, down_ms }
        } else {
            Fault::GracefulStop { broker, down_ms }
        };
        tape.faults.push(Timed::new(stopped_ms, fault));
        at_ms += rng.range(start_pause_ms.clone());
    }

    tape.world.phases.chaos_ms += at_ms;
    at_ms
}

/// Adds a producer with `acks=1`. It is the only kind that goes on while the ISRs shrink below their minimum.
fn add_producer(rng: &Stream, tape: &mut Tape) {
    let role = Role::Plain { topics: vec![0], window: 2, acks: 1, records_max: 2, padding_max: 100 };
    tape.clients.add_client(rng, role);
    if let Some(producer) = tape.clients.clients.last_mut() {
        producer.think_ms = THINK_MS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_stops_once_and_all_are_down_together() {
        for seed in 0..50 {
            let mut tape = Tape::draw(seed).without_faults();
            let end_ms = add(&Stream::detached(seed, "restart"), &mut tape);
            let spans: Vec<_> = tape.faults.iter().map(Timed::span_ms).collect();
            assert_eq!(spans.len(), tape.world.brokers.len(), "seed {seed}");

            let last_stop_ms = spans.iter().map(|span| span.start).max().unwrap();
            assert!(spans.iter().all(|span| last_stop_ms < span.end && span.end <= end_ms), "seed {seed}");
        }
    }
}
