//! A range of a file that a connection can send without waiting for the disk.

use super::File;

/// A file range that was in the page cache a moment ago; see [`WriteHalf::send_cached`](crate::net::WriteHalf::send_cached). A
/// later change of the file may show in what the peer receives.
#[derive(Debug)]
pub struct CachedRange {
    #[cfg(not(madsim))]
    pub(crate) at: (File, u64),
    /// A copy of the cached bytes in simulation, so that a disk fault cannot fail the connection.
    #[cfg(madsim)]
    pub(crate) bytes: bytes::Bytes,
    len: usize,
}

impl CachedRange {
    /// The length in bytes.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        self.len
    }
}

impl File {
    /// The `len` bytes at `pos`, which were written together a short time ago. `None` if they have left the page cache since, or cannot
    /// be read.
    pub fn cached_range(&self, pos: u64, len: usize) -> Option<CachedRange> {
        // The oldest page is evicted first.
        let sample = if cfg!(madsim) { len } else { len.min(1) };
        let _read = self.read_cached(pos, sample)?.ok().filter(|read| read.len() == sample)?;
        Some(CachedRange {
            #[cfg(not(madsim))]
            at: (self.clone(), pos),
            #[cfg(madsim)]
            bytes: _read,
            len,
        })
    }
}
