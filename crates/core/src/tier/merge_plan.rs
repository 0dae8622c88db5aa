//! Decides which small objects of a partition are merged.
//!
//! A *run* is a series of adjacent small objects that fit into one, and whose newest records lie in the same window of time.
//! Windows are aligned, so a merged object never extends into the next one. A run that has ended becomes one object. The last run
//! still grows, so only objects of similar sizes are merged there: each rewrite of a record at least quadruples its object.

mod invariants;

use super::{Manifest, ObjectEntry, ObjectId, Retention, Span};
use crate::metadata::Tier;

const WINDOW_MS_MAX: i64 = 86_400_000;
/// A merged object spans at most the retention divided by this number. Retention deletes whole objects, so it keeps at most that
/// fraction too much.
const RETENTION_PARTS: i64 = 10;
/// The minimum number of objects in a merge. Fewer are merged only once they are one time window old.
const SOURCES_MIN: usize = 8;
/// The maximum number of objects that one merge downloads.
const SOURCES_MAX: usize = 128;
/// An object is small if a merge can make it this many times as large.
const GROWTH: u64 = 4;

/// The limits of a merged object.
#[derive(Clone, Copy, Debug)]
pub struct MergeLimits {
    bytes_max: u64,
    window_ms: i64,
}

impl MergeLimits {
    pub fn new(object_bytes: u64, retention: Retention) -> MergeLimits {
        let bytes_max = retention.bytes.map_or(u64::MAX, |bytes| (bytes / RETENTION_PARTS).unsigned_abs());
        let window_ms = retention.ms.map_or(WINDOW_MS_MAX, |ms| ms / RETENTION_PARTS);
        MergeLimits { bytes_max: bytes_max.min(object_bytes), window_ms: window_ms.clamp(1, WINDOW_MS_MAX) }
    }

    /// The sources of all merges that are due, which do not overlap. `is_corrupt` names objects that cannot be read.
    pub fn plan<'a>(
        &self,
        manifest: &'a Manifest,
        tier: &Tier,
        is_corrupt: impl Fn(ObjectId) -> bool,
        now_ms: i64,
    ) -> Vec<&'a [ObjectEntry]> {
        // A merge of a partly trimmed object would keep its deleted records for longer.
        let is_source = |object: &ObjectEntry| {
            let is_whole = tier.start <= object.first && object.next <= tier.end;
            let is_small = (1..=self.bytes_max / GROWTH).contains(&object.bytes);
            is_whole && is_small && manifest.owns(object) && !is_corrupt(object.id)
        };
        let mut merges = vec![];
        let mut rest = &manifest.objects[..];
        while !rest.is_empty() {
            let (run, later) = rest.split_at(self.run_len(rest, is_source).max(1));
            rest = later;
            let Some(sources) = self.choose(run, later.is_empty(), now_ms) else { continue };
            assert!((2..=SOURCES_MAX).contains(&sources.len()) && bytes_of(sources) <= self.bytes_max);
            merges.push(sources);
        }
        if cfg!(debug_assertions) {
            invariants::check_plan(self, manifest, tier, is_corrupt, &merges);
        }
        merges
    }

    fn window_of(&self, object: &ObjectEntry) -> i64 {
        Span::of(object).newest_ms / self.window_ms
    }

    fn run_len(&self, objects: &[ObjectEntry], is_source: impl Fn(&ObjectEntry) -> bool) -> usize {
        let window = self.window_of(&objects[0]);
        let mut next = objects[0].first;
        let mut bytes = 0;
        for (index, object) in objects.iter().enumerate() {
            bytes += object.bytes;
            let fits = bytes <= self.bytes_max && self.window_of(object) == window;
            if !fits || object.first != next || !is_source(object) {
                return index;
            }
            next = object.next;
        }
        objects.len()
    }

    fn choose<'a>(&self, run: &'a [ObjectEntry], is_last: bool, now_ms: i64) -> Option<&'a [ObjectEntry]> {
        if run.len() > SOURCES_MAX {
            return run.windows(SOURCES_MAX).min_by_key(|sources| bytes_of(sources));
        }
        // The clock cannot end the last run, since a backfill keeps adding to windows of the past.
        if is_last {
            let suffixes = (0..run.len()).map(|from| &run[from..]);
            return suffixes
                .take_while(|sources| sources.len() >= SOURCES_MIN)
                .find(|sources| is_even(sources));
        }
        let is_old =
            |object: &ObjectEntry| now_ms.abs_diff(Span::of(object).newest_ms) >= self.window_ms as u64;
        let is_due = run.len() >= SOURCES_MIN || (run.len() > 1 && run.iter().all(is_old));
        is_due.then_some(run)
    }
}

fn bytes_of(objects: &[ObjectEntry]) -> u64 {
    objects.iter().map(|object| object.bytes).sum()
}

fn is_even(objects: &[ObjectEntry]) -> bool {
    let total = bytes_of(objects);
    objects.iter().all(|object| object.bytes * GROWTH <= total)
}
