//! The minimum coverage that a sweep must reach to pass. This module performs no I/O.
//!
//! Seeds are random, so a healthy simulator occasionally misses any fixed count. Each requirement is therefore a share of all
//! broad seeds, and a sweep fails only if a one-sided binomial test rejects that share. A small sweep thus detects only the loss
//! of something common. A sweep of 2,000 seeds detects each fault kind and each probe that has become unreachable.

use std::collections::BTreeMap;

use super::tally::FaultCount;
use crate::faults::FaultKind::{self, *};

/// The highest probability that chance alone fails a requirement whose share is only just met. Most are met by far.
const SIGNIFICANCE: f64 = 1e-4;
/// The number of records that half of all seeds must acknowledge.
pub(super) const ACKED_MEDIAN_MIN: u64 = 250;
/// The number of faults that half of all seeds must apply.
pub(super) const FAULTS_MEDIAN_MIN: u64 = 5;
/// The least share of seeds that apply a kind of fault. Tapes aim at 3 % and more.
const KIND_SHARE: f64 = 0.02;
/// The share of seeds against which a probe without any hit is tested. A probe with some hits needs half of this share. Tapes aim
/// at 1 %.
const RARE_SHARE: f64 = 0.005;
/// The least share of seeds for a fault or probe that is common.
const COMMON_SHARE: f64 = 0.05;
/// The kinds that a tenth of the tapes have, and that need no special state of the world. Any other kind, also a new one, counts as rare.
const COMMON_KINDS: [FaultKind; 12] = [
    Kill,
    DiskStall,
    Pause,
    GracefulStop,
    Reconfigure,
    PowerLoss,
    DiskSlow,
    WriteStall,
    PeerSlow,
    PeerCut,
    FailPoint,
    AtProbe,
];
/// One probe in this number may be rare. Probes on one path are missed together, so their misses are not independent.
const RARE_PROBES_ONE_IN: usize = 5;
/// The least share of the seeds with a liveness phase that run it. The others cannot lose a node, or have not recovered.
const LIVENESS_SHARE: f64 = 0.9;

/// Returns whether `hits` in `seeds` are too few to be chance, if each seed hits with the probability `share`.
fn is_too_few(hits: u64, seeds: usize, share: f64) -> bool {
    let seeds = seeds as f64;
    if hits as f64 >= share * seeds {
        return false;
    }
    // Logarithms, since the first terms of a large sweep are below the smallest float.
    let mut ln_term = seeds * (1.0 - share).ln();
    let mut at_most = 0.0;
    for count in (0..=hits).map(|count| count as f64) {
        at_most += ln_term.exp();
        ln_term += ((seeds - count) / (count + 1.0) * share / (1.0 - share)).ln();
    }
    at_most < SIGNIFICANCE
}

/// Returns whether the median of all seeds is below `min`, estimated from the sample `values`.
pub(super) fn is_median_below(values: &[u64], min: u64) -> bool {
    is_too_few(values.iter().filter(|value| **value >= min).count() as u64, values.len(), 0.5)
}

/// Returns whether too many of the seeds whose liveness phase was `due` have `skipped` it.
pub(super) fn skips_liveness_too_often(skipped: u64, due: u64) -> bool {
    is_too_few(due - skipped, due as usize, LIVENESS_SHARE)
}

/// The kinds of faults that too few of the seeds have applied.
pub(super) fn lacking_kinds(faults: &BTreeMap<String, FaultCount>, seeds: usize) -> Vec<(&str, u64)> {
    let counts = faults.iter().map(|(kind, count)| (kind.as_str(), count.seeds));
    counts.filter(|(kind, hits)| is_too_few(*hits, seeds, share(kind))).collect()
}

/// The least share of seeds that apply the kind with this name.
fn share(kind: &str) -> f64 {
    let is_common = kind.parse().is_ok_and(|kind| COMMON_KINDS.contains(&kind));
    if is_common { COMMON_SHARE } else { KIND_SHARE }
}

/// Returns the probes that no seed hit, unless chance explains that.
pub(super) fn lacking_probes(probes: &BTreeMap<String, u64>, seeds: usize) -> Vec<&str> {
    let unmet: Vec<_> =
        probes.iter().filter(|(_, hits)| **hits == 0).map(|(name, _)| name.as_str()).collect();
    let has_common = unmet.len() > probes.len() / RARE_PROBES_ONE_IN;
    if is_too_few(0, seeds, if has_common { COMMON_SHARE } else { RARE_SHARE }) { unmet } else { vec![] }
}

/// Returns the probes that too few seeds hit. `met_in` has the number of seeds that hit each probe.
pub(super) fn scarce_probes(met_in: &BTreeMap<String, u64>, seeds: usize) -> Vec<(&str, u64)> {
    let counts = met_in.iter().map(|(name, hits)| (name.as_str(), *hits));
    counts.filter(|(_, hits)| is_too_few(*hits, seeds, RARE_SHARE / 2.0)).collect()
}

#[cfg(test)]
mod tests {
    use norn_env::sim::Stream;

    use super::*;
    use crate::tape::Tape;

    fn lacks(kind: &str, applied_in: u64, seeds: usize) -> bool {
        let count = FaultCount { applied: applied_in, seeds: applied_in };
        !lacking_kinds(&BTreeMap::from([(kind.to_owned(), count)]), seeds).is_empty()
    }

    #[test]
    fn a_rare_kind_is_missed_only_by_a_large_sweep() {
        assert!(!lacks("disk-restore", 3, 700) && !lacks("a new kind", 0, 400));
        assert!(lacks("a new kind", 10, 2_000) && !lacks("a new kind", 25, 2_000));
        assert!(lacks("a new kind", 19_000, 1_000_000) && !lacks("a new kind", 19_900, 1_000_000));
    }

    #[test]
    fn a_probe_that_few_seeds_meet_fails_only_a_very_large_sweep() {
        let met_in = BTreeMap::from([("rare".to_owned(), 5), ("usual".to_owned(), 160)]);
        assert!(scarce_probes(&met_in, 2_000).is_empty());
        assert_eq!(scarce_probes(&met_in, 16_000), [("rare", 5)]);
    }

    #[test]
    fn a_common_kind_is_missed_by_two_hundred_seeds() {
        assert!(lacks("kill", 0, 200) && !lacks("kill", 0, 100) && !lacks("kill", 5, 200));
    }

    #[test]
    fn a_sweep_fails_if_many_seeds_skip_the_liveness_phase() {
        assert!(!skips_liveness_too_often(0, 0) && !skips_liveness_too_often(8, 40));
        assert!(skips_liveness_too_often(20, 40) && skips_liveness_too_often(300, 2_000));
    }

    #[test]
    fn chance_does_not_fail_sweeps_that_just_meet_a_share() {
        let rng = Stream::detached(1, "sweeps");
        for (seeds, share) in [(20, 0.5), (200, COMMON_SHARE), (700, RARE_SHARE), (2_000, RARE_SHARE)] {
            let hits = || (0..seeds).filter(|_| rng.chance(share)).count() as u64;
            assert!((0..300).all(|_| !is_too_few(hits(), seeds, share)), "{seeds} seeds");
        }
    }

    #[test]
    fn a_small_sweep_may_miss_the_rare_probes_and_a_large_one_none() {
        let lacking = |(seeds, unmet): (usize, u64)| {
            let probes = (0..100).map(|probe| (probe.to_string(), u64::from(probe >= unmet)));
            lacking_probes(&probes.collect(), seeds).len()
        };
        assert_eq!([(100, 90), (200, 20), (200, 21), (1_000, 1), (2_000, 1)].map(lacking), [0, 0, 21, 0, 1]);
    }

    /// Tapes cost little, so this notices a kind that is hardly ever drawn long before a sweep could.
    #[test]
    fn tapes_draw_each_kind_more_often_than_sweeps_must_apply_it() {
        let tapes: Vec<_> = (0..3_000).map(Tape::draw).collect();
        for &kind in FaultKind::ALL {
            let has_kind = |tape: &&Tape| tape.faults.iter().any(|timed| timed.fault.kind() == kind);
            let drawn = tapes.iter().filter(has_kind).count();
            let share = share(kind.name());
            assert!(drawn as f64 >= 1.5 * share * tapes.len() as f64, "{kind} is drawn by {drawn} tapes");
        }
    }
}
