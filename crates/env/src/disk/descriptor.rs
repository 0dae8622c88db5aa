//! A file with its descriptor. [`File`](super::File) documents the operations.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::early::EarlySync;
use super::{Open, back};

/// An open file. Clones share the descriptor, and the last clone closes it.
#[derive(Clone)]
pub(crate) struct Descriptor {
    back: back::File,
    early: Arc<EarlySync>,
    cache_note: Option<Arc<CacheNote>>,
}

/// Opens the files of a disk.
#[derive(Clone)]
pub(super) struct Opener {
    pub back: back::Disk,
    pub cache_note: Option<Arc<CacheNote>>,
}

/// The marker file that is emptied after a failed fsync; see [`Disk::with_cache_note`](super::Disk::with_cache_note).
pub(super) struct CacheNote {
    pub disk: back::Disk,
    pub path: &'static str,
}

impl CacheNote {
    async fn empty(&self) -> io::Result<()> {
        self.disk.open_file(self.path, Open::Write).await?.truncate(0).await
    }
}

impl Opener {
    pub async fn open(&self, path: &str, how: Open) -> io::Result<Descriptor> {
        let what = || format!("disk: open {}", self.back.root().join(path).display());
        let back = crate::task::wait(what, self.back.open_file(path, how)).await?;
        Ok(Descriptor { back, early: Arc::default(), cache_note: self.cache_note.clone() })
    }
}

/// The error of each operation after a failed sync.
pub(super) fn untrusted() -> io::Error {
    io::Error::other("an earlier sync failed, so the file's content is unknown until it is opened again")
}

impl Descriptor {
    pub async fn read_at(&self, pos: u64, len: usize) -> io::Result<Bytes> {
        let bytes = self.wait("read", self.back.read_at(pos, len)).await?;
        self.check_trusted()?;
        Ok(bytes)
    }

    pub async fn write_at(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        self.early.change();
        self.wait("write", self.back.write_at(pos, bufs)).await
    }

    pub async fn write_with_others(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        self.early.change();
        self.wait("write", self.back.write_with_others(pos, bufs)).await
    }

    pub async fn write_and_begin_sync(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let change = self.early.change();
        if self.early.is_under_way() {
            return self.wait("write", self.back.write_with_others(pos, bufs)).await;
        }
        let sync = self.wait("write", self.back.write_and_begin_sync(pos, bufs)).await?;
        self.early.begun(change, sync);
        Ok(())
    }

    pub async fn write_and_sync(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        self.early.change();
        self.wait("sync", self.early.join()).await?;
        self.wait("write and sync", self.back.write_and_sync(pos, bufs)).await?;
        self.check_trusted()
    }

    pub async fn sync_data(&self) -> io::Result<()> {
        // A failed fsync marks its pages clean, so a later fsync would succeed without writing them.
        let synced = self.join_or_begin_sync().await.and_then(|()| {
            self.check_trusted().inspect_err(|_| crate::sometimes!("rare: sync succeeds after a failed one"))
        });
        if let (Err(_), Some(note)) = (&synced, &self.cache_note) {
            crate::sometimes!("rare: failed sync empties the cache note");
            // The caller reports the failed sync. A box keeps this rare path out of the future of each sync.
            let _may_fail = Box::pin(self.wait("note the failed sync of", note.empty())).await;
        }
        synced
    }

    async fn join_or_begin_sync(&self) -> io::Result<()> {
        if self.wait("sync", self.early.join()).await? {
            return Ok(());
        }
        self.wait("sync", self.back.sync_data()).await
    }

    pub async fn truncate(&self, len: u64) -> io::Result<()> {
        self.early.change();
        self.wait("truncate", self.back.truncate(len)).await
    }

    pub async fn allocate(&self, len: u64) -> io::Result<()> {
        self.early.change();
        self.wait("allocate", self.back.allocate(len)).await
    }

    pub async fn len(&self) -> io::Result<u64> {
        self.wait("length", self.back.len()).await
    }

    pub fn read_cached(&self, pos: u64, len: usize) -> Option<io::Result<Bytes>> {
        self.if_trusted(self.back.read_cached(pos, len))
    }

    pub fn read_probed(&self, pos: u64, len: usize) -> Option<io::Result<Bytes>> {
        self.if_trusted(self.back.read_probed(pos, len))
    }

    fn if_trusted(&self, read: Option<io::Result<Bytes>>) -> Option<io::Result<Bytes>> {
        match self.check_trusted() {
            Ok(()) => read,
            Err(error) => Some(Err(error)),
        }
    }

    pub fn take_loaded_from(&self) -> Option<u64> {
        self.back.take_loaded_from()
    }

    pub fn probe(&self, pos: u64, len: u64) {
        self.back.probe(pos, len);
    }

    /// Fails if a sync has failed, since the file may show older content than was written.
    pub fn check_trusted(&self) -> io::Result<()> {
        if self.back.sync_has_failed() { Err(untrusted()) } else { Ok(()) }
    }

    pub fn path(&self) -> &str {
        self.back.path()
    }

    pub async fn check_name(&self) -> io::Result<()> {
        self.wait("look up", self.back.check_name()).await
    }

    #[cfg(not(madsim))]
    pub async fn bring_in(&self, pos: u64, len: u64) -> io::Result<()> {
        self.wait("read", self.back.bring_in(pos, len)).await
    }

    #[cfg(not(madsim))]
    pub(super) fn into_back(self) -> back::File {
        self.back
    }

    /// The descriptor, for `sendfile`.
    #[cfg(not(madsim))]
    pub fn fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.back.fd()
    }

    /// Returns once the file is closed, unless an operation still has the descriptor.
    pub async fn close(self) {
        #[cfg(not(madsim))]
        self.back.close().await;
    }

    #[track_caller]
    fn wait<'a, F: Future + 'a>(&'a self, what: &'a str, op: F) -> impl Future<Output = F::Output> + 'a {
        crate::task::wait(move || format!("disk: {what} {}", self.back.full_path()), op)
    }
}
