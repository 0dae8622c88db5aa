//! The drawn faults of a seed. Their counts grow, so that a long test meets only a few more than a short one. Pure.

use std::ops::Range;

use norn_env::seeded::Stream;

use super::rotation::Rotation;
use super::spec::{Api, Kind, Spec};

const DRAWN: [(Kind, &[Api]); 14] = [
    (Kind::LoseResponse, &[Api::Produce, Api::Fetch, Api::OffsetCommit, Api::EndTxn, Api::Heartbeat]),
    (Kind::MoveLeader, &[Api::Produce, Api::Fetch]),
    (Kind::MoveCoordinator, &[Api::OffsetCommit, Api::EndTxn, Api::Fetch]),
    (Kind::RestartNode, &[Api::Produce, Api::Fetch, Api::OffsetCommit]),
    (Kind::KillNode, &[Api::Produce, Api::Fetch, Api::OffsetCommit, Api::EndTxn]),
    (Kind::KillLeader, &[Api::Produce]),
    (Kind::FreezeNode, &[Api::Produce, Api::OffsetCommit]),
    (Kind::ExpireMember, &[Api::Fetch, Api::OffsetCommit]),
    (Kind::ExpireAfterCommit, &[Api::OffsetCommit]),
    (Kind::Rebalance, &[Api::Fetch, Api::OffsetCommit]),
    (Kind::FailTransaction, &[Api::Produce]),
    (Kind::SlowResponses, &[Api::Produce, Api::Fetch]),
    (Kind::Throttle, &[Api::Produce, Api::Fetch]),
    (Kind::TooFewReplicas, &[Api::Produce]),
];
const DRAWN_COUNTS: [Range<u64>; 5] = [0..3, 3..20, 20..200, 200..2_000, 2_000..50_000];
/// The draws that may strike before a rotating fault.
const EARLY_DRAWS: usize = 2;

pub fn of_seed(seed: u64, node_count: usize) -> Vec<Spec> {
    let rotations = Rotation::of_seed(seed, node_count);
    let mut early = DRAWN.to_vec();
    // An early fault that is still healing would let a short test pass a rotating one.
    early.retain(|(kind, _)| !rotations.iter().any(|rotation| rotation.spec.fault.excludes(*kind)));

    let rng = Stream::detached(seed, "faults");
    let mut plan = Vec::new();
    for counts in DRAWN_COUNTS {
        let drawable = if plan.len() < EARLY_DRAWS { &early[..] } else { &DRAWN[..] };
        let (kind, requests) = *rng.pick(drawable);
        plan.push(Spec::at(kind.fitted_to(node_count), *rng.pick(requests), rng.range(counts)));
    }
    plan
}
