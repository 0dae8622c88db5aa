//! `norn dev`: a temporary cluster for testing an application, with fault injection and a report.
//!
//! The nodes in `cluster` are child processes. Clients and peers reach them through `relay`, which applies the `faults` and records
//! traffic for the `report`. A `series` has one `run` per seed, and each run has a new cluster and the user's `workload`.
//! The `process` module ensures that no process outlives `norn dev`.

mod application;
mod args;
mod cluster;
mod control;
mod error;
mod faults;
mod junit;
mod outcome;
mod ports;
mod process;
mod relay;
mod report;
mod run;
mod seeds;
mod series;
mod workload;

use std::path::Path;
use std::process::ExitCode;

pub(crate) use args::{DevArgs, HELP};
use args::{DevCommand, RunArgs};
use cluster::DataError;
use error::DevError;
use process::{Children, Interrupts};
use run::Runner;

use crate::cli;
use crate::output::{print_error, warn};

/// Runs the command. The process must not have started a thread yet.
pub(crate) fn main(args: DevArgs) -> ExitCode {
    match args.subcommand {
        Some(DevCommand::Fault(fault)) => cli::run(control::request_fault(fault)),
        None => ExitCode::from(status_of(supervise(args.run))),
    }
}

fn status_of(result: Result<u8, DevError>) -> u8 {
    result.unwrap_or_else(|error| {
        print_error(&error.to_string());
        error.status()
    })
}

fn supervise(mut args: RunArgs) -> Result<u8, DevError> {
    args.add_topics_of_environment()?;
    args.check()?;
    cluster::check_settings(args.nodes, &args.set)?;
    if args.is_seeded() && usize::from(args.nodes) < faults::FAILOVER_NODES_MIN {
        warn("no leader fails over with fewer than three nodes: use --nodes 3 to test that too");
    }

    let scratch = cluster::scratch::random_path();
    let worker = |command_group| status_of(work(&args, &scratch, command_group));
    process::supervise(&scratch, worker).map_err(DevError::System)
}

/// The worker process. It has one thread for tasks, since the kernel ties the life of a child to the thread that has spawned it.
fn work(args: &RunArgs, scratch: &Path, command_group: i32) -> Result<u8, DevError> {
    let _scratch_lock = if args.data.is_none() {
        let unusable = |source| DataError::Scratch { path: scratch.to_owned(), source };
        Some(cluster::scratch::create(scratch).map_err(unusable)?)
    } else {
        None
    };

    // Each relayed connection takes two descriptors, and the usual limit is 1,024. A smaller test still runs if this fails.
    let user_limit = norn_env::descriptors::raise_limit().ok().map(|raised| raised.from);

    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(DevError::System)?;
    let result = runtime.block_on(async {
        let mut orphaned = process::catch_orphaning().map_err(DevError::System)?;
        let interrupts = Interrupts::catch().map_err(DevError::System)?;
        let (children, _reaper) = Children::start(user_limit).map_err(DevError::System)?;
        let program = std::env::current_exe().map_err(DevError::System)?;
        let runner = Runner { args, scratch, program, command_group, children, interrupts };
        norn_env::select! {
            _ = orphaned.recv() => Ok(outcome::FAILED),
            status = Box::pin(series::run(runner)) => status,
        }
    });
    runtime.shutdown_background();
    result
}
