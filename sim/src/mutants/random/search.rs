//! Decides which runs are needed to classify each bug. This module performs no I/O: the caller executes the runs.
//!
//! The runs depend only on earlier results, not on timing or the number of jobs. So a search resumes by asking for the same runs again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::shrink::ddmin;

/// The number of reaching seeds in which a bug runs alone.
const ALONE: usize = 3;
/// The number of seeds that run side by side with the same bugs left.
const BATCH: usize = 16;
/// How often for each check a search may fail to explain a failed run by one or two of its bugs. Each attempt takes many runs.
const UNEXPLAINED_MAX: usize = 3;

/// A seed with some bugs switched on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Run {
    pub seed: u64,
    pub bugs: Vec<String>,
    pub has_faults: bool,
}

impl Run {
    pub fn new(seed: u64, bugs: &[String]) -> Self {
        Self { seed, bugs: bugs.to_vec(), has_faults: true }
    }

    fn alone(seed: u64, bug: &str) -> Self {
        Self::new(seed, &[bug.to_owned()])
    }
}

/// The result of a run. Only a run without bugs says which bugs it has reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Passed { reached: BTreeSet<String> },
    Failed { check: String, finding: String },
}

/// A run that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Failure {
    #[serde(flatten)]
    pub run: Run,
    pub check: String,
    pub finding: String,
}

/// Executes runs.
pub trait Runner {
    /// The outcomes in the order of the runs, or `None` if the search has to stop.
    fn run(&mut self, runs: &[Run]) -> Option<Vec<Outcome>>;
}

/// Whether one of two bugs would override the other, so that they must not share a run.
pub type Overlap<'a> = &'a dyn Fn(&str, &str) -> bool;

/// The results of a search so far.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Search {
    /// The seeds that fail without any bug, and are left out.
    pub red_seeds: Vec<u64>,
    /// The seeds that reach each bug, in ascending order.
    pub reaching: BTreeMap<String, Vec<u64>>,
    /// A failure of each bug that has one on its own. The bug is trivial if that run has no faults.
    pub failures: BTreeMap<String, Failure>,
    /// Failures that none of their bugs causes alone. Each has only the bugs that it needs.
    pub joint: Vec<Failure>,
    pub is_complete: bool,
}

impl Search {
    /// Searches in these ascending seeds for all bugs that they reach.
    pub fn through(seeds: &[u64], overlap: Overlap<'_>, runner: &mut impl Runner) -> Self {
        let mut search = Self::default();
        search.is_complete = search.all_steps(seeds, overlap, runner).is_some();
        search
    }

    fn all_steps(&mut self, seeds: &[u64], overlap: Overlap<'_>, runner: &mut impl Runner) -> Option<()> {
        let controls: Vec<_> = seeds.iter().map(|seed| Run::new(*seed, &[])).collect();
        for (seed, outcome) in seeds.iter().zip(runner.run(&controls)?) {
            match outcome {
                Outcome::Failed { .. } => self.red_seeds.push(*seed),
                Outcome::Passed { reached } => {
                    for bug in reached {
                        self.reaching.entry(bug).or_default().push(*seed);
                    }
                }
            }
        }

        for turn in 0..ALONE {
            let runs = self.left().filter_map(|(bug, seeds)| Some(Run::alone(*seeds.get(turn)?, bug)));
            let failed = failures(runs.collect(), runner)?;
            self.record(failed, runner)?;
        }

        for batch in seeds.chunks(BATCH) {
            let runs = batch.iter().flat_map(|seed| self.together(*seed, overlap));
            for failure in failures(runs.collect(), runner)? {
                self.bisect(failure, runner)?;
            }
        }
        Some(())
    }

    /// The reached bugs without a failure, and their seeds.
    fn left(&self) -> impl Iterator<Item = (&String, &Vec<u64>)> {
        self.reaching.iter().filter(|(bug, _)| !self.failures.contains_key(*bug))
    }

    /// The failures of two bugs, each of which passes that seed alone.
    pub fn pairs(&self) -> impl Iterator<Item = &Failure> {
        self.joint.iter().filter(|failure| failure.run.bugs.len() == 2)
    }

    /// The runs of all bugs that this seed reaches and has yet to try: one, unless bugs overlap or fail as a pair.
    fn together(&self, seed: u64, overlap: Overlap<'_>) -> Vec<Run> {
        let due = self.left().filter(|(_, seeds)| seeds.binary_search(&seed).is_ok_and(|turn| turn >= ALONE));
        let mut runs: Vec<Run> = vec![];
        for (bug, _) in due {
            let conflicts = |other: &String| {
                overlap(bug, other)
                    || self.pairs().any(|pair| pair.run.bugs.contains(bug) && pair.run.bugs.contains(other))
            };
            match runs.iter_mut().find(|run| !run.bugs.iter().any(conflicts)) {
                Some(run) => run.bugs.push(bug.clone()),
                None => runs.push(Run::alone(seed, bug)),
            }
        }
        runs
    }

    /// Finds the bugs of a failed run that fail its seed alone.
    fn bisect(&mut self, failure: Failure, runner: &mut impl Runner) -> Option<()> {
        let seed = failure.run.seed;
        let mut bugs = failure.run.bugs.clone();
        bugs.retain(|bug| !self.failures.contains_key(bug));
        let smaller = if bugs.len() < failure.run.bugs.len() {
            // A bug that was found meanwhile is the likely cause.
            failures(vec![Run::new(seed, &bugs)], runner)?
        } else if bugs.len() == 1 {
            return self.record(vec![failure], runner);
        } else {
            let halves = bugs.chunks(bugs.len().div_ceil(2)).map(|half| Run::new(seed, half));
            let failed = failures(halves.collect(), runner)?;
            if failed.is_empty() {
                return self.separate(failure, runner);
            }
            failed
        };
        smaller.into_iter().try_for_each(|failure| self.bisect(failure, runner))
    }

    /// Tries each bug alone, for a failure that neither half of its bugs reproduces. Each set of bugs has its own schedule, so a
    /// half may have passed only because of timing.
    fn separate(&mut self, failure: Failure, runner: &mut impl Runner) -> Option<()> {
        let is_known = |pair: &Failure| pair.run.bugs.iter().all(|bug| failure.run.bugs.contains(bug));
        let is_unexplained =
            |earlier: &&Failure| earlier.check == failure.check && earlier.run.bugs.len() > 2;
        if self.pairs().any(is_known) || self.joint.iter().filter(is_unexplained).count() >= UNEXPLAINED_MAX {
            return Some(());
        }

        let runs = failure.run.bugs.iter().map(|bug| Run::alone(failure.run.seed, bug));
        let failed = failures(runs.collect(), runner)?;
        if failed.is_empty() {
            self.joint.push(minimised(failure, runner)?);
        }
        self.record(failed, runner)
    }

    /// Keeps the failures of single bugs. Where a bug also breaks its seed without faults, keeps that failure instead.
    fn record(&mut self, mut failed: Vec<Failure>, runner: &mut impl Runner) -> Option<()> {
        let quiet = failed.iter().map(|failure| Run { has_faults: false, ..failure.run.clone() });
        let quiet = failures(quiet.collect(), runner)?;
        let controls: Vec<_> = quiet.iter().map(|failure| Run { bugs: vec![], ..failure.run }).collect();
        for (failure, control) in quiet.into_iter().zip(runner.run(&controls)?) {
            if matches!(control, Outcome::Passed { .. }) {
                failed.push(failure);
            }
        }
        for failure in failed {
            assert_eq!(failure.run.bugs.len(), 1, "a detection comes from a run with exactly one bug");
            self.failures.insert(failure.run.bugs[0].clone(), failure);
        }
        Some(())
    }
}

/// Removes the bugs that a failure does not need.
fn minimised(mut failure: Failure, runner: &mut impl Runner) -> Option<Failure> {
    let Run { seed, bugs, .. } = failure.run.clone();
    let mut has_stopped = false;
    ddmin::minimise(bugs.len(), |candidates| {
        for (at, kept) in candidates.iter().enumerate() {
            let kept: Vec<_> = kept.iter().map(|index| bugs[*index].clone()).collect();
            let failed = failures(vec![Run::new(seed, &kept)], runner);
            has_stopped |= failed.is_none();
            if let Some(smaller) = failed?.pop() {
                failure = smaller;
                return Some(at);
            }
        }
        None
    });
    (!has_stopped).then_some(failure)
}

/// Executes the runs that have bugs, and returns their failures.
fn failures(mut runs: Vec<Run>, runner: &mut impl Runner) -> Option<Vec<Failure>> {
    runs.retain(|run| !run.bugs.is_empty());
    let outcomes = runner.run(&runs)?;
    let failed = runs.into_iter().zip(outcomes).filter_map(|(run, outcome)| match outcome {
        Outcome::Passed { .. } => None,
        Outcome::Failed { check, finding } => Some(Failure { run, check, finding }),
    });
    Some(failed.collect())
}

#[cfg(test)]
mod tests {
    use super::super::bug::hash;
    use super::*;

    /// A simulator with the bugs 1 to 20, each of which is reached by the seeds that it divides.
    struct Fake<F> {
        fails: F,
        runs: usize,
        runs_max: usize,
    }

    impl<F: Fn(&Run) -> bool> Runner for Fake<F> {
        fn run(&mut self, runs: &[Run]) -> Option<Vec<Outcome>> {
            let outcome = |run: &Run| {
                let reached = (1..=20).filter(|bug| run.seed.is_multiple_of(*bug));
                let reached: BTreeSet<_> = reached.map(|bug| bug.to_string()).collect();
                assert!(run.bugs.iter().all(|bug| reached.contains(bug)), "{run:?} is needless");
                if (self.fails)(run) {
                    return Outcome::Failed { check: "order".to_owned(), finding: String::new() };
                }
                Outcome::Passed { reached }
            };
            self.runs += runs.len();
            (self.runs <= self.runs_max).then(|| runs.iter().map(outcome).collect())
        }
    }

    fn search(runs_max: usize, fails: impl Fn(&Run) -> bool) -> Search {
        let overlap = |a: &str, b: &str| matches!((a, b), ("9", "18") | ("18", "9"));
        Search::through(&(1..=200).collect::<Vec<_>>(), &overlap, &mut Fake { fails, runs: 0, runs_max })
    }

    fn has(run: &Run, bug: u64) -> bool {
        run.bugs.contains(&bug.to_string())
    }

    #[test]
    fn each_bug_is_found_in_the_first_seed_that_it_fails_alone() {
        for salt in 0..20 {
            let breaks = |bug: &str, seed: u64| hash(&format!("{salt} {bug} {seed}")).is_multiple_of(15);
            let search =
                search(999, |run| run.has_faults && run.bugs.iter().any(|bug| breaks(bug, run.seed)));
            assert_eq!(search.reaching.len(), 20);
            for (bug, seeds) in &search.reaching {
                let first = seeds.iter().find(|seed| breaks(bug, **seed)).map(|seed| Run::alone(*seed, bug));
                assert_eq!(search.failures.get(bug).map(|failure| &failure.run), first.as_ref());
            }
        }
    }

    #[test]
    fn all_survivors_share_one_sweep() {
        assert!(search(200 + 20 * ALONE + 200 + 200 / 18, |_| false).is_complete);
    }

    #[test]
    fn a_bug_is_not_hidden_by_one_that_overlaps_it() {
        let search = search(999, |run| run.seed == 180 && has(run, 18) && !has(run, 9));
        assert_eq!(search.failures.keys().collect::<Vec<_>>(), ["18"]);
    }

    #[test]
    fn a_red_seed_finds_nothing() {
        let search = search(999, |run| run.seed == 12);
        assert_eq!(search.red_seeds, [12]);
        assert!(search.failures.is_empty());
    }

    #[test]
    fn a_bug_is_trivial_if_it_breaks_a_run_without_faults() {
        let search = search(999, |run| has(run, 2) || has(run, 3) || (run.seed == 3 && !run.has_faults));
        assert!(!search.failures["2"].run.has_faults);
        assert!(search.failures["3"].run.has_faults);
    }

    #[test]
    fn two_bugs_that_fail_only_together_are_reported_once_as_a_pair() {
        let search = search(999, |run| has(run, 2) && has(run, 3));
        assert!(search.is_complete && search.failures.is_empty());
        assert_eq!(search.joint.iter().map(|pair| &pair.run.bugs).collect::<Vec<_>>(), [&["2", "3"]]);
    }

    #[test]
    fn a_bug_is_found_although_its_half_passes() {
        let search = search(999, |run| run.seed == 120 && has(run, 5) && !(2..8).contains(&run.bugs.len()));
        assert_eq!(search.failures.keys().collect::<Vec<_>>(), ["5"]);
    }

    #[test]
    fn a_stopped_search_keeps_its_results() {
        let search = search(230, |run| has(run, 7));
        assert!(!search.is_complete && search.failures.contains_key("7"));
    }
}
