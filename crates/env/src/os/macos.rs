//! The back end for macOS.

use std::ffi::CStr;
use std::io;
use std::os::fd::BorrowedFd;
use std::ptr::{from_mut, null_mut};

use nix::errno::Errno;
use nix::poll::PollFlags;
use nix::sys::sendfile::sendfile;

/// `OPEN_MAX` of the system's headers, a limit of open files that every version accepts.
const OPEN_MAX: u64 = 10_240;

/// The event with which poll(2) reports that the peer has closed its half of a connection.
pub(crate) const POLL_PEER_CLOSED: PollFlags = PollFlags::POLLHUP;

pub(crate) type ThreadId = libc::pthread_t;

pub(crate) fn current_thread() -> ThreadId {
    // SAFETY: a call without arguments.
    unsafe { libc::pthread_self() }
}

/// Does nothing if the thread has ended.
pub(crate) fn signal_thread(thread: ThreadId, signal: libc::c_int) {
    // SAFETY: unlike glibc, the C library of macOS looks the handle up in its list of threads before it uses it.
    unsafe { libc::pthread_kill(thread, signal) };
}

/// Does nothing, because a nice value applies to the whole process.
pub(crate) fn lower_thread_priority(_increment: i32) {}

/// Returns 0, because macOS has no such count per thread.
pub(crate) fn device_reads_of_thread() -> u64 {
    0
}

/// Sends up to `count` bytes of a file to a socket, and returns their number.
pub(crate) fn send_file(
    socket: BorrowedFd,
    file: BorrowedFd,
    at: libc::off_t,
    count: u64,
) -> io::Result<u64> {
    assert!(count > 0, "a count of 0 would send the whole file");
    let len = libc::off_t::try_from(count).map_err(|_| io::ErrorKind::InvalidInput)?;
    let (result, sent) = sendfile(file, socket, at, Some(len), None, None);
    match result {
        Ok(()) => Ok(sent.unsigned_abs()),
        // A partial transfer fails with one of these errors.
        Err(Errno::EAGAIN | Errno::EINTR) if sent > 0 => Ok(sent.unsigned_abs()),
        Err(errno) => Err(errno.into()),
    }
}

/// The highest limit of open files that this process may set. The hard limit is usually infinite, but the kernel has its own.
pub(crate) fn open_files_max(hard_limit: u64) -> u64 {
    let of_kernel = kernel_number(c"kern.maxfilesperproc").unwrap_or(OPEN_MAX);
    hard_limit.min(of_kernel)
}

pub(crate) fn memory_bytes() -> Option<u64> {
    kernel_number(c"hw.memsize")
}

/// Reads a positive sysctl value of 32 or 64 bits. Every Mac is little-endian, so the shorter kind fills the lower half.
fn kernel_number(name: &CStr) -> Option<u64> {
    let mut value: u64 = 0;
    let mut len = size_of_val(&value);
    // SAFETY: the name is terminated, and `value` has `len` bytes.
    let result =
        unsafe { libc::sysctlbyname(name.as_ptr(), from_mut(&mut value).cast(), &mut len, null_mut(), 0) };
    (result == 0).then_some(value)
}
