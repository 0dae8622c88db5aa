//! Production back end: files of the operating system. Everything that can block runs on the threads of the disk's
//! [`Pool`].

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions, TryLockError};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use super::calls::{allocate, space, start_write_back, write_all};
use super::name_check::NameCheck;
use super::obstacle::obstacle;
use super::open_file::OpenFile;
use super::page_cache::PageCache;
use super::pending_reads::PendingReads;
use super::pool::{Pool, QueueKind};
use super::readers::Readers;
use super::rounds::Rounds;
use super::{DirEntry, DiskThreads, Open, Space};
use crate::{clock, descriptors, sync::Mutex};

/// Reads up to this length are first tried on the caller's thread. If the page cache has the bytes this costs one
/// copy, if not one more system call.
const INLINE_READ_MAX: usize = 256 << 10;
/// The largest write that is batched with others. A longer write takes more time than a thread switch, and would delay the batch.
const ROUND_WRITE_MAX: usize = 64 << 10;
/// The pause between two attempts to get a descriptor.
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(super) struct Disk(Arc<Shared>, Readers);

struct Shared {
    root: PathBuf,
    pool: Arc<Pool>,
    rounds: Rounds,
    reads: Arc<PendingReads>,
    /// Whether this file system has rejected non-blocking reads, which are not tried again then.
    only_blocking_reads: AtomicBool,
    /// Whether operations are waiting for descriptors, and that has been logged.
    out_of_descriptors: AtomicBool,
}

#[derive(Clone)]
pub(super) struct File(Arc<Opened>);

struct Opened {
    disk: Disk,
    path: Box<str>,
    file: OpenFile,
    pages: PageCache,
    sync_failed: AtomicBool,
    /// Serialises fsyncs. Linux reports an error to only one of two concurrent calls, and the other must not return before
    /// `sync_failed` is set.
    syncing: Mutex<()>,
    /// Set by the first check, since most files are only read.
    name: OnceLock<NameCheck>,
}

impl Opened {
    fn write(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        self.pages.watch(pos, || write_all(&self.file, pos, bufs))
    }

    fn check_name(&self) -> io::Result<()> {
        if let Some(name) = self.name.get() {
            return name.run();
        }
        let name = NameCheck::new(self.disk.0.root.join(&*self.path), &self.file)?;
        self.name.get_or_init(|| name).run()
    }

    /// Writes bytes that a restart must find.
    fn write_named(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        self.write(pos, bufs)?;
        self.check_name()
    }

    fn start_write_back(&self) {
        if let Err(error) = start_write_back(&self.file) {
            tracing::warn!(file = &*self.path, %error, "the write-back of a file failed, and so will its next sync");
            self.sync_failed.store(true, Ordering::Release);
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        let _alone = self.syncing.lock();
        let synced = self.file.sync_data();
        if synced.is_err() {
            self.sync_failed.store(true, Ordering::Release);
        }
        synced
    }
}

/// Keeps the lock while its descriptor is open.
#[derive(Debug)]
pub(super) struct DirLock {
    _locked: fs::File,
}

impl Disk {
    pub(super) fn open(root: &Path) -> io::Result<Disk> {
        fs::create_dir_all(root).map_err(|error| obstacle(root).unwrap_or(error))?;
        let shared = Shared {
            root: root.to_owned(),
            pool: Arc::new(Pool::new()),
            rounds: Rounds::default(),
            reads: Arc::default(),
            only_blocking_reads: AtomicBool::new(false),
            out_of_descriptors: AtomicBool::new(false),
        };
        Ok(Disk(Arc::new(shared), Readers::Usual))
    }

    pub(super) fn set_threads(&self, threads: DiskThreads) {
        self.0.pool.set_threads(threads);
    }

    pub(super) fn private(self) -> Disk {
        Disk(self.0, Readers::Owner)
    }

    pub(super) fn root(&self) -> &Path {
        &self.0.root
    }

    pub(super) fn pending_reads(&self) -> &PendingReads {
        &self.0.reads
    }

    pub(super) fn hanging_reads(&self, timeout: Duration) -> BTreeSet<Arc<str>> {
        self.0.reads.hanging(timeout)
    }

    pub(super) async fn lock(&self, name: &str) -> io::Result<DirLock> {
        let path = self.0.root.join(name);
        self.run_opening(QueueKind::Meta, move || {
            let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
            match file.try_lock() {
                Ok(()) => Ok(DirLock { _locked: file }),
                Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
                Err(TryLockError::Error(error)) => Err(error),
            }
        })
        .await
    }

    pub(super) fn page_cache_id(&self) -> super::PageCacheId {
        super::boot_id::of(&self.0.root)
    }

    pub(super) async fn open_file(&self, path: &str, how: Open) -> io::Result<File> {
        let full = self.0.root.join(path);
        let readers = self.1;
        let file = self
            .run_opening(QueueKind::Meta, move || {
                let file = readers.open(&full, how)?;
                // Only an open for reading succeeds on a directory.
                if how == Open::Read && file.metadata()?.is_dir() {
                    return Err(io::Error::from_raw_os_error(libc::EISDIR));
                }
                Ok(file)
            })
            .await?;
        let file = OpenFile::new(file, &self.0.pool);
        let pages = PageCache::new();
        let (sync_failed, syncing, name) = Default::default();
        Ok(File(Arc::new(Opened {
            disk: self.clone(),
            path: path.into(),
            file,
            pages,
            sync_failed,
            syncing,
            name,
        })))
    }

    pub(super) async fn create_dir_all(&self, path: &str) -> io::Result<()> {
        let path = self.0.root.join(path);
        self.run(QueueKind::Meta, move || fs::create_dir_all(path)).await
    }

    pub(super) async fn remove_dir(&self, path: &str) -> io::Result<()> {
        let path = self.0.root.join(path);
        self.run_opening(QueueKind::Meta, move || fs::remove_dir_all(&path)).await
    }

    pub(super) async fn list(&self, dir: &str) -> io::Result<Vec<DirEntry>> {
        let dir = self.0.root.join(dir);
        self.run_opening(QueueKind::Meta, move || {
            let mut entries = Vec::new();
            for entry in fs::read_dir(&dir)? {
                let entry = entry?;
                let Ok(name) = entry.file_name().into_string() else { continue };
                let metadata = match fs::metadata(entry.path()) {
                    Ok(metadata) => metadata,
                    // The entry was removed meanwhile, or is a link without a target.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    Err(error) => return Err(error),
                };
                let is_dir = metadata.is_dir();
                entries.push(DirEntry { name, is_dir, len: if is_dir { 0 } else { metadata.len() } });
            }
            entries.sort_unstable();
            Ok(entries)
        })
        .await
    }

    pub(super) async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let from = self.0.root.join(from);
        let to = self.0.root.join(to);
        self.run(QueueKind::Meta, move || fs::rename(from, to)).await
    }

    pub(super) async fn replace_file(&self, path: &str, temporary: &str, bufs: Vec<Bytes>) -> io::Result<()> {
        let path = self.0.root.join(path);
        let temporary = self.0.root.join(temporary);
        let dir = path.parent().unwrap_or(&self.0.root).to_owned();
        self.run_opening(QueueKind::Sync, move || {
            let file = OpenOptions::new().write(true).create(true).truncate(true).open(&temporary)?;
            write_all(&file, 0, bufs.clone())?;
            file.sync_data()?;
            drop(file);
            let dir = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(&dir)?;
            fs::rename(&temporary, &path)?;
            dir.sync_all()
        })
        .await
    }

    pub(super) async fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.0.root.join(path);
        self.run(QueueKind::Meta, move || fs::remove_file(path)).await
    }

    pub(super) async fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let dir = self.0.root.join(dir);
        self.run_opening(QueueKind::Sync, move || {
            OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(&dir)?.sync_all()
        })
        .await
    }

    pub(super) async fn exists(&self, path: &str) -> io::Result<bool> {
        let path = self.0.root.join(path);
        self.run(QueueKind::Meta, move || path.try_exists()).await
    }

    pub(super) async fn is_link(&self, path: &str) -> io::Result<bool> {
        let path = self.0.root.join(path);
        self.run(QueueKind::Meta, move || Ok(fs::symlink_metadata(&path)?.is_symlink())).await
    }

    pub(super) async fn file_times(&self, path: &str) -> io::Result<Option<super::FileTimes>> {
        let path = self.0.root.join(path);
        self.run(QueueKind::Meta, move || Ok(super::FileTimes::of(&fs::metadata(&path)?))).await
    }

    pub(super) async fn space(&self) -> io::Result<Space> {
        let shared = self.0.clone();
        self.run(QueueKind::Meta, move || space(&shared.root)).await
    }

    pub(super) async fn start_write_back(&self, files: Vec<File>) {
        let start_all = move || {
            for file in files {
                file.0.start_write_back();
            }
            Ok(())
        };
        let _only_a_hint = self.run(QueueKind::Sync, start_all).await;
    }

    pub(super) async fn run_together<F>(&self, f: F) -> io::Result<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        self.0.pool.run_together(f).await
    }

    async fn run<T: Send + 'static>(
        &self,
        kind: QueueKind,
        op: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.0.pool.run(kind, op).await
    }

    /// Like [`Disk::run`], for an `op` that begins by opening a file. If no descriptor is free, `op` has done nothing yet, and is
    /// tried again until one is. A failure would take a log offline until the next startup. Callers bound this wait as they do for
    /// a disk that hangs.
    async fn run_opening<T: Send + 'static>(
        &self,
        kind: QueueKind,
        op: impl Fn() -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<T> {
        let op = Arc::new(op);
        let short = &self.0.out_of_descriptors;
        let mut has_waited = false;
        loop {
            let this_time = op.clone();
            let error = match self.run(kind, move || this_time()).await {
                Err(error) if descriptors::ran_out(&error) => error,
                done => {
                    if has_waited {
                        short.store(false, Ordering::Relaxed);
                    }
                    return done;
                }
            };
            has_waited = true;
            if !short.swap(true, Ordering::Relaxed) {
                tracing::warn!(disk = %self.0.root.display(), "waiting to open files: {}", descriptors::explain(error));
            }
            clock::sleep(DESCRIPTOR_PAUSE).await;
        }
    }
}

impl File {
    pub(super) async fn read_at(&self, pos: u64, len: usize) -> io::Result<Bytes> {
        if len <= INLINE_READ_MAX
            && let Some(read) = self.read_cached(pos, len)
        {
            return read;
        }
        self.run_read(move |opened| opened.pages.read(&opened.file, pos, len)).await
    }

    pub(super) fn read_cached(&self, pos: u64, len: usize) -> Option<io::Result<Bytes>> {
        self.0.pages.watch(pos, || self.read_probed(pos, len))
    }

    pub(super) fn read_probed(&self, pos: u64, len: usize) -> Option<io::Result<Bytes>> {
        let refused = &self.0.disk.0.only_blocking_reads;
        if len == 0 || refused.load(Ordering::Relaxed) {
            return (len == 0).then(|| Ok(Bytes::new()));
        }
        match self.0.pages.read_nowait(&self.0.file, pos, len) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::ENOSYS)) => {
                refused.store(true, Ordering::Relaxed);
                None
            }
            read => read.transpose(),
        }
    }

    pub(super) fn take_loaded_from(&self) -> Option<u64> {
        self.0.pages.take_loaded_from()
    }

    /// Returns whether the page cache has the whole range.
    pub(super) fn probe(&self, pos: u64, len: u64) -> bool {
        self.0.pages.probe(&self.0.file, pos, len)
    }

    /// Brings the range into the page cache. A thread of the disk reads it, unless it is there already.
    pub(super) async fn bring_in(&self, pos: u64, len: u64) -> io::Result<()> {
        if self.is_cached(pos, len) {
            Ok(())
        } else {
            self.run_read(move |opened| opened.pages.bring_in(&opened.file, pos, len)).await
        }
    }

    fn is_cached(&self, pos: u64, len: u64) -> bool {
        // A file system without non-blocking reads may block even if it has the pages.
        let last = (pos + len).saturating_sub(1);
        self.probe(pos, len) && matches!(self.read_probed(last, 1), Some(Ok(_)))
    }

    pub(super) async fn write_at(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let opened = self.0.clone();
        self.0.disk.run(QueueKind::Write, move || opened.write(pos, bufs)).await
    }

    pub(super) async fn write_with_others(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let is_long = bufs.iter().map(Bytes::len).sum::<usize>() > ROUND_WRITE_MAX;
        let opened = self.0.clone();
        let write = move || opened.write_named(pos, bufs);
        if is_long {
            return self.0.disk.run(QueueKind::Write, write).await;
        }
        let Shared { pool, rounds, .. } = &*self.0.disk.0;
        rounds.write(pool, Box::new(write)).await
    }

    /// Writes, then syncs on the same thread. Returns the outcome of the sync as a future.
    pub(super) async fn write_and_begin_sync(
        &self,
        pos: u64,
        bufs: Vec<Bytes>,
    ) -> io::Result<impl Future<Output = io::Result<()>> + use<>> {
        let written = self.0.clone();
        let sync = self.0.clone();
        let write = move || written.write_named(pos, bufs);
        self.0.disk.0.pool.run_then(QueueKind::Write, write, move || sync.sync_data()).await
    }

    pub(super) async fn write_and_sync(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let opened = self.0.clone();
        let both = move || opened.write_named(pos, bufs).and_then(|()| opened.sync_data());
        self.0.disk.run(QueueKind::Write, both).await
    }

    pub(super) async fn sync_data(&self) -> io::Result<()> {
        let opened = self.0.clone();
        self.0.disk.run(QueueKind::Sync, move || opened.sync_data()).await
    }

    pub(super) async fn check_name(&self) -> io::Result<()> {
        let opened = self.0.clone();
        self.0.disk.run(QueueKind::Write, move || opened.check_name()).await
    }

    pub(super) fn sync_has_failed(&self) -> bool {
        self.0.sync_failed.load(Ordering::Acquire)
    }

    pub(super) async fn truncate(&self, len: u64) -> io::Result<()> {
        self.run(QueueKind::Meta, move |file| file.set_len(len)).await
    }

    pub(super) async fn allocate(&self, len: u64) -> io::Result<()> {
        self.run(QueueKind::Meta, move |file| allocate(file, len)).await
    }

    pub(super) async fn len(&self) -> io::Result<u64> {
        self.run(QueueKind::Meta, |file| Ok(file.metadata()?.len())).await
    }

    /// Closes the file on a thread that also opens files, so that opens cannot outpace closes.
    pub(super) async fn close(self) {
        let disk = self.0.disk.clone();
        let opened = self.0;
        let close = move || {
            if let Some(opened) = Arc::into_inner(opened) {
                opened.file.close();
            }
            Ok(())
        };
        let _dropped_without_a_thread = disk.run(QueueKind::Meta, close).await;
    }

    pub(super) fn path(&self) -> &str {
        &self.0.path
    }

    pub(super) fn full_path(&self) -> Arc<str> {
        self.0.disk.0.root.join(&*self.0.path).display().to_string().into()
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.0.file.as_fd()
    }

    async fn run_read<T: Send + 'static>(
        &self,
        op: impl FnOnce(&Opened) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let pending = self.0.disk.0.reads.add(&self.0.path);
        let opened = self.0.clone();
        let read = move || {
            pending.begin();
            op(&opened)
        };
        self.0.disk.run(QueueKind::Read, read).await
    }

    async fn run<T: Send + 'static>(
        &self,
        kind: QueueKind,
        op: impl FnOnce(&fs::File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let opened = self.0.clone();
        self.0.disk.run(kind, move || op(&opened.file)).await
    }
}

#[cfg(test)]
mod tests;
