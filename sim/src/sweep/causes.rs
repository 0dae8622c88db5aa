//! Learns from the runs of a sweep which kinds of faults, or which foci, lead to rare probes. Pure.
//!
//! Seeds draw these *features* mostly independently of each other. So the one whose presence correlates best with a probe is likely to
//! cause it. A wrong guess costs only some runs.

use std::collections::{BTreeMap, BTreeSet};

use crate::tape::{focus, Tape};

/// The correlation of a probe with its cause must be this many standard errors above 0, so that a few lucky runs decide nothing.
const STANDARD_ERRORS_MIN: f64 = 3.0;
/// Both must also have occurred together in this many runs: one meeting of a rare probe with a rare feature would pass the other test.
const TOGETHER_MIN: u64 = 3;
/// A feature that few seeds draw counts like this many probes that are as rare, since much of the code that it reaches has no probe.
const PROBES_PER_FEATURE: f64 = 2.0;
/// The number of tapes that are drawn, and not run, to see how rare each feature is.
const TAPES_SAMPLED: u64 = 1_000;

/// The names of a tape's features.
type Features = fn(&Tape) -> BTreeSet<&'static str>;

/// A number of runs, and how many of them had each feature.
#[derive(Default)]
struct Tally {
    runs: u64,
    with: BTreeMap<&'static str, u64>,
}

impl Tally {
    fn add(&mut self, features: &BTreeSet<&'static str>) {
        self.runs += 1;
        features.iter().for_each(|feature| *self.with.entry(feature).or_default() += 1);
    }
}

/// How often probes and features have occurred, alone and together. Its size does not grow with the number of runs.
pub struct Causes {
    features: Features,
    sampled: Tally,
    all: Tally,
    /// The runs that have met each probe.
    met: BTreeMap<String, Tally>,
}

impl Causes {
    /// Looks for causes among the kinds of faults.
    pub fn among_kinds() -> Self {
        Self::new(|tape| tape.faults.iter().map(|timed| timed.fault.kind()).collect())
    }

    /// Looks for causes among the foci.
    pub fn among_foci() -> Self {
        Self::new(|tape| {
            tape.focus.as_deref().and_then(focus::named).map(|focus| focus.name).into_iter().collect()
        })
    }

    fn new(features: Features) -> Self {
        let mut sampled = Tally::default();
        (0..TAPES_SAMPLED).for_each(|seed| sampled.add(&features(&Tape::draw(seed))));
        Self { features, sampled, all: Tally::default(), met: BTreeMap::new() }
    }

    /// Takes note that a run of this tape has met these probes.
    pub fn learn<'a>(&mut self, tape: &Tape, probes: impl Iterator<Item = &'a String>) {
        let features = (self.features)(tape);
        self.all.add(&features);
        probes.for_each(|probe| self.met.entry(probe.clone()).or_default().add(&features));
    }

    /// The number of runs for each that has met this probe. So a probe stops being rare once it is tested.
    pub fn rarity(&self, probe: &str) -> f64 {
        self.all.runs as f64 / self.met.get(probe).map_or(1, |met| met.runs) as f64
    }

    /// For each feature, its own rarity among seeds and that of the probes that it causes, added up.
    pub fn weights(&self) -> BTreeMap<&'static str, f64> {
        let own = |seeds: u64| PROBES_PER_FEATURE * self.sampled.runs as f64 / seeds as f64;
        let mut weights =
            BTreeMap::from_iter(self.sampled.with.iter().map(|(feature, seeds)| (*feature, own(*seeds))));
        for (probe, met) in &self.met {
            if let Some(feature) = self.cause(met) {
                *weights.entry(feature).or_default() += self.rarity(probe);
            }
        }
        weights
    }

    /// The feature with the highest phi coefficient, if that is significant.
    fn cause(&self, met: &Tally) -> Option<&'static str> {
        let (all, meeting) = (self.all.runs as f64, met.runs as f64);
        let correlations =
            met.with.iter().filter(|(_, both)| **both >= TOGETHER_MIN).map(|(feature, both)| {
                let having = self.all.with[feature] as f64;
                let spread = (having * (all - having) * meeting * (all - meeting)).sqrt().max(1.0);
                (*feature, (all * *both as f64 - having * meeting) / spread)
            });
        let (feature, correlation) = correlations.max_by(|a, b| a.1.total_cmp(&b.1))?;
        (correlation * all.sqrt() >= STANDARD_ERRORS_MIN).then_some(feature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The features that gain weight from a probe that some of 1,000 seeds have met.
    fn gainers(mut causes: Causes, meets: impl Fn(&Tape) -> bool) -> Vec<&'static str> {
        let (before, probe) = (causes.weights(), "probe".to_owned());
        for tape in (1..1_001).map(Tape::draw) {
            causes.learn(&tape, meets(&tape).then_some(&probe).into_iter());
        }
        causes
            .weights()
            .into_iter()
            .filter(|(name, weight)| *weight > before[name])
            .map(|(name, _)| name)
            .collect()
    }

    #[test]
    fn a_probe_of_one_run_in_a_hundred_adds_weight_to_the_kind_that_it_needs() {
        for kind in ["disk-full", "file-damage"] {
            let meets = |tape: &Tape| {
                tape.seed.is_multiple_of(25) && tape.faults.iter().any(|timed| timed.fault.kind() == kind)
            };
            assert_eq!(gainers(Causes::among_kinds(), meets), [kind]);
        }
    }

    #[test]
    fn a_probe_adds_weight_to_the_focus_that_it_needs() {
        let meets = |tape: &Tape| tape.focus.as_deref() == Some("lost-snapshot");
        assert_eq!(gainers(Causes::among_foci(), meets), ["lost-snapshot"]);
    }

    #[test]
    fn a_probe_that_needs_no_fault_has_no_cause() {
        assert_eq!(gainers(Causes::among_kinds(), |_| true), [""; 0]);
        assert_eq!(gainers(Causes::among_kinds(), |tape| tape.seed.is_multiple_of(10)), [""; 0]);
    }

    #[test]
    fn a_kind_that_few_seeds_draw_weighs_more() {
        let weights = Causes::among_kinds().weights();
        assert!(weights["bad-start"] > 3.0 * weights["kill"], "{weights:?}");
    }
}
