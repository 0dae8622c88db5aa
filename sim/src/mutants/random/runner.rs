//! Executes the runs of a search as processes. A file keeps each outcome as a line of JSON, and no run of a build is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Result, ensure};
use norn_env::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::search::{Outcome, Run, Runner};
use crate::cli::in_file;
use crate::report::Verdict;
use crate::sweep::child::Job;
use crate::sweep::progress::Progress;
use crate::sweep::{build, pool};

/// A line of the file.
#[derive(Serialize, Deserialize)]
struct Entry {
    /// The binary and its time limits, on which an outcome depends.
    build: String,
    run: Run,
    outcome: Outcome,
    cpu_s: f64,
}

/// The runner of a build with bugs.
pub struct Processes {
    job: Job,
    jobs: usize,
    /// No run begins after this time.
    until: Option<Instant>,
    build: String,
    path: PathBuf,
    history: Mutex<RunHistory>,
    /// The error that has stopped the search, if any.
    pub status: Result<()>,
}

struct RunHistory {
    file: File,
    outcomes: BTreeMap<Run, Outcome>,
    progress: Progress,
}

impl Processes {
    /// Reads the earlier outcomes of the job's build from `path`.
    pub fn open(job: Job, jobs: usize, until: Option<Instant>, path: &Path) -> Result<Self> {
        let binary = build::id(&job.exe).map_err(in_file(&job.exe))?;
        let build = format!("{binary} {:?} {:?}", job.wall_limit, job.stall_limit);
        let mut file = OpenOptions::new().create(true).append(true).open(path).map_err(in_file(path))?;
        let bytes = fs::read(path).map_err(in_file(path))?;
        // A killed search may have left half a line.
        if bytes.last().is_some_and(|byte| *byte != b'\n') {
            writeln!(file).map_err(in_file(path))?;
        }

        let lines = bytes.split(|byte| *byte == b'\n');
        let entries = lines.filter_map(|line| serde_json::from_slice::<Entry>(line).ok());
        let outcomes = entries.filter(|entry| entry.build == build).map(|entry| (entry.run, entry.outcome));
        let history =
            Mutex::new(RunHistory { file, outcomes: outcomes.collect(), progress: Progress::new() });
        Ok(Self { job, jobs, until, build, path: path.to_owned(), history, status: Ok(()) })
    }

    fn execute(&self, run: &Run) -> Result<()> {
        let is_late = self.until.is_some_and(|until| Instant::now() >= until);
        if is_late || self.history.lock().outcomes.contains_key(run) {
            return Ok(());
        }

        let report = job_of(&self.job, run).run_confirmed();
        let has_started = report.wall_s > 0.0;
        ensure!(has_started, "{}", report.first_finding());
        let outcome = if report.verdict == Verdict::Pass {
            Outcome::Passed { reached: report.reached }
        } else {
            let first = report.findings.first();
            let check = first.map_or(report.verdict.name(), |finding| &finding.checker);
            let finding = first.and_then(|finding| finding.detail.lines().next()).unwrap_or_default();
            Outcome::Failed { check: check.to_owned(), finding: finding.to_owned() }
        };

        let entry = Entry { build: self.build.clone(), run: run.clone(), outcome, cpu_s: report.cpu_s };
        let line = serde_json::to_string(&entry)? + "\n";
        let RunHistory { file, outcomes, progress } = &mut *self.history.lock();
        file.write_all(line.as_bytes()).map_err(in_file(&self.path))?;
        outcomes.insert(entry.run, entry.outcome);
        progress
            .show(|| format!("{} runs, now seed {} with {} bugs", outcomes.len(), run.seed, run.bugs.len()));
        Ok(())
    }
}

impl Runner for Processes {
    fn run(&mut self, runs: &[Run]) -> Option<Vec<Outcome>> {
        let distinct = Mutex::new(runs.iter().collect::<BTreeSet<_>>());
        let next = || distinct.lock().pop_first();
        self.status =
            pool::workers(self.jobs, || std::iter::from_fn(next).try_for_each(|run| self.execute(run)));

        let mut history = self.history.lock();
        history.progress.clear();
        runs.iter().map(|run| history.outcomes.get(run).cloned()).collect()
    }
}

/// The job of a run, with the binary and the limits of `base`.
pub fn job_of(base: &Job, run: &Run) -> Job {
    let mutant = (!run.bugs.is_empty()).then(|| run.bugs.join(","));
    let job = Job { seed: run.seed, mutant, ..base.clone() };
    if run.has_faults { job } else { job.arg("--no-faults") }
}
