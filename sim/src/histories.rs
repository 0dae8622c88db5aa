//! `norn-sim export-history` and `check-history`: histories as files, of simulated worlds and of real processes.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use clap::Args;
use norn_clients::check::file::{HistoryFile, ReadError};
use norn_clients::check::{Event, Stats, violations};

use crate::cli::{STALL_LIMIT_S, Which, print_findings, stall_limit};
use crate::report::{Finding, Verdict};
use crate::run::{RunOptions, report_of, run};
use crate::timeline::{self, Timeline};
use crate::world::Outcome;

/// Selects a scenario, and where to write its history.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    which: Which,
    /// The file to write the history to.
    #[arg(long, short, value_name = "FILE", default_value = "history.jsonl")]
    out: PathBuf,
}

/// Selects a history.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// A history file written by `export-history`, or by a test of real processes (`make chaos-real`).
    file: PathBuf,
    /// Also write an HTML report of the run to this file.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// Runs a world and writes its history.
pub fn export(args: &ExportArgs) -> Result<Verdict> {
    let options =
        RunOptions { stall_limit: stall_limit(STALL_LIMIT_S), exports: true, ..RunOptions::default() };
    let mut report = run(args.which.tape()?, options);
    let Some(history) = report.exported.take() else {
        bail!("the run ended before its history was complete: {}", report.first_finding());
    };
    let written = File::create(&args.out).and_then(|file| history.write(file));
    written.map_err(|error| anyhow!("cannot write {}: {error}", args.out.display()))?;
    println!("{}", report.line());
    Ok(report.verdict)
}

/// Runs the checkers over a history, and prints what they find. Without acknowledged records or the final read no loss would show,
/// so such a history never passes.
pub fn check(args: &CheckArgs) -> Result<Verdict> {
    let opened = File::open(&args.file).map(BufReader::new).map_err(ReadError::Io);
    let unreadable = |error| anyhow!("cannot read {}: {error}", args.file.display());
    let file = Box::leak(Box::new(opened.and_then(HistoryFile::read).map_err(unreadable)?));
    let found = violations(&file.events, &file.run.context).into_iter();
    let stats = Stats::of(&file.events);
    let outcome = Outcome {
        checked: file.events.contains(&Event::ReadBackEnded) && stats.acked_records > 0,
        findings: found.map(Finding::from_violation).collect(),
        stats,
        waits: file.events.iter().find_map(Event::waits_when_overdue).unwrap_or_default(),
        ..Outcome::default()
    };
    let mut report = report_of(file.run.seed, Ok(outcome));
    let line = format!(
        "seed={} verdict={} faults={} acked={} fetched={} commits={} time={:.1}s",
        report.seed,
        report.verdict,
        file.faults.len(),
        report.acked_records,
        report.fetched_records,
        report.commits,
        file.run.end.as_secs_f64(),
    );
    print_findings(&report);
    println!("{line}");
    if let Some(path) = &args.report {
        report.timeline = Some(Box::new(Timeline::from_file(file)));
        timeline::write_page(path, &report, line)?;
    }
    Ok(report.verdict)
}
