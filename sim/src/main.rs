//! `norn-sim`: runs the broker in a simulated world that one seed determines.
//!
//! The seed generates a [`tape`], [`world`] executes it, and [`run`] reports the result, all in one process.
//! [`sweep`] starts many such processes, [`mutants`] sweeps known bugs, and [`shrink`] minimises the tape of a
//! failure. All of it needs a build with `--cfg madsim`.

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
    eprintln!("norn-sim must be built with RUSTFLAGS='--cfg madsim' (and a target directory of its own): make build-sim");
    std::process::ExitCode::from(2)
}
