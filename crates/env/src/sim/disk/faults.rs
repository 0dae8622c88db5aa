//! The faults and latencies of one node's disks. Paths in rules are absolute.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::sim::Stream;

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskOp {
    /// Reads that miss the page cache.
    Read,
    /// Writes, truncations and allocations.
    Write,
    /// Syncs of data and of directories.
    Sync,
    /// Opening, listing, renaming, removing.
    Meta,
}

/// The latencies of operations, drawn uniformly from these ranges.
#[derive(Clone, Debug)]
pub struct Latency {
    pub read: Range<Duration>,
    pub write: Range<Duration>,
    pub sync: Range<Duration>,
    pub meta: Range<Duration>,
    /// The fraction of operations that take [`Latency::SLOW`] times as long.
    pub slow: f64,
}

impl Latency {
    /// How much longer a slow operation takes.
    pub const SLOW: u32 = 20;

    fn draw(&self, op: DiskOp, rng: &Stream) -> Duration {
        let range = match op {
            DiskOp::Read => &self.read,
            DiskOp::Write => &self.write,
            DiskOp::Sync => &self.sync,
            DiskOp::Meta => &self.meta,
        };
        let time = rng.duration(range.clone());
        if rng.chance(self.slow) { time * Self::SLOW } else { time }
    }
}

impl Default for Latency {
    /// A solid-state disk.
    fn default() -> Self {
        let micros = |range: Range<u64>| Duration::from_micros(range.start)..Duration::from_micros(range.end);
        Latency {
            read: micros(20..300),
            write: micros(4..40),
            sync: micros(50..2_000),
            meta: micros(10..200),
            slow: 0.005,
        }
    }
}

/// A rule that makes operations fail.
#[derive(Clone, Debug)]
pub struct Failure {
    pub op: DiskOp,
    /// Applies to paths that contain this text, or to all if it is empty.
    pub path: String,
    /// The number of operations that fail.
    pub count: u64,
    /// The error, as `libc::EIO`.
    pub errno: i32,
}

#[derive(Clone, Debug)]
struct Stall {
    prefix: String,
    /// The affected operation; `None` stands for all.
    op: Option<DiskOp>,
    until: Instant,
}

/// An active rule.
#[derive(Clone, Debug)]
struct Rule {
    id: u64,
    failure: Failure,
    injected: u64,
}

#[derive(Clone, Debug)]
struct Capacity {
    id: u64,
    prefix: String,
    bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Faults {
    pub(super) latency: Latency,
    /// The probability that a read misses the page cache.
    pub(super) cold_reads: f64,
    stalls: Vec<Stall>,
    rules: Vec<Rule>,
    capacities: Vec<Capacity>,
    /// The paths of operations that rules have made fail.
    pub(super) failed: BTreeSet<String>,
}

impl Faults {
    pub(super) fn new() -> Faults {
        Faults { cold_reads: 0.1, ..Faults::default() }
    }

    pub(super) fn stall(&mut self, prefix: &str, op: Option<DiskOp>, until: Instant) {
        self.stalls.push(Stall { prefix: prefix.to_owned(), op, until });
    }

    pub(super) fn fail(&mut self, id: u64, failure: Failure) {
        self.rules.push(Rule { id, failure, injected: 0 });
    }

    /// Returns how many operations the rule has made fail; 0 if it was cleared before.
    pub(super) fn end_failure(&mut self, id: u64) -> u64 {
        let ended = self.rules.extract_if(.., |rule| rule.id == id);
        ended.map(|rule| rule.injected).sum()
    }

    pub(super) fn limit(&mut self, id: u64, prefix: &str, bytes: u64) {
        self.capacities.push(Capacity { id, prefix: prefix.to_owned(), bytes });
    }

    pub(super) fn end_limit(&mut self, id: u64) {
        self.capacities.retain(|capacity| capacity.id != id);
    }

    pub(super) fn end_stalls(&mut self, until: Instant) {
        self.stalls.retain(|stall| stall.until != until);
    }

    pub(super) fn clear_stalls(&mut self) {
        self.stalls.clear();
    }

    pub(super) fn clear_failures(&mut self) {
        self.rules.clear();
    }

    pub(super) fn clear_limits(&mut self) {
        self.capacities.clear();
    }

    pub(super) fn latency(&self, op: DiskOp, rng: &Stream) -> Duration {
        self.latency.draw(op, rng)
    }

    /// The time until which operations on the path are stalled.
    pub(super) fn stalled(&mut self, op: DiskOp, path: &str, now: Instant) -> Option<Instant> {
        self.stalls.retain(|stall| stall.until > now);
        let stalls = self
            .stalls
            .iter()
            .filter(|stall| path.starts_with(&stall.prefix) && stall.op.is_none_or(|stalled| stalled == op));
        stalls.map(|stall| stall.until).max()
    }

    /// The error that a rule injects into an operation.
    pub(super) fn failure(&mut self, op: DiskOp, path: &str) -> Option<i32> {
        let mut errno = None;
        for Rule { failure, injected, .. } in &mut self.rules {
            if errno.is_some() || failure.op != op || !path.contains(&failure.path) {
                continue;
            }
            if failure.count > 0 {
                failure.count -= 1;
                *injected += 1;
                errno = Some(failure.errno);
            }
        }
        if errno.is_some() {
            self.failed.insert(path.to_owned());
        }
        errno
    }

    /// The size of the disk at `root`, if it is limited.
    pub(super) fn capacity(&self, root: &str) -> Option<u64> {
        let limits = self.capacities.iter().filter(|capacity| root.starts_with(&capacity.prefix));
        limits.map(|capacity| capacity.bytes).min()
    }
}
