//! The simulated back end of [`crate::disk`].

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::DiskSim;
use super::content::Content;
use super::faults::DiskOp;
use super::inspection::ChangeKind;
use super::node::{Node, length, prefix};
use super::submit::{Effect, Process, Underway};
use super::trap::DiskCall;
use super::tree::EntryKind;
use super::tree::{Ino, errno};
use crate::disk::pending_reads::PendingReads;
use crate::disk::{DirEntry, Open, Space};
use crate::sim::node as nodes;

/// The free space of a disk without a limit.
const PLENTY: u64 = 1 << 40;

#[derive(Clone)]
pub(crate) struct Disk {
    pub(super) process: Process,
    root: Arc<Path>,
    /// The root as a string, without a slash at its end.
    pub(super) key: Arc<str>,
    reads: Arc<PendingReads>,
}

#[derive(Clone)]
pub(crate) struct File(pub(super) Arc<Opened>);

pub(super) struct Opened {
    pub(super) process: Process,
    pub(super) root: Arc<str>,
    path: Box<str>,
    full: Arc<str>,
    pub(super) ino: Ino,
    how: Open,
    sync_failed: Arc<AtomicBool>,
    reads: Arc<PendingReads>,
}

pub(crate) struct DirLock {
    process: Process,
    root: Arc<str>,
    name: String,
    token: u64,
}

impl Disk {
    pub(crate) fn open(root: &Path) -> io::Result<Disk> {
        let sim = DiskSim::current();
        let node = nodes::current();
        let key: Arc<str> = root.to_string_lossy().trim_end_matches('/').into();
        let incarnation = sim.with(node, |node| {
            node.volume(&key);
            node.incarnation
        });
        let root: Arc<Path> = PathBuf::from(root).into();
        Ok(Disk { process: Process { sim, node, incarnation }, root, key, reads: Arc::default() })
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn pending_reads(&self) -> &PendingReads {
        &self.reads
    }

    pub(crate) fn hanging_reads(&self, timeout: Duration) -> BTreeSet<Arc<str>> {
        let mut paths = self.reads.hanging(timeout);
        // A simulated read ends only when its caller is polled, which may be long after the stall.
        paths.retain(|path| self.process.has_stalled_reads(&self.full(path)));
        paths
    }

    // An effect returns what it opens or locks as an owned value, which is released if the caller is gone.

    pub(crate) async fn lock(&self, name: &str) -> io::Result<DirLock> {
        let process = self.process.clone();
        let file = name.to_owned();
        self.run(DiskOp::Meta, name, move |node, root| {
            let token = node.next_token();
            let volume = node.volume(root);
            let ino = volume.tree.open(&file, Open::Create)?;
            volume.tree.close(ino);
            if volume.locks.contains_key(&file) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            volume.locks.insert(file.clone(), token);
            Ok(DirLock { process, root: root.into(), name: file, token })
        })
        .await
    }

    pub(crate) async fn open_file(&self, path: &str, how: Open) -> io::Result<File> {
        let process = self.process.clone();
        let name = path.to_owned();
        let full: Arc<str> = self.full(path).into();
        let reads = self.reads.clone();
        if matches!(how, Open::Create | Open::CreateNew) {
            self.process.announce(DiskCall::Create, &full);
        }
        self.run(DiskOp::Meta, path, move |node, root| {
            let tree = &mut node.volume(root).tree;
            let changes = tree.changes_made();
            let ino = tree.open(&name, how)?;
            if tree.changes_made() > changes {
                node.show(root, &name, ChangeKind::Creation);
            }
            node.trace("open", &full, ino, &[]);
            let sync_failed = Arc::default();
            Ok(File(Arc::new(Opened {
                process,
                root: root.into(),
                path: name.into(),
                full,
                ino,
                how,
                sync_failed,
                reads,
            })))
        })
        .await
    }

    pub(crate) async fn create_dir_all(&self, path: &str) -> io::Result<()> {
        let name = path.to_owned();
        self.run(DiskOp::Meta, path, move |node, root| {
            node.trace("mkdir", &name, 0, &[]);
            node.volume(root).tree.create_dir_all(&name)
        })
        .await
    }

    pub(super) async fn remove_tree(&self, path: &str) -> io::Result<()> {
        let dir = path.to_owned();
        let found =
            self.run(DiskOp::Meta, path, move |node, root| node.volume(root).tree.below(&dir)).await?;
        for (path, kind) in found {
            self.remove_one(&path, kind).await?;
        }
        Ok(())
    }

    pub(crate) async fn list(&self, dir: &str) -> io::Result<Vec<DirEntry>> {
        let name = dir.to_owned();
        self.run(DiskOp::Meta, dir, move |node, root| node.volume(root).tree.list(&name)).await
    }

    pub(crate) async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let old = from.to_owned();
        let new = to.to_owned();
        self.process.announce(DiskCall::Rename, &self.full(from));
        self.run(DiskOp::Meta, from, move |node, root| {
            node.trace("rename", &old, 0, new.as_bytes());
            node.volume(root).tree.rename(&old, &new)?;
            node.show(root, &new, ChangeKind::Renaming);
            Ok(())
        })
        .await
    }

    pub(crate) async fn remove(&self, path: &str) -> io::Result<()> {
        self.remove_one(path, EntryKind::File).await
    }

    pub(crate) async fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let name = dir.to_owned();
        self.run(DiskOp::Sync, dir, move |node, root| {
            let tree = &mut node.volume(root).tree;
            let ino = tree.dir_ino(&name)?;
            tree.sync_dir(ino);
            node.stats.dir_syncs += 1;
            node.trace("sync_dir", &name, 0, &[]);
            Ok(())
        })
        .await
    }

    pub(crate) async fn exists(&self, path: &str) -> io::Result<bool> {
        let name = path.to_owned();
        self.run(DiskOp::Meta, path, move |node, root| node.volume(root).tree.exists(&name)).await
    }

    pub(crate) async fn space(&self) -> io::Result<Space> {
        self.run(DiskOp::Meta, "", |node, root| Ok(node.space(root, PLENTY))).await
    }

    async fn remove_one(&self, path: &str, kind: EntryKind) -> io::Result<()> {
        let name = path.to_owned();
        self.process.announce(DiskCall::Remove, &self.full(path));
        self.run(DiskOp::Meta, path, move |node, root| {
            node.trace("remove", &name, 0, &[]);
            node.volume(root).tree.remove(&name, kind)?;
            node.show(root, &name, ChangeKind::Removal);
            Ok(())
        })
        .await
    }

    /// Submits an operation. If an error is injected, the operation fails without any effect.
    async fn run<T: Send + 'static>(
        &self,
        op: DiskOp,
        path: &str,
        f: impl FnOnce(&mut Node, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let root = self.key.clone();
        let effect = move |node: &mut Node, failure: Option<i32>| match failure {
            Some(code) => {
                node.stats.failures += 1;
                Err(errno(code))
            }
            None => node.watched(&root, |node| f(node, &root)),
        };
        self.process.submit(op, self.full(path), None, effect).await
    }

    fn full(&self, path: &str) -> String {
        [&*self.key, "/", path].concat()
    }
}

impl File {
    pub(crate) async fn read_at(&self, pos: u64, len: usize) -> io::Result<Bytes> {
        if let Some(read) = self.read_cached(pos, len) {
            return read;
        }
        let ino = self.0.ino;
        // Only a stalled read can hang. Registering the others would wake the watcher for nothing.
        let is_stalled = self.0.process.has_stalled_reads(&self.0.full);
        let pending = is_stalled.then(|| self.0.reads.add(&self.0.path));
        let read = move |content: &mut Content| {
            drop(pending);
            content.serve(pos, len)
        };
        self.submit(DiskOp::Read, None, self.on_content(ino, read)).await
    }

    pub(crate) fn read_cached(&self, pos: u64, len: usize) -> Option<io::Result<Bytes>> {
        let this = &self.0;
        let read = this.process.with(|node| {
            let cold = node.faults.cold_reads;
            if node.rng.chance(cold)
                || node.faults.stalled(DiskOp::Read, &this.full, Instant::now()).is_some()
            {
                return Ok(None);
            }
            if let Some(code) = node.faults.failure(DiskOp::Read, &this.full) {
                node.interruptions.failed = Some(Instant::now());
                node.stats.failures += 1;
                return Err(errno(code));
            }
            let content = node.volume(&this.root).tree.content(this.ino)?;
            let was_missing = content.load(pos, len as u64);
            Ok((!was_missing).then(|| content.serve(pos, len)))
        });
        read.transpose()
    }

    pub(crate) fn read_probed(&self, pos: u64, len: usize) -> Option<io::Result<Bytes>> {
        self.read_cached(pos, len)
    }

    pub(crate) fn take_loaded_from(&self) -> Option<u64> {
        self.on_cache(|content| content.loaded_from.take()).unwrap_or(Some(0))
    }

    pub(crate) fn probe(&self, pos: u64, len: u64) {
        let _gone_with_its_disk = self.on_cache(|content| content.probe(pos, len));
    }

    pub(crate) async fn write_at(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        self.writable(libc::EBADF)?;
        let ino = self.0.ino;
        let root = self.0.root.clone();
        let full = self.0.full.clone();
        let len = length(&bufs);
        pos.checked_add(len).filter(|end| i64::try_from(*end).is_ok()).ok_or_else(|| errno(libc::EINVAL))?;

        let underway = Underway { root: root.clone(), full: full.clone(), ino, pos, bufs: bufs.clone() };
        self.0.process.announce(DiskCall::Write, &full);
        self.submit(DiskOp::Write, Some(underway), move |node, failure| {
            let free = node.free(&root);
            let rng = node.rng.clone();
            let content = node.volume(&root).tree.content(ino)?;
            let kind = content.kind_of_write(pos);
            let fits = free.filter(|free| content.needed(pos, len) > *free);
            let error = failure.or(fits.map(|_| libc::ENOSPC));
            // A failed write may have written a part.
            let done = match error {
                Some(_) => rng.below(fits.unwrap_or(len).min(len) + 1),
                None => len,
            };
            for (pos, bytes) in prefix(pos, &bufs, done) {
                content.write(pos, bytes);
            }
            if kind == ChangeKind::Append {
                content.failed_append = error.map(|_| pos);
            }
            node.show_write(&root, &full, ino, kind);
            node.stats.writes += 1;
            for (pos, bytes) in prefix(pos, &bufs, done) {
                node.trace("write", &full, pos, &bytes);
            }
            match error {
                None => Ok(()),
                Some(code) => {
                    node.count_failed(failure);
                    Err(errno(code))
                }
            }
        })
        .await
    }

    /// Writes, then syncs in a task that runs while the file is open.
    pub(crate) async fn write_and_begin_sync(
        &self,
        pos: u64,
        bufs: Vec<Bytes>,
    ) -> io::Result<impl Future<Output = io::Result<()>> + use<>> {
        self.write_with_others(pos, bufs).await?;
        let file = self.clone();
        let sync = crate::task::spawn("disk: early sync", async move { file.sync_data().await });
        Ok(async move { sync.await.unwrap_or_else(|stopped| Err(io::Error::other(stopped))) })
    }

    pub(crate) async fn write_and_sync(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        self.write_with_others(pos, bufs).await?;
        self.sync_data().await
    }

    pub(crate) async fn sync_data(&self) -> io::Result<()> {
        let ino = self.0.ino;
        let root = self.0.root.clone();
        let full = self.0.full.clone();
        let sync_failed = self.0.sync_failed.clone();
        let changes = self.on_cache(|content| content.changes())?;
        self.0.process.with(|node| node.charge_unsynced(&root, ino))?;
        self.0.process.announce(DiskCall::Sync, &full);
        self.submit(DiskOp::Sync, None, move |node, failure| {
            let rng = node.rng.clone();
            let content = node.volume(&root).tree.content(ino)?;
            match failure {
                None => {
                    content.sync(changes, &rng);
                    node.stats.syncs += 1;
                    node.trace("sync", &full, changes, &[]);
                    Ok(())
                }
                Some(code) => {
                    let loss = content.sync_failed(&rng);
                    node.count_loss(loss);
                    node.stats.failures += 1;
                    node.trace("failed sync", &full, changes, &[]);
                    sync_failed.store(true, Ordering::Relaxed);
                    Err(errno(code))
                }
            }
        })
        .await
    }

    pub(crate) fn sync_has_failed(&self) -> bool {
        self.0.sync_failed.load(Ordering::Relaxed)
    }

    pub(crate) async fn truncate(&self, len: u64) -> io::Result<()> {
        self.writable(libc::EINVAL)?;
        let ino = self.0.ino;
        let root = self.0.root.clone();
        let full = self.0.full.clone();
        let effect = self.on_content(ino, move |content| content.truncate(len));
        self.0.process.announce(DiskCall::Truncate, &full);
        self.submit(DiskOp::Write, None, move |node, failure| {
            effect(node, failure)?;
            node.trace("truncate", &full, len, &[]);
            node.show_write(&root, &full, ino, ChangeKind::Truncation);
            Ok(())
        })
        .await
    }

    pub(crate) async fn allocate(&self, len: u64) -> io::Result<()> {
        self.writable(libc::EBADF)?;
        let ino = self.0.ino;
        let root = self.0.root.clone();
        let full = self.0.full.clone();
        self.submit(DiskOp::Write, None, move |node, failure| {
            let free = node.free(&root);
            let content = node.volume(&root).tree.content(ino)?;
            let full_disk = free.is_some_and(|free| len.saturating_sub(content.used()) > free);
            if let Some(code) = failure.or(full_disk.then_some(libc::ENOSPC)) {
                node.count_failed(failure);
                return Err(errno(code));
            }
            content.allocate(len);
            node.trace("allocate", &full, len, &[]);
            Ok(())
        })
        .await
    }

    pub(crate) async fn len(&self) -> io::Result<u64> {
        let read = |content: &mut Content| content.cache.len();
        self.submit(DiskOp::Meta, None, self.on_content(self.0.ino, read)).await
    }

    pub(crate) fn path(&self) -> &str {
        &self.0.path
    }

    pub(crate) fn full_path(&self) -> Arc<str> {
        self.0.full.clone()
    }

    fn writable(&self, code: i32) -> io::Result<()> {
        match self.0.how {
            Open::Read => Err(errno(code)),
            Open::Write | Open::Create | Open::CreateNew => Ok(()),
        }
    }

    fn on_cache<T>(&self, f: impl FnOnce(&mut Content) -> T) -> io::Result<T> {
        let this = &self.0;
        this.process.with(|node| node.volume(&this.root).tree.content(this.ino).map(f))
    }

    /// Builds an operation on the file's content. If an error is injected, the operation fails without any effect.
    fn on_content<T: Send + 'static, U: FnOnce(&mut Content) -> T + Send + 'static>(
        &self,
        ino: Ino,
        f: U,
    ) -> impl Effect<T> + use<T, U> {
        let root = self.0.root.clone();
        move |node: &mut Node, failure: Option<i32>| match failure {
            Some(code) => {
                node.stats.failures += 1;
                Err(errno(code))
            }
            None => node.volume(&root).tree.content(ino).map(f),
        }
    }

    async fn submit<T: Send + 'static>(
        &self,
        op: DiskOp,
        underway: Option<Underway>,
        effect: impl Effect<T>,
    ) -> io::Result<T> {
        self.0.process.submit(op, self.0.full.clone(), underway, effect).await
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        // A dead process has no open files.
        let _dead = self.process.with(|node| {
            node.volume(&self.root).tree.close(self.ino);
            Ok(())
        });
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        let _dead = self.process.with(|node| {
            let locks = &mut node.volume(&self.root).locks;
            if locks.get(&self.name) == Some(&self.token) {
                locks.remove(&self.name);
            }
            Ok(())
        });
    }
}

impl fmt::Debug for DirLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DirLock({}/{})", self.root, self.name)
    }
}
