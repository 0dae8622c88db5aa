//! The POSIX calls for processes and signals that the standard library lacks.
//!
//! The waits use libc: `nix` loses the status of a child that a real-time signal has ended, and has no `waitid` on macOS.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill};
use nix::unistd::Pid;

use super::os::{self, Taken};

/// Signals a process, and returns whether that is permitted. No other process can have the id of a child that was not reaped yet.
pub(super) fn send(pid: i32, signal: i32) -> bool {
    assert!(pid > 0, "a signal goes to one process");
    Signal::try_from(signal).and_then(|signal| kill(Pid::from_raw(pid), signal)).is_ok()
}

/// Gives a signal a handler that does nothing. Unlike an ignored signal, it has its default action again after exec.
pub(super) fn set_empty_handler(signal: i32) {
    extern "C" fn handler(_: libc::c_int) {}
    // SAFETY: the handler has the right type. `signal` of the C library restarts interrupted calls.
    unsafe { libc::signal(signal, handler as extern "C" fn(libc::c_int) as usize) };
}

/// Ignores a signal, or gives it its default action. Returns whether it was ignored before. Safe between fork and exec.
pub(super) fn set_ignored(signal: i32, is_ignored: bool) -> bool {
    let action = if is_ignored { libc::SIG_IGN } else { libc::SIG_DFL };
    // SAFETY: it installs no code of ours.
    unsafe { libc::signal(signal, action) == libc::SIG_IGN }
}

/// Sets the soft limit of open files. Safe between fork and exec.
pub(super) fn set_descriptor_limit(limit: u64) -> io::Result<()> {
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, limit, hard_limit)?)
}

/// Reaps a child that has ended, if there is one.
pub(super) fn reap() -> Option<(i32, ExitStatus)> {
    let mut status = 0;
    // SAFETY: the pointer is to a local.
    let pid = unsafe { libc::waitpid(-1, &mut status, libc::WNOHANG) };
    (pid > 0).then(|| (pid, ExitStatus::from_raw(status)))
}

/// The children of this process, with those that were not reaped yet.
pub(super) fn children() -> Vec<i32> {
    os::all_pids().into_iter().filter(|pid| is_child(*pid)).collect()
}

/// The children that are not spared, with all their descendants. Parents come first.
pub(super) fn descendants(spared: &[i32]) -> Vec<i32> {
    let mut children_of: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for process in os::all_pids().into_iter().filter_map(os::process) {
        children_of.entry(process.parent).or_default().push(process.pid);
    }

    let mut found = children();
    found.retain(|pid| !spared.contains(pid));
    let mut next = 0;
    while let Some(parent) = found.get(next) {
        found.extend(children_of.remove(parent).unwrap_or_default());
        next += 1;
    }
    found
}

fn is_child(pid: i32) -> bool {
    let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
    // SAFETY: zeros are a valid `siginfo_t`, and the pointer is to a local. With these options the call changes nothing.
    unsafe {
        let mut info = std::mem::zeroed();
        libc::waitid(libc::P_PID, pid.unsigned_abs(), &mut info, options) == 0
    }
}

/// Kills the children that are not spared, and returns whether there were any. This process then adopts their children,
/// so repeated calls end a whole tree. Without adoption, one call kills the whole tree.
pub(super) fn kill_children(spared: &[i32]) -> bool {
    let victims = if os::CAN_ADOPT_ORPHANS { children() } else { descendants(spared) };
    let mut has_killed = false;
    for pid in victims {
        if !spared.contains(&pid) {
            has_killed |= send(pid, libc::SIGKILL);
        }
    }
    has_killed
}

/// Signals that stay pending until they are taken. Dropping this restores the thread's former mask.
pub(super) struct Blocked {
    signals: SigSet,
    former: SigSet,
}

impl Blocked {
    pub fn new(signals: SigSet) -> io::Result<Blocked> {
        let former = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        Ok(Blocked { signals, former })
    }

    /// Waits for one of the signals. Returns `None` if the wait was interrupted, as by Ctrl-Z.
    pub fn take(&self) -> Option<Taken> {
        os::take_signal(&self.signals)
    }
}

impl Drop for Blocked {
    fn drop(&mut self) {
        // The call fails only for an invalid operation.
        let _ = self.former.thread_set_mask();
    }
}
