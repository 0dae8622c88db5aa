//! `norn-drive`: runs the clients of a seed against real brokers, and writes their history. `tests/cluster/chaos.py` uses it.

// This program runs outside of any simulation, with real files and threads.
#![allow(clippy::disallowed_methods)]

#[cfg(not(madsim))]
mod drive;

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    drive::main()
}

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    eprintln!("norn-drive needs real sockets: build it without --cfg madsim");
    std::process::ExitCode::from(2)
}
