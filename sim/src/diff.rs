//! `norn-sim diff`: prints the first event at which two runs differ, and what both runs do around it.
//!
//! The runs are identical up to that event, so it shows the direct effect of a change to the broker, a fault or a seed. Later
//! differences are only consequences.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;

use crate::cli::{STALL_LIMIT_S, Which};
use crate::sweep::child::Job;
use crate::sweep::first_difference::FirstDifference;
use crate::tape::Tape;

/// The limit on a run's real time.
const WALL_LIMIT_S: u64 = 600;
/// The number of events shown before the first difference, and after it for each run.
const EVENTS_SHOWN: usize = 5;
/// The number of log lines shown for each run, before and after the first difference.
const LINES_SHOWN: usize = 12;
/// How long the runs continue after the first difference, to collect log lines.
const LOGGED_FOR: Duration = Duration::from_millis(50);
const LOGGED: &str = "norn_broker=debug,norn_log=debug,norn_quorum=debug";

/// Selects two runs.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The first run: a seed, a tape file (JSON), or the path of another norn-sim binary.
    a: String,
    /// The second run: a seed, a tape file (JSON), or the path of another norn-sim binary.
    b: String,
    /// The scenario to run when two builds are compared. A seed or tape argument selects its own scenario.
    #[command(flatten)]
    which: Which,
}

/// One of the two runs.
struct Side {
    name: String,
    job: Job,
}

impl Side {
    /// Interprets an argument. `which` is for a build.
    fn load(text: &str, which: &Which) -> Result<Side> {
        let own = Job::own(0, WALL_LIMIT_S, STALL_LIMIT_S)?;
        let path = Path::new(text);
        let job = match text.parse() {
            Ok(seed) => Job { seed, ..own },
            Err(_) if is_program(path) => {
                Job { exe: path.into(), seed: which.tape()?.seed, ..own }.args(which.args())
            }
            Err(_) if path.is_file() => own.for_tape(Tape::load(path)?.seed, path),
            Err(_) => bail!("{text} is neither a seed nor a file"),
        };
        Ok(Side { name: text.to_owned(), job })
    }

    /// Returns the log lines around the time of the first difference.
    fn log_around(&self, parted: Duration) -> Vec<String> {
        let until = (parted + LOGGED_FOR).as_secs_f64().to_string();
        let mut command = Command::new(&self.job.exe);
        command.args(["replay", "--trace", LOGGED, "--until", &until, "--seed", &self.job.seed.to_string()]);
        let output = command.args(&self.job.args).output().map(|output| output.stdout).unwrap_or_default();
        let text = String::from_utf8_lossy(&output).into_owned();
        let timed = text.lines().filter_map(|line| Some((logged_at(line)?, line.trim_end().to_owned())));
        let (before, after): (Vec<_>, Vec<_>) = timed.partition(|(at, _)| *at < parted);
        let shown = before.iter().skip(before.len().saturating_sub(LINES_SHOWN));
        shown.chain(after.iter().take(LINES_SHOWN)).map(|(_, line)| line.clone()).collect()
    }
}

/// Prints the first difference between two runs. The exit code follows diff(1): 1 if they differ, 2 if they cannot be compared.
pub fn run(args: &DiffArgs) -> ExitCode {
    match compare(args) {
        Ok(is_same) => ExitCode::from(u8::from(!is_same)),
        Err(error) => {
            eprintln!("norn-sim: {error}");
            ExitCode::from(2)
        }
    }
}

fn compare(args: &DiffArgs) -> Result<bool> {
    let sides = [Side::load(&args.a, &args.which)?, Side::load(&args.b, &args.which)?];
    let reports = sides.each_ref().map(|side| side.job.clone().arg("--chain").run());
    for (side, report) in sides.iter().zip(&reports) {
        println!("{}: {}", side.name, report.line());
    }

    let [a, b] = &reports;
    if a.hash == b.hash && a.events == b.events {
        println!("the runs are the same");
        return Ok(true);
    }

    let found = FirstDifference::find(sides.each_ref().map(|side| &side.job), [a, b]);
    let FirstDifference { from, common, events } = &found;
    println!("\nthe first {} events are identical; the last identical events:", from + *common as u64);
    for event in &events[0][common.saturating_sub(EVENTS_SHOWN)..*common] {
        println!("  {event}");
    }

    let parted = found.differing().into_iter().filter_map(|event| event_at(event?)).min().unwrap_or_default();
    for (side, events) in sides.iter().zip(events) {
        println!("\nthen {}:", side.name);
        for event in events.iter().skip(*common).take(EVENTS_SHOWN) {
            println!("  {event}");
        }
        println!("log lines of this run around {parted:?}:");
        for line in &side.log_around(parted) {
            println!("  {line}");
        }
    }
    Ok(false)
}

/// The virtual time of a captured event: `#17 1.5ms Timer { node: 3 }`.
fn event_at(event: &str) -> Option<Duration> {
    let at = event.split(' ').nth(1)?;
    let digits = at.trim_end_matches(|c: char| !c.is_ascii_digit());
    let unit = match &at[digits.len()..] {
        "s" => 1.0,
        "ms" => 1e-3,
        "µs" => 1e-6,
        "ns" => 1e-9,
        _ => return None,
    };
    Some(Duration::from_secs_f64(digits.parse::<f64>().ok()? * unit))
}

/// The virtual time of a log line: `  1.500000s  INFO …`.
fn logged_at(line: &str) -> Option<Duration> {
    let seconds = line.trim_start().split(' ').next()?.strip_suffix('s')?;
    Duration::try_from_secs_f64(seconds.parse().ok()?).ok()
}

fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_from_events_and_log_lines() {
        let us = Duration::from_micros;
        assert_eq!(event_at("#17 1.5ms Timer { node: 3 }"), Some(us(1_500)));
        assert_eq!(event_at("#17 12.25s Poll { node: 3, task: 4 }"), Some(us(12_250_000)));
        assert_eq!(event_at("#17 7µs Timer { node: 3 }"), Some(us(7)));
        assert_eq!(event_at("#17"), None);
        assert_eq!(logged_at("   1.500000s  INFO norn_sim::phase: Steady"), Some(us(1_500_000)));
        assert_eq!(logged_at("brokers: {}"), None);
    }
}
