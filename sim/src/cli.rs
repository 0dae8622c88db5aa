//! The command line. The exit code is the verdict (see [`crate::report::Verdict`]), or 2 for invalid arguments.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::{Args, Parser, Subcommand};

use crate::corpus::{self, CorpusCommand};
use crate::diff::{self, DiffArgs};
use crate::follow::{self, TraceArgs};
use crate::histories::{self, CheckArgs, ExportArgs};
use crate::mutants::{self, MutantsArgs};
use crate::replay::{ReplayArgs, replay};
use crate::report::{Finding, REPORT_MARK, Report, Verdict};
use crate::run::{RunOptions, run};
use crate::shrink::{self, ShrinkArgs};
use crate::sweep::child::Job;
use crate::sweep::shard::{self, MergeArgs};
use crate::sweep::{self, SweepArgs, determinism};
use crate::tape::{Reseed, Tape, TapeError};
use crate::timeline::{self, ReportArgs};
use crate::when::{self, WhenArgs};

/// The default limit on real time without progress of virtual time.
pub const STALL_LIMIT_S: u64 = 20;
/// The limit on the real time of each run of `run --twice`. It suits a build without optimisation.
const TWICE_WALL_LIMIT_S: u64 = 3600;

/// Deterministic simulator for Norn. Each seed generates a scenario (a "tape"): a cluster, its clients and the faults to inject.
#[derive(Debug, Parser)]
#[command(name = "norn-sim", version, max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one seed in this process. The last line of the output is its result.
    Run(RunArgs),
    /// Run many seeds, each in its own process, and print a summary.
    Sweep(SweepArgs),
    /// Combine the results of a sweep that was split across several machines.
    Merge(MergeArgs),
    /// Replay one seed or tape, and print its faults and failed checks.
    Replay(ReplayArgs),
    /// Write an HTML report with a timeline of a run.
    Report(ReportArgs),
    /// Find the time at which a run's failure becomes likely, and print the logs of that time.
    When(WhenArgs),
    /// Follow one record, request, group or metadata entry through all nodes of a run.
    Trace(TraceArgs),
    /// Minimise a failing tape: remove faults, clients, topics and operations as long as it fails in the same way.
    Shrink(ShrinkArgs),
    /// Show the first event at which two runs differ. Compares two seeds, tapes or builds.
    Diff(DiffArgs),
    /// Write the history of a run (everything that its clients observed) as JSON lines.
    ExportHistory(ExportArgs),
    /// Run the checkers on a history file from a simulation or from real processes.
    CheckHistory(CheckArgs),
    /// Run the regression tapes, or add one.
    #[command(subcommand)]
    Corpus(CorpusCommand),
    /// Reintroduce known bugs ("mutants") one at a time, and count the seeds needed to detect each.
    Mutants(MutantsArgs),
}

/// Selects the scenario to run.
#[derive(Debug, Args)]
pub struct Which {
    /// The seed that generates the scenario. With --tape, the seed only controls the run's random choices, such as task
    /// scheduling.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Run the scenario in this tape file (JSON) instead of generating one.
    #[arg(long, value_name = "FILE")]
    pub tape: Option<PathBuf>,
    /// Switch to different random choices, selected by SALT, at the virtual time MS.
    #[arg(long, value_name = "MS/SALT")]
    pub fork: Vec<Reseed>,
    /// Run without faults.
    #[arg(long)]
    pub no_faults: bool,
    /// Skip the liveness phase, which tests the cluster under a permanent fault.
    #[arg(long)]
    pub no_liveness: bool,
    /// Run the idle scenario: one broker and an empty topic, without clients or faults.
    #[arg(long, conflicts_with = "tape")]
    pub idle: bool,
}

impl Which {
    /// The selected tape.
    pub fn tape(&self) -> Result<Tape, TapeError> {
        let mut tape = match &self.tape {
            None if self.idle => Tape::idle(self.seed.unwrap_or(1)),
            Some(path) => {
                let tape = Tape::load(path)?;
                Tape { seed: self.seed.unwrap_or(tape.seed), ..tape }
            }
            None => Tape::draw(self.seed.unwrap_or(1)),
        };
        tape.reseeds.extend(&self.fork);
        if self.no_liveness {
            tape.liveness = None;
        }
        Ok(if self.no_faults { tape.without_faults() } else { tape })
    }

    /// The arguments that select the same world in another process, except for the seed.
    pub fn args(&self) -> Vec<String> {
        let tape = self.tape.iter().map(|path| format!("--tape={}", path.display()));
        let forks = self.fork.iter().map(|fork| format!("--fork={fork}"));
        let flags =
            [(self.no_faults, "--no-faults"), (self.no_liveness, "--no-liveness"), (self.idle, "--idle")];
        tape.chain(forks)
            .chain(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| (*flag).to_owned()))
            .collect()
    }
}

#[derive(Debug, Args)]
struct RunArgs {
    #[command(flatten)]
    which: Which,
    /// Report a hang if virtual time does not advance for this many seconds of real time. 0 disables the limit.
    #[arg(long, value_name = "SECONDS", default_value_t = STALL_LIMIT_S)]
    stall_limit: u64,
    /// Stop at the first failed check, instead of running all phases.
    #[arg(long)]
    first_finding: bool,
    /// Print the report as JSON before the last line.
    #[arg(long)]
    report: bool,
    /// Include the intermediate hashes of the event trace in the report.
    #[arg(long)]
    chain: bool,
    /// Include this range of trace events in the report.
    #[arg(long, value_name = "FROM..TO", value_parser = range)]
    capture: Option<Range<u64>>,
    /// Run in two processes, with and without address randomisation, and compare the traces, as a sweep does.
    #[arg(long, conflicts_with_all = ["first_finding", "chain", "capture"])]
    twice: bool,
}

/// Runs the program.
pub fn main() -> ExitCode {
    // Restore the default SIGPIPE action, so that a closed pipe ends the process without a panic.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    match Cli::parse().command {
        Command::Run(args) => run_one(&args),
        Command::Sweep(args) => exit(sweep::run(&args)),
        Command::Merge(args) => exit(shard::merge(&args)),
        Command::Replay(args) => exit(replay(&args)),
        Command::Report(args) => exit(timeline::write(&args)),
        Command::When(args) => exit(when::find(&args)),
        Command::Trace(args) => exit(follow::trace(&args)),
        Command::Shrink(args) => exit(shrink::run(&args)),
        Command::Diff(args) => diff::run(&args),
        Command::ExportHistory(args) => exit(histories::export(&args)),
        Command::CheckHistory(args) => exit(histories::check(&args)),
        Command::Corpus(command) => exit(corpus::run(&command)),
        Command::Mutants(args) => exit(mutants::run(&args)),
    }
}

/// Converts a result to an exit code. An error of the tool itself gives the verdict `harness`.
fn exit(done: Result<Verdict>) -> ExitCode {
    done.unwrap_or_else(|error| {
        eprintln!("norn-sim: {error}");
        Verdict::Harness
    })
    .into()
}

/// Returns a function that adds the file's path to an I/O error.
pub fn in_file(path: &Path) -> impl Fn(std::io::Error) -> anyhow::Error {
    move |error| anyhow!("{}: {error}", path.display())
}

/// The files of a directory that have this extension, sorted by name.
pub fn files_in(dir: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let entries = dir.read_dir().map_err(in_file(dir))?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = entries.collect::<Result<Vec<_>, _>>().map_err(in_file(dir))?;
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    Ok(paths)
}

fn run_one(args: &RunArgs) -> ExitCode {
    let report = report_of(args).unwrap_or_else(|error| {
        let finding = Finding::new("harness", error.to_string());
        Report::bare(args.which.seed.unwrap_or(1), Verdict::Harness, finding)
    });
    if args.report {
        println!("{REPORT_MARK}{}", serde_json::to_string(&report).unwrap_or_default());
    } else {
        print_findings(&report);
    }
    println!("{}", report.line());
    // The process exits without dropping the simulation, because running its destructors would test nothing.
    ExitCode::from(report.verdict)
}

fn report_of(args: &RunArgs) -> Result<Report> {
    let tape = args.which.tape()?;
    if args.twice {
        // A child always has a watchdog.
        let stall_s = if args.stall_limit == 0 { TWICE_WALL_LIMIT_S } else { args.stall_limit };
        let job = Job::own(tape.seed, TWICE_WALL_LIMIT_S, stall_s)?;
        return Ok(determinism::run(&job.args(args.which.args())));
    }

    warn_of_unknown_probes(&tape);
    let run_options = RunOptions {
        stall_limit: stall_limit(args.stall_limit),
        first_finding: args.first_finding,
        chain: args.chain,
        capture: args.capture.clone().unwrap_or_default(),
        ..RunOptions::default()
    };
    Ok(run(tape, run_options))
}

/// Warns about faults that name a probe or fail point which this build does not have.
pub fn warn_of_unknown_probes(tape: &Tape) {
    for name in tape.unknown_probes() {
        eprintln!(
            "warning: this build has no probe or fail point {name:?}, so the faults that refer to it are \
             never injected"
        );
    }
}

/// Converts a limit in seconds to a duration. 0 means no limit.
pub fn stall_limit(seconds: u64) -> Option<Duration> {
    (seconds > 0).then(|| Duration::from_secs(seconds))
}

/// The maximum number of lines of the wait-for report that are printed.
const WAITS_SHOWN_MAX: usize = 60;

/// Prints the findings of a run.
pub fn print_findings(report: &Report) {
    for finding in &report.findings {
        println!("{finding}");
    }

    // Idle tasks can explain a lack of progress, but not a wrong result, so correctness failures omit them.
    let matters = |wait: &&String| {
        !matches!(report.verdict, Verdict::Correctness | Verdict::NotJudged)
            || !crate::run::waits::is_idle(wait)
    };
    let waits: Vec<_> = report.waits.iter().filter(matters).collect();
    for wait in waits.iter().take(WAITS_SHOWN_MAX) {
        println!("  {wait}");
    }
    if waits.len() > WAITS_SHOWN_MAX {
        println!("  (and {} more; --report prints all of them)", waits.len() - WAITS_SHOWN_MAX);
    }
    for error in &report.errors {
        println!("error log: {error}");
    }
}

/// Parses `A..B`.
pub fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected FROM..TO")?;
    let number = |text: &str| text.trim().parse::<u64>().map_err(|error| format!("{text}: {error}"));
    let range = number(from)?..number(to)?;
    if range.is_empty() {
        return Err(format!("{text} is empty"));
    }
    Ok(range)
}

/// The arguments of a command with these flags.
#[cfg(test)]
pub fn parsed<T: Args>(flags: &[&str]) -> T {
    let command = T::augment_args(clap::Command::new("test").no_binary_name(true));
    T::from_arg_matches(&command.get_matches_from(flags)).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_liveness_removes_only_that_phase() {
        let whole = (1..).map(Tape::draw).find(|tape| tape.liveness.is_some()).unwrap();
        let which = parsed::<Which>(&["--seed", &whole.seed.to_string(), "--no-liveness"]);
        let expected = serde_json::to_value(Tape { liveness: None, ..whole }).unwrap();
        assert_eq!(serde_json::to_value(which.tape().unwrap()).unwrap(), expected);
        assert_eq!(which.args(), ["--no-liveness"]);
    }

    #[test]
    fn a_replay_has_a_watchdog_by_default() {
        let parse = |flags: &[&str]| parsed::<ReplayArgs>(flags).run_options().stall_limit;
        assert_eq!(parse(&[]), Some(Duration::from_secs(20)));
        assert_eq!(parse(&["--stall-limit", "0"]), None);
    }
}
