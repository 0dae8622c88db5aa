//! The faults that a seed arms at the start of a run. Pure.
//!
//! The request counts of the drawn faults grow, so that a long test meets only a few more faults than a short one.
//! A [`Choice`] only removes faults or appends some, so that the others keep their requests.

use std::ops::Range;

use norn_env::seeded::Stream;

use super::rotation::{Rotation, in_rotation};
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
/// The draws that may be injected before a rotating fault.
const EARLY_DRAWS: usize = 2;

/// The crashes that rotate with the seed. Three is coprime to the lengths of the other rotations, so all combinations occur.
const CONSUMER_CRASHES: [(Kind, Api); 3] = [
    (Kind::CrashAfterRequest, Api::Fetch),
    (Kind::CrashAfterRequest, Api::OffsetCommit),
    (Kind::Crash, Api::OffsetCommit),
];
/// No seed drops a Produce: the report could not tell its records from ones that the application has abandoned.
const PRODUCER_CRASHES: [(Kind, Api); 3] = [
    (Kind::CrashAfterRequest, Api::Produce),
    (Kind::Crash, Api::EndTxn),
    (Kind::CrashAfterRequest, Api::EndTxn),
];
/// The requests that pass before a rotating crash or an outage.
const EARLY_COUNTS: [u64; 4] = [0, 1, 2, 4];
/// The requests that pass before the third crash, which only a longer test reaches.
const LATE_CRASH_COUNTS: Range<u64> = 10..200;

const OUTAGES: [(Kind, Api); 5] = [
    (Kind::SlowResponses, Api::Produce),
    (Kind::SlowResponses, Api::Fetch),
    (Kind::TooFewReplicas, Api::Produce),
    (Kind::FreezeNode, Api::OffsetCommit),
    (Kind::FreezeNode, Api::Produce),
];

/// The user's changes to the faults of each seed. The default changes nothing.
#[derive(Debug, Default)]
pub struct Choice {
    pub excluded: Vec<Kind>,
    pub has_crashes: bool,
    pub outage_ms: Option<u64>,
}

impl Choice {
    pub fn allows(&self, kind: Kind) -> bool {
        !self.excluded.contains(&kind)
    }

    pub fn allows_a_crash(&self) -> bool {
        !self.allowed(&CONSUMER_CRASHES).is_empty()
    }

    pub fn allows_an_outage(&self) -> bool {
        !self.allowed(&OUTAGES).is_empty()
    }

    fn allowed(&self, table: &[(Kind, Api)]) -> Vec<(Kind, Api)> {
        table.iter().copied().filter(|(kind, _)| self.allows(*kind)).collect()
    }

    /// The seed's turn among the allowed faults of the table.
    fn rotating(&self, table: &[(Kind, Api)], seed: u64) -> Option<Spec> {
        let allowed = self.allowed(table);
        let round = seed.checked_div(allowed.len() as u64)?;
        let (kind, request) = in_rotation(&allowed, seed);
        Some(Spec::at(kind, request, in_rotation(&EARLY_COUNTS, round)))
    }
}

/// The drawn faults that the choice allows, and then those that it adds.
pub fn chosen(seed: u64, node_count: usize, choice: &Choice) -> Vec<Spec> {
    let mut plan = of_seed(seed, node_count);
    plan.retain(|spec| choice.allows(spec.fault));
    if choice.has_crashes {
        plan.extend(crashes(seed, choice));
    }
    if let Some(duration_ms) = choice.outage_ms {
        plan.extend(outage(seed, duration_ms, choice));
    }
    plan
}

fn crashes(seed: u64, choice: &Choice) -> Vec<Spec> {
    let mut crashes = Vec::new();
    crashes.extend(choice.rotating(&CONSUMER_CRASHES, seed));
    crashes.extend(choice.rotating(&PRODUCER_CRASHES, seed));

    let drawable = choice.allowed(&[CONSUMER_CRASHES, PRODUCER_CRASHES].concat());
    if !drawable.is_empty() {
        let rng = Stream::detached(seed, "crashes");
        let (kind, request) = *rng.pick(&drawable);
        crashes.push(Spec::at(kind, request, rng.range(LATE_CRASH_COUNTS)));
    }
    crashes
}

fn outage(seed: u64, duration_ms: u64, choice: &Choice) -> Option<Spec> {
    let mut spec = choice.rotating(&OUTAGES, seed)?;
    spec.duration_ms = Some(duration_ms);
    if spec.fault == Kind::SlowResponses {
        // No response arrives before the outage ends.
        spec.delay_ms = Some(duration_ms);
    }
    Some(spec)
}

/// The five drawn faults.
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
