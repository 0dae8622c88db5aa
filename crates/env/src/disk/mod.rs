//! Storage: the only access to files.
//!
//! A [`Disk`] is one data directory, and every path is relative to its root. Each type has two back ends with the
//! same behaviour: files of the operating system in production, and a simulated disk with a volatile cache and
//! injected faults under `--cfg madsim`.
//!
//! An operation that has begun runs to its end even if its future is dropped, since the device has it already. After
//! a timeout, a caller must not assume that its write will never happen.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

mod cache;
mod cached_range;
mod descriptor;
mod early;
mod file;
mod file_times;
pub(crate) mod pending_reads;
mod root_sync;
mod tail;

#[cfg(not(madsim))]
mod boot_id;
#[cfg(not(madsim))]
pub(crate) mod calls;
pub(crate) mod name_check;
#[cfg(not(madsim))]
mod obstacle;
#[cfg(not(madsim))]
mod open_file;
#[cfg(not(madsim))]
mod page_cache;
#[cfg(not(madsim))]
mod pool;
#[cfg(not(madsim))]
mod readers;
#[cfg(not(madsim))]
mod real;
#[cfg(not(madsim))]
mod rounds;

use cache::{Cache, CachedFile};
pub use cache::{CacheSize, CacheStats};
pub use cached_range::CachedRange;
use descriptor::{CacheNote, Opener};
use file::Kind;
pub use file::{File, Verifier};
pub use file_times::FileTimes;
#[cfg(not(madsim))]
use real as back;
use root_sync::RootSync;
pub use tail::{TailSplit, TailState};

#[cfg(madsim)]
use crate::sim::disk as back;

#[cfg(test)]
mod tests;

/// Suffix of the temporary file that [`Disk::replace_file`] writes.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

/// The pause between two searches for hanging reads, while one hangs or if the timeout is shorter.
const READ_CHECK_PAUSE: Duration = Duration::from_secs(1);
/// The least time after which the opening of a cached file hangs. It takes several consecutive calls.
const OPEN_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// The result of [`Disk::hanging_reads`].
#[derive(Debug)]
pub struct HangingReads {
    pub paths: BTreeSet<Arc<str>>,
    /// When to search again.
    pub recheck_in: Duration,
}

/// The parts of a [`Disk::boot_id`].
pub(crate) struct PageCacheId {
    /// Changes when the machine starts.
    pub boot: String,
    /// Changes when the file system is mounted.
    pub mount: String,
}

/// How [`Disk::open_file`] opens a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// Reading only; the file must exist.
    Read,
    /// Reading and writing; the file must exist.
    Write,
    /// Reading and writing; the file is created if it does not exist.
    Create,
    /// Reading and writing; `AlreadyExists` if the file exists.
    CreateNew,
}

/// One entry of a directory, from [`Disk::list`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The last component of its path.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Length in bytes; 0 for a directory.
    pub len: u64,
}

/// One data directory on one disk. Clones refer to the same directory and share its worker threads. Different disks
/// share nothing, so that one that stalls does not affect the others.
#[derive(Clone)]
pub struct Disk {
    back: back::Disk,
    root_sync: Arc<RootSync>,
    cache: Arc<Cache>,
    cache_note: Option<Arc<CacheNote>>,
}

/// The space of the file system that a data directory is on, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The size of the file system.
    pub total: u64,
    /// Bytes that this process can still write.
    pub usable: u64,
}

/// The maximum number of threads per disk for each kind of work. Threads start on demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskThreads {
    /// The number of threads for reads, and as many for syncs. Writes get half as many.
    pub io: usize,
    /// The number of threads for [`Disk::run_together`].
    pub recovery: usize,
    /// The number of threads for changes of directories and for closing files, half for each.
    pub background: usize,
}

impl Default for DiskThreads {
    fn default() -> Self {
        DiskThreads { io: 8, recovery: 4, background: 8 }
    }
}

/// An exclusive lock on a data directory. Dropping it, or the end of the process, frees it.
#[derive(Debug)]
pub struct DirLock {
    _held: back::DirLock,
}

impl Disk {
    /// Opens the data directory `root`, and creates it and its parents if needed. Blocks; meant for start-up.
    pub fn open(root: &Path) -> io::Result<Disk> {
        let cache = Arc::new(Cache::new(CacheSize::default()));
        Ok(Disk { back: back::Disk::open(root)?, root_sync: Arc::default(), cache, cache_note: None })
    }

    /// The same directory with a new cache for [`Disk::open_cached`].
    pub fn with_cache_size(self, size: CacheSize) -> Disk {
        Disk { cache: Arc::new(Cache::new(size)), ..self }
    }

    /// Changes the number of threads, for all clones. A simulated disk has none.
    pub fn with_threads(self, _threads: DiskThreads) -> Disk {
        #[cfg(not(madsim))]
        self.back.set_threads(_threads);
        self
    }

    /// The same directory. The files that this handle opens for writing are readable by their owner alone (mode 0600).
    pub fn private(self) -> Disk {
        Disk {
            #[cfg(not(madsim))]
            back: self.back.private(),
            ..self
        }
    }

    /// Sets the name of a marker file in the root. The marker tells the next process that the page cache still holds all unsynced
    /// writes. A failed fsync drops such writes, so [`File::sync_data`] tries to empty the marker before it returns an error.
    pub fn with_cache_note(self, path: &'static str) -> Disk {
        Disk { cache_note: Some(Arc::new(CacheNote { disk: self.back.clone(), path })), ..self }
    }

    /// The directory that all paths are relative to.
    pub fn root(&self) -> &Path {
        self.back.root()
    }

    /// Takes the exclusive lock `name`, which is a file in the root. `WouldBlock` if another process has it.
    pub async fn lock(&self, name: &str) -> io::Result<DirLock> {
        let name = relative(name)?;
        Ok(DirLock { _held: self.wait("lock", name, self.back.lock(name)).await? })
    }

    /// Returns an id that changes whenever the disk may have lost its page cache, as by a power loss or an unmount. While the id is
    /// unchanged, even unsynced writes survive a process crash.
    pub fn boot_id(&self) -> String {
        let PageCacheId { boot, mount } = self.back.page_cache_id();
        format!("{boot}{mount}")
    }

    /// Opens the file at `path`. A power loss removes a new file until [`Disk::sync_dir`] of its directory, even if
    /// its data was synced.
    pub async fn open_file(&self, path: &str, how: Open) -> io::Result<File> {
        Ok(File(Kind::Kept(Arc::new(self.opener().open(relative(path)?, how).await?)), None))
    }

    /// Like [`Disk::open_file`], for files that may outnumber the available descriptors. The disk's cache may close the file,
    /// after an fsync if it is dirty, and reopens it on demand. Only clones of this handle may rename or remove the file. The
    /// handle stays usable after that, unless very many such files are open; then its operations fail with `NotFound`.
    pub async fn open_cached(&self, path: &str, how: Open) -> io::Result<File> {
        let open = Box::pin(CachedFile::open(self.cache.clone(), self.opener(), relative(path)?.into(), how));
        let opened = if how == Open::Read { cache::for_reader(open).await } else { open.await };
        Ok(File(Kind::Cached(Arc::new(opened?)), None))
    }

    pub fn cache_stats(&self) -> CacheStats {
        self.cache.stats()
    }

    /// Returns once the cache has [failed to sync](File::has_failed_write_back) another file. Wakes one caller. Cancel-safe.
    pub async fn write_back_failed(&self) {
        self.cache.write_back_failed.notified().await;
    }

    /// Finds the files whose reads have made no progress for `timeout`, including those that wait for the file to open.
    pub fn hanging_reads(&self, timeout: Duration) -> HangingReads {
        let open_timeout = timeout.max(OPEN_TIMEOUT_MIN);
        let opens = &self.cache.pending_opens;
        // This comes first, so that a read that begins to hang in between is not missed.
        let hangs_in = self.back.pending_reads().hangs_in(timeout).min(opens.hangs_in(open_timeout));
        let mut paths = self.back.hanging_reads(timeout);
        paths.extend(opens.hanging(open_timeout));

        let recheck_in =
            if hangs_in.is_zero() || timeout < READ_CHECK_PAUSE { READ_CHECK_PAUSE } else { hangs_in };
        HangingReads { paths, recheck_in }
    }

    fn opener(&self) -> Opener {
        Opener { back: self.back.clone(), cache_note: self.cache_note.clone() }
    }

    /// Keeps cached handles from reopening `path`. Await it before the name is removed or given to another file. The box keeps
    /// the futures of idle logs small.
    async fn unname(&self, path: &str) {
        Box::pin(self.cache.unname(&self.opener(), path)).await;
    }

    /// Creates the directory and its missing parents.
    pub async fn create_dir_all(&self, path: &str) -> io::Result<()> {
        let path = relative(path)?;
        self.wait("create directory", path, self.back.create_dir_all(path)).await
    }

    /// Removes the directory with its content. Not atomic: a crash may leave a part of it.
    pub async fn remove_dir(&self, path: &str) -> io::Result<()> {
        let path = relative(path)?;
        self.unname(path).await;
        self.wait("remove directory", path, self.back.remove_dir(path)).await
    }

    /// The entries of a directory (`""` is the root), sorted by name. Names that are not UTF-8 are left out, since
    /// Norn never creates them.
    pub async fn list(&self, dir: &str) -> io::Result<Vec<DirEntry>> {
        let dir = relative(dir)?;
        self.wait("list", dir, self.back.list(dir)).await
    }

    /// Renames a file or directory, and atomically replaces a file at `to`. Until the directories of both names are
    /// synced, a power loss may undo the whole rename.
    pub async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let from = relative(from)?;
        let to = relative(to)?;
        self.unname(from).await;
        self.unname(to).await;
        self.wait("rename", from, self.back.rename(from, to)).await
    }

    /// Replaces the file at `path` by these bytes, atomically and durably. They are written to a temporary file in the same
    /// directory, which is synced and renamed; then the directory is synced. A crash leaves the old content or the new
    /// one, and perhaps a file with the suffix [`TEMPORARY_SUFFIX`], which may be removed. The whole replacement is one
    /// job for the disk's threads.
    pub async fn replace_file(&self, path: &str, content: Vec<Bytes>) -> io::Result<()> {
        let path = relative(path)?;
        self.unname(path).await;
        let temporary = format!("{path}{TEMPORARY_SUFFIX}");
        let replaced = self.wait("replace", path, self.back.replace_file(path, &temporary, content)).await;
        if replaced.as_ref().is_err_and(is_full) {
            crate::sometimes!("rare: replacement of a file finds no space");
            // The process keeps running after a full disk, so it cleans up now. After other errors, the next startup removes the
            // file.
            let _ = self.remove(&temporary).await;
        }
        replaced
    }

    /// The content of the file at `path`; `None` if there is no such file.
    pub async fn read_file(&self, path: &str) -> io::Result<Option<Bytes>> {
        let file = match self.open_file(path, Open::Read).await {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(e),
        };
        let len = usize::try_from(file.len().await?).map_err(io::Error::other)?;
        file.read_at(0, len).await.map(Some)
    }

    /// Removes the name of a file. Open handles remain usable.
    pub async fn remove(&self, path: &str) -> io::Result<()> {
        let path = relative(path)?;
        self.unname(path).await;
        self.wait("remove", path, self.back.remove(path)).await
    }

    /// Makes creations, renames and removals in this directory (`""` is the root) durable. While an fsync of the root is running,
    /// further callers share the next one.
    pub async fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let dir = relative(dir)?;
        self.wait("sync directory", dir, async {
            if dir.is_empty() { self.root_sync.run(&self.back).await } else { self.back.sync_dir(dir).await }
        })
        .await
    }

    /// Asks the operating system to start writing these files. This makes nothing durable, so a simulated disk ignores it. After
    /// an error, the file's next [`File::sync_data`] fails.
    pub async fn start_write_back(&self, _files: &[File]) {
        #[cfg(not(madsim))]
        {
            // A file that the cache has closed has no dirty pages.
            let open = _files.iter().filter_map(|file| file.if_open().ok().flatten());
            let open = open.map(descriptor::Descriptor::into_back).collect();
            self.wait("start the write-back in", "", self.back.start_write_back(open)).await;
        }
    }

    /// Returns whether a file or directory has this name.
    pub async fn exists(&self, path: &str) -> io::Result<bool> {
        let path = relative(path)?;
        self.wait("look up", path, self.back.exists(path)).await
    }

    /// Returns whether this name is a symbolic link. A simulated disk has none.
    pub async fn is_link(&self, _path: &str) -> io::Result<bool> {
        #[cfg(not(madsim))]
        return self.wait("look up", _path, self.back.is_link(relative(_path)?)).await;
        #[cfg(madsim)]
        Ok(false)
    }

    /// Returns when a file was created and last written. A simulated disk stores no times.
    pub async fn file_times(&self, _path: &str) -> io::Result<Option<FileTimes>> {
        #[cfg(not(madsim))]
        return self.wait("look up", _path, self.back.file_times(relative(_path)?)).await;
        #[cfg(madsim)]
        Ok(None)
    }

    /// Returns whether another process has deleted this file, or the NFS export that contains it.
    pub async fn was_deleted(&self, path: &str) -> bool {
        #[cfg(madsim)]
        let found = self.back.has_name(path);
        #[cfg(not(madsim))]
        let found = self.exists(path).await;
        match found {
            Ok(exists) => !exists,
            Err(error) => error.kind() == io::ErrorKind::StaleNetworkFileHandle,
        }
    }

    /// Returns the free bytes of the file system, or `u64::MAX` if it reports no size, as some FUSE mounts do.
    pub async fn free_space(&self) -> io::Result<u64> {
        Ok(self.volume().await?.map_or(u64::MAX, |volume| volume.usable))
    }

    /// Like [`Disk::space`], but `None` for a file system that reports no size.
    pub async fn volume(&self) -> io::Result<Option<Space>> {
        match self.space().await {
            Ok(Space { total: 0, .. }) => Ok(None),
            Ok(space) => Ok(Some(space)),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The size and the free space of the file system.
    pub async fn space(&self) -> io::Result<Space> {
        self.wait("space", "", self.back.space()).await
    }

    /// Awaits `f`, and runs all its operations on this disk sequentially on one disk thread. That saves two thread switches per
    /// operation. Use it for small operations, since they cannot be cancelled once started. Fails only if no thread can be
    /// started.
    pub async fn run_together<F>(&self, f: F) -> io::Result<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        #[cfg(madsim)]
        return Ok(f.await);
        #[cfg(not(madsim))]
        self.back.run_together(f).await
    }

    #[track_caller]
    fn wait<'a, F: Future + 'a>(
        &'a self,
        what: &'a str,
        path: &'a str,
        op: F,
    ) -> impl Future<Output = F::Output> + 'a {
        crate::task::wait(move || format!("disk: {what} {}", self.root().join(path).display()), op)
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Disk").field(&self.root()).finish()
    }
}

/// Returns whether an operation failed because the disk is full. An exceeded quota counts too, since a deletion ends both.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Accepts paths below the root that both back ends interpret in the same way: components without `.` and `..`, no
/// leading slash, no NUL.
fn relative(path: &str) -> io::Result<&str> {
    let is_valid = path.is_empty()
        || path.split('/').all(|part| !matches!(part, "" | "." | "..") && !part.contains('\0'));
    if is_valid {
        Ok(path)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("not a relative path: {path:?}")))
    }
}
