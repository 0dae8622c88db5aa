//! The faults of a seed. Pure.
//!
//! Chance alone would let twenty seeds miss a short test. So one fault for producers and one for consumers go round with the seed,
//! and come early. The others are drawn, at counts that grow so that a long test meets only a few more.

use std::ops::Range;

use norn_env::seeded::Stream;

use super::spec::{Api, Kind, Producers, Spec};

/// The filters skip the careful producer with which many tests write their input.
const FOR_PRODUCERS: [(Kind, Api, Option<Producers>); 4] = [
    (Kind::LoseResponse, Api::EndTxn, None),
    (Kind::LoseResponse, Api::Produce, Some(Producers::NotIdempotent)),
    (Kind::KillLeader, Api::Produce, Some(Producers::AcksOne)),
    (Kind::FailTransaction, Api::Produce, None),
];
const PRODUCER_COUNTS: [u64; 5] = [0, 1, 2, 0, 4];

/// A short test may end before its first heartbeat, but it fetches.
const FOR_CONSUMERS: [(Kind, Api); 5] = [
    (Kind::LoseResponse, Api::OffsetCommit),
    (Kind::ExpireMember, Api::Fetch),
    (Kind::ExpireMember, Api::OffsetCommit),
    (Kind::Rebalance, Api::Fetch),
    (Kind::Rebalance, Api::OffsetCommit),
];
const CONSUMER_COUNTS: [u64; 4] = [0, 1, 0, 3];

const DRAWN: [(Kind, &[Api]); 13] = [
    (Kind::LoseResponse, &[Api::Produce, Api::Fetch, Api::OffsetCommit, Api::EndTxn, Api::Heartbeat]),
    (Kind::MoveLeader, &[Api::Produce, Api::Fetch]),
    (Kind::MoveCoordinator, &[Api::OffsetCommit, Api::EndTxn, Api::Fetch]),
    (Kind::RestartNode, &[Api::Produce, Api::Fetch, Api::OffsetCommit]),
    (Kind::KillNode, &[Api::Produce, Api::Fetch, Api::OffsetCommit, Api::EndTxn]),
    (Kind::KillLeader, &[Api::Produce]),
    (Kind::FreezeNode, &[Api::Produce, Api::OffsetCommit]),
    (Kind::ExpireMember, &[Api::Fetch, Api::OffsetCommit]),
    (Kind::Rebalance, &[Api::Fetch, Api::OffsetCommit]),
    (Kind::FailTransaction, &[Api::Produce]),
    (Kind::SlowResponses, &[Api::Produce, Api::Fetch]),
    (Kind::Throttle, &[Api::Produce, Api::Fetch]),
    (Kind::TooFewReplicas, &[Api::Produce]),
];
const DRAWN_COUNTS: [Range<u64>; 5] = [0..3, 3..20, 20..200, 200..2_000, 2_000..50_000];

pub fn of_seed(seed: u64, node_count: usize) -> Vec<Spec> {
    let (kind, request, producers) = in_rotation(&FOR_PRODUCERS, seed);
    let after = in_rotation(&PRODUCER_COUNTS, seed / FOR_PRODUCERS.len() as u64);
    let mut plan = vec![Spec { producers, ..Spec::at(kind, request, after) }];

    let (kind, request) = in_rotation(&FOR_CONSUMERS, seed);
    let after = in_rotation(&CONSUMER_COUNTS, seed / FOR_CONSUMERS.len() as u64);
    plan.push(Spec::at(kind, request, after));

    let rng = Stream::detached(seed, "faults");
    let mut drawable = DRAWN.to_vec();
    // An early fault that is still healing would let a short test pass one of the two above.
    drawable.retain(|(kind, _)| !plan.iter().any(|early| early.fault.excludes(*kind)));
    for counts in DRAWN_COUNTS {
        let (kind, requests) = *rng.pick(&drawable);
        plan.push(Spec::at(kind, *rng.pick(requests), rng.range(counts)));
    }

    for spec in &mut plan {
        if node_count < spec.fault.nodes_min() {
            spec.fault = Kind::KillNode;
        }
    }
    plan
}

fn in_rotation<T: Copy>(items: &[T], round: u64) -> T {
    items[(round % items.len() as u64) as usize]
}
