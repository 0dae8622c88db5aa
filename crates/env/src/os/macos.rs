//! The back end for macOS.

use std::ffi::CStr;
use std::io;
use std::os::fd::RawFd;
use std::ptr::{from_mut, null_mut};

/// `OPEN_MAX` of the system's headers, a limit of open files that every version accepts.
const OPEN_MAX: u64 = 10_240;

/// The event with which poll(2) reports that the peer has closed its half of a connection.
pub(crate) const POLL_PEER_CLOSED: libc::c_short = libc::POLLHUP;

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
pub(crate) fn send_file(socket: RawFd, file: RawFd, at: libc::off_t, count: u64) -> io::Result<u64> {
    assert!(count > 0, "a count of 0 would send the whole file");
    let mut len = libc::off_t::try_from(count).map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: `len` is a local, and the headers may be null.
    if unsafe { libc::sendfile(file, socket, at, &mut len, null_mut(), 0) } != 0 {
        // A partial transfer fails with one of these errors, and leaves its size in `len`.
        let error = io::Error::last_os_error();
        let is_partial = len > 0 && matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EINTR));
        if !is_partial {
            return Err(error);
        }
    }
    Ok(len.unsigned_abs())
}

/// The highest limit of open files that this process may set. The hard limit is usually infinite, but the kernel has its own.
pub(crate) fn open_files_max(limits: &libc::rlimit) -> u64 {
    let of_kernel = kernel_number(c"kern.maxfilesperproc").unwrap_or(OPEN_MAX);
    limits.rlim_max.min(of_kernel)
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
