//! Runs a world again for a person to examine: faults with their times, log lines on demand, and all findings.

pub mod history;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use self::history::RecordPosition;
use crate::cli::{STALL_LIMIT_S, Which, print_findings, stall_limit, warn_of_unknown_probes};
use crate::report::Verdict;
use crate::run::{RunOptions, run};

/// The default filter for log lines.
const PHASES_AND_FAULTS: &str = "off,norn_sim=info";

/// Selects a scenario, and what to print.
#[derive(Debug, Args)]
pub struct ReplayArgs {
    #[command(flatten)]
    which: Which,
    /// Stop at this virtual time, in seconds, without running the checkers.
    #[arg(long, value_name = "SECONDS")]
    until: Option<f64>,
    /// Report a hang, with its stack, if virtual time does not advance for this many seconds of real time. 0 disables the limit.
    #[arg(long, value_name = "SECONDS", default_value_t = STALL_LIMIT_S)]
    stall_limit: u64,
    /// Print the log lines that match this filter, in RUST_LOG syntax: norn_broker=debug,norn_log=trace. Phases and faults are
    /// always printed.
    #[arg(long, value_name = "FILTER")]
    trace: Option<String>,
    /// Print what clients observed at one offset: writes, acknowledgements, reads, truncations.
    #[arg(long, value_name = "TOPIC-PARTITION@OFFSET", value_parser = RecordPosition::parse)]
    history: Option<RecordPosition>,
    /// Write the tape to this file, to edit it and run it with --tape.
    #[arg(long, value_name = "FILE")]
    save_tape: Option<PathBuf>,
}

impl ReplayArgs {
    /// The options of the run.
    pub fn run_options(&self) -> RunOptions {
        let filter = match &self.trace {
            Some(filter) => format!("{filter},norn_sim=info"),
            None => PHASES_AND_FAULTS.to_owned(),
        };
        RunOptions {
            until: self.until.map(|seconds| Duration::from_secs_f64(seconds.max(0.0))),
            trace: Some(filter),
            stall_limit: stall_limit(self.stall_limit),
            history: self.history.clone(),
            ..RunOptions::default()
        }
    }
}

/// Runs the world and prints the result.
pub fn replay(args: &ReplayArgs) -> Result<Verdict> {
    let tape = args.which.tape()?;
    if let Some(path) = &args.save_tape {
        tape.save(path)?;
    }
    println!(
        "brokers: {}",
        tape.world.brokers.iter().map(|broker| format!("{:?}", broker.config)).collect::<String>()
    );

    warn_of_unknown_probes(&tape);
    let report = run(tape, args.run_options());
    print_findings(&report);
    for line in &report.history {
        println!("{line}");
    }
    println!("{}", report.line());
    Ok(report.verdict)
}
