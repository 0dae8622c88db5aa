//! Runs candidate tapes in parallel processes, and keeps the smallest one that still fails.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Result, anyhow};
use norn_env::sync::Mutex;
use tempfile::TempDir;

use super::reduction::{Part, shortened};
use super::simplification::Simplification;
use super::symptom::Symptom;
use super::{ddmin, suspects};
use crate::report::{Finding, Report, Verdict};
use crate::sweep::child::Job;
use crate::sweep::progress::Progress;
use crate::sweep::{interrupt, pool};
use crate::tape::{Reseed, Tape};

/// The limit on real time without progress, once the place of a hang is known. A run that is merely slow stops at another place.
const KNOWN_HANG_AFTER: Duration = Duration::from_secs(1);

/// The number of other schedules with which a large removal is tried. The removal may have changed only the timing of the
/// failure.
const OTHER_SCHEDULES: u64 = 2;

/// A search with its results so far.
pub struct Search {
    /// The job that runs candidates, without their tapes.
    job: Job,
    jobs: usize,
    /// Whether each run ends at its first finding.
    pub ends_early: bool,
    limit: Option<Duration>,
    /// The file with the smallest tape.
    pub out: PathBuf,
    /// The directory for candidate tapes.
    dir: TempDir,
    runs: AtomicUsize,
    /// Whether a tape, as JSON, shows the symptom.
    known: Mutex<BTreeMap<String, bool>>,
    progress: Mutex<Progress>,
    /// The simplifications that were kept.
    pub simplified: Vec<String>,
}

impl Search {
    pub fn new(job: Job, jobs: usize, limit: Option<Duration>, out: PathBuf) -> Result<Self> {
        let dir =
            TempDir::with_prefix("norn-sim-").map_err(|error| anyhow!("cannot write tapes: {error}"))?;
        let progress = Mutex::new(Progress::new());
        Ok(Self {
            job,
            jobs,
            ends_early: false,
            limit,
            out,
            dir,
            runs: AtomicUsize::new(0),
            known: Mutex::default(),
            progress,
            simplified: vec![],
        })
    }

    /// Reduces `tape` as long as it shows `symptom`, which it does at the virtual time `found_ms`.
    pub fn shrink(&mut self, tape: Tape, symptom: &Symptom, found_ms: u64) -> Result<Tape> {
        tape.save(&self.out)?;
        if symptom.verdict == Verdict::Hang {
            self.job.stall_limit = self.job.stall_limit.min(KNOWN_HANG_AFTER);
        }

        let few = tape.faults.len() / 3;
        let best = self.simplify(vec![Simplification::no_final_checks()], tape, symptom, 0)?;
        let first_failing = |tapes: &[Tape], faults: usize| -> Result<Option<Tape>> {
            let found = self.first_failing(tapes, 0, symptom, &format!("{faults} faults"))?;
            Ok(found.map(|(_, tape)| tape))
        };
        let best = suspects::without_late_faults(best, found_ms, &first_failing)?;
        let best = self.shorten(best, symptom, found_ms)?;
        let best = suspects::isolate(best, few.max(1), &first_failing)?;
        let mut best = self.simplify(Simplification::large(&best), best, symptom, OTHER_SCHEDULES)?;
        for round in 0.. {
            let before = sizes(&best);
            for part in Part::COARSE {
                let is_large = round == 0 && matches!(part, Part::Clients | Part::Kinds);
                best = self.without(part, best, symptom, if is_large { OTHER_SCHEDULES } else { 0 })?;
            }
            best = self.shorten(best, symptom, u64::MAX)?;
            // Removing one part may make parts of another one removable, so all are tried again.
            if sizes(&best) == before || self.is_over() {
                break;
            }
        }

        let best = self.simplify(Simplification::all(&best), best, symptom, 0)?;
        // Last, since a tape with few operations seldom fails after any other change.
        let best = self.without(Part::Operations, best, symptom, 0)?;
        self.progress.lock().clear();
        Ok(best)
    }

    /// Ends the faults as soon as the symptom allows.
    fn shorten(&self, tape: Tape, symptom: &Symptom, found_ms: u64) -> Result<Tape> {
        let found = self.first_failing(&shortened(&tape, found_ms), 0, symptom, "time")?;
        Ok(found.map_or(tape, |(_, found)| found))
    }

    /// Tries each step once, and keeps those with which the symptom stays.
    fn simplify(
        &mut self,
        mut left: Vec<Simplification>,
        mut best: Tape,
        symptom: &Symptom,
        others: u64,
    ) -> Result<Tape> {
        loop {
            let (steps, tapes): (Vec<_>, Vec<_>) =
                left.iter().filter_map(|step| Some((step.clone(), step.apply(&best)?))).unzip();
            let what = format!("{} simplifications", steps.len());
            let Some((at, found)) = self.first_failing(&tapes, others, symptom, &what)? else {
                return Ok(best);
            };
            self.simplified.push(steps[at].name.clone());
            best = found;
            left = steps[at + 1..].to_vec();
        }
    }

    /// Removes everything from a part that the symptom does not need.
    fn without(&self, part: Part, tape: Tape, symptom: &Symptom, others: u64) -> Result<Tape> {
        let mut best = tape.clone();
        let mut failed = Ok(());
        ddmin::minimise(part.count(&tape), |candidates| {
            let keep = |kept: &Vec<_>| Tape { reseeds: best.reseeds.clone(), ..part.keep(&tape, kept) };
            let tapes: Vec<_> = candidates.iter().map(keep).collect();
            let what = format!("{part} {} of {}", part.count(&best), part.count(&tape));
            // The removal of one item, or of all, gets no second chance.
            let size = part.count(&best).saturating_sub(candidates[0].len());
            let others = if size > 1 && !candidates[0].is_empty() { others } else { 0 };
            let found = self.first_failing(&tapes, others, symptom, &what);
            let (at, found) = match found {
                Ok(failing) => failing?,
                Err(error) => {
                    failed = Err(error);
                    return None;
                }
            };
            best = found;
            Some(at)
        });
        failed.map(|()| best)
    }

    /// Saves and returns the first tape that shows the symptom, with its index. If none does, each gets `others` other schedules.
    fn first_failing(
        &self,
        tapes: &[Tape],
        others: u64,
        symptom: &Symptom,
        what: &str,
    ) -> Result<Option<(usize, Tape)>> {
        let candidate = |number: usize| {
            let mut tape = tapes[number % tapes.len()].clone();
            let salt = (number / tapes.len()) as u64;
            if salt > 0 {
                tape.reseeds.push(Reseed { at_ms: 0, salt });
            }
            tape
        };
        let found = pool::first(self.jobs, tapes.len() * (1 + others as usize), |number| {
            let shows = self.shows(&candidate(number), symptom);
            let runs = self.runs();
            let elapsed = self.elapsed_s();
            self.progress.lock().show(|| format!("{what} left, {runs} runs, {elapsed:.0} s"));
            shows
        });
        let found = found.map(|number| (number % tapes.len(), candidate(number)));
        found.iter().try_for_each(|(_, tape)| tape.save(&self.out))?;
        Ok(found)
    }

    fn shows(&self, tape: &Tape, symptom: &Symptom) -> bool {
        let text = serde_json::to_string(tape).unwrap_or_default();
        let known = || self.known.lock();
        if let Some(shows) = known().get(&text).copied() {
            return shows;
        }
        if self.is_over() {
            return false;
        }

        let shows = symptom.shows_in(&self.run(tape));
        // An interrupted run proves nothing.
        if interrupt::requested() {
            return false;
        }
        known().insert(text, shows);
        shows
    }

    /// Runs a tape.
    pub fn run(&self, tape: &Tape) -> Report {
        let path = self.dir.path().join(format!("{}.json", self.runs.fetch_add(1, Relaxed)));
        if let Err(error) = tape.save(&path) {
            return Report::bare(tape.seed, Verdict::Harness, Finding::new("harness", error.to_string()));
        }
        let job = self.job.for_tape(tape.seed, &path);
        let report = if self.ends_early { job.arg("--first-finding").run() } else { job.run() };
        // The whole directory is removed with the search.
        let _ = fs::remove_file(&path);
        report
    }

    /// The command that reproduces the reduced failure.
    pub fn again(&self, tape: &Tape, verdict: Verdict) -> String {
        self.job.for_tape(tape.seed, &self.out).again_with_binary(verdict)
    }

    /// Whether the search must end.
    pub fn is_over(&self) -> bool {
        interrupt::requested() || self.limit.is_some_and(|limit| self.elapsed_s() >= limit.as_secs_f64())
    }

    pub fn runs(&self) -> usize {
        self.runs.load(Relaxed)
    }

    pub fn elapsed_s(&self) -> f64 {
        self.progress.lock().elapsed_s()
    }
}

fn sizes(tape: &Tape) -> [usize; 5] {
    Part::COARSE.map(|part| part.count(tape))
}
