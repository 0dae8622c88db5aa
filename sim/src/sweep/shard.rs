//! Splits a sweep across several machines: each runs one shard of the seeds, and `merge` combines their results.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context, Result, bail};
use clap::Args;
use serde::{Deserialize, Serialize};

use super::again::Origin;
use super::badge;
use super::build::{self, NO_FAULTS};
use super::child::Job;
use super::summary::Summary;
use crate::cli::in_file;
use crate::report::{Report, Verdict};

/// The seeds of one machine: every seed whose remainder by `count` is `index - 1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Shard {
    index: u64,
    count: u64,
}

impl Shard {
    pub fn contains(self, seed: u64) -> bool {
        seed % self.count == self.index - 1
    }

    /// How many of the first `seeds` numbers are in the share.
    fn below(self, seeds: u64) -> u64 {
        (seeds + self.count - self.index) / self.count
    }

    /// How many of the seeds are in the share.
    pub fn count_in(self, seeds: &std::ops::Range<u64>) -> u64 {
        self.below(seeds.end) - self.below(seeds.start)
    }
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (index, count) = text.split_once('/').ok_or("expected I/N, for example 1/8")?;
        let number = |text: &str| text.trim().parse::<u64>().map_err(|error| format!("{text}: {error}"));
        let shard = Shard { index: number(index)?, count: number(count)? };
        if (1..=shard.count).contains(&shard.index) {
            Ok(shard)
        } else {
            Err(format!("the first number must be from 1 to {}", shard.count))
        }
    }
}

/// Combines the results of sweeps of one commit.
#[derive(Debug, Args)]
pub struct MergeArgs {
    /// The result files that the sweeps wrote with --json.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Write the verdict and the number of seeds to this file, as JSON for a shields.io endpoint badge.
    #[arg(long, value_name = "FILE")]
    badge: Option<PathBuf>,
}

/// The last lines in a sweep's file.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct End {
    /// The run of the idle world, and the command that repeats it.
    pub idle: (Report, String),
    pub commit: String,
    /// The full hash of the commit, unless the tree had changes or no repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_commit: Option<String>,
    pub shard: Shard,
    /// Seeds that were run twice.
    pub twice: usize,
    pub wall_s: f64,
}

impl End {
    /// The line of a sweep's file.
    pub fn format(idle: (Report, String), shard: Shard, summary: &Summary) -> String {
        let Summary { commit, twice, wall_s, .. } = summary;
        let full_commit = Origin::own().full_commit;
        let end = End { idle, commit: commit.clone(), full_commit, shard, twice: *twice, wall_s: *wall_s };
        serde_json::to_string(&end).unwrap_or_default()
    }
}

/// Prints the summary of all files, and returns the verdict.
pub fn merge(args: &MergeArgs) -> Result<Verdict> {
    let summary = summary_of(&args.files, Origin::own().is_ci)?;
    badge::write(args.badge.as_deref(), &summary)?;
    summary.print();
    Ok(summary.verdict())
}

/// Returns a shard of the same sweep that is missing from `shards`. Its machine may have been lost together with a failed seed.
fn missing(shards: &[Shard]) -> Option<Shard> {
    let counts: BTreeSet<_> = shards.iter().map(|shard| shard.count).collect();
    let mut all = counts.into_iter().flat_map(|count| (1..=count).map(move |index| Shard { index, count }));
    all.find(|shard| !shards.contains(shard))
}

fn summary_of(files: &[PathBuf], is_ci: bool) -> Result<Summary> {
    // A resumed sweep has run its failed seeds again: the later result counts.
    let mut reports: BTreeMap<u64, Report> = BTreeMap::new();
    let mut ends: Vec<End> = vec![];
    for path in files {
        let file = File::open(path).map_err(in_file(path))?;
        let lines: Vec<String> = BufReader::new(file).lines().map_while(Result::ok).collect();
        // Such a file has several runs of a seed, and one that passed would hide one that failed.
        if lines.iter().any(|line| line.contains(r#""fork":"#)) {
            bail!("{} is from a guided sweep: merge it with the norn-sim that wrote it", path.display());
        }

        let found = lines.iter().filter_map(|line| serde_json::from_str::<Report>(line).ok());
        reports.extend(found.map(|report| (report.seed, report)));
        let end = lines.iter().rev().find_map(|line| serde_json::from_str(line).ok());
        let why = "the sweep did not finish, or an older norn-sim wrote the file";
        ends.push(end.with_context(|| format!("{} has no summary: {why}", path.display()))?);
    }

    let commit = &ends[0].commit;
    if let Some(End { commit: other, .. }) = ends.iter().find(|end| end.commit != *commit) {
        bail!("the sweeps ran on different commits, {commit} and {other}: run all seeds on the same commit");
    }
    if let Some(Shard { index, count }) = missing(&ends.iter().map(|end| end.shard).collect::<Vec<_>>()) {
        bail!(
            "no file contains shard {index}/{count}: run a sweep with --shard {index}/{count}, and merge \
             again"
        );
    }

    let reports: Vec<Report> = reports.into_values().collect();
    let own = Job::own(0, 0, 0)?;
    // The commands name the commit and the mutant of the sweeps, which this process need not share.
    let origin = Origin { commit: commit.clone(), full_commit: ends[0].full_commit.clone(), is_ci };
    let again = |report: &Report| {
        let job =
            Job { mutant: build::mutant(&report.build).map(str::to_owned), ..own.for_seed(report.seed) };
        let job = if report.build.ends_with(NO_FAULTS) { job.arg("--no-faults") } else { job };
        let job = if report.build.ends_with(build::NO_LIVENESS) { job.arg("--no-liveness") } else { job };
        origin.command(&job, report.verdict)
    };
    let has_faults = !reports.iter().any(|report| report.build.ends_with(NO_FAULTS));
    let mut summary = Summary::new(&reports, has_faults, again);
    let worst = ends.iter().find(|end| end.idle.0.verdict != Verdict::Pass).unwrap_or(&ends[0]);
    summary.add_idle(&worst.idle.0, &worst.idle.1);
    summary.commit.clone_from(commit);
    summary.twice = ends.iter().map(|end| end.twice).sum();
    summary.wall_s = ends.iter().map(|end| end.wall_s).fold(0.0, f64::max);
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Finding;

    #[test]
    fn the_shares_of_all_machines_are_all_seeds_once() {
        let shards: Vec<Shard> = (1..=3).map(|index| format!("{index}/3").parse().unwrap()).collect();
        for seed in 5..50 {
            assert_eq!(shards.iter().filter(|shard| shard.contains(seed)).count(), 1);
        }
        for shard in shards.into_iter().chain([Shard { index: 1, count: 1 }]) {
            let seeds = 5..50;
            assert_eq!(shard.count_in(&seeds), seeds.filter(|seed| shard.contains(*seed)).count() as u64);
        }
        assert!("0/3".parse::<Shard>().is_err() && "4/3".parse::<Shard>().is_err());
    }

    fn line(value: &impl Serialize) -> String {
        serde_json::to_string(value).unwrap()
    }

    fn report(seed: u64, verdict: Verdict) -> Report {
        Report::bare(seed, verdict, Finding::new("order", "x"))
    }

    /// The end of one of two shards.
    fn end(commit: &str, index: u64) -> End {
        End {
            shard: Shard { index, count: 2 },
            idle: (report(1, Verdict::Pass), String::new()),
            commit: commit.to_owned(),
            full_commit: Some("abcdef".to_owned()),
            twice: 1,
            wall_s: 2.0,
        }
    }

    #[test]
    fn results_add_up_and_an_unfinished_sweep_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, lines: &[String]| {
            let path = dir.path().join(name);
            std::fs::write(&path, lines.join("\n")).unwrap();
            path
        };
        let first = write("first", &[line(&report(2, Verdict::Pass)), line(&end("a", 1))]);
        let failed = line(&report(1, Verdict::Correctness));
        let second = write("second", &[failed.clone(), failed, line(&end("a", 2))]);
        let open = write("open", &[line(&report(3, Verdict::Pass))]);
        let other = write("other", &[line(&end("b", 2))]);
        let guided = write("old", &[r#"{"seed":1,"fork":"0/0/kill"}"#.to_owned(), line(&end("a", 2))]);
        let summary = |other: &PathBuf| summary_of(&[first.clone(), other.clone()], false);
        let merged = summary(&second).unwrap();
        assert_eq!((merged.seeds, merged.passed, merged.twice), (2, 1, 2));
        for (file, error) in [
            (&open, "has no summary"),
            (&other, "different commits"),
            (&first, "contains shard 2/2"),
            (&guided, "guided sweep"),
        ] {
            assert!(summary(file).unwrap_err().to_string().contains(error), "{error}");
        }
    }

    #[test]
    fn a_merged_failure_is_repeated_with_the_commit_and_the_options_of_its_sweep() {
        let failed = Report { build: "0123 canary no-faults".to_owned(), ..report(3, Verdict::Correctness) };
        let whole = End { shard: Shard { index: 1, count: 1 }, ..end("abc", 1) };
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = [crate::sweep::json_line(&failed, |_| String::new()), line(&whole)];
        std::fs::write(&file, lines.join("\n")).unwrap();

        let group = |is_ci| summary_of(&[file.path().to_owned()], is_ci).unwrap().failures.remove(0);
        let checkout = "git fetch origin abcdef && git checkout abcdef";
        let make = "make seed SEED=3 MUTANT=canary ARGS='--no-faults'";
        assert_eq!(group(true).again, format!("{checkout} && {make}"));
        assert_eq!(group(true).result, failed.line());
        let local = group(false).again;
        assert!(local.starts_with("NORN_MUTANT=canary /"), "{local}");
        assert!(local.ends_with(" replay --seed 3 --no-faults  # commit abc"), "{local}");
    }
}
