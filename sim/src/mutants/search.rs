//! Decides which runs a mutant needs, and derives its status from their results. This module performs no I/O.
//!
//! The mutant's stored seed comes first, if it has one. The counted runs follow. They go on until the mutant is found or
//! its budget is spent, and until there are as many detections as were asked for.
//!
//! Only broad worlds count against a budget, because a dense world lacks most features and may be unable to
//! reach the mutant.

use std::collections::BTreeSet;

use super::history::{Outcome, Trial};
use super::patch::Mutant;
use crate::tape::is_dense;

/// The time that a mutant gets until it is found, as a multiple of the time of the others.
const UNFOUND_WEIGHT: f64 = 12.0;
/// The weight of a mutant that only its stored seed has detected.
const UNCOUNTED_WEIGHT: f64 = 3.0;

/// The state of a search.
#[derive(Clone, Debug, PartialEq, Eq, strum::Display)]
pub enum Status {
    #[strum(to_string = "found")]
    Found,
    /// The search was stopped before its budget was spent.
    #[strum(to_string = "undecided")]
    Undecided,
    /// No run of the budget has detected the mutant.
    #[strum(to_string = "SURVIVED")]
    Survived,
    /// The mutant fails without faults too.
    #[strum(to_string = "BLUNT: it fails without faults too")]
    Blunt,
    /// Every run must detect the mutant, and this one did not.
    #[strum(to_string = "MISSED by seed={0}")]
    Missed(u64),
}

/// The search for one mutant.
pub struct Search<'a> {
    pub mutant: &'a Mutant,
    pub trials: Vec<Trial>,
    /// The runs to count, in their order.
    runs: Vec<u64>,
    /// The run that is tried before them: the mutant's stored seed.
    stored: Option<u64>,
    /// The number of counted detections to aim for.
    detections: usize,
    /// The runs that have ended or are under way, each with whether it counts.
    begun: BTreeSet<(u64, bool)>,
    /// The real time that this call has spent on the mutant, in seconds.
    spent_s: f64,
}

impl<'a> Search<'a> {
    /// A search through the `runs` that suit the mutant, as far as its `budget` goes. It goes on after `trials`.
    pub fn new(
        mutant: &'a Mutant,
        runs: impl Iterator<Item = u64>,
        budget: u64,
        detections: usize,
        trials: Vec<Trial>,
    ) -> Self {
        let runs = within_budget(runs.filter(|seed| mutant.suits(*seed)), budget);
        let stored = mutant.seed.filter(|seed| runs.contains(seed) && !mutant.everywhere);
        let begun = trials.iter().map(|trial| (trial.seed, trial.is_counted)).collect();
        Self { mutant, trials, runs, stored, detections, begun, spent_s: 0.0 }
    }

    /// The same search with no knowledge beyond its counted runs: neither of the stored seed, nor of other searches' trials.
    pub fn counted_only(mut self) -> Self {
        self.trials.retain(|trial| trial.is_counted && self.runs.contains(&trial.seed));
        Self { stored: None, begun: self.trials.iter().map(|trial| (trial.seed, true)).collect(), ..self }
    }

    /// The next run, and whether it counts.
    pub fn next(&self) -> Option<(u64, bool)> {
        if let Some(seed) = self.stored
            && !self.trials.iter().any(|trial| trial.seed == seed)
            && !self.begun.contains(&(seed, false))
        {
            return Some((seed, false));
        }
        let goes_on = match self.status() {
            Status::Undecided => true,
            Status::Found => self.counted_detections() < self.detections,
            Status::Survived | Status::Blunt | Status::Missed(_) => false,
        };
        let mut left = self.runs.iter().map(|seed| (*seed, true)).filter(|run| !self.begun.contains(run));
        left.find(|_| goes_on)
    }

    /// The trial of this run as a counted one, if it has run as the stored seed.
    pub fn repeated(&self, seed: u64) -> Option<Trial> {
        let earlier = self.trials.iter().find(|trial| trial.seed == seed)?;
        Some(Trial { is_counted: true, ..earlier.clone() })
    }

    /// Takes note that a run of [`Self::next`] is under way.
    pub fn begin(&mut self, run: (u64, bool)) {
        self.begun.insert(run);
    }

    /// Takes note of a run that took `wall_s` seconds.
    pub fn end(&mut self, trial: Trial, wall_s: f64) {
        self.trials.push(trial);
        self.spent_s += wall_s;
    }

    /// Returns the search's priority: the lowest rank runs next. A time limit therefore cuts off extra detections of rare
    /// mutants, not the last mutants in the list.
    pub fn rank(&self) -> (usize, f64) {
        let under_way = self.begun.len().saturating_sub(self.trials.len());
        let weight = match (self.first_detection(), self.counted_detections()) {
            (None, _) => UNFOUND_WEIGHT,
            (Some(_), 0) => UNCOUNTED_WEIGHT,
            (Some(_), _) => 1.0,
        };
        (under_way, self.spent_s / weight)
    }

    fn counted_detections(&self) -> usize {
        self.trials.iter().filter(|trial| trial.is_counted && trial.detection().is_some()).count()
    }

    /// The trial that has detected the mutant with the lowest seed.
    pub fn first_detection(&self) -> Option<&Trial> {
        self.trials.iter().filter(|trial| trial.detection().is_some()).min_by_key(|trial| trial.seed)
    }

    /// Returns the status that follows from the trials so far.
    pub fn status(&self) -> Status {
        if self.trials.iter().any(|trial| matches!(trial.outcome, Outcome::Blunt { .. })) {
            return Status::Blunt;
        }
        let misses = |trial: &&Trial| trial.detection().is_none() && trial.outcome != Outcome::FailsAnyway;
        if self.mutant.everywhere
            && let Some(trial) = self.trials.iter().find(misses)
        {
            return Status::Missed(trial.seed);
        }
        let is_spent = self.trials.iter().filter(|trial| trial.is_counted).count() >= self.runs.len();
        match (self.first_detection().is_some(), is_spent) {
            (true, _) if is_spent || !self.mutant.everywhere => Status::Found,
            (false, true) => Status::Survived,
            _ => Status::Undecided,
        }
    }
}

/// The runs up to the last broad world that the budget pays for. A dense world lacks most features and clients, so it may be unable to
/// reach the mutant. It runs in its turn, and costs no budget.
fn within_budget(runs: impl Iterator<Item = u64>, budget: u64) -> Vec<u64> {
    let mut taken = vec![];
    let mut spent = 0;
    for seed in runs {
        if spent == budget {
            break;
        }
        spent += u64::from(!is_dense(seed));
        taken.push(seed);
    }
    taken
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::Path;

    use super::super::history::tests::trial;
    use super::*;

    /// The mutant `m` with these further lines in its header.
    pub fn mutant(header: &str) -> Mutant {
        let text = format!("mutant: m\nsymptom: s\nfires: order\n{header}\n\n--- a/x\n+++ b/x\n-a\n+b\n");
        Mutant::parse(Path::new("m.patch"), &text).unwrap()
    }

    fn with_stored_seed(seed: u64) -> Mutant {
        Mutant { seed: Some(seed), ..mutant("") }
    }

    /// The seeds that a search with a budget of 5 runs after `done`, and its result.
    fn search(mutant: Mutant, detections: usize, detecting: &[u64], done: Vec<Trial>) -> (Vec<u64>, Status) {
        let mut seeds = vec![];
        let mut search = Search::new(&mutant, 1.., 5, detections, done);
        while let Some(next) = search.next() {
            search.begin(next);
            let (seed, is_counted) = next;
            search.end(Trial { is_counted, ..trial(seed, detecting.contains(&seed)) }, 1.0);
            seeds.push(seed);
        }
        (seeds, search.status())
    }

    #[test]
    fn the_stored_seed_saves_a_search_only_if_it_still_detects() {
        assert_eq!(search(with_stored_seed(4), 0, &[2, 4], vec![]), (vec![4], Status::Found));
        assert_eq!(search(with_stored_seed(4), 0, &[2], vec![]), (vec![4, 1, 2], Status::Found));
        assert_eq!(search(with_stored_seed(6), 0, &[6], vec![]), (vec![1, 2, 3, 4, 5], Status::Survived));
    }

    #[test]
    fn a_search_from_a_first_seed_ignores_the_stored_seed_and_the_trials_of_other_seeds() {
        let mutant = with_stored_seed(13);
        let earlier = vec![trial(2, true), trial(11, false)];
        let search = Search::new(&mutant, 11.., 5, 0, earlier).counted_only();
        assert_eq!((search.status(), search.next()), (Status::Undecided, Some((12, true))));
    }

    #[test]
    fn dense_worlds_run_in_their_turn_and_cost_no_budget() {
        let first = crate::tape::MIXED_FROM;
        let runs = within_budget(first.., 20);
        assert_eq!(runs.iter().filter(|seed| !is_dense(**seed)).count(), 20);
        assert!(runs.iter().any(|seed| is_dense(*seed)));
        assert_eq!(runs.last().copied(), Some(first + runs.len() as u64 - 1));
    }

    #[test]
    fn the_stored_seed_is_no_counted_detection() {
        assert_eq!(search(with_stored_seed(4), 2, &[1, 3, 4], vec![]), (vec![4, 1, 2, 3], Status::Found));
    }

    #[test]
    fn the_stored_seed_is_counted_in_its_turn_without_another() {
        let mutant = with_stored_seed(4);
        let stored = Trial { is_counted: false, ..trial(4, true) };
        let search = Search::new(&mutant, 1.., 5, 1, vec![stored]);
        assert_eq!(search.repeated(4), Some(trial(4, true)));
        assert_eq!(search.repeated(3), None);
    }

    #[test]
    fn the_less_is_known_of_a_mutant_the_sooner_it_runs() {
        let mutant = mutant("");
        let rank = |trial| {
            let mut search = Search::new(&mutant, 1.., 5, 5, vec![]);
            search.end(trial, 1.0);
            search.rank()
        };
        let stored = rank(Trial { is_counted: false, ..trial(1, true) });
        assert!(rank(trial(1, false)) < stored && stored < rank(trial(1, true)));
    }

    #[test]
    fn a_search_goes_on_after_earlier_trials() {
        assert_eq!(search(with_stored_seed(1), 2, &[1, 4], vec![trial(1, true), trial(3, false)]).0, [2, 4]);
    }

    #[test]
    fn a_mutant_of_every_seed_must_be_detected_in_each() {
        let every = |detecting: &[u64]| search(mutant("found: in every seed"), 0, detecting, vec![]);
        assert_eq!(every(&[1, 2, 3, 4, 5]), (vec![1, 2, 3, 4, 5], Status::Found));
        assert_eq!(every(&[1, 3, 4, 5]), (vec![1, 2], Status::Missed(2)));
    }

    #[test]
    fn a_blunt_mutant_is_not_searched_for() {
        let blunt = Trial { outcome: Outcome::Blunt { check: "order".to_owned() }, ..trial(1, false) };
        assert_eq!(search(mutant(""), 2, &[2], vec![blunt]), (vec![], Status::Blunt));
    }
}
