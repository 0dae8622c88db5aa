//! Restores a tape that a change of the broker has given a schedule which misses its probe.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;
use norn_env::sync::Mutex;

use super::entry::{Entry, is_as_expected};
use super::{Case, WALL_LIMIT_S, load_entries, reaches};
use crate::cli::STALL_LIMIT_S;
use crate::report::Verdict;
use crate::sweep::child::Job;
use crate::sweep::{jobs, pool};
use crate::tape::{Reseed, Tape};

#[derive(Debug, Args)]
pub struct RescheduleArgs {
    /// Only the entries with these names.
    #[arg(value_name = "NAME")]
    only: Vec<String>,
    /// The directory of the regression tapes.
    #[arg(long, default_value = "sim/corpus")]
    dir: PathBuf,
    /// The number of other schedules to try for each tape.
    #[arg(long, default_value_t = 200)]
    schedules: usize,
    /// Number of parallel processes; by default the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
}

pub(super) fn run(args: &RescheduleArgs) -> Result<Verdict> {
    let job = Job::own(0, WALL_LIMIT_S, STALL_LIMIT_S)?;
    let mut verdict = Verdict::Pass;
    for (entry, path) in load_entries(&args.dir, &args.only)? {
        if !restore(args, entry, &path, &job)? {
            verdict = Verdict::Harness;
        }
    }
    Ok(verdict)
}

/// Returns whether the tape now reaches its probe with its expected result. An unexpected result ends the search, since another
/// schedule would hide a bug.
fn restore(args: &RescheduleArgs, mut entry: Entry, path: &Path, job: &Job) -> Result<bool> {
    let Some(probe) = entry.probe.clone() else { return Ok(true) };
    let own = Case::new(path, &entry, job);
    let name = &own.name;
    let reseed = |index: usize| Reseed { at_ms: 0, salt: index as u64 };
    let case = |index: usize| if index == 0 { own.clone() } else { own.reseeded(reseed(index)) };

    let wrong = Mutex::new(None);
    let found = pool::first(jobs(args.jobs), args.schedules + 1, |index| {
        let case = case(index);
        let report = case.job.run_confirmed();
        if !is_as_expected(&case.expect, &report) {
            *wrong.lock() = Some(case.evaluate(&report).1);
            return true;
        }
        reaches(&report, &probe)
    });
    if let Some(lines) = wrong.into_inner() {
        println!("{lines}");
        return Ok(false);
    }

    match found {
        None => println!("WRONG {name}: none of {} other schedules reaches {probe:?}", args.schedules),
        Some(0) => println!("ok    {name}: its own schedule reaches the probe"),
        Some(index) => {
            let mut reseeds = Tape::load(path)?.reseeds;
            reseeds.push(reseed(index));
            entry.tape["reseeds"] = serde_json::to_value(reseeds)?;
            entry.save(path)?;
            println!("new   {name}: it now has schedule {index}, which reaches the probe");
        }
    }
    Ok(found.is_some())
}
