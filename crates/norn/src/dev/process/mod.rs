//! The processes of `norn dev`, arranged so that none stays behind.
//!
//! ```text
//! supervisor       the process that the user has started, in the user's process group
//!   worker         relays, faults and report, in a group of its own
//!     nodes        each in a group of its own, so that Ctrl-C does not reach them
//!     command      in the user's group if that has a terminal, and otherwise in the worker's
//!     application  the command of `--app`, in a group of its own
//! ```
//!
//! The supervisor and the worker both adopt orphans, and each cleans up if the other is killed. `os::macos` lists the exceptions.

#![allow(clippy::disallowed_methods, reason = "the simulation does not run this module")]

pub(super) mod app_tree;
mod children;
mod interrupts;
mod os;
mod supervisor;
mod system;

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

pub(super) use children::{Child, Children};
pub(super) use interrupts::{Interrupts, catch_orphaning};
pub(super) use os::CAN_RESERVE_PORTS;
pub(super) use supervisor::supervise;

/// How long killed processes may take to end, and the pause between two checks.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
const KILL_PAUSE: Duration = Duration::from_millis(5);

/// The status that a shell gives a process that this signal has ended.
pub(super) fn status_of_signal(signal: i32) -> u8 {
    (128 + signal) as u8
}

/// The status as a shell shows it.
pub(super) fn shell_status(status: ExitStatus) -> u8 {
    match status.code() {
        Some(code) => code as u8,
        None => status_of_signal(status.signal().unwrap_or_default()),
    }
}
