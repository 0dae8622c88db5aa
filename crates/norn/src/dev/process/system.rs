//! Linux's calls for processes and signals that the standard library lacks.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::{parent_id, ExitStatusExt};
use std::process::ExitStatus;

pub(super) fn checked(result: i32) -> io::Result<i32> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(result)
}

/// Signals a process, and returns whether that is permitted. No other process can have the id of a child that was not reaped yet.
pub(super) fn send(pid: i32, signal: i32) -> bool {
    assert!(pid > 0, "a signal goes to one process");
    // SAFETY: a call without pointers.
    unsafe { libc::kill(pid, signal) == 0 }
}

/// Makes this process the parent of each descendant that loses its own. An emulator may not offer that, which is no reason to fail.
pub(super) fn adopt_orphans() {
    let enabled: libc::c_ulong = 1;
    // SAFETY: a call without pointers.
    unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, enabled) };
}

/// Asks for a signal at the end of `parent`, and fails if it has ended already. Safe between fork and exec.
pub(super) fn signal_at_end_of(parent: u32, signal: i32) -> io::Result<()> {
    // SAFETY: a call without pointers.
    checked(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, signal as libc::c_ulong) })?;
    if parent_id() != parent {
        return Err(io::Error::from_raw_os_error(libc::ESRCH));
    }
    Ok(())
}

/// Ignores a signal, or gives it its default action. Returns whether it was ignored before. Safe between fork and exec.
pub(super) fn set_ignored(signal: i32, is_ignored: bool) -> bool {
    let action = if is_ignored { libc::SIG_IGN } else { libc::SIG_DFL };
    // SAFETY: it installs no code of ours.
    unsafe { libc::signal(signal, action) == libc::SIG_IGN }
}

/// Sets the soft limit of open files. Safe between fork and exec.
pub(super) fn set_descriptor_limit(limit: u64) -> io::Result<()> {
    let mut limits = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is to a local.
    checked(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limits) })?;
    limits.rlim_cur = limit;
    // SAFETY: the pointer is to a local.
    checked(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limits) })?;
    Ok(())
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
    all_processes().into_iter().filter(|pid| is_child(*pid)).collect()
}

/// The children that are not spared, with all their descendants. Parents come first.
pub(super) fn descendants(spared: &[i32]) -> Vec<i32> {
    let mut children_of: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for pid in all_processes() {
        if let Some(parent) = parent_of(pid) {
            children_of.entry(parent).or_default().push(pid);
        }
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

pub(super) fn all_processes() -> Vec<i32> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

fn parent_of(pid: i32) -> Option<i32> {
    // The name of a process need not be UTF-8.
    let status = std::fs::read(format!("/proc/{pid}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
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
/// so repeated calls end a whole tree.
pub(super) fn kill_children(spared: &[i32]) -> bool {
    let mut has_killed = false;
    for pid in children() {
        if !spared.contains(&pid) {
            has_killed |= send(pid, libc::SIGKILL);
        }
    }
    has_killed
}

/// Signals that stay pending until they are taken. Dropping this restores the thread's former mask.
pub(super) struct Blocked {
    signals: libc::sigset_t,
    former: libc::sigset_t,
}

impl Blocked {
    pub fn new(signals: &[i32]) -> Blocked {
        // SAFETY: zeros are a valid `sigset_t`, and the pointers are to a local.
        unsafe {
            let mut blocked = Blocked { signals: std::mem::zeroed(), former: std::mem::zeroed() };
            libc::sigemptyset(&mut blocked.signals);
            for signal in signals {
                libc::sigaddset(&mut blocked.signals, *signal);
            }
            libc::pthread_sigmask(libc::SIG_BLOCK, &blocked.signals, &mut blocked.former);
            blocked
        }
    }

    /// Waits for one of the signals. Returns `None` if the wait was interrupted, as by Ctrl-Z.
    pub fn take(&self) -> Option<libc::siginfo_t> {
        // SAFETY: zeros are a valid `siginfo_t`, and both pointers outlive the call.
        unsafe {
            let mut info = std::mem::zeroed();
            let signal = libc::sigwaitinfo(&self.signals, &mut info);
            (signal > 0).then_some(info)
        }
    }
}

impl Drop for Blocked {
    fn drop(&mut self) {
        // SAFETY: the mask outlives the call, and the last argument may be null.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &self.former, std::ptr::null_mut()) };
    }
}
