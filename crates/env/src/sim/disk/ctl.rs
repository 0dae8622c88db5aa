//! Controls the simulated disks.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::content::Content;
use super::faults::{Failure, Latency};
use super::inspection::DiskView;
use super::node::{DiskStats, Node};
use super::throttle::{Throttle, Throughput};
use super::tree::{EntryKind, Tree};
use super::unsynced::{NameChange, QUEUED_MAX};
use super::{DiskOp, DiskSim};

/// Controls and inspects the disks of nodes, which are given by their keys (see [`crate::sim::node`]). Paths are
/// absolute. Faults remain across restarts until they are cleared.
#[derive(Clone)]
pub struct DiskCtl(Arc<DiskSim>);

/// A file as [`DiskCtl::files`] sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFile {
    /// The absolute path.
    pub path: String,
    /// The length that processes see.
    pub len: u64,
    /// The length of the beginning of the file that no power loss can change.
    pub durable_len: u64,
}

/// The content of a disk at one instant, see [`DiskCtl::copy`].
pub struct DiskCopy(Tree);

impl DiskCtl {
    /// The disks of the current world.
    pub fn current() -> DiskCtl {
        DiskCtl(DiskSim::current())
    }

    /// Sets the latency of the node's disk operations.
    pub fn set_latency(&self, node: u64, latency: Latency) {
        self.0.with(node, |node| node.faults.latency = latency);
    }

    /// Limits the bandwidth and the operations per second of the node's disks.
    pub fn set_throughput(&self, node: u64, limits: Throughput) {
        self.0.with(node, |node| node.throttle = Some(Throttle::new(limits, Instant::now())));
    }

    /// Sets the probability that a read misses the page cache.
    pub fn set_cold_reads(&self, node: u64, probability: f64) {
        self.0.with(node, |node| node.faults.cold_reads = probability);
    }

    /// Stalls all operations on paths with this prefix until `until`.
    pub fn stall(&self, node: u64, prefix: &str, until: Instant) {
        self.0.with(node, |node| node.faults.stall(prefix, None, until));
    }

    /// Like [`DiskCtl::stall`], for one kind of operations.
    pub fn stall_only(&self, node: u64, prefix: &str, op: DiskOp, until: Instant) {
        self.0.with(node, |node| node.faults.stall(prefix, Some(op), until));
    }

    /// Ends the node's stalls that would last until `until`.
    pub fn end_stalls(&self, node: u64, until: Instant) {
        self.0.with(node, |node| node.faults.end_stalls(until));
        self.0.stalls_changed.notify_waiters();
    }

    /// Ends the node's stalls.
    pub fn clear_stalls(&self, node: u64) {
        self.0.with(node, |node| node.faults.clear_stalls());
        self.0.stalls_changed.notify_waiters();
    }

    /// Makes operations fail. A failed sync has lost its writes, as on Linux: the next one succeeds without them.
    /// Returns the rule's id.
    pub fn fail(&self, node: u64, failure: Failure) -> u64 {
        self.0.with(node, |node| {
            let id = node.next_token();
            node.faults.fail(id, failure);
            id
        })
    }

    /// Ends one rule. Returns how many operations it has made fail.
    pub fn end_failure(&self, node: u64, id: u64) -> u64 {
        self.0.with(node, |node| node.faults.end_failure(id))
    }

    /// The paths of operations that rules have made fail since [`DiskCtl::forget_failed`].
    pub fn failed(&self, node: u64) -> Vec<String> {
        self.0.with(node, |node| node.faults.failed.iter().cloned().collect())
    }

    /// Clears the list of [`DiskCtl::failed`], since the process that met the failures has ended.
    pub fn forget_failed(&self, node: u64) {
        self.0.with(node, |node| node.faults.failed.clear());
    }

    /// Ends the node's failures.
    pub fn clear_failures(&self, node: u64) {
        self.0.with(node, |node| node.faults.clear_failures());
    }

    /// Limits the size of each disk whose root has this prefix. The lowest of several limits counts. Returns the
    /// limit's id.
    pub fn limit(&self, node: u64, prefix: &str, bytes: u64) -> u64 {
        self.0.with(node, |node| {
            let id = node.next_token();
            node.faults.limit(id, prefix, bytes);
            id
        })
    }

    /// Ends one limit.
    pub fn end_limit(&self, node: u64, id: u64) {
        self.0.with(node, |node| node.faults.end_limit(id));
    }

    /// Ends the node's limits.
    pub fn clear_capacity(&self, node: u64) {
        self.0.with(node, |node| node.faults.clear_limits());
    }

    /// Bytes that the files use on the node's disks whose root has this prefix.
    pub fn used(&self, node: u64, prefix: &str) -> u64 {
        self.0.with(node, |node| {
            let volumes = node.volumes.iter().filter(|(root, _)| root.starts_with(prefix));
            volumes.map(|(_, volume)| volume.tree.used()).sum()
        })
    }

    /// The number of file handles that the node's process has open.
    pub fn open_files(&self, node: u64) -> u64 {
        self.0.with(node, |node| node.volumes.values().map(|volume| volume.tree.opens()).sum())
    }

    /// Counts the open handles of files that have no name any more. A real disk would not free their space.
    pub fn open_removed_files(&self, node: u64) -> u64 {
        self.0.with(node, |node| {
            let trees = node.volumes.values().map(|volume| &volume.tree);
            trees.map(|tree| tree.opens().saturating_sub(tree.opens_of(|_| true))).sum()
        })
    }

    /// Counts the open handles of the selected files on each disk, and returns the highest count. `selects` gets paths below
    /// the disk's root. Removed files do not count.
    pub fn open_files_on_a_disk(&self, node: u64, selects: impl Fn(&str) -> bool) -> u64 {
        self.0.with(node, |node| {
            node.volumes.values().map(|volume| volume.tree.opens_of(&selects)).max().unwrap_or(0)
        })
    }

    /// The length in bytes of each write that the node has submitted, and that has not ended.
    pub fn queued_writes(&self, node: u64) -> Vec<u64> {
        let len = |bufs: &[Bytes]| bufs.iter().map(|buf| buf.len() as u64).sum();
        self.0.with(node, |node| node.underway.values().map(|write| len(&write.bufs)).collect())
    }

    /// Yields the directory changes on these nodes that are unsynced now, and then each new one.
    pub fn watch_names(&self, nodes: &[u64]) -> mpsc::Receiver<NameChange> {
        let (watcher, changes) = mpsc::channel(QUEUED_MAX);
        for node in nodes {
            self.0.with(*node, |node| node.watch_names(watcher.clone()));
        }
        changes
    }

    /// The path of a changed name, as long as the change is not durable.
    pub fn unsynced_path(&self, change: &NameChange) -> Option<String> {
        self.0.with(change.node, |node| node.unsynced_path(change))
    }

    /// Calls `look` with a view of the disk at `root`, if that disk exists. `look` must not access the disks in any other way.
    pub fn inspect<T>(&self, node: u64, root: &str, look: impl FnOnce(DiskView<'_>) -> T) -> Option<T> {
        self.0.with(node, |node| {
            let tree = &node.volumes.get(root)?.tree;
            Some(look(DiskView { tree, interruptions: node.interruptions }))
        })
    }

    /// Makes the next kill of the node a power loss.
    pub fn power_fail_on_next_reset(&self, node: u64) {
        self.0.with(node, |node| node.power_fails = true);
    }

    /// Makes the next kill of the node lose its page cache, without a reboot.
    pub fn unmount_on_next_reset(&self, node: u64) {
        self.0.with(node, |node| {
            node.power_fails = true;
            node.unmounts = true;
        });
    }

    /// Replaces the disk with this root by an empty one. The node's process must be dead, or be killed at once.
    pub fn replace(&self, node: u64, root: &str) {
        self.0.with(node, |node| {
            node.process_died();
            node.volumes.remove(root);
        });
    }

    /// Copies the disk with this root, with its page cache, as a snapshot of a file system does.
    pub fn copy(&self, node: u64, root: &str) -> DiskCopy {
        self.0.with(node, |node| {
            let mut tree = node.volume(root).tree.clone();
            tree.close_all();
            tree.sync_all(&node.crash_rng);
            DiskCopy(tree)
        })
    }

    /// Mounts a copy at this root. The node's process must be dead, or be killed at once.
    pub fn restore(&self, node: u64, root: &str, copy: DiskCopy) {
        self.0.with(node, |node| {
            node.process_died();
            node.volume(root).tree = copy.0;
        });
    }

    /// Makes all changes on the node's disks durable.
    pub fn sync_all(&self, node: u64) {
        self.0.with(node, |node| {
            for volume in node.volumes.values_mut() {
                volume.tree.sync_all(&node.crash_rng);
            }
        });
    }

    /// Removes a file, as a check of the file system may. Returns whether it existed.
    pub fn remove(&self, node: u64, path: &str) -> bool {
        self.0.with(node, |node| {
            node.volumes.iter_mut().any(|(root, volume)| {
                let below = path.strip_prefix(root.as_str()).and_then(|rest| rest.strip_prefix('/'));
                below.is_some_and(|below| volume.tree.remove(below, EntryKind::File).is_ok())
            })
        })
    }

    /// Removes a directory without files.
    pub fn remove_empty_dir(&self, node: u64, path: &str) {
        self.in_tree(node, path, |tree, below| tree.remove(below, EntryKind::Dir));
    }

    /// Creates or overwrites a file, as an operator may while no process runs.
    pub fn put(&self, node: u64, path: &str, bytes: Bytes) {
        self.in_tree(node, path, |tree, below| {
            let ino = tree.open(below, crate::disk::Open::Create)?;
            let content = tree.content(ino)?;
            content.truncate(0);
            if !bytes.is_empty() {
                content.write(0, bytes);
            }
            tree.close(ino);
            Ok(())
        });
    }

    /// Changes the disk that has this path, which must succeed.
    fn in_tree(&self, node: u64, path: &str, change: impl FnOnce(&mut Tree, &str) -> std::io::Result<()>) {
        self.0.with(node, |node| {
            let (tree, below) = node
                .volumes
                .iter_mut()
                .find_map(|(root, volume)| {
                    Some((&mut volume.tree, path.strip_prefix(root.as_str())?.strip_prefix('/')?))
                })
                .expect("the path is on a disk");
            change(tree, below).expect("the path is valid");
        });
    }

    /// Truncates a file, as another process may. Returns whether it exists.
    pub fn truncate(&self, node: u64, path: &str, len: u64) -> bool {
        self.content(node, path, |content| content.truncate(len)).is_some()
    }

    /// The node's files, sorted by path.
    pub fn files(&self, node: u64) -> Vec<DiskFile> {
        self.0.with(node, |node| {
            let files = node.volumes.iter().flat_map(|(root, volume)| {
                volume.tree.walk().into_iter().map(move |(path, content)| DiskFile {
                    path: format!("{root}/{path}"),
                    len: content.cache.len(),
                    durable_len: content.durable_len(),
                })
            });
            files.collect()
        })
    }

    /// Reads bytes from the disk itself, without the page cache; fewer at the end of the file, none if the file is
    /// missing.
    pub fn read_raw(&self, node: u64, path: &str, pos: u64, len: usize) -> Bytes {
        self.content(node, path, |content| content.durable.read(pos, len).into()).unwrap_or_default()
    }

    /// Reads bytes as a process of the node would, with the page cache; fewer at the end of the file, none if the file
    /// is missing.
    pub fn read_cached(&self, node: u64, path: &str, pos: u64, len: usize) -> Bytes {
        self.content(node, path, |content| content.cache.read(pos, len).into()).unwrap_or_default()
    }

    /// Flips a bit (0 to 7) of a durable byte, and evicts its page from the page cache. Returns false if the byte is not
    /// durable yet.
    pub fn flip_bit(&self, node: u64, path: &str, pos: u64, bit: u8) -> bool {
        let flipped = self.content(node, path, |content| {
            let durable = pos < content.durable_len();
            if durable {
                content.flip_bit(pos, bit);
            }
            durable
        });
        let flipped = flipped.unwrap_or(false);
        self.0.with(node, |node| {
            node.stats.bits_flipped += u64::from(flipped);
            node.trace("flip", path, pos, &[bit, u8::from(flipped)]);
        });
        flipped
    }

    /// How many reads of processes have returned a flipped bit of this file; `None` if the file is missing.
    pub fn flipped_reads(&self, node: u64, path: &str) -> Option<u64> {
        self.content(node, path, |content| content.flipped_reads)
    }

    /// The statistics of the node's disks.
    pub fn stats(&self, node: u64) -> DiskStats {
        self.0.with(node, |node| node.stats)
    }

    fn content<T>(&self, node: u64, path: &str, f: impl FnOnce(&mut Content) -> T) -> Option<T> {
        let find = |node: &mut Node| {
            let volumes = node.volumes.iter_mut();
            let mut matching = volumes.filter_map(|(root, volume)| {
                let rest = path.strip_prefix(root.as_str())?;
                let below = rest.strip_prefix('/')?;
                volume.tree.find(below).ok()
            });
            matching.next().map(f)
        };
        self.0.with(node, find)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use madsim::runtime::Handle;

    use super::*;
    use crate::clock::sleep;
    use crate::disk::{Disk, Open};
    use crate::sim::{Options, node, simulate, trace};

    async fn write_x(disk: Disk, byte: u8) -> Result<(), Option<i32>> {
        let file = disk.open_file("x", Open::Create).await.unwrap();
        file.write_at(0, vec![vec![byte; 32 << 10].into()]).await.map_err(|error| error.raw_os_error())
    }

    #[test]
    fn rules_and_limits_end_one_by_one_and_of_limits_the_lowest_holds() {
        simulate(1, Options::default(), || async {
            let ctl = DiskCtl::current();
            let key = node::current();
            let write = || write_x(Disk::open(Path::new("/data")).unwrap(), 1);
            let rule = || Failure { op: DiskOp::Write, path: "x".into(), count: 1, errno: libc::EIO };
            let first = ctl.fail(key, rule());
            let second = ctl.fail(key, rule());
            let low = ctl.limit(key, "/data", 8 << 10);
            let _high = ctl.limit(key, "/data", 64 << 10);
            assert_eq!(write().await, Err(Some(libc::EIO)));
            assert_eq!((ctl.end_failure(key, first), ctl.stats(key).no_space), (1, 0));
            assert_eq!(write().await, Err(Some(libc::EIO)));
            assert_eq!(write().await, Err(Some(libc::ENOSPC)));
            assert_eq!((ctl.end_failure(key, second), ctl.stats(key).no_space), (1, 1));
            ctl.end_limit(key, low);
            assert_eq!(write().await, Ok(()));
        });
    }

    #[test]
    fn only_a_failed_sync_empties_the_cache_note() {
        simulate(1, Options::default(), || async {
            let disk = Disk::open(Path::new("/data")).unwrap().with_cache_note("note");
            disk.replace_file("note", vec!["boot".into()]).await.unwrap();
            let file = disk.open_file("x", Open::Create).await.unwrap();
            file.sync_data().await.unwrap();
            assert_eq!(disk.read_file("note").await.unwrap().unwrap(), "boot");
            let rule = Failure { op: DiskOp::Sync, path: "/x".into(), count: 1, errno: libc::EIO };
            DiskCtl::current().fail(node::current(), rule);
            file.write_at(0, vec!["lost".into()]).await.unwrap();
            assert_eq!(file.sync_data().await.unwrap_err().raw_os_error(), Some(libc::EIO));
            assert_eq!(disk.read_file("note").await.unwrap().unwrap(), "");
        });
    }

    #[test]
    fn a_failed_sync_fails_those_beside_it_and_after_it() {
        let both_fail = (1..40).map(|seed| {
            simulate(seed, Options::default(), || async {
                let disk = Disk::open(Path::new("/data")).unwrap();
                let file = disk.open_file("x", Open::Create).await.unwrap();
                let rule = Failure { op: DiskOp::Sync, path: "/x".into(), count: 1, errno: libc::EIO };
                DiskCtl::current().fail(node::current(), rule);
                file.write_at(0, vec!["lost".into()]).await.unwrap();
                let (one, other) = futures::join!(file.sync_data(), file.sync_data());
                assert!(file.sync_data().await.is_err());
                assert!(file.write_and_sync(4, vec!["more".into()]).await.is_err());
                one.is_err() && other.is_err()
            })
        });
        // A sync that ends before the other fails has written the bytes, and succeeds.
        assert!(both_fail.into_iter().any(|both| both));
    }

    #[test]
    fn writes_of_a_dying_process_are_in_the_trace() {
        let hashes = |seed, byte| {
            simulate(seed, Options::default(), move || async move {
                let host = Handle::current().create_node().build();
                let slow = Duration::from_millis(5)..Duration::from_millis(6);
                let latency = Latency { write: slow, ..Latency::default() };
                DiskCtl::current().set_latency(node::key(host.id()), latency);
                host.spawn(async move { write_x(Disk::open(Path::new("/data")).unwrap(), byte).await });
                sleep(Duration::from_millis(4)).await;
                let before = trace::finish();
                Handle::current().kill(host.id());
                (before, trace::finish())
            })
        };
        let pairs = (1..20).map(|seed| (hashes(seed, 1), hashes(seed, 2)));
        let begun_alike: Vec<_> = pairs.filter(|(one, other)| one.0 == other.0).collect();
        assert!(begun_alike.iter().any(|(one, other)| one.1 != other.1));
    }

    #[test]
    fn open_files_are_counted_until_they_are_closed_or_their_process_dies() {
        simulate(1, Options::default(), || async {
            let host = Handle::current().create_node().build();
            let key = node::key(host.id());
            let open = || DiskCtl::current().open_files(key);
            let process = async {
                let disk = Disk::open(Path::new("/data")).unwrap();
                let first = disk.open_file("a", Open::Create).await.unwrap();
                (first.clone(), disk.open_file("a", Open::Read).await.unwrap())
            };
            let (first, second) = host.spawn(process).await.unwrap();
            assert_eq!(open(), 2);
            drop(first);
            assert_eq!(open(), 1);
            Handle::current().kill(host.id());
            assert_eq!(open(), 0);
            drop(second);
            assert_eq!(open(), 0);
        });
    }
}
