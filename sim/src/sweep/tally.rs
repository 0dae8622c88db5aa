//! Sums the injected faults, the probe hits and the costs of runs. This module performs no I/O.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::faults::FaultKind;
use crate::report::Report;
use crate::world::liveness::{PHASE_IS_DUE, PHASE_RUNS};

/// Statistics of a kind of fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct FaultCount {
    pub applied: u64,
    /// The number of seeds with this fault.
    pub seeds: u64,
}

/// The faults and probes of some runs.
pub(super) struct Tally {
    pub runs: usize,
    pub faults: BTreeMap<String, FaultCount>,
    /// The hits of each probe.
    pub probes: BTreeMap<String, u64>,
    /// The number of runs that hit each probe, for probes with at least one hit.
    pub probe_seeds: BTreeMap<String, u64>,
}

impl Tally {
    pub fn new<'a>(reports: impl Iterator<Item = &'a Report>) -> Self {
        let mut tally = Self {
            runs: 0,
            faults: FaultKind::ALL.iter().map(|kind| (kind.to_string(), FaultCount::default())).collect(),
            probes: crate::probes::names().map(|name| (name.to_owned(), 0)).collect(),
            probe_seeds: BTreeMap::new(),
        };
        for report in reports {
            tally.runs += 1;
            for (kind, applied) in &report.faults {
                let count = tally.faults.entry(kind.clone()).or_default();
                count.applied += applied;
                count.seeds += 1;
            }
            for (probe, hits) in &report.probes {
                *tally.probes.entry(probe.clone()).or_default() += hits;
                *tally.probe_seeds.entry(probe.clone()).or_default() += 1;
            }
        }
        tally
    }
}

/// The number of runs that reached a liveness phase, and of those that skipped it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct LivenessCount {
    pub due: u64,
    pub skipped: u64,
}

impl LivenessCount {
    pub(super) fn new(reports: &[Report]) -> Self {
        let count = |probe| reports.iter().filter(|report| report.probes.contains_key(probe)).count() as u64;
        let due = count(PHASE_IS_DUE);
        Self { due, skipped: due - count(PHASE_RUNS) }
    }
}

/// The cost of the seeds of one class or kind of worlds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Cost {
    pub seeds: u32,
    pub virtual_s: f64,
    pub cpu_s: f64,
}

/// The costs of the runs, grouped by the name of their seed's world.
pub(super) fn costs(reports: &[Report], name: fn(u64) -> &'static str) -> BTreeMap<&'static str, Cost> {
    let mut costs = BTreeMap::<_, Cost>::new();
    for report in reports {
        let cost = costs.entry(name(report.seed)).or_default();
        cost.seeds += 1;
        cost.virtual_s += report.virtual_s;
        cost.cpu_s += report.cpu_s;
    }
    costs
}
