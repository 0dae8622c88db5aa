//! `norn-sim export-history` and `check-history`: histories as files, of simulated worlds and of real processes.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::PathBuf;

use clap::Args;
use norn_clients::check::file::{HistoryFile, ReadError};
use norn_clients::check::{violations, Event, Stats};

use crate::cli::{print_findings, stall_limit, Which, STALL_LIMIT_S};
use crate::report::{Finding, Verdict};
use crate::run::{report_of, run, RunOptions};
use crate::tape::TapeError;
use crate::timeline::{self, Timeline};
use crate::world::Outcome;

/// Selects a world, and where to write its history.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    which: Which,
    /// The history.
    #[arg(long, short, value_name = "FILE", default_value = "history.jsonl")]
    out: PathBuf,
}

/// Selects a history.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// A history of `export-history`, or of real processes (`make chaos-real`).
    file: PathBuf,
    /// Also write the page (HTML) of the run.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// Why a history cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error(transparent)]
    Tape(#[from] TapeError),
    #[error("the run ended before its history was complete: {0}")]
    Incomplete(String),
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: ReadError },
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
}

/// Runs a world and writes its history.
pub fn export(args: &ExportArgs) -> Result<Verdict, HistoryError> {
    let options =
        RunOptions { stall_limit: stall_limit(STALL_LIMIT_S), exports: true, ..RunOptions::default() };
    let mut report = run(args.which.tape()?, options);
    let history = report.exported.take().ok_or_else(|| HistoryError::Incomplete(report.first_finding()))?;
    let written = File::create(&args.out).and_then(|file| history.write(file));
    written.map_err(|source| HistoryError::Write { path: args.out.clone(), source })?;
    println!("{}", report.line());
    Ok(report.verdict)
}

/// Runs the checkers over a history, and prints what they find. Without acknowledged records or the final read no loss would show,
/// so such a history never passes.
pub fn check(args: &CheckArgs) -> Result<Verdict, HistoryError> {
    let read = File::open(&args.file)
        .map_err(ReadError::Io)
        .and_then(|file| HistoryFile::read(BufReader::new(file)));
    let file =
        Box::leak(Box::new(read.map_err(|source| HistoryError::Read { path: args.file.clone(), source })?));
    let found = violations(&file.events, &file.run.context).into_iter();
    let stats = Stats::of(&file.events);
    let outcome = Outcome {
        judged: file.events.contains(&Event::ReadBackEnded) && stats.acked_records > 0,
        findings: found.map(Finding::of_violation).collect(),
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
        report.timeline = Some(Box::new(Timeline::of_file(file)));
        fs::write(path, timeline::page(&report, line))
            .map_err(|source| HistoryError::Write { path: path.clone(), source })?;
    }
    Ok(report.verdict)
}
