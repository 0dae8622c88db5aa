//! `norn-sim when`: the time at which a run turns into a failure.
//!
//! The scenario is run repeatedly, each time with different random choices from some point on. Such a rerun is called a *future*.
//! Most futures that branch before the decisive event pass, and most that branch after it fail.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Args;

use crate::cli::{STALL_LIMIT_S, Which};
use crate::report::Verdict;
use crate::run::{RunOptions, run};
use crate::shrink::Symptom;
use crate::sweep::child::Job;
use crate::sweep::{interrupt, jobs, pool};
use crate::tape::Reseed;

/// The limit on a run's real time.
const WALL_LIMIT_S: u64 = 120;
/// Times closer than this are not told apart: the simulator changes the random choices at its heartbeats.
const RESOLUTION: f64 = 0.5;
/// Log lines that are shown at most.
const LINES_SHOWN: usize = 60;
/// The width of a row that stands for all futures.
const BAR: usize = 40;

/// Selects a failing scenario, and the precision of the search.
#[derive(Debug, Args)]
pub struct WhenArgs {
    #[command(flatten)]
    which: Which,
    /// The number of evenly spaced times to try first. More times are then tried where the failure rate changes most.
    #[arg(long, default_value_t = 12)]
    times: u32,
    /// The number of reruns from each time, each with different random choices.
    #[arg(long, default_value_t = 8)]
    futures: u64,
    /// Number of parallel processes; by default the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
}

/// A branch time, and how many of the reruns from that time fail.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Point {
    at_s: f64,
    failed: u64,
    futures: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at_s, failed, futures } = self;
        let bar = "#".repeat((*failed as usize * BAR).div_ceil((*futures).max(1) as usize));
        write!(f, "{at_s:9.1} s  {failed:>3} of {futures}  {bar}")
    }
}

/// Finds the time, and prints what happens then.
pub fn find(args: &WhenArgs) -> Result<Verdict> {
    let tape = args.which.tape()?;
    let job = Job::own(tape.seed, WALL_LIMIT_S, STALL_LIMIT_S)?.args(args.which.args());
    interrupt::watch();
    let first = job.run();
    let symptom = if first.virtual_s > 0.0 { Symptom::from_report(&first, false) } else { None };
    let symptom =
        symptom.ok_or_else(|| anyhow!("this run does not fail, or did not finish: {}", first.line()))?;
    println!(
        "{symptom}: {}\n\nreruns that fail in the same way, by the time at which their random choices \
         start to differ:",
        first.line()
    );

    let look = |at_s: f64| {
        let at_ms = (at_s * 1e3) as u64;
        let fails = |salt: usize| symptom.shows_in(&job.reseeded(Reseed { at_ms, salt: salt as u64 }).run());
        let outcomes = pool::each(jobs(args.jobs), args.futures as usize, fails);
        let failed = outcomes.into_iter().filter(|fails| *fails).count() as u64;
        let point = Point { at_s, failed, futures: args.futures };
        println!("{point}");
        point
    };
    let step = first.virtual_s / f64::from(args.times.max(2) - 1);
    let mut points: Vec<Point> = (0..args.times.max(2)).map(|n| look(f64::from(n) * step)).collect();
    refine(&mut points, look);

    let Some((before, after)) = steepest(&points) else {
        println!(
            "\nno time makes a difference: the run fails with almost any random choices, or almost never"
        );
        return Ok(Verdict::Pass);
    };
    println!(
        "\nthe failure becomes likely between {:.1} s and {:.1} s. Log lines from that period:",
        before.at_s, after.at_s
    );

    let options = RunOptions {
        until: Some(Duration::from_secs_f64(after.at_s + RESOLUTION)),
        stall_limit: Some(Duration::from_secs(STALL_LIMIT_S)),
        records: true,
        ..RunOptions::default()
    };
    let report = run(tape, options);
    let during = before.at_s..=after.at_s + RESOLUTION;
    let log = report.timeline.as_deref().map(|timeline| timeline.log.as_slice()).unwrap_or_default();
    let shown = log
        .iter()
        .filter(|(_, line)| during.contains(&line.at.as_secs_f64()) && line.level <= tracing::Level::INFO);
    for (node, line) in shown.take(LINES_SHOWN) {
        println!("{:11.6}s {node}: {}", line.at.as_secs_f64(), line.text());
    }
    Ok(Verdict::Pass)
}

/// The neighbouring points between which the share of failures grows most; `None` if it grows nowhere.
fn steepest(points: &[Point]) -> Option<(Point, Point)> {
    let pairs = points.array_windows().map(|&[before, after]| (before, after));
    let growing = pairs.filter(|(before, after)| after.failed > before.failed);
    growing.max_by_key(|(before, after)| after.failed - before.failed)
}

/// Tries more times between the points where the failure rate changes most, until they are close.
fn refine(points: &mut Vec<Point>, look: impl Fn(f64) -> Point) {
    while let Some((before, after)) = steepest(points) {
        if after.at_s - before.at_s <= RESOLUTION || interrupt::requested() {
            break;
        }
        points.push(look(f64::midpoint(before.at_s, after.at_s)));
        points.sort_by(|a, b| a.at_s.total_cmp(&b.at_s));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_where_the_failure_becomes_likely() {
        let look = |at_s| Point { at_s, failed: if at_s < 37.3 { 1 } else { 7 }, futures: 8 };
        let mut points: Vec<Point> = [0.0, 20.0, 40.0, 60.0].map(look).into();
        refine(&mut points, look);
        let (before, after) = steepest(&points).unwrap();
        assert!(before.at_s < 37.3 && after.at_s >= 37.3 && after.at_s - before.at_s <= RESOLUTION);
        assert!(points.len() < 4 + 10, "{points:?}");
        assert_eq!(steepest(&[look(1.0), look(2.0)]), None);
        assert_eq!(look(40.0).to_string(), format!("{:9.1} s    7 of 8  {}", 40.0, "#".repeat(35)));
    }
}
