//! The cache of a disk's open files: closes the least recently used ones, and opens them again on demand.
//!
//! A broker can have more segments than file descriptors. A handle therefore stays valid while its file is
//! closed. [`table`] decides, and this file performs the I/O. The table's lock is never held across a disk
//! operation. Closing a file behind its owner's back creates two hazards.
//!
//! **A lost write error.** Linux may forget a failed write-back once no descriptor is open, and a later fsync
//! would then succeed without the data. Invariant: only clean files are closed. The cache syncs a modified
//! file first, and a failed sync stays with the handle, whose reads and syncs fail from then on. A quarter of
//! the cache is kept for unmodified files, so that no read waits for a sync.
//!
//! **A reused name.** A file can be removed, renamed or replaced while a reader still has its handle.
//! Reopening the path could then return another file's bytes. Invariant: a handle never gets another file's
//! content. Before a name changes, `unname` takes away its handles' right to open it. They keep a descriptor
//! for the readers in progress, within a limit of their own. Beyond that limit, those readers get an error.
//!
//! A read keeps its descriptor until it ends, even if the cache has evicted the file meanwhile. sendfile
//! holds one only while the socket takes bytes, so a slow consumer keeps no file open.

mod table;
#[cfg(test)]
mod tests;

use std::io;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::sync::Notify;

use self::table::{FailedSync, Id, Table};
use super::Open;
use super::descriptor::{Descriptor, Opener, untrusted};
use super::pending_reads::{PendingRead, PendingReads};
use super::tail::Tail;
use crate::budget::{Budget, Permit};
use crate::sync::{Mutex, MutexGuard};
use crate::{descriptors, task};

/// The maximum number of concurrent opens. Each uses a descriptor beyond the limit until another file is closed.
const OPENS_MAX: u64 = 8;
/// The maximum number of concurrent fsyncs that make files evictable. It equals the number of fsyncs that a disk runs at once.
const WRITE_BACKS_MAX: u64 = 8;

/// How many files a cache keeps open.
#[derive(Clone, Copy, Debug)]
pub struct CacheSize {
    /// The number of disks that divide the process's descriptors.
    pub disks: usize,
    /// An optional limit below this disk's share of the descriptors.
    pub max: Option<usize>,
}

impl Default for CacheSize {
    fn default() -> Self {
        CacheSize { disks: 1, max: None }
    }
}

/// The state of a cache, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheStats {
    /// The number of open files, including removed ones.
    pub open: u64,
    /// How often a closed file was opened again.
    pub reopens: u64,
    /// How often a file was synced so that it could be closed.
    pub write_backs: u64,
    /// How many of those syncs have failed.
    pub failed_write_backs: u64,
}

/// The open files of one disk. Closes the least recently used ones, and reopens them on demand.
pub(super) struct Cache {
    size: CacheSize,
    table: Mutex<Table<Descriptor>>,
    opens: Budget,
    /// The files that wait for a permit of `opens`, or have one.
    pub pending_opens: Arc<PendingReads>,
    /// Limits the writes that wait for the number of dirty files to drop.
    write_backs: Budget,
    /// Wakes the waiting changes when a change or a sync has ended.
    progress: Notify,
    pub write_back_failed: Notify,
    reopen_count: AtomicU64,
    write_back_count: AtomicU64,
    failure_count: AtomicU64,
}

impl Cache {
    pub fn new(size: CacheSize) -> Cache {
        Cache {
            size,
            table: Mutex::new(Table::new()),
            opens: Budget::new("the files that are being opened", OPENS_MAX),
            pending_opens: Arc::default(),
            write_backs: Budget::new("the syncs that make space among the open files", WRITE_BACKS_MAX),
            progress: Notify::new(),
            write_back_failed: Notify::new(),
            reopen_count: AtomicU64::new(0),
            write_back_count: AtomicU64::new(0),
            failure_count: AtomicU64::new(0),
        }
    }

    pub fn stats(&self) -> CacheStats {
        let table = self.table();
        CacheStats {
            open: (table.open_count() + table.unnamed_count()) as u64,
            reopens: self.reopen_count.load(Relaxed),
            write_backs: self.write_back_count.load(Relaxed),
            failed_write_backs: self.failure_count.load(Relaxed),
        }
    }

    fn table(&self) -> MutexGuard<'_, Table<Descriptor>> {
        self.table.lock()
    }

    /// Applies `change` to the table, and wakes the writers that wait for it.
    fn advance<T>(&self, change: impl FnOnce(&mut Table<Descriptor>) -> T) -> T {
        let changed = change(&mut self.table());
        if self.write_backs.in_flight() > 0 {
            self.progress.notify_waiters();
        }
        changed
    }

    /// This disk's share of the given number of descriptors.
    fn part(&self, of: Option<u64>) -> usize {
        of.and_then(|all| usize::try_from(all).ok()).map_or(usize::MAX, |all| all / self.size.disks.max(1))
    }

    /// Waits for a permit to open the file at `path`. The wait and the use of the permit are timed.
    async fn permit_open(&self, path: &str) -> (Permit, PendingRead) {
        let pending = self.pending_opens.add(path);
        let permit = self.opens.acquire(1).await;
        pending.begin();
        (permit, pending)
    }

    /// Opens the file of a slot, and closes another if too many are open then. The caller has a permit of `opens`.
    async fn open(&self, opener: &Opener, id: Id, path: &str, how: Open) -> io::Result<Descriptor> {
        let opened = opener.open(path, how).await;
        // The limit is read each time, since it may change while the process runs.
        let limit = self.part(descriptors::for_cached_files()).min(self.size.max.unwrap_or(usize::MAX));
        let (descriptor, surplus) = {
            let mut table = self.table();
            table.set_limit(limit);
            let surplus = opened.map(|opened| table.opened(id, opened));
            (table.used(id).ok_or_else(|| removed(path)), surplus)
        };
        match surplus {
            // Wait for evicted files to close, so that slow closes throttle new opens.
            Ok(surplus) => {
                let _ = futures::future::join_all(surplus.into_iter().map(Descriptor::close)).await;
            }
            Err(error) if descriptor.is_err() => return Err(error),
            Err(_) => {}
        }
        descriptor
    }

    /// Keeps handles from reopening `path`. Must be awaited before a file or directory is removed, renamed or replaced.
    pub async fn unname(&self, opener: &Opener, path: &str) {
        let files = self.table().below(path);
        if files.is_empty() {
            return;
        }
        let max = self.part(descriptors::for_removed_files()).max(2);
        for (path, id) in files {
            // Removing many closed files must not evict the open ones, which are more likely to have readers.
            let (mut kept, is_wanted) = {
                let mut table = self.table();
                (table.used(id), table.get(id).is_some() && table.unnamed_count() < max / 2)
            };
            if kept.is_none() && is_wanted && descriptors::shortage().is_none() {
                crate::sometimes!("closed file opened for its readers, before it is removed");
                let _permit = self.opens.acquire(1).await;
                // If the open fails, the file's readers get an error later.
                kept = opener.open(&path, Open::Write).await.ok();
            }
            let _closed = self.advance(|table| {
                table.unname(id, kept.as_ref());
                table.limit_unnamed(max)
            });
        }
    }

    /// Waits until the file may become dirty, and fsyncs other dirty files to get below the limit.
    async fn make_space(&self, id: Id) {
        let _permit = self.write_backs.acquire(1).await;
        loop {
            let progress = self.progress.notified();
            let selected = {
                let mut table = self.table();
                let yields = false;
                if table.begin_change(id, yields) {
                    return;
                }
                table.begin_write_back()
            };
            match selected {
                Some((other, descriptor, changes)) => self.write_back(other, descriptor, changes).await,
                None => task::wait(|| "a write or a sync of another open file".to_owned(), progress).await,
            }
        }
    }

    async fn write_back(&self, id: Id, descriptor: Descriptor, changes: u64) {
        // The write-back also ends if this future is dropped.
        let _ends = DropGuard::new(id, |id| self.advance(|table| table.end_write_back(id)));
        crate::sometimes!("file synced so that it can be closed");
        self.write_back_count.fetch_add(1, Relaxed);
        let synced = descriptor.sync_data().await;
        self.table().sync_ended(id, synced.as_ref().map(|()| changes).map_err(|_| FailedSync::WriteBack));
        if let Err(error) = synced {
            tracing::error!(
                code = "write-back-failed",
                file = descriptor.path(), %error,
                "sync of a file failed before it was closed"
            );
            self.failure_count.fetch_add(1, Relaxed);
            self.write_back_failed.notify_one();
        }
    }
}

/// A file of a cache.
pub(super) struct CachedFile {
    cache: Arc<Cache>,
    opener: Opener,
    id: Id,
    pub path: Arc<str>,
    /// The mode in which the file is reopened.
    how: Open,
    pub tail: Tail,
}

impl CachedFile {
    pub async fn open(
        cache: Arc<Cache>,
        opener: Opener,
        path: Arc<str>,
        how: Open,
    ) -> io::Result<CachedFile> {
        let id = cache.table().add(path.clone());
        let again = if how == Open::Read { Open::Read } else { Open::Write };
        let file = CachedFile { cache, opener, id, path, how: again, tail: Tail::default() };
        let _permit = file.cache.permit_open(&file.path).await;
        file.cache.open(&file.opener, id, &file.path, how).await?;
        Ok(file)
    }

    /// The descriptor, if the file is open now. Fails after a failed sync.
    pub fn if_open(&self) -> io::Result<Option<Descriptor>> {
        let mut table = self.cache.table();
        match table.get(self.id).and_then(|slot| slot.failed) {
            Some(_) => Err(untrusted()),
            None => Ok(table.used(self.id)),
        }
    }

    /// Returns whether a background fsync has failed, which the cache started without the file's owner.
    pub fn has_failed_write_back(&self) -> bool {
        self.cache.table().get(self.id).is_some_and(|slot| slot.failed == Some(FailedSync::WriteBack))
    }

    /// Returns whether this process has removed, renamed or replaced the file.
    pub fn is_unnamed(&self) -> bool {
        self.cache.table().get(self.id).is_some_and(|slot| slot.is_unnamed)
    }

    pub fn has_failed_sync(&self) -> bool {
        self.cache.table().get(self.id).is_some_and(|slot| slot.failed.is_some())
    }

    /// Reopens the closed file and runs `operation`. The operation holds the open's permit, so that slow reads throttle new opens.
    pub async fn reopened<T, F>(&self, operation: impl FnOnce(Descriptor) -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let _permit = self.cache.permit_open(&self.path).await;
        let (open, is_unnamed) = {
            let mut table = self.cache.table();
            (table.used(self.id), table.get(self.id).is_some_and(|slot| slot.is_unnamed))
        };
        let descriptor = match open {
            Some(descriptor) => descriptor,
            None if is_unnamed => return Err(removed(&self.path)),
            None => {
                crate::sometimes!("closed file opened again");
                self.cache.reopen_count.fetch_add(1, Relaxed);
                self.cache.open(&self.opener, self.id, &self.path, self.how).await?
            }
        };
        operation(descriptor).await
    }

    /// Returns the descriptor for a modification, and a guard that ends the modification when dropped. The file is dirty from now on.
    pub async fn begin_change(&self) -> io::Result<(Descriptor, impl Sized + Send + '_)> {
        let cache = &*self.cache;
        let id = self.id;
        if !cache.table().begin_change(id, cache.write_backs.in_flight() > 0) {
            Box::pin(cache.make_space(id)).await;
        }

        let guard = DropGuard::new(id, move |id| cache.advance(|table| table.end_change(id)));
        let open = {
            let mut table = cache.table();
            let is_lost = table.get(id).is_some_and(|slot| slot.failed == Some(FailedSync::WriteBack));
            if is_lost {
                return Err(untrusted());
            }
            table.used(id)
        };
        let descriptor = match open {
            Some(descriptor) => descriptor,
            None => Box::pin(self.reopened(|descriptor| async { Ok(descriptor) })).await?,
        };
        Ok((descriptor, guard))
    }

    pub async fn sync_data(&self) -> io::Result<()> {
        let (open, changes) = {
            let table = self.cache.table();
            let slot = table.get(self.id).expect("a file's slot exists as long as its handle");
            if slot.failed.is_some() {
                return Err(untrusted());
            }
            // Only clean files are closed. One that was never synced may have the unsynced writes of an earlier process.
            if slot.descriptor.is_none() && (slot.synced.is_some() || slot.is_unnamed) {
                return Ok(());
            }
            (slot.descriptor.clone(), slot.changes)
        };
        let descriptor = match open {
            Some(descriptor) => descriptor,
            None => Box::pin(self.reopened(|descriptor| async { Ok(descriptor) })).await?,
        };
        let synced = descriptor.sync_data().await;
        let outcome = synced.as_ref().map(|()| changes).map_err(|_| FailedSync::Owner);
        self.cache.advance(|table| table.sync_ended(self.id, outcome));
        synced
    }
}

impl Drop for CachedFile {
    fn drop(&mut self) {
        let _closed = self.cache.advance(|table| table.remove(self.id));
    }
}

/// Opens a file in a separate task, so that the permit is released even if the reader is not polled, as when a client stops
/// reading responses.
pub(super) async fn for_reader<T: Send + 'static>(
    open: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let opened = task::spawn("disk: read of a closed file", open).await;
    opened.unwrap_or_else(|stopped| Err(io::Error::other(stopped)))
}

/// Returns the error for a handle whose file is both closed and deleted.
pub(super) fn removed(path: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{path} was removed and its descriptor was closed, so it cannot be reopened"),
    )
}
