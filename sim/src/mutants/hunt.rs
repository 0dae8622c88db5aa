//! Runs a seed with a mutant, and decides what the result says about the mutant.
//!
//! A seed detects a mutant if a listed check fails, and the same seed passes without the mutant. In addition, the
//! mutant must pass a seed without faults, unless its header says that it fails at boot.
//!
//! A run with a mutant equals the run without it until `mutant!` is evaluated. So one sweep without mutants, the *controls*, shows for
//! all of them which seeds need no run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use norn_env::sync::Mutex;

use super::history::{Outcome, Trial};
use super::patch::Mutant;
use crate::report::{Finding, Report, Verdict};
use crate::sweep::child::Job;
use crate::sweep::determinism;

/// The seeds to run without faults, besides the detecting seed. The mutant must pass one of them.
const QUIET_SEEDS: std::ops::Range<u64> = 1..9;

/// The state that all searches share.
pub struct Hunter {
    pub builds: Builds,
    /// The identity of the shared build.
    pub build: String,
    /// A run of the shared build without a mutant.
    pub job: Job,
    /// The results of such runs.
    pub controls: Mutex<BTreeMap<u64, Report>>,
    /// The mutants that have passed a seed without faults.
    pub passed_quiet: Mutex<BTreeSet<String>>,
}

impl Hunter {
    /// Runs a seed with the mutant, unless its control shows that the mutant would not change it.
    pub fn trial(&self, mutant: &Mutant, seed: u64, is_counted: bool) -> Trial {
        let is_shared = !self.builds.alone.contains_key(&mutant.id);
        let control = self.control(seed).filter(|control| is_shared && !reaches(control, mutant));
        let report = control.unwrap_or_else(|| run(mutant, &self.job(mutant, seed)));
        Trial {
            build: self.build.clone(),
            mutant: mutant.id.clone(),
            seed,
            is_counted,
            outcome: self.outcome(mutant, seed, &report),
            virtual_s: report.virtual_s,
            cpu_s: report.cpu_s,
        }
    }

    /// The command that reproduces the failure of `check`.
    pub fn again(&self, mutant: &Mutant, check: &str, seed: u64) -> String {
        let verdict = if check == Verdict::Nondeterminism.name() {
            Verdict::Nondeterminism
        } else {
            Verdict::Correctness
        };
        self.job(mutant, seed).again(verdict)
    }

    fn job(&self, mutant: &Mutant, seed: u64) -> Job {
        Job {
            exe: self.builds.for_mutant(&mutant.id).to_owned(),
            mutant: Some(mutant.id.clone()),
            ..self.job.for_seed(seed)
        }
    }

    fn control(&self, seed: u64) -> Option<Report> {
        self.controls.lock().get(&seed).cloned()
    }

    fn outcome(&self, mutant: &Mutant, seed: u64, report: &Report) -> Outcome {
        if !suffices(mutant, report) {
            return Outcome::Undetected;
        }
        if !self.passes_without(mutant, seed) {
            return Outcome::FailsAnyway;
        }

        let Some(check) = check(mutant, report) else {
            return Outcome::Unlisted { check: report.signature() };
        };
        if !mutant.at_boot && !self.passes_quiet(mutant, seed) {
            return Outcome::Blunt { check };
        }

        let listed = report.findings.iter().find(|finding| mutant.lists(&finding.checker));
        let line = listed.or(report.findings.first()).and_then(|finding| finding.detail.lines().next());
        Outcome::Detected { check, finding: line.unwrap_or_default().to_owned() }
    }

    fn passes_without(&self, mutant: &Mutant, seed: u64) -> bool {
        let known = if mutant.lists(Verdict::Nondeterminism.name()) { None } else { self.control(seed) };
        let control = known.unwrap_or_else(|| run(mutant, &self.job.for_seed(seed)));
        let passes = control.verdict == Verdict::Pass;
        self.controls.lock().entry(seed).or_insert(control);
        passes
    }

    /// Whether the broker with the mutant works without faults. One run suffices, since nondeterminism does not depend on faults.
    fn passes_quiet(&self, mutant: &Mutant, seed: u64) -> bool {
        let passed = || self.passed_quiet.lock();
        let passes =
            |seed: u64| self.job(mutant, seed).arg("--no-faults").run_confirmed().verdict == Verdict::Pass;
        let is_known = passed().contains(&mutant.id);
        let mut seeds = quiet_seeds(mutant, seed);

        // Any of them suffices, so the cheapest comes first.
        seeds.sort_by_cached_key(|seed| self.control(*seed).map_or(u64::MAX, |control| control.events));
        let is_quiet = is_known || seeds.into_iter().any(passes);
        if is_quiet {
            passed().insert(mutant.id.clone());
        }
        is_quiet
    }
}

/// The seeds of which the mutant must pass one without faults, if `detecting` has detected it.
fn quiet_seeds(mutant: &Mutant, detecting: u64) -> Vec<u64> {
    std::iter::once(detecting).chain(QUIET_SEEDS).filter(|seed| mutant.suits(*seed)).collect()
}

/// Whether the mutant may change this run. A run that has failed may have ended before it got there.
fn reaches(control: &Report, mutant: &Mutant) -> bool {
    control.verdict != Verdict::Pass || control.reached.contains(&mutant.id)
}

/// Returns whether a run failed a check other than those that the header lists as insufficient.
fn suffices(mutant: &Mutant, report: &Report) -> bool {
    let not_enough = |finding: &Finding| mutant.also.contains(&finding.checker);
    report.verdict != Verdict::Pass && !report.findings.iter().all(not_enough)
}

/// Runs a seed in the way that can detect the mutant: nondeterminism needs two runs.
fn run(mutant: &Mutant, job: &Job) -> Report {
    if mutant.lists(Verdict::Nondeterminism.name()) { determinism::run(job) } else { job.run_confirmed() }
}

/// The listed check that failed: a checker, or the verdict itself. A panic does not count as the failure that it may
/// have caused.
fn check(mutant: &Mutant, report: &Report) -> Option<String> {
    let crashed = report.verdict == Verdict::Crash && !mutant.lists("no-panic");
    let checkers = report.findings.iter().map(|finding| finding.checker.as_str());
    let mut fired = std::iter::once(report.verdict.name()).chain(checkers);
    fired.find(|name| !crashed && mutant.lists(name)).map(str::to_owned)
}

/// The build that contains each mutant.
pub struct Builds {
    pub together: PathBuf,
    pub alone: BTreeMap<String, PathBuf>,
}

impl Builds {
    /// The build that contains this mutant.
    pub fn for_mutant(&self, mutant: &str) -> &Path {
        self.alone.get(mutant).unwrap_or(&self.together)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutant(fires: &[&str]) -> Mutant {
        let header = format!("fires: {}\nalso: hw-monotonic", fires.join(","));
        super::super::search::tests::mutant(&header)
    }

    /// A hunter whose every run fails, since there is no such program. Seed 1 reaches another mutant, and seed 2 `m`.
    fn hunter() -> Hunter {
        let control = |seed: u64, reached: &str| {
            let passed = Report::bare(seed, Verdict::Pass, Finding::new("", ""));
            (seed, Report { reached: [reached.to_owned()].into(), ..passed })
        };
        let exe = PathBuf::from("/nowhere");
        Hunter {
            builds: Builds { together: exe.clone(), alone: BTreeMap::new() },
            build: String::new(),
            job: Job::new(exe, 0, 1, 1),
            controls: Mutex::new([control(1, "other"), control(2, "m")].into()),
            passed_quiet: Mutex::default(),
        }
    }

    #[test]
    fn an_insufficient_check_is_no_detection() {
        let failed = |checkers: &[&str]| {
            let mut report = Report::bare(1, Verdict::Correctness, Finding::new(checkers[0], "x"));
            report.findings.extend(checkers[1..].iter().map(|checker| Finding::new(checker, "x")));
            suffices(&mutant(&["acked-durable"]), &report)
        };
        assert!(!failed(&["hw-monotonic"]));
        assert!(failed(&["hw-monotonic", "acked-durable"]));
        assert!(failed(&["hw-monotonic", "order"]));
    }

    #[test]
    fn a_seed_that_does_not_reach_the_mutant_is_not_run() {
        let outcome = |hunter: Hunter| hunter.trial(&mutant(&["order"]), 1, true).outcome;
        assert_eq!(outcome(hunter()), Outcome::Undetected);
        let mut own_build = hunter();
        own_build.builds.alone.insert("m".to_owned(), "/nowhere".into());
        assert!(matches!(outcome(own_build), Outcome::Unlisted { .. }));
    }

    #[test]
    fn a_failure_must_depend_on_the_mutant_and_on_faults() {
        let outcome = |mutant: &Mutant, seed: u64| hunter().trial(mutant, seed, true).outcome;
        let listed = mutant(&["harness"]);
        assert_eq!(outcome(&listed, 3), Outcome::FailsAnyway);
        assert!(matches!(outcome(&listed, 2), Outcome::Blunt { .. }));
        assert!(matches!(outcome(&Mutant { at_boot: true, ..listed }, 2), Outcome::Detected { .. }));
    }

    #[test]
    fn a_bug_of_a_cluster_must_pass_without_faults_in_a_cluster() {
        let single = (1..100).find(|seed| crate::tape::broker_count(*seed) == 1).unwrap();
        let has_single = |needs_cluster| {
            let seeds = quiet_seeds(&Mutant { needs_cluster, ..mutant(&["order"]) }, single);
            seeds.into_iter().any(|seed| crate::tape::broker_count(seed) == 1)
        };
        assert!(has_single(false) && !has_single(true));
    }

    #[test]
    fn only_listed_checks_count() {
        let lost = Report::bare(1, Verdict::Correctness, Finding::new("acked-durable", "x"));
        assert_eq!(check(&mutant(&["acked-durable"]), &lost).as_deref(), Some("acked-durable"));
        assert_eq!(check(&mutant(&["order"]), &lost), None);
        let mut crashed = Report::bare(1, Verdict::Crash, Finding::new("no-panic", "x"));
        crashed.findings.push(Finding::new("order", "x"));
        assert_eq!(check(&mutant(&["order"]), &crashed), None);
        assert_eq!(check(&mutant(&["no-panic"]), &crashed).as_deref(), Some("no-panic"));
        let hang = Report::bare(1, Verdict::Hang, Finding::new("hang", "x"));
        assert_eq!(check(&mutant(&["hang"]), &hang).as_deref(), Some("hang"));
    }
}
