//! Runs many seeds, each in its own process. Shows progress and failures, and at the end a summary and a verdict.

mod again;
mod badge;
pub mod build;
pub mod child;
pub mod determinism;
pub mod first_difference;
pub mod interrupt;
mod junit;
pub mod pool;
pub mod progress;
mod requirements;
pub mod shard;
pub mod summary;
mod tally;

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use norn_env::sync::Mutex;
use serde::Serialize;

use self::build::NO_FAULTS;
use self::child::Job;
use self::progress::Progress;
use self::shard::{End, Shard};
use self::summary::Summary;
use crate::cli::in_file;
use crate::report::{COMMIT, Report, Verdict};
use crate::tape::{MIXED_FROM, is_dense};

/// The seed of the idle world, which makes hardly any random choices.
const IDLE_SEED: u64 = 1;

/// Selects the seeds, and how to run them.
#[derive(Debug, Args)]
pub struct SweepArgs {
    /// The range of seeds to run. B is excluded.
    #[arg(long, value_name = "A..B", value_parser = crate::cli::range)]
    pub seeds: Option<Range<u64>>,
    /// Run only shard I of N, to split a sweep across N machines. `norn-sim merge` combines the results.
    #[arg(long, value_name = "I/N", default_value = "1/1")]
    pub shard: Shard,
    /// Start no more seeds after this many minutes.
    #[arg(long)]
    pub minutes: Option<u64>,
    /// Number of parallel processes; by default the number of cores.
    #[arg(long)]
    pub jobs: Option<usize>,
    /// Write a JSON line for each seed, and one for the summary, to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Skip seeds that this build has already passed according to the JSON file, and append to it.
    #[arg(long, requires = "json")]
    pub resume: bool,
    /// Write JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// Write the verdict and the number of seeds to this file, as JSON for a shields.io endpoint badge.
    #[arg(long, value_name = "FILE")]
    pub badge: Option<PathBuf>,
    /// The limit on a seed's real time, in seconds.
    #[arg(long, default_value_t = 180)]
    pub wall_limit: u64,
    /// Report a hang if virtual time does not advance for this many seconds of real time.
    #[arg(long, default_value_t = 20)]
    pub stall_limit: u64,
    /// Check determinism: run the first seed and one in N seeds twice, with and without address randomisation, and compare the
    /// traces. 0 disables the check.
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub twice_one_in: u64,
    /// Run without faults.
    #[arg(long)]
    pub no_faults: bool,
    /// Skip the liveness phase, which tests the cluster under a permanent fault.
    #[arg(long, conflicts_with = "no_faults")]
    pub no_liveness: bool,
    /// Run only the seeds that have more than one broker.
    #[arg(long)]
    pub clusters: bool,
    /// Run only the seeds that have tiered storage.
    #[arg(long)]
    pub tiered: bool,
    /// Run only the seeds that have a mirror.
    #[arg(long)]
    pub mirrored: bool,
    /// Run only dense seeds: small clusters with a fault about every second. No seed below 10000 is dense.
    #[arg(long)]
    pub dense: bool,
    /// Run only broad seeds, which combine many features and have quiet periods between faults.
    #[arg(long, conflicts_with = "dense")]
    pub broad: bool,
    /// Stop after the first failure.
    #[arg(long)]
    pub fail_fast: bool,
}

impl SweepArgs {
    /// The seeds among which the sweep selects.
    fn range(&self) -> Result<Range<u64>> {
        match (&self.seeds, self.minutes) {
            (Some(seeds), _) => Ok(seeds.clone()),
            (None, Some(_)) => Ok(MIXED_FROM..u64::MAX),
            (None, None) => bail!("select the seeds to run with --seeds A..B or --minutes M"),
        }
    }

    /// Whether this sweep runs a seed of its range.
    fn selects(&self, seed: u64) -> bool {
        self.shard.contains(seed)
            && (!self.clusters || crate::tape::broker_count(seed) > 1)
            && (!self.tiered || crate::tape::is_tiered(seed))
            && (!self.mirrored || crate::tape::has_mirror(seed))
            && (!self.dense || is_dense(seed))
            && (!self.broad || !is_dense(seed))
    }

    /// How many of these seeds the sweep runs.
    fn count_in(&self, seeds: &Range<u64>) -> u64 {
        if self.clusters || self.tiered || self.mirrored || self.dense || self.broad {
            seeds.clone().filter(|seed| self.selects(*seed)).count() as u64
        } else {
            self.shard.count_in(seeds)
        }
    }
}

/// Runs the sweep, prints the results, and returns the verdict.
pub fn run(args: &SweepArgs) -> Result<Verdict> {
    let began = Instant::now();
    let seeds = args.range()?;
    if args.dense && seeds.end <= MIXED_FROM {
        bail!(
            "no seed below {MIXED_FROM} has a dense world: pass a --seeds range that includes higher seeds"
        );
    }
    let own = Job::own(IDLE_SEED, args.wall_limit, args.stall_limit)?;
    let own_build = build::id(&own.exe).map_err(in_file(&own.exe))?;
    let (build, job) = if args.no_faults {
        (own_build.clone() + NO_FAULTS, own.clone().arg("--no-faults"))
    } else if args.no_liveness {
        (own_build.clone() + build::NO_LIVENESS, own.clone().arg("--no-liveness"))
    } else {
        (own_build.clone(), own.clone())
    };
    let again = |report: &Report| job.for_seed(report.seed).again(report.verdict);
    let mut earlier = vec![];
    let mut json = None;
    if let Some(path) = &args.json {
        if args.resume {
            earlier = resume(path, &seeds, &build);
        }
        let mut options = OpenOptions::new();
        options.create(true).write(true).append(args.resume).truncate(!args.resume);
        json = Some((path, options.open(path).map_err(in_file(path))?));
    }

    let until = args.minutes.map(|minutes| began + Duration::from_secs(minutes * 60));
    let mut twice = 0;
    let total = args.minutes.is_none().then(|| args.count_in(&seeds));
    let mut progress = Progress::new();
    let seeds = remaining(args, seeds, &earlier);
    let mut done: Vec<_> = earlier.into_iter().filter(|report| report.verdict == Verdict::Pass).collect();
    each_run(args, &job, seeds, until, |mut report, was_twice| {
        twice += usize::from(was_twice);
        report.build.clone_from(&build);
        if let Some((path, file)) = &mut json {
            writeln!(file, "{}", json_line(&report, again)).map_err(in_file(path))?;
        }
        if report.verdict != Verdict::Pass {
            progress.clear();
            println!("{}\n  {}\n  {}", report.line(), report.first_finding(), again(&report));
        }
        done.push(report);

        let elapsed = progress.elapsed_s();
        progress.show(|| line(&done, total, elapsed));
        Ok(())
    })?;
    progress.clear();
    done.sort_by_key(|report| report.seed);

    // The idle world measures time, so it runs after all other processes.
    let idle_job = own.arg("--idle");
    let idle = Report { build: own_build, ..idle_job.run_confirmed() };
    let idle_again = idle_job.again(idle.verdict);

    let mut summary = Summary::new(&done, !args.no_faults, again);
    summary.add_idle(&idle, &idle_again);
    summary.commit = COMMIT.to_owned();
    summary.twice = twice;
    summary.wall_s = began.elapsed().as_secs_f64();
    if let Some((path, file)) = &mut json {
        let end = End::format((idle.clone(), idle_again.clone()), args.shard, &summary);
        let line = serde_json::json!({ "summary": summary, "verdict": summary.verdict() });
        writeln!(file, "{end}\n{line}").map_err(in_file(path))?;
    }
    if let Some(path) = &args.junit {
        junit::write(path, &done, (&idle, &idle_again), &summary, again).map_err(in_file(path))?;
    }
    badge::write(args.badge.as_deref(), &summary)?;
    summary.print();
    Ok(summary.verdict())
}

/// The line of a failed run in a sweep's file. It is complete without the summary, which an interrupted sweep never writes.
#[derive(Serialize)]
struct Failed<'a> {
    #[serde(flatten)]
    report: &'a Report,
    signature: String,
    again: String,
}

fn json_line(report: &Report, again: impl Fn(&Report) -> String) -> String {
    let line = match report.verdict {
        Verdict::Pass => serde_json::to_string(report),
        _ => serde_json::to_string(&Failed { report, signature: report.signature(), again: again(report) }),
    };
    line.unwrap_or_default()
}

/// Returns the seeds that remain after the `earlier` runs. Those that failed come first, so that a time limit cannot hide them.
fn remaining<'a>(
    args: &'a SweepArgs,
    seeds: Range<u64>,
    earlier: &[Report],
) -> impl Iterator<Item = u64> + use<'a> {
    let begun: BTreeSet<_> = earlier.iter().map(|report| report.seed).collect();
    let mut failed = begun.clone();
    for passed in earlier.iter().filter(|report| report.verdict == Verdict::Pass) {
        failed.remove(&passed.seed);
    }

    let new = seeds.filter(move |seed| !begun.contains(seed) && args.selects(*seed));
    failed.into_iter().chain(new)
}

/// Runs the seeds in parallel and passes each report to `take`, in the order of completion.
fn each_run(
    args: &SweepArgs,
    job: &Job,
    seeds: impl Iterator<Item = u64> + Send,
    until: Option<Instant>,
    take: impl FnMut(Report, bool) -> Result<()> + Send,
) -> Result<()> {
    let seeds = Mutex::new(seeds);
    let take = Mutex::new(take);
    let stops = AtomicBool::new(false);
    let is_first = AtomicBool::new(true);
    pool::workers(jobs(args.jobs), || {
        while !stops.load(Relaxed) && until.is_none_or(|until| Instant::now() < until) {
            let Some(seed) = seeds.lock().next() else { break };
            let is_twice = is_twice(args, seed, is_first.swap(false, Relaxed));
            let job = job.for_seed(seed);
            let report = if is_twice { determinism::run(&job) } else { job.run_confirmed() };
            stops.fetch_or(args.fail_fast && report.verdict != Verdict::Pass, Relaxed);
            let take = &mut *take.lock();
            take(report, is_twice).inspect_err(|_| stops.store(true, Relaxed))?;
        }
        Ok(())
    })
}

/// Whether a seed is run twice. The first always is, so that each sweep compares at least one.
fn is_twice(args: &SweepArgs, seed: u64, is_first: bool) -> bool {
    args.twice_one_in > 0 && (is_first || seed.is_multiple_of(args.twice_one_in))
}

/// The number of parallel processes.
pub fn jobs(requested: Option<usize>) -> usize {
    requested.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)).max(1)
}

/// The reports of the sweep that this one resumes.
fn resume(path: &Path, seeds: &Range<u64>, build: &str) -> Vec<Report> {
    let (earlier, aside) = resumed(path, seeds, build);
    let passed = earlier.iter().filter(|report| report.verdict == Verdict::Pass).count();
    println!(
        "resuming: {passed} seeds have already passed; ignoring {aside} results of other seeds or builds"
    );
    earlier
}

/// The reports in an earlier sweep's file, and the number of those for other seeds or builds. Ignores other lines.
pub fn resumed(path: &Path, seeds: &Range<u64>, build: &str) -> (Vec<Report>, usize) {
    let Ok(file) = File::open(path) else { return (vec![], 0) };
    let reports = BufReader::new(file).lines().map_while(Result::ok);
    let reports = reports.filter_map(|line| serde_json::from_str::<Report>(&line).ok());
    let ours = |report: &Report| seeds.contains(&report.seed) && report.build == build;
    let (ours, others): (Vec<Report>, Vec<Report>) = reports.partition(ours);
    (ours, others.len())
}

/// The progress line.
fn line(done: &[Report], total: Option<u64>, elapsed: f64) -> String {
    let failed = done.iter().filter(|report| report.verdict != Verdict::Pass).count();
    let of = total.map_or(String::new(), |total| format!(" of {total}"));
    let rate = done.len() as f64 / elapsed.max(1e-9);
    format!("{}{of} seeds, {failed} failed, {rate:.1} seeds/s, {elapsed:.0} s", done.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Finding;

    #[test]
    fn a_sweep_resumes_its_own_seeds_of_its_own_build() {
        let passed = |seed, build: &str| {
            let bare = Report::bare(seed, Verdict::Pass, Finding::new("", ""));
            serde_json::to_string(&Report { build: build.to_owned(), ..bare }).unwrap_or_default()
        };
        let failed = Report::bare(3, Verdict::Crash, Finding::new("no-panic", "x"));
        let lines = [
            passed(1, "this"),
            passed(2, "another of the same commit"),
            passed(9, "this"),
            serde_json::to_string(&failed).unwrap_or_default(),
            "{}".to_owned(),
        ];
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        std::fs::write(&path, lines.join("\n")).expect("there is space for a few lines");

        let (done, aside) = resumed(&path, &(1..5), "this");
        assert_eq!(done.iter().map(|report| report.seed).collect::<Vec<_>>(), [1]);
        assert_eq!(aside, 3);
    }

    fn args(twice_one_in: u64) -> SweepArgs {
        SweepArgs { twice_one_in, ..crate::cli::parsed(&[]) }
    }

    #[test]
    fn a_sweep_of_clusters_leaves_out_exactly_the_single_brokers() {
        let clusters = SweepArgs { clusters: true, ..args(0) };
        let expected: Vec<_> =
            (1..21).filter(|seed| crate::tape::Tape::draw(*seed).world.brokers.len() > 1).collect();
        assert_eq!((1..21).filter(|seed| clusters.selects(*seed)).collect::<Vec<_>>(), expected);
        assert_eq!([clusters, args(0)].map(|args| args.count_in(&(1..21))), [expected.len() as u64, 20]);
    }

    #[test]
    fn a_sweep_of_mirrors_runs_exactly_the_worlds_with_one() {
        let mirrored = SweepArgs { mirrored: true, ..args(0) };
        let expected: Vec<_> =
            (1..200).filter(|seed| crate::tape::Tape::draw(*seed).mirror.is_some()).collect();
        assert_eq!((1..200).filter(|seed| mirrored.selects(*seed)).collect::<Vec<_>>(), expected);
        assert_eq!(mirrored.count_in(&(1..200)), expected.len() as u64);
    }

    #[test]
    fn dense_and_broad_sweeps_divide_a_range() {
        let seeds = MIXED_FROM..MIXED_FROM + 100;
        let dense = SweepArgs { dense: true, ..args(0) };
        let broad = SweepArgs { broad: true, ..args(0) };
        assert!(seeds.clone().all(|seed| dense.selects(seed) == is_dense(seed)));
        assert_eq!(dense.count_in(&seeds) + broad.count_in(&seeds), 100);
    }

    #[test]
    fn a_resumed_sweep_runs_its_failures_and_the_seeds_that_are_left() {
        let earlier = [(2, Verdict::Pass), (4, Verdict::Hang), (5, Verdict::Hang), (5, Verdict::Pass)];
        let earlier = earlier.map(|(seed, verdict)| Report::bare(seed, verdict, Finding::new("", "")));
        assert_eq!(remaining(&args(0), 1..7, &earlier).collect::<Vec<_>>(), [4, 1, 3, 6]);
    }

    #[test]
    fn every_sweep_runs_a_seed_twice_by_default() {
        let twice = |one_in, seeds: Range<u64>| {
            let first = seeds.start;
            seeds.filter(|seed| is_twice(&args(one_in), *seed, *seed == first)).collect::<Vec<_>>()
        };
        assert_eq!(twice(20, 1..41), [1, 20, 40]);
        assert_eq!(twice(20, 21..30), [21]);
        assert!(twice(0, 1..41).is_empty());
    }
}
