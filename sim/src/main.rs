//! `norn-sim`: runs the broker in a simulated world that one seed determines. It needs a build with
//! `--cfg madsim`.
//!
//! The seed generates a [`tape`], [`world`] executes it, and [`run`] reports the result, all in one process.
//! [`sweep`] starts many such processes, [`mutants`] sweeps known bugs, and [`shrink`] minimises the tape of
//! a failure.
//!
//! - `faults` injects the tape's faults at their times, and contains the simulated operator.
//! - `invariants` checks the nodes' state at each change, and `rules` bounds the waits, lag and gauges of
//!   every feature.
//! - `world` also decides which effects of faults are tolerated, and runs the final checks of the disks and the cluster.
//! - `timeline` writes a run as an HTML page.
//! - The crate `norn-clients` has the Kafka clients, and the checkers of their history.
//! - `norn_env::sim` has the simulated clocks, TCP, disks, object stores and processes.
//!
//! The CPU time of a seed is roughly proportional to its number of events. No single part of the code
//! dominates the profile.

// The parent process of a sweep needs threads, processes and real time, which broker code must not use.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::disallowed_macros)]

#[cfg(madsim)]
mod allocator;
#[cfg(madsim)]
mod cli;
#[cfg(madsim)]
mod corpus;
#[cfg(madsim)]
mod diff;
#[cfg(madsim)]
mod faults;
#[cfg(madsim)]
mod follow;
#[cfg(madsim)]
mod functions;
#[cfg(madsim)]
mod histories;
#[cfg(madsim)]
mod invariants;
#[cfg(madsim)]
mod mutants;
#[cfg(madsim)]
mod notes;
#[cfg(madsim)]
mod probes;
#[cfg(madsim)]
mod replay;
#[cfg(madsim)]
mod report;
#[cfg(madsim)]
mod rules;
#[cfg(madsim)]
mod run;
#[cfg(madsim)]
mod shrink;
#[cfg(madsim)]
mod signature;
#[cfg(madsim)]
mod sweep;
#[cfg(madsim)]
mod tape;
#[cfg(madsim)]
mod timeline;
#[cfg(madsim)]
mod when;
#[cfg(madsim)]
mod world;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    cli::main()
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eprintln!(
        "norn-sim must be built with RUSTFLAGS='--cfg madsim' (and a target directory of its own): make build-sim"
    );
    std::process::ExitCode::from(2)
}
