//! The runs of one `norn dev`, one per seed, with their summary and their JUnit file.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use norn_env::clock::{self, Duration};

use super::error::DevError;
use super::junit::{Case, CaseResult, JunitFile};
use super::outcome::{Caveat, Outcome};
use super::run::Runner;
use crate::columns::count;
use crate::output::{note, print_error};

/// The most failed seeds that the summary lists.
const LISTED_MAX: usize = 50;

/// Runs all seeds, and returns the exit status.
pub(super) async fn run(runner: Runner<'_>) -> Result<u8, DevError> {
    let args = runner.args;
    let junit = args.junit.as_deref().map(JunitFile::create).transpose()?;
    let mut series = Series { runner, junit, summary: Summary::default() };
    let Some(seeds) = args.seeds.clone() else {
        let outcome = series.run_seed(args.single_seed()).await?;
        return Ok(outcome.status);
    };

    let result = series.run_seeds(seeds).await;
    if args.keep_going || matches!(result, Ok(0)) {
        note(&series.summary.to_string());
    }
    result
}

struct Series<'a> {
    runner: Runner<'a>,
    junit: Option<JunitFile>,
    summary: Summary,
}

impl Series<'_> {
    /// Returns the status of the first seed that has failed, or 0.
    async fn run_seeds(&mut self, seeds: Range<u64>) -> Result<u8, DevError> {
        let keeps_going = self.runner.args.keep_going;
        for seed in seeds {
            let mut caveats = Vec::new();
            let (status, failure) = match self.run_seed(Some(seed)).await {
                Ok(outcome) => {
                    caveats = outcome.caveats();
                    (outcome.status, outcome.failure)
                }
                Err(error) if keeps_going && error.is_of_cluster() => {
                    print_error(&error.to_string());
                    (error.status(), Some("the cluster failed".to_owned()))
                }
                Err(error) => return Err(error),
            };

            if let Some(signal) = self.runner.interrupts.received() {
                // A command may answer a signal with status 0, although it has not finished its test.
                return if status == 0 { Err(DevError::Interrupted(signal)) } else { Ok(status) };
            }
            match failure {
                None => self.summary.add_pass(&caveats),
                Some(reason) => self.summary.add_failure(FailedSeed { seed, status, reason }),
            }
            if status != 0 && !keeps_going {
                break;
            }
        }
        Ok(self.summary.listed.first().map_or(0, |failed| failed.status))
    }

    async fn run_seed(&mut self, seed: Option<u64>) -> Result<Outcome, DevError> {
        let began = clock::now();
        let result = Box::pin(self.runner.run(seed)).await;
        let case = self.case(seed, clock::now() - began, &result);
        if let Some(junit) = &mut self.junit {
            junit.add(&case)?;
        }
        result
    }

    fn case(&self, seed: Option<u64>, duration: Duration, result: &Result<Outcome, DevError>) -> Case {
        // A signal is the usual end of a run without a command.
        let is_interrupted =
            self.runner.interrupts.received().is_some() && !self.runner.args.command.is_empty();
        let (result, mut details) = match result {
            Ok(outcome) if is_interrupted => {
                (CaseResult::Error("interrupted by a signal".to_owned()), outcome.to_string())
            }
            Ok(outcome) => {
                (outcome.failure.clone().map_or(CaseResult::Passed, CaseResult::Failed), outcome.to_string())
            }
            Err(error) => (CaseResult::Error(error.to_string()), format!("{error}\n")),
        };
        if let Some(repeat) = self.runner.repeat_command(seed) {
            details += &format!("Repeat it with:\n  {repeat}\n");
        }
        Case { seed, duration, result, details }
    }
}

struct FailedSeed {
    seed: u64,
    status: u8,
    reason: String,
}

#[derive(Default)]
struct Summary {
    passed: usize,
    /// The number of passed seeds with each caveat.
    caveats: BTreeMap<Caveat, usize>,
    failed: usize,
    /// The first seeds that have failed.
    listed: Vec<FailedSeed>,
}

impl Summary {
    fn add_pass(&mut self, caveats: &[Caveat]) {
        self.passed += 1;
        for caveat in caveats {
            *self.caveats.entry(*caveat).or_default() += 1;
        }
    }

    fn add_failure(&mut self, failed: FailedSeed) {
        self.failed += 1;
        if self.listed.len() < LISTED_MAX {
            self.listed.push(failed);
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "norn dev: {} passed", count(self.passed, "seed"))?;
        if self.failed > 0 {
            write!(f, ", {} failed:", self.failed)?;
        } else if !self.caveats.is_empty() {
            let counts: Vec<String> =
                self.caveats.iter().map(|(caveat, seeds)| format!("{seeds} {caveat}")).collect();
            write!(f, " ({})", counts.join(", "))?;
        }
        for FailedSeed { seed, reason, .. } in &self.listed {
            write!(f, "\n  seed {seed}: {reason}")?;
        }
        if self.failed > self.listed.len() {
            write!(f, "\n  and {} more", self.failed - self.listed.len())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_of_a_pass_counts_the_seeds_with_each_caveat() {
        let mut summary = Summary::default();
        summary.add_pass(&[Caveat::Doubts]);
        summary.add_pass(&[]);
        summary.add_pass(&[Caveat::NoFault, Caveat::Doubts]);
        assert_eq!(summary.to_string(), "norn dev: 3 seeds passed (1 without a fault, 2 with doubts)");
    }

    #[test]
    fn the_summary_counts_all_failures_and_lists_the_first() {
        let mut summary = Summary { passed: 1, ..Summary::default() };
        assert_eq!(summary.to_string(), "norn dev: 1 seed passed");

        for seed in 0..LISTED_MAX as u64 + 2 {
            summary.add_failure(FailedSeed { seed, status: 1, reason: "lost".to_owned() });
        }
        let text = summary.to_string();
        assert!(text.starts_with("norn dev: 1 seed passed, 52 failed:\n  seed 0: lost\n"), "{text}");
        assert!(text.ends_with("\n  seed 49: lost\n  and 2 more"), "{text}");
    }
}
