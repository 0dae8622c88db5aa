//! Reads a file, and notices when its pages come from the device again. Such pages may differ from what was written.
//!
//! The kernel reads ahead without telling how far, so only the lowest position counts. No single signal shows every load:
//!
//! - A non-blocking read fails with `EAGAIN` at the first missing page, and starts to load it.
//! - `mincore` finds missing pages without loading them. It costs about 5 µs, so only long ranges and blocking reads use it.
//! - The thread's count of device reads shows the rest: a device that responds before a non-blocking read returns, and a write to
//!   a part of a missing page. Reading that count twice costs more than a short read.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use nix::unistd::{SysconfVar, sysconf};

use super::calls::{pread, pread_nowait, touch};
use crate::os;

/// Reads above this length first get the file's length, so that a wrong length from a corrupt index causes no large
/// allocation.
const UNCHECKED_READ_MAX: usize = 1 << 20;
const NOTHING_LOADED: u64 = u64::MAX;

/// The loads of one open file.
pub(super) struct PageCache {
    /// The lowest position of a page that was loaded since the last [`PageCache::take_loaded_from`].
    loaded_from: AtomicU64,
}

impl PageCache {
    /// Any page may have been loaded while the file was closed.
    pub fn new() -> PageCache {
        PageCache { loaded_from: AtomicU64::new(0) }
    }

    pub fn take_loaded_from(&self) -> Option<u64> {
        let position = self.loaded_from.swap(NOTHING_LOADED, SeqCst);
        (position != NOTHING_LOADED).then_some(position)
    }

    /// Returns whether the cache has the whole range. Missing pages count as loaded, because the caller is about to use them.
    pub fn probe(&self, file: &fs::File, pos: u64, len: u64) -> bool {
        // A file that cannot be mapped may lack any page.
        let Some(missing) = first_missing(file, pos, len).unwrap_or(Some(pos)) else { return true };
        self.note_load(missing);
        false
    }

    /// Reads `len` bytes, or fewer at the end of the file. May block.
    pub fn read(&self, file: &fs::File, pos: u64, mut len: usize) -> io::Result<Bytes> {
        if len > UNCHECKED_READ_MAX {
            let rest = file.metadata()?.len().saturating_sub(pos);
            len = usize::try_from(rest).map_or(len, |rest| rest.min(len));
        }
        self.probe(file, pos, len as u64);

        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let want = len - bytes.len();
            if pread(file, &mut bytes, want, pos)? == 0 {
                break;
            }
        }
        Ok(bytes.into())
    }

    /// Reads `len` bytes without blocking. `None` if the cache lacks some of them.
    pub fn read_nowait(&self, file: &fs::File, pos: u64, len: usize) -> io::Result<Option<Bytes>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let want = len - bytes.len();
            let next = pos.saturating_add(bytes.len() as u64);
            match pread_nowait(file, &mut bytes, want, pos) {
                // Linux 5.9 and 5.10 may return 0 before the end of the file (readv(2)). Only a blocking read can confirm the end.
                Ok(0) => return Ok(None),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.note_load(next);
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Some(bytes.into()))
    }

    /// Loads a range. May block.
    pub fn bring_in(&self, file: &fs::File, pos: u64, len: u64) -> io::Result<()> {
        self.probe(file, pos, len);
        touch(file, pos, len)
    }

    /// Runs a call that accesses the file at `pos`, and notes a load if the call has read from a device.
    pub fn watch<T>(&self, pos: u64, call: impl FnOnce() -> T) -> T {
        let before = os::device_reads_of_thread();
        let result = call();
        if os::device_reads_of_thread() != before {
            self.note_load(pos);
        }
        result
    }

    fn note_load(&self, pos: u64) {
        self.loaded_from.fetch_min(pos - pos % page_size(), SeqCst);
    }
}

fn page_size() -> u64 {
    let bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
    bytes.expect("every POSIX system has a page size").unsigned_abs()
}

/// The position of the first page of the range that the cache lacks.
fn first_missing(file: &fs::File, pos: u64, len: u64) -> io::Result<Option<u64>> {
    if len == 0 {
        return Ok(None);
    }
    let page = page_size();
    let start = pos - pos % page;
    let offset = libc::off_t::try_from(start).map_err(io::Error::other)?;
    let mapped = usize::try_from(pos - start + len).map_err(io::Error::other)?;
    let mut pages = vec![0u8; mapped.div_ceil(page as usize)];

    // SAFETY: the kernel picks the address, and nothing accesses the mapping.
    let address = unsafe {
        libc::mmap(std::ptr::null_mut(), mapped, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), offset)
    };
    if address == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: `pages` has a byte for each page of the mapping.
    let result = unsafe { libc::mincore(address, mapped, pages.as_mut_ptr().cast()) };
    let probed = if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    // SAFETY: the mapping has no other user.
    unsafe { libc::munmap(address, mapped) };
    probed?;

    let missing = pages.iter().position(|flags| flags & 1 == 0);
    Ok(missing.map(|index| start + index as u64 * page))
}
