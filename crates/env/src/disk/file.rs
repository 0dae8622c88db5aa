//! The handle of a file, which keeps its descriptor or borrows one from the disk's cache.

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use super::cache::{CachedFile, for_reader, removed};
use super::descriptor::Descriptor;
use super::tail::TailSplit;

/// An open file. Clones share the descriptor. It remains usable after its path was renamed or removed; but see
/// [`Disk::open_cached`](super::Disk::open_cached).
#[derive(Clone)]
pub struct File(pub(super) Kind, pub(super) Option<Arc<dyn Verifier>>);

/// Knows the content of a file; see [`File::with_verifier`].
pub trait Verifier: Send + Sync {
    /// Returns whether these bytes were written or verified since they last [came from the device](File::take_loaded_from).
    fn is_verified(&self, bytes: Range<u64>) -> bool;

    /// Fails if these bytes have changed.
    fn verify(&self, bytes: Range<u64>) -> BoxFuture<'_, io::Result<()>>;
}

#[derive(Clone)]
pub(super) enum Kind {
    Kept(Arc<Descriptor>),
    Cached(Arc<CachedFile>),
    /// A closed handle, which keeps only the file's path.
    Closed(Arc<str>),
}

impl File {
    /// A handle with the same path that keeps no file open, and fails each operation.
    pub fn closed(&self) -> File {
        File(Kind::Closed(self.path().into()), None)
    }

    /// Returns a handle that reads and sends only bytes that `verifier` accepts.
    pub fn with_verifier(self, verifier: Arc<dyn Verifier>) -> File {
        File(self.0, Some(verifier))
    }

    /// Lets the handle's [`Verifier`] check a range, even if no page of it has come from the device.
    pub async fn verify(&self, pos: u64, len: u64) -> io::Result<()> {
        let Some(verifier) = &self.1 else { return Ok(()) };
        verifier.verify(pos..pos + len).await
    }

    /// Returns the position from which pages may have come from the device since the last call, through this handle or a clone.
    /// That includes read-ahead, but not the reads of other processes.
    pub fn take_loaded_from(&self) -> Option<u64> {
        match self.if_open() {
            Ok(Some(open)) => open.take_loaded_from(),
            // The record of loads ends with the descriptor.
            Ok(None) | Err(_) => Some(0),
        }
    }

    /// Makes [`File::take_loaded_from`] report the pages of a range that the page cache lacks. Never blocks.
    pub fn probe(&self, pos: u64, len: u64) {
        let len = self.tail_range().map_or(len, |tail| len.min(tail.start.saturating_sub(pos)));
        if len > 0
            && let Ok(Some(open)) = self.if_open()
        {
            open.probe(pos, len);
        }
    }

    /// Returns whether both handles stem from the same opening of a file, and are not [closed](File::closed).
    pub fn is_clone_of(&self, other: &File) -> bool {
        match (&self.0, &other.0) {
            (Kind::Kept(one), Kind::Kept(other)) => Arc::ptr_eq(one, other),
            (Kind::Cached(one), Kind::Cached(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    /// Reads `len` bytes at `pos`; fewer only at the end of the file. Fails after a failed sync, see
    /// [`File::sync_data`].
    pub async fn read_at(&self, pos: u64, len: usize) -> io::Result<Bytes> {
        let split = self.split_at_tail(pos, len as u64);
        let written = match &split {
            Some(TailSplit { written: 0, .. }) => Bytes::new(),
            _ => self.read_written(pos, split.as_ref().map_or(len, |split| split.written as usize)).await?,
        };
        Ok(match split {
            Some(split) => split.join(written),
            None => written,
        })
    }

    async fn read_written(&self, pos: u64, len: usize) -> io::Result<Bytes> {
        let read = move |open: Descriptor| async move { open.read_at(pos, len).await };
        let unverified = self.read(read).await?;
        if self.is_verified(pos, len as u64) {
            return Ok(unverified);
        }

        // The verifier makes its own read, which vouches for the bytes only if they are the same before and after it.
        self.verify(pos, len as u64).await?;
        let bytes = self.read(read).await?;
        if bytes != unverified {
            self.verify(pos, len as u64).await?;
        }
        Ok(bytes)
    }

    /// Writes the buffers one after the other at `pos`. After an error, any part of them may have been written. A gap
    /// after the old end reads as zeros. When this returns, other handles see the bytes, and they survive the death
    /// of this process. They survive a power loss only after [`File::sync_data`].
    pub async fn write_at(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let (open, _change) = self.begin_change().await?;
        open.write_at(pos, bufs).await
    }

    /// Like [`File::write_at`], for one of many files that are written at the same time. Short writes share a job of the disk's
    /// threads. Includes [`File::check_name`].
    pub async fn write_with_others(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let (open, _change) = self.begin_change().await?;
        open.write_with_others(pos, bufs).await
    }

    /// Like [`File::write_at`], but also starts an fsync right after the write. The caller gets its result from
    /// [`File::sync_data`] as usual. This saves two thread switches if the caller syncs immediately, and wastes an fsync
    /// otherwise. Includes [`File::check_name`].
    pub async fn write_and_begin_sync(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let (open, _change) = self.begin_change().await?;
        open.write_and_begin_sync(pos, bufs).await
    }

    /// Runs [`File::write_at`] and then [`File::sync_data`] as one job on the disk's threads, so the caller is woken once. An error
    /// may come from the fsync, so the caller must never retry. A failure does not empty the [cache
    /// note](super::Disk::with_cache_note), because a file that is synced with every write has no earlier unsynced writes to lose.
    /// Includes [`File::check_name`].
    pub async fn write_and_sync(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let (open, _change) = self.begin_change().await?;
        open.write_and_sync(pos, bufs).await
    }

    /// Makes all completed writes, truncations and allocations durable, with the file's length (`fdatasync`). After
    /// an error their state is unknown, on the disk and in the cache. So all reads and syncs through this handle and its clones fail
    /// from then on, also the syncs that were under way. An error of [`File::write_tail`], which comes first, has no such effect.
    pub async fn sync_data(&self) -> io::Result<()> {
        self.write_tail().await?;
        self.sync_written().await
    }

    /// Like [`File::sync_data`], but leaves the tail in memory.
    pub async fn sync_written(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Kept(open) => open.sync_data().await,
            Kind::Cached(file) => file.sync_data().await,
            Kind::Closed(path) => Err(removed(path)),
        }
    }

    /// Fails if the file's path no longer leads to it, so that a restart would not find its bytes.
    pub async fn check_name(&self) -> io::Result<()> {
        self.read(|open| async move { open.check_name().await }).await
    }

    /// Sets the length: truncates the file, or extends it with zeros.
    pub async fn truncate(&self, len: u64) -> io::Result<()> {
        let (open, _change) = self.begin_change().await?;
        open.truncate(len).await
    }

    /// Reserves space, so that writes of the first `len` bytes never fail with `ENOSPC`. A shorter file is extended
    /// to `len` with zeros. Without Linux's `fallocate`, the file is only extended, and no space is reserved.
    pub async fn allocate(&self, len: u64) -> io::Result<()> {
        let (open, _change) = self.begin_change().await?;
        open.allocate(len).await
    }

    /// The length in bytes, as all handles of this process see it.
    #[allow(clippy::len_without_is_empty)]
    pub async fn len(&self) -> io::Result<u64> {
        match self.tail_range() {
            Some(tail) => Ok(tail.end),
            None => self.read(|open| async move { open.len().await }).await,
        }
    }

    /// Like [`File::read_at`], but never blocks: `None` if the file is closed, or the page cache does not have the bytes. The
    /// real disk also gives `None` for a range beyond the end of the file.
    pub fn read_cached(&self, pos: u64, len: usize) -> Option<io::Result<Bytes>> {
        self.read_at_once(pos, len, |open, len| {
            open.read_cached(pos, len).filter(|read| read.is_err() || self.is_verified(pos, len as u64))
        })
    }

    /// Like [`File::read_cached`], but cheaper, for bytes that the caller has just [probed](File::probe). Ignores the verifier.
    pub fn read_probed(&self, pos: u64, len: usize) -> Option<io::Result<Bytes>> {
        self.read_at_once(pos, len, |open, len| open.read_probed(pos, len))
    }

    /// Reads a range without blocking. `read` gets the length of the part before the tail.
    fn read_at_once(
        &self,
        pos: u64,
        len: usize,
        read: impl FnOnce(Descriptor, usize) -> Option<io::Result<Bytes>>,
    ) -> Option<io::Result<Bytes>> {
        let read_written = |len| match self.if_open() {
            Ok(open) => read(open?, len),
            Err(error) => Some(Err(error)),
        };
        match self.split_at_tail(pos, len as u64) {
            None => read_written(len),
            Some(split) if split.written == 0 => Some(Ok(split.join(Bytes::new()))),
            Some(split) => Some(read_written(split.written as usize)?.map(|written| split.join(written))),
        }
    }

    /// Returns whether the disk's cache has failed to sync the file. All its operations fail then.
    pub fn has_failed_write_back(&self) -> bool {
        matches!(&self.0, Kind::Cached(file) if file.has_failed_write_back())
    }

    /// Returns whether a sync of this handle has failed, whoever requested it. Earlier writes may then never become durable,
    /// even if a sync of another handle succeeds.
    pub fn has_failed_sync(&self) -> bool {
        match &self.0 {
            Kind::Kept(open) => open.check_trusted().is_err(),
            Kind::Cached(file) => file.has_failed_sync(),
            Kind::Closed(_) => false,
        }
    }

    /// The path, relative to its disk's root, that this file was opened with.
    pub fn path(&self) -> &str {
        match &self.0 {
            Kind::Kept(open) => open.path(),
            Kind::Cached(file) => &file.path,
            Kind::Closed(path) => path,
        }
    }

    /// Reads `len` bytes at `pos` into the page cache, so that `sendfile` does not wait for the disk on its caller's
    /// thread. The cache may evict them at any time. Returns the descriptor, which must not be kept while a peer is slow.
    #[cfg(not(madsim))]
    pub(crate) async fn bring_in(&self, pos: u64, len: u64) -> io::Result<Descriptor> {
        let open = self.read(move |open| async move { open.bring_in(pos, len).await.map(|()| open) }).await?;
        if !self.is_verified(pos, len) {
            self.verify(pos, len).await?;
        }
        Ok(open)
    }

    pub(crate) fn if_open(&self) -> io::Result<Option<Descriptor>> {
        match &self.0 {
            Kind::Kept(open) => Ok(Some(Descriptor::clone(open))),
            Kind::Cached(file) => file.if_open(),
            Kind::Closed(_) => Ok(None),
        }
    }

    fn is_verified(&self, pos: u64, len: u64) -> bool {
        self.1.as_ref().is_none_or(|verifier| verifier.is_verified(pos..pos + len))
    }

    async fn read<T, F>(&self, operation: impl FnOnce(Descriptor) -> F + Send + 'static) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        if let Some(open) = self.if_open()? {
            return operation(open).await;
        }
        let Kind::Cached(file) = self.0.clone() else { return Err(removed(self.path())) };
        for_reader(async move { file.reopened(operation).await }).await
    }

    async fn begin_change(&self) -> io::Result<(Descriptor, Option<impl Sized + Send + '_>)> {
        match &self.0 {
            Kind::Kept(open) => Ok((Descriptor::clone(open), None)),
            Kind::Cached(file) => {
                self.write_tail().await?;
                file.begin_change().await.map(|(open, change)| (open, Some(change)))
            }
            Kind::Closed(path) => Err(removed(path)),
        }
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("File").field(&self.path()).finish()
    }
}
