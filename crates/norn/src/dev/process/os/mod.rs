//! The parts of process management that differ between Linux and macOS. Both back ends have the same items.
//!
//! `sysinfo` could list the processes, but not their process groups.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "macos")]
pub use macos::*;

#[derive(Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: i32,
    pub parent: i32,
    pub group: i32,
}

/// A signal that was taken from the pending ones.
pub struct Taken {
    pub signal: i32,
    /// For SIGINT and SIGQUIT, whether the terminal has sent the signal.
    pub is_from_terminal: bool,
}
