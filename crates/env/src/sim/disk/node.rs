//! The disks of one node: their content, which survives the node's processes, and their faults.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::crash::Loss;
use super::faults::{DiskOp, Faults};
use super::image::is_preallocation;
use super::inspection::{ChangeKind, DiskStep, Interruptions};
use super::submit::Underway;
use super::throttle::Throttle;
use super::trap::Trap;
use super::tree::{Ino, Tree};
use super::unsynced::NameChange;
use crate::disk::Space;
use crate::sim::trace::{Event, digest};
use crate::sim::{Stream, World};

/// The statistics of a node's disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStats {
    /// Writes that took effect.
    pub writes: u64,
    /// Successful syncs of data.
    pub syncs: u64,
    /// Successful syncs of directories.
    pub dir_syncs: u64,
    /// Operations that an injected error has made fail.
    pub failures: u64,
    /// Operations that failed because the disk was full.
    pub no_space: u64,
    /// Losses of the page cache, by a power loss or an unmount.
    pub power_losses: u64,
    /// Written bytes that power losses and failed syncs have destroyed.
    pub bytes_lost: u64,
    /// Writes of which only a part survived.
    pub torn_writes: u64,
    /// Bits flipped at rest.
    pub bits_flipped: u64,
}

/// One data directory.
pub(super) struct Volume {
    pub(super) tree: Tree,
    /// The process that has each lock.
    pub(super) locks: BTreeMap<String, u64>,
}

pub(super) struct Node {
    pub(super) key: u64,
    pub(super) world: Arc<World>,
    /// The volumes by their root paths.
    pub(super) volumes: BTreeMap<String, Volume>,
    pub(super) incarnation: u64,
    pub(super) power_fails: bool,
    /// The pending loss of the page cache is an unmount, so the machine keeps running.
    pub(super) unmounts: bool,
    /// The number of such losses so far.
    pub(super) remounts: u64,
    pub(super) faults: Faults,
    /// `None` if the throughput is unlimited.
    pub(super) throttle: Option<Throttle>,
    pub(super) stats: DiskStats,
    /// Random numbers for latencies and faults of operations.
    pub(super) rng: Stream,
    /// Random numbers for the outcome of crashes, which must not depend on the number of operations before.
    pub(super) crash_rng: Stream,
    last_token: u64,
    pub(super) underway: BTreeMap<u64, Underway>,
    pub(super) name_watchers: Vec<mpsc::Sender<NameChange>>,
    pub(super) interruptions: Interruptions,
    /// The change that the current operation reports to observers once the disks are unlocked.
    pub(super) step: Option<DiskStep>,
    pub(super) trap: Option<Trap>,
}

impl Node {
    pub(super) fn new(key: u64, world: Arc<World>) -> Node {
        Node {
            key,
            volumes: BTreeMap::new(),
            incarnation: 0,
            power_fails: false,
            unmounts: false,
            remounts: 0,
            faults: Faults::new(),
            throttle: None,
            stats: DiskStats::default(),
            rng: world.streams().stream(&format!("disk/{key}")),
            crash_rng: world.streams().stream(&format!("disk-crash/{key}")),
            last_token: 0,
            underway: BTreeMap::new(),
            name_watchers: vec![],
            interruptions: Interruptions::default(),
            step: None,
            trap: None,
            world,
        }
    }

    pub(super) fn volume(&mut self, root: &str) -> &mut Volume {
        if !self.volumes.contains_key(root) {
            let volume = Volume { tree: Tree::new(), locks: BTreeMap::new() };
            self.volumes.insert(root.to_owned(), volume);
        }
        self.volumes.get_mut(root).expect("inserted above")
    }

    /// The free bytes of the disk at `root`.
    pub(super) fn free(&mut self, root: &str) -> Option<u64> {
        let capacity = self.faults.capacity(root)?;
        Some(capacity.saturating_sub(self.volume(root).tree.used()))
    }

    /// The disk's size and free space, which is `plenty` for a disk without a limit.
    pub(super) fn space(&mut self, root: &str, plenty: u64) -> Space {
        let used = self.volume(root).tree.used();
        let usable = self.free(root).unwrap_or(plenty);
        Space { total: self.faults.capacity(root).unwrap_or(usable + used), usable }
    }

    /// Charges the unsynced bytes of a file to the bandwidth limit, if there is one.
    pub(super) fn charge_unsynced(&mut self, root: &str, ino: Ino) -> io::Result<()> {
        let bytes = self.volume(root).tree.content(ino)?.dirty_bytes();
        if let Some(throttle) = &mut self.throttle {
            throttle.charge_bytes(bytes, Instant::now());
        }
        Ok(())
    }

    /// Draws the time that an operation takes, including its wait for the throughput limits.
    pub(super) fn latency(&mut self, op: DiskOp, now: Instant) -> Duration {
        let wait = match &mut self.throttle {
            Some(throttle) if op == DiskOp::Sync => throttle.enqueue(now),
            _ => Duration::ZERO,
        };
        wait + self.faults.latency(op, &self.rng)
    }

    /// Registers a write as in flight until it takes effect, and returns its id.
    pub(super) fn begin(&mut self, write: Underway) -> u64 {
        let token = self.next_token();
        self.underway.insert(token, write);
        token
    }

    pub(super) fn end(&mut self, token: u64) {
        self.underway.remove(&token);
    }

    /// Counts an operation that an injected error or a full disk has made fail.
    pub(super) fn count_failed(&mut self, failure: Option<i32>) {
        match failure {
            Some(_) => self.stats.failures += 1,
            None => self.stats.no_space += 1,
        }
    }

    pub(super) fn count_loss(&mut self, loss: Loss) {
        self.stats.bytes_lost += loss.bytes;
        self.stats.torn_writes += loss.torn_writes;
    }

    /// A number that this node never uses again.
    pub(super) fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }

    pub(super) fn show(&mut self, root: &str, path: &str, kind: ChangeKind) {
        self.step = Some(DiskStep { root: root.to_owned(), path: path.to_owned(), kind });
    }

    /// Reports a write to the file at the absolute path `full`. It is skipped if no directory has changed since a write of the
    /// same kind.
    pub(super) fn show_write(&mut self, root: &str, full: &str, ino: Ino, kind: ChangeKind) {
        let tree = &mut self.volume(root).tree;
        let write = (kind, tree.changes_made());
        let is_new = tree.content(ino).is_ok_and(|content| content.observed.replace(write) != Some(write));
        if is_new && tree.named(ino).is_some() {
            self.show(root, &full[root.len() + 1..], kind);
        }
    }

    /// Folds a change into the trace hash.
    pub(super) fn trace(&self, what: &str, path: &str, pos: u64, bytes: &[u8]) {
        let what = digest(what.as_bytes()).rotate_left(1) ^ digest(path.as_bytes());
        let len = bytes.len() as u64;
        let digest = if is_preallocation(bytes) { 0 } else { digest(bytes) };
        self.world.trace().fold(Event::Disk { node: self.key, what, pos, len, digest });
    }

    /// Handles the death of the process: its handles and locks are gone, the page cache remains. A part of each write
    /// in flight has reached the cache.
    pub(super) fn process_died(&mut self) {
        self.incarnation += 1;
        for (_, write) in std::mem::take(&mut self.underway) {
            let total = length(&write.bufs);
            let rng = self.crash_rng.clone();
            let done = match rng.below(3) {
                0 => 0,
                1 => total,
                _ => rng.below(total + 1),
            };
            let parts: Vec<(u64, Bytes)> = prefix(write.pos, &write.bufs, done).collect();
            if let Ok(content) = self.volume(&write.root).tree.content(write.ino) {
                for (pos, bytes) in &parts {
                    content.write(*pos, bytes.clone());
                }
                for (pos, bytes) in &parts {
                    self.trace("died in", &write.full, *pos, bytes);
                }
            }
        }
        self.interruptions.died = Some(self.world.time().now_instant());
        for volume in self.volumes.values_mut() {
            volume.locks.clear();
            volume.tree.close_all();
        }
        if std::mem::take(&mut self.power_fails) {
            self.power_lost();
        }
    }

    fn power_lost(&mut self) {
        self.stats.power_losses += 1;
        self.remounts += u64::from(std::mem::take(&mut self.unmounts));
        let mut loss = Loss::default();
        for volume in self.volumes.values_mut() {
            loss.add(volume.tree.power_lost(&self.crash_rng));
        }
        self.count_loss(loss);
    }
}

/// The total length of the buffers.
pub(super) fn length(bufs: &[Bytes]) -> u64 {
    bufs.iter().map(|buf| buf.len() as u64).sum()
}

/// The first `count` bytes of the buffers, each with its position in the file.
pub(super) fn prefix(pos: u64, bufs: &[Bytes], count: u64) -> impl Iterator<Item = (u64, Bytes)> {
    let mut done = 0;
    bufs.iter().map_while(move |buf| {
        let part = buf.slice(..buf.len().min((count - done) as usize));
        let at = pos + done;
        done += part.len() as u64;
        (at < pos + count).then_some((at, part))
    })
}
