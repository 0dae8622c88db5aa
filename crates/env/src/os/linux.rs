//! The back end for Linux.

use std::io;
use std::os::fd::BorrowedFd;

use nix::poll::PollFlags;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::sendfile::sendfile;

/// The event with which poll(2) reports that the peer has closed its half of a connection.
pub(crate) const POLL_PEER_CLOSED: PollFlags = PollFlags::from_bits_retain(libc::POLLRDHUP);

pub(crate) type ThreadId = libc::pid_t;

pub(crate) fn current_thread() -> ThreadId {
    nix::unistd::gettid().as_raw()
}

/// Does nothing if the thread has ended.
pub(crate) fn signal_thread(thread: ThreadId, signal: libc::c_int) {
    // SAFETY: a call without pointers.
    unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, signal) };
}

/// Sets the nice value of this thread to that of the main thread plus `increment`.
pub(crate) fn lower_thread_priority(increment: i32) {
    // SAFETY: calls without pointers. On Linux, each thread has its own value.
    unsafe {
        let of_process = libc::getpriority(libc::PRIO_PROCESS, std::process::id());
        libc::setpriority(libc::PRIO_PROCESS, 0, of_process + increment);
    }
}

/// The number of blocks that this thread has requested from storage devices, including read-ahead.
pub(crate) fn device_reads_of_thread() -> u64 {
    getrusage(UsageWho::RUSAGE_THREAD).map_or(0, |usage| usage.block_reads().unsigned_abs())
}

/// Sends up to `count` bytes of a file to a socket, and returns their number.
pub(crate) fn send_file(
    socket: BorrowedFd,
    file: BorrowedFd,
    mut at: libc::off_t,
    count: u64,
) -> io::Result<u64> {
    let sent = sendfile(socket, file, Some(&mut at), count as usize)?;
    Ok(sent as u64)
}

/// The highest limit of open files that this process may set.
pub(crate) fn open_files_max(hard_limit: u64) -> u64 {
    hard_limit
}

pub(crate) fn memory_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let digits = total.trim().strip_suffix(" kB")?;
    let kibibytes: u64 = digits.parse().ok()?;
    kibibytes.checked_mul(1024)
}
