//! Sweeps one mutant until a seed detects it.
//!
//! A seed detects a mutant if a listed check fails, and the same seed passes without the mutant. In addition, the
//! mutant must pass a seed without faults, unless its header says that it fails at boot. Seeds that fail without the
//! mutant are skipped. A seed in which only an insufficient check failed does not end the search.
//!
//! The seed in a mutant's header is tried first, and usually ends the search. If a change of the code has given that seed another
//! schedule, the search goes through the budget.
//!
//! A run with a mutant equals the run without it until `mutant!` is evaluated. So one sweep without mutants, the *controls*, shows for
//! all of them which seeds need no run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::patch::Mutant;
use crate::report::{Finding, Report, Verdict};
use crate::sweep::child::{Confirmed, Job};
use crate::sweep::determinism;
use crate::tape::Tape;

const FIRST_SEED: u64 = 1;
/// The number of seeds without faults of which the mutant must pass one, beside the one that detected it.
const CALM_SEEDS: u64 = 8;

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub enum Outcome {
    Found {
        seed: u64,
        check: String,
    },
    /// No seed detected the mutant.
    Survived,
    /// The mutant fails without faults too, so it proves nothing.
    Blunt {
        seed: u64,
        check: String,
    },
    /// A check failed that the header does not list.
    Unlisted {
        seed: u64,
        check: String,
    },
    /// Every seed must detect the mutant, and this one did not.
    Missed {
        seed: u64,
    },
}

/// A search with its costs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hunt {
    pub mutant: String,
    #[serde(flatten)]
    pub outcome: Outcome,
    pub seeds: u64,
    pub virtual_s: f64,
    pub cpu_s: f64,
    /// Seeds that fail without the mutant too.
    pub passed_over: Vec<u64>,
    /// The seed at which the search began.
    #[serde(default)]
    pub first_seed: u64,
    /// The first line of the finding that has detected the mutant.
    #[serde(default)]
    pub finding: String,
}

/// The settings that all searches share.
pub struct Hunter {
    pub jobs: usize,
    /// The number of seeds, instead of the one in the headers.
    pub budget: Option<u64>,
    pub wall_limit: Duration,
    pub stall_limit: Duration,
    pub confirmed: Arc<Confirmed>,
    /// Runs of the shared build without a mutant, by seed.
    pub controls: BTreeMap<u64, Report>,
    /// The mutants that have passed a seed without faults.
    pub passed_calm: Mutex<BTreeSet<String>>,
}

impl Hunter {
    fn job(&self, exe: &Path, seed: u64, mutant: Option<&str>) -> Job {
        let mut job = Job::new(exe.to_owned(), seed, self.wall_limit, self.stall_limit);
        job.mutant = mutant.map(str::to_owned);
        job.confirmed = self.confirmed.clone();
        job
    }

    /// Searches for a seed that detects `mutant` in the build `exe`. `clean` is a build without mutants. Without a
    /// `first_seed`, the seed in the mutant's header is tried first.
    pub fn hunt(&self, mutant: &Mutant, exe: &Path, clean: &Path, first_seed: Option<u64>) -> Hunt {
        let seeds = self.seeds(mutant, first_seed.unwrap_or(FIRST_SEED));
        let known =
            mutant.seed.filter(|seed| first_seed.is_none() && !mutant.everywhere && seeds.contains(seed));
        let hunt = known.map(|seed| self.search(mutant, exe, clean, &[seed]));
        hunt.filter(|hunt| matches!(hunt.outcome, Outcome::Found { .. }))
            .unwrap_or_else(|| self.search(mutant, exe, clean, &seeds))
    }

    /// The seeds of a mutant's budget.
    fn seeds(&self, mutant: &Mutant, first: u64) -> Vec<u64> {
        let suits = |seed: &u64| !mutant.needs_cluster || Tape::draw(*seed).world.brokers.len() > 1;
        let count = self.budget.unwrap_or(mutant.budget);
        (first..).filter(suits).take(count as usize).collect()
    }

    fn search(&self, mutant: &Mutant, exe: &Path, clean: &Path, seeds: &[u64]) -> Hunt {
        let mut hunt = Hunt {
            mutant: mutant.id.clone(),
            outcome: Outcome::Survived,
            seeds: 0,
            virtual_s: 0.0,
            cpu_s: 0.0,
            passed_over: vec![],
            first_seed: seeds.first().copied().unwrap_or_default(),
            finding: String::new(),
        };
        let mut left = seeds;
        while !left.is_empty() {
            let ran = self.sweep(mutant, exe, exe == clean, left);
            hunt.virtual_s += ran.values().map(|report| report.virtual_s).sum::<f64>();
            hunt.cpu_s += ran.values().map(|report| report.cpu_s).sum::<f64>();
            let Some(report) = ran.values().find(|report| decides(mutant, report)) else {
                hunt.seeds += ran.len() as u64;
                if mutant.everywhere {
                    self.evaluate_all(mutant, exe, clean, &ran, &mut hunt);
                }
                return hunt;
            };
            let (ran, rest) = left.split_at(left.partition_point(|seed| *seed <= report.seed));
            hunt.seeds += ran.len() as u64;
            left = rest;
            if mutant.everywhere {
                hunt.outcome = Outcome::Missed { seed: report.seed };
                return hunt;
            }
            if self.passes(mutant, &self.job(clean, report.seed, None)) {
                hunt.outcome = self.evaluate(mutant, exe, report);
                let listed = report.findings.iter().find(|finding| mutant.lists(&finding.checker));
                let line =
                    listed.or(report.findings.first()).and_then(|finding| finding.detail.lines().next());
                hunt.finding = line.unwrap_or_default().to_owned();
                return hunt;
            }
            hunt.passed_over.push(report.seed);
        }
        hunt
    }

    /// Runs seeds until the first conclusive one. The controls are of use only if the mutant `is_shared` with others in one build.
    fn sweep(&self, mutant: &Mutant, exe: &Path, is_shared: bool, seeds: &[u64]) -> BTreeMap<u64, Report> {
        let next = AtomicUsize::new(0);
        let decided = AtomicBool::new(false);
        let ran: Mutex<BTreeMap<u64, Report>> = Mutex::default();
        std::thread::scope(|threads| {
            for _ in 0..self.jobs {
                threads.spawn(|| {
                    while !decided.load(Relaxed) {
                        let Some(&seed) = seeds.get(next.fetch_add(1, Relaxed)) else { return };
                        let job = self.job(exe, seed, Some(&mutant.id));
                        let control =
                            self.controls.get(&seed).filter(|control| is_shared && !reaches(control, mutant));
                        let report = control.cloned().unwrap_or_else(|| run(mutant, &job));
                        if decides(mutant, &report) {
                            decided.store(true, Relaxed);
                        }
                        ran.lock().expect("no holder panics").insert(seed, report);
                    }
                });
            }
        });
        let mut ran = ran.into_inner().expect("no holder panics");
        // Other threads have run later seeds meanwhile, which are no part of the search.
        let first =
            ran.values().find(|report| decides(mutant, report)).map_or(u64::MAX, |report| report.seed);
        ran.retain(|seed, _| *seed <= first);
        ran
    }

    fn passes(&self, mutant: &Mutant, job: &Job) -> bool {
        let control = self.controls.get(&job.seed).filter(|_| !mutant.lists(Verdict::Nondeterminism.name()));
        control.map_or_else(|| run(mutant, job).verdict, |control| control.verdict) == Verdict::Pass
    }

    /// Evaluates a mutant that every seed must detect: in each, a listed check must fail, and the build without the
    /// mutant must pass.
    fn evaluate_all(
        &self,
        mutant: &Mutant,
        exe: &Path,
        clean: &Path,
        ran: &BTreeMap<u64, Report>,
        hunt: &mut Hunt,
    ) {
        let is_clean = |seed: u64| self.passes(mutant, &self.job(clean, seed, None));
        let telling;
        (telling, hunt.passed_over) = most_telling(mutant, ran, is_clean);
        if let Some(report) = telling {
            hunt.outcome = self.evaluate(mutant, exe, report);
        }
    }

    fn evaluate(&self, mutant: &Mutant, exe: &Path, failed: &Report) -> Outcome {
        let seed = failed.seed;
        let Some(check) = check(mutant, failed) else {
            return Outcome::Unlisted { seed, check: failed.signature() };
        };
        // A single run, since nondeterminism does not depend on faults. The broker must only work.
        let passes = |seed| {
            let job = self.job(exe, seed, Some(&mutant.id)).arg("--no-faults");
            job.run_confirmed().verdict == Verdict::Pass
        };
        // The same seed without faults comes first, since it is the most similar.
        let mut calm = std::iter::once(seed).chain(FIRST_SEED..FIRST_SEED + CALM_SEEDS);
        let mut passed_calm = self.passed_calm.lock().expect("no holder panics");
        if !(mutant.at_boot || passed_calm.contains(&mutant.id) || calm.any(passes)) {
            return Outcome::Blunt { seed, check };
        }
        passed_calm.insert(mutant.id.clone());
        Outcome::Found { seed, check }
    }

    /// The command that reproduces the failure of `check`.
    pub fn again(&self, exe: &Path, mutant: &str, check: &str, seed: u64) -> String {
        let verdict = match check == Verdict::Nondeterminism.name() {
            true => Verdict::Nondeterminism,
            false => Verdict::Correctness,
        };
        self.job(exe, seed, Some(mutant)).again(verdict)
    }
}

/// Whether the mutant may change this run. A run that has failed may have ended before it got there.
fn reaches(control: &Report, mutant: &Mutant) -> bool {
    control.verdict != Verdict::Pass || control.reached.contains(&mutant.id)
}

/// Whether a seed is conclusive: it fails by more than an insufficient check, or passes although every seed must
/// fail.
fn decides(mutant: &Mutant, report: &Report) -> bool {
    let not_enough = |finding: &Finding| mutant.also.contains(&finding.checker);
    match report.verdict {
        Verdict::Pass => mutant.everywhere,
        _ => !mutant.everywhere && !report.findings.iter().all(not_enough),
    }
}

/// Selects a seed without a listed failure, or else the last one. Also returns the seeds that fail without the mutant
/// too.
fn most_telling<'a>(
    mutant: &Mutant,
    ran: &'a BTreeMap<u64, Report>,
    is_clean: impl Fn(u64) -> bool,
) -> (Option<&'a Report>, Vec<u64>) {
    let (telling, passed_over): (Vec<u64>, Vec<u64>) = ran.keys().partition(|seed| is_clean(**seed));
    let unlisted = telling.iter().find(|seed| check(mutant, &ran[seed]).is_none());
    (unlisted.or(telling.last()).map(|seed| &ran[seed]), passed_over)
}

/// Runs a seed in the way that can detect the mutant: nondeterminism needs two runs.
fn run(mutant: &Mutant, job: &Job) -> Report {
    match mutant.lists(Verdict::Nondeterminism.name()) {
        true => determinism::run(job),
        false => job.run_confirmed(),
    }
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
    pub fn of(&self, mutant: &str) -> &Path {
        self.alone.get(mutant).unwrap_or(&self.together)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutant(fires: &[&str]) -> Mutant {
        Mutant {
            id: "m".to_owned(),
            symptom: "s".to_owned(),
            fires: fires.iter().map(|name| (*name).to_owned()).collect(),
            also: vec!["hw-monotonic".to_owned()],
            at_boot: false,
            everywhere: false,
            quick: false,
            needs_cluster: false,
            budget: 1,
            seed: None,
            own_build: false,
            path: "m.patch".into(),
        }
    }

    #[test]
    fn a_mutant_of_every_seed_is_evaluated_in_each() {
        let failed = |seed, checker: &str| {
            (seed, Report::bare(seed, Verdict::Correctness, Finding::new(checker, "x")))
        };
        let ran = BTreeMap::from([failed(1, "order"), failed(2, "acked-durable"), failed(3, "order")]);
        let first_telling = |clean: &[u64]| {
            let (report, passed_over) = most_telling(&mutant(&["order"]), &ran, |seed| clean.contains(&seed));
            (report.map(|report| report.seed), passed_over)
        };
        assert_eq!(first_telling(&[1, 2, 3]), (Some(2), vec![]));
        assert_eq!(first_telling(&[1, 3]), (Some(3), vec![2]));
        assert_eq!(first_telling(&[]), (None, vec![1, 2, 3]));
    }

    #[test]
    fn an_insufficient_check_does_not_end_the_search() {
        let failed = |checkers: &[&str]| {
            let mut report = Report::bare(1, Verdict::Correctness, Finding::new(checkers[0], "x"));
            report.findings.extend(checkers[1..].iter().map(|checker| Finding::new(checker, "x")));
            decides(&mutant(&["acked-durable"]), &report)
        };
        assert!(!failed(&["hw-monotonic"]));
        assert!(failed(&["hw-monotonic", "acked-durable"]));
        assert!(failed(&["hw-monotonic", "order"]));
        assert!(!decides(
            &mutant(&["order"]),
            &Report { findings: vec![], ..Report::bare(1, Verdict::Pass, Finding::new("", "")) }
        ));
    }

    #[test]
    fn a_seed_that_does_not_reach_the_mutant_is_not_run() {
        let control = |seed, reached: &str| {
            let passed = Report::bare(seed, Verdict::Pass, Finding::new("", ""));
            (seed, Report { reached: [reached.to_owned()].into(), ..passed })
        };
        let hunter = Hunter {
            jobs: 1,
            passed_calm: Mutex::default(),
            budget: None,
            wall_limit: Duration::from_secs(1),
            stall_limit: Duration::from_secs(1),
            confirmed: Arc::default(),
            controls: [control(1, "other"), control(2, "m")].into(),
        };
        // A run fails, since there is no such program.
        let verdicts = |is_shared| {
            let ran = hunter.sweep(&mutant(&["order"]), Path::new("/nowhere"), is_shared, &[1, 2, 3]);
            Vec::from_iter(ran.values().map(|report| report.verdict))
        };
        assert_eq!(verdicts(true), [Verdict::Pass, Verdict::Harness]);
        assert_eq!(verdicts(false), [Verdict::Harness]);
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
