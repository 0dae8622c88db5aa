//! System calls that `std::fs` does not offer. They use libc's functions, through `nix` where it has them, and never
//! raw system calls, so that a preloaded library can observe them or make them fail.

use std::ffi::CStr;
use std::fs;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use nix::sys::uio::pwritev;

use super::Space;

/// The maximum number of buffers in one call (`IOV_MAX` on Linux).
const BUFFERS_MAX: usize = 1024;
/// The size of each read that only loads data into the page cache.
const TOUCHED_AT_ONCE: usize = 64 << 10;

fn off_t(pos: u64) -> io::Result<libc::off_t> {
    libc::off_t::try_from(pos).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))
}

/// Repeats a call that a signal has interrupted.
fn retry<T>(mut call: impl FnMut() -> nix::Result<T>) -> nix::Result<T> {
    loop {
        match call() {
            Err(Errno::EINTR) => {}
            result => return result,
        }
    }
}

pub(super) fn write_all(file: &fs::File, mut pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
    let mut slices: Vec<IoSlice> =
        bufs.iter().filter(|buf| !buf.is_empty()).map(|buf| IoSlice::new(buf)).collect();
    let mut unwritten = slices.as_mut_slice();
    while !unwritten.is_empty() {
        let at = off_t(pos)?;
        let count = unwritten.len().min(BUFFERS_MAX);
        let done = retry(|| pwritev(file, &unwritten[..count], at))?;
        if done == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        pos += done as u64;
        IoSlice::advance_slices(&mut unwritten, done);
    }
    Ok(())
}

/// Reads up to `want` bytes from position `pos + bytes.len()`, appends them to `bytes`, and returns their number.
pub(super) fn pread(file: &fs::File, bytes: &mut Vec<u8>, want: usize, pos: u64) -> io::Result<usize> {
    let at = off_t(pos.saturating_add(bytes.len() as u64))?;
    bytes.reserve(want);
    let spare = bytes.spare_capacity_mut().as_mut_ptr();
    // SAFETY: `want` bytes are reserved behind the initialised ones. A safe call would need them zeroed first.
    let read = || unsafe { libc::pread(file.as_raw_fd(), spare.cast(), want, at) };
    let done = retry(|| Errno::result(read()))?.unsigned_abs();
    // SAFETY: the kernel has initialised that many of them.
    unsafe { bytes.set_len(bytes.len() + done) };
    Ok(done)
}

/// Reads the range into the page cache, up to the end of the file.
pub(super) fn touch(file: &fs::File, mut pos: u64, len: u64) -> io::Result<()> {
    let end = pos + len;
    let mut scratch = Vec::with_capacity(TOUCHED_AT_ONCE);
    while pos < end {
        scratch.clear();
        match pread(file, &mut scratch, TOUCHED_AT_ONCE.min((end - pos) as usize), pos)? {
            0 => break,
            read => pos += read as u64,
        }
    }
    Ok(())
}

/// Like [`pread`], but `EAGAIN` instead of waiting for the device.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(super) fn pread_nowait(file: &fs::File, bytes: &mut Vec<u8>, want: usize, pos: u64) -> io::Result<usize> {
    let at = off_t(pos.saturating_add(bytes.len() as u64))?;
    bytes.reserve(want);
    let slice = libc::iovec { iov_base: bytes.spare_capacity_mut().as_mut_ptr().cast(), iov_len: want };
    // SAFETY: `want` bytes are reserved behind the initialised ones.
    let read = || unsafe { libc::preadv2(file.as_raw_fd(), &slice, 1, at, libc::RWF_NOWAIT) };
    let done = retry(|| Errno::result(read()))?.unsigned_abs();
    // SAFETY: the kernel has initialised that many of them.
    unsafe { bytes.set_len(bytes.len() + done) };
    Ok(done)
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(super) fn pread_nowait(_: &fs::File, _: &mut Vec<u8>, _: usize, _: u64) -> io::Result<usize> {
    Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP))
}

/// Starts to write the file's dirty pages, without waiting for them. As in PostgreSQL, an error counts as a failed fsync, because
/// the kernel may have dropped the pages.
#[cfg(target_os = "linux")]
pub(super) fn start_write_back(file: &fs::File) -> io::Result<()> {
    // SAFETY: a call without pointers.
    let start = || unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    match retry(|| Errno::result(start())) {
        Ok(_) | Err(Errno::ENOSYS) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn start_write_back(_: &fs::File) -> io::Result<()> {
    Ok(())
}

/// Looks up the fields in `mask`. Unlike stat(2), this asks no server, and leaves the timestamps alone: once those are read, Linux
/// logs a new one with the next write.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn statx(path: &CStr, mask: libc::c_uint) -> io::Result<libc::statx> {
    let mut stat = std::mem::MaybeUninit::<libc::statx>::zeroed();
    let flags = libc::AT_STATX_DONT_SYNC;
    // SAFETY: a terminated path and a place for the result.
    let mut look_up =
        || unsafe { libc::statx(libc::AT_FDCWD, path.as_ptr(), flags, mask, stat.as_mut_ptr()) };
    retry(|| Errno::result(look_up()))?;
    // SAFETY: statx succeeded; besides, zeros are a valid value.
    Ok(unsafe { stat.assume_init() })
}

/// The inode number of the file at `path`.
pub(super) fn inode(path: &CStr) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    // An old kernel or a seccomp filter may reject statx, so stat(2) confirms each failure.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if let Ok(stat) = statx(path, libc::STATX_INO) {
        return Ok(stat.stx_ino);
    }
    Ok(fs::metadata(std::ffi::OsStr::from_bytes(path.to_bytes()))?.ino())
}

/// The id of the mount that contains `path`, which no other mount gets until a reboot. `None` before Linux 6.8.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(super) fn unique_mount_id(path: &Path) -> Option<u64> {
    let path = std::ffi::CString::new(path.as_os_str().as_bytes()).ok()?;
    let stat = statx(&path, libc::STATX_MNT_ID_UNIQUE).ok()?;
    (stat.stx_mask & libc::STATX_MNT_ID_UNIQUE != 0).then_some(stat.stx_mnt_id)
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(super) fn unique_mount_id(_: &Path) -> Option<u64> {
    None
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(super) fn is_tmpfs(path: &Path) -> bool {
    use nix::sys::statfs::{TMPFS_MAGIC, statfs};
    statfs(path).is_ok_and(|stat| stat.filesystem_type() == TMPFS_MAGIC)
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(super) fn is_tmpfs(_: &Path) -> bool {
    false
}

pub(super) fn allocate(file: &fs::File, len: u64) -> io::Result<()> {
    if len == 0 {
        return Ok(());
    }
    #[cfg(target_os = "linux")]
    {
        use nix::fcntl::{FallocateFlags, fallocate};
        let len = off_t(len)?;
        match retry(|| fallocate(file, FallocateFlags::empty(), 0, len)) {
            Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => {}
            result => return result.map_err(io::Error::from),
        }
    }
    // The file system cannot reserve space: set at least the length.
    if file.metadata()?.len() < len { file.set_len(len) } else { Ok(()) }
}

pub(crate) fn space(root: &Path) -> io::Result<Space> {
    let stat = retry(|| statvfs(root))?;
    #[allow(clippy::unnecessary_cast)] // The types differ between platforms.
    let bytes = |blocks: libc::fsblkcnt_t| (blocks as u64).saturating_mul(stat.fragment_size() as u64);
    Ok(Space { total: bytes(stat.blocks()), usable: bytes(stat.blocks_available()) })
}
