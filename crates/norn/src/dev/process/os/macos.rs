//! The back end for macOS, on libproc and `lsof`.
//!
//! macOS gives each orphan to launchd, and does not tie the life of a child to its parent. So a process stays behind if its parent
//! has ended before the cleanup. All children of the worker stay behind if the worker itself is killed.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::process::parent_id;
use std::process::{Command, Stdio};
use std::ptr::{from_mut, null_mut};
use std::time::Duration;

use nix::sys::signal::SigSet;
use nix::unistd::{getpgrp, tcgetpgrp};

use super::{Process, Taken};
use crate::dev::process::system;

/// Whether [`adopt_orphans`] has an effect.
pub const CAN_ADOPT_ORPHANS: bool = false;
/// Whether a node can bind a port that another process has bound without listening.
pub const CAN_RESERVE_PORTS: bool = false;

/// The pause between two checks whether the parent has ended.
const PARENT_CHECK_PAUSE: Duration = Duration::from_millis(100);
/// Spare capacity for processes that start between counting and listing.
const SPARE_PIDS: usize = 256;

pub fn adopt_orphans() {}

/// Starts a thread that signals this process at the end of `parent`.
pub fn signal_at_end_of(parent: u32, signal: i32) -> io::Result<()> {
    let watch = move || {
        while parent_id() == parent {
            std::thread::sleep(PARENT_CHECK_PAUSE);
        }
        system::send(std::process::id().cast_signed(), signal);
    };
    std::thread::Builder::new().name("norn-parent".into()).spawn(watch).map(drop)
}

pub fn kill_at_end_of(_parent: u32) -> io::Result<()> {
    Ok(())
}

/// Waits for one of these blocked signals. The call does not name the sender, so a signal to the foreground job counts as the terminal's.
pub fn take_signal(signals: &SigSet) -> Option<Taken> {
    let signal = signals.wait().ok()? as i32;
    Some(Taken { signal, is_from_terminal: is_in_foreground() })
}

fn is_in_foreground() -> bool {
    let Ok(terminal) = File::open("/dev/tty") else { return false };
    tcgetpgrp(&terminal) == Ok(getpgrp())
}

pub fn all_pids() -> Vec<i32> {
    // SAFETY: without a buffer, the call only counts.
    let count = unsafe { libc::proc_listallpids(null_mut(), 0) };
    let mut pids: Vec<i32> = vec![0; usize::try_from(count).unwrap_or(0) + SPARE_PIDS];
    let bytes = size_of_val(pids.as_slice()) as libc::c_int;
    // SAFETY: the buffer has that many bytes.
    unsafe { libc::proc_listallpids(pids.as_mut_ptr().cast(), bytes) };

    // The kernel's own id is 0, like the unused entries.
    pids.retain(|pid| *pid > 0);
    pids
}

pub fn process(pid: i32) -> Option<Process> {
    // SAFETY: zeros are a valid `proc_bsdinfo`.
    let mut info: libc::proc_bsdinfo = unsafe { std::mem::zeroed() };
    let bytes = size_of_val(&info) as libc::c_int;
    // SAFETY: the buffer is a local of that size.
    let written =
        unsafe { libc::proc_pidinfo(pid, libc::PROC_PIDTBSDINFO, 0, from_mut(&mut info).cast(), bytes) };
    if written != bytes {
        return None;
    }
    Some(Process { pid, parent: info.pbi_ppid.cast_signed(), group: info.pbi_pgid.cast_signed() })
}

/// Whether one of these processes has the TCP connection from `local_port` to `remote_port`.
pub fn has_connection(pids: &BTreeSet<i32>, local_port: u16, remote_port: u16) -> bool {
    let pids: Vec<String> = pids.iter().map(i32::to_string).collect();
    if pids.is_empty() {
        return false;
    }
    let mut lsof = Command::new("/usr/sbin/lsof");
    lsof.args(["-n", "-P", "-Fn", "-a", "-iTCP", "-p", &pids.join(",")]);
    lsof.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());

    // The worker's reaper collects the status, so a wait here would fail.
    let Some(output) = lsof.spawn().ok().and_then(|child| child.stdout) else { return false };
    let sockets = io::read_to_string(output).unwrap_or_default();

    // Each connection is a line such as `n127.0.0.1:40396->127.0.0.1:9092`.
    let local_end = format!(":{local_port}->");
    let remote_end = format!(":{remote_port}");
    sockets.lines().any(|line| line.contains(&local_end) && line.ends_with(&remote_end))
}
