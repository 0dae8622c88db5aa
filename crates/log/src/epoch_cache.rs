//! The leader-epoch cache: the offset at which each leader epoch started (KIP-101, Kafka's `LeaderEpochFileCache`).
//! Pure.
//!
//! The start of an epoch must be durable before its first record is written. An epoch without records needs no
//! durability: the next epoch starts at the same offset and replaces its entry. No CRC covers the leader epoch in a
//! batch header, so the checkpoint file and the journal's changes (`epoch_changes`) are authoritative.

use norn_protocol::types::{LeaderEpoch, Offset};

/// The first offset of one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    pub epoch: LeaderEpoch,
    pub start: Offset,
}

/// Consecutive batches with the same epoch in their headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochRun {
    pub epoch: LeaderEpoch,
    pub first: Offset,
    /// Number of offsets in these batches.
    pub offsets: i64,
}

/// Epochs with their start offsets, both strictly rising.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EpochCache {
    entries: Vec<EpochStart>,
}

impl EpochCache {
    pub fn entries(&self) -> &[EpochStart] {
        &self.entries
    }

    /// The latest epoch; `None` if there is none yet.
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|e| e.epoch)
    }

    /// The epoch of the record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|e| e.start <= offset);
        Some(self.entries[after.checked_sub(1)?].epoch)
    }

    /// Adds an epoch that starts at `start`. Entries that contradict it are removed: those with the same or a higher
    /// epoch, or the same or a later start. Returns whether anything changed.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        if self.entries.last().is_some_and(|last| last.epoch == epoch && last.start <= start) {
            return false;
        }
        let kept = self.entries.iter().take_while(|e| e.epoch < epoch && e.start < start).count();
        self.entries.truncate(kept);
        // Most logs have few epochs, and seldom get another.
        self.entries.reserve_exact(1);
        self.entries.push(EpochStart { epoch, start });
        true
    }

    /// Removes epochs that start at `end`, the new end of the log, or later. Returns whether anything changed.
    pub fn truncate_from_end(&mut self, end: Offset) -> bool {
        let kept = self.entries.partition_point(|e| e.start < end);
        let changed = kept < self.entries.len();
        self.entries.truncate(kept);
        changed
    }

    /// Removes epochs that ended before `start`, the new log start offset. The epoch that contains `start` begins
    /// there now. Returns whether anything changed.
    pub fn truncate_from_start(&mut self, start: Offset) -> bool {
        let Some(current) = self.entries.partition_point(|e| e.start <= start).checked_sub(1) else {
            return false;
        };
        let changed = current > 0 || self.entries[current].start < start;
        self.entries.drain(..current);
        self.entries[0].start = start;
        changed
    }

    /// The largest epoch up to `requested` and its end offset, which is `log_end` for the latest (Kafka's
    /// `endOffsetFor`). If `requested` is above every known epoch, or none is known, the response is `(-1, -1)`. If it
    /// is below all, the response is `requested` with the start of the first epoch.
    pub fn end_of_epoch(&self, requested: LeaderEpoch, log_end: Offset) -> (LeaderEpoch, Offset) {
        if requested != LeaderEpoch::NONE && self.latest() == Some(requested) {
            return (requested, log_end);
        }
        let above = self.entries.partition_point(|e| e.epoch <= requested);
        match (requested, self.entries.get(above)) {
            (LeaderEpoch::NONE, _) | (_, None) => (LeaderEpoch::NONE, Offset::NONE),
            (_, Some(next)) => {
                let floor = above.checked_sub(1).map_or(requested, |at| self.entries[at].epoch);
                (floor, next.start)
            }
        }
    }

    /// Derives the epochs from the headers of a log's batches. No CRC covers the epochs, so some may be wrong. This trusts the
    /// subsequence of runs with non-decreasing epochs that covers the most offsets.
    pub fn from_runs(runs: &[EpochRun]) -> EpochCache {
        // For each run: the most offsets of any subsequence that ends with the run, and its predecessor in that subsequence.
        let mut best: Vec<(i64, Option<usize>)> = Vec::with_capacity(runs.len());
        for (at, run) in runs.iter().enumerate() {
            let before = (0..at).filter(|b| runs[*b].epoch <= run.epoch).max_by_key(|b| best[*b].0);
            best.push((run.offsets + before.map_or(0, |b| best[b].0), before));
        }

        let mut chosen = Vec::new();
        let mut next = (0..runs.len()).max_by_key(|at| best[*at].0);
        while let Some(at) = next {
            chosen.push(runs[at]);
            next = best[at].1;
        }

        let mut cache = EpochCache::default();
        for run in chosen.iter().rev().filter(|run| run.epoch >= LeaderEpoch(0)) {
            if cache.latest() < Some(run.epoch) {
                cache.assign(run.epoch, run.first);
            }
        }
        cache
    }

    /// The text of Kafka's `leader-epoch-checkpoint`: a version, the number of entries, then `epoch start` on each
    /// line.
    pub fn encode(&self) -> Vec<u8> {
        let mut text = format!("0\n{}\n", self.entries.len());
        for EpochStart { epoch, start } in &self.entries {
            text.push_str(&format!("{epoch} {start}\n"));
        }
        text.into_bytes()
    }

    /// Decodes [`EpochCache::encode`]'s text; `None` if the text is invalid.
    pub fn decode(text: &[u8]) -> Option<EpochCache> {
        let mut lines = std::str::from_utf8(text).ok()?.lines();
        if lines.next()? != "0" {
            return None;
        }

        let count: usize = lines.next()?.parse().ok()?;
        let mut cache = EpochCache::default();
        for line in lines {
            let (epoch, start) = line.split_once(' ')?;
            let next =
                EpochStart { epoch: LeaderEpoch(epoch.parse().ok()?), start: Offset(start.parse().ok()?) };
            let rises = cache.entries.last().is_none_or(|e| e.epoch < next.epoch && e.start < next.start);
            if !rises {
                return None;
            }
            cache.entries.push(next);
        }
        (cache.entries.len() == count).then_some(cache)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cache(entries: &[(i32, i64)]) -> EpochCache {
        let mut cache = EpochCache::default();
        for &(epoch, start) in entries {
            assert!(cache.assign(LeaderEpoch(epoch), Offset(start)));
        }
        cache
    }

    fn end_of(cache: &EpochCache, epoch: i32) -> (i32, i64) {
        let (epoch, end) = cache.end_of_epoch(LeaderEpoch(epoch), Offset(100));
        (epoch.0, end.0)
    }

    #[test]
    fn the_end_of_an_epoch_is_the_start_of_the_next() {
        let cache = cache(&[(0, 0), (2, 10), (5, 40)]);
        assert_eq!(end_of(&cache, 0), (0, 10));
        assert_eq!(end_of(&cache, 1), (0, 10));
        assert_eq!(end_of(&cache, 2), (2, 40));
        assert_eq!(end_of(&cache, 4), (2, 40));
        assert_eq!(end_of(&cache, 5), (5, 100));
        assert_eq!(end_of(&cache, 6), (-1, -1));
        assert_eq!(end_of(&cache, -1), (-1, -1));
    }

    #[test]
    fn an_epoch_below_all_known_ends_where_the_first_begins() {
        assert_eq!(end_of(&cache(&[(3, 7)]), 1), (1, 7));
        assert_eq!(end_of(&EpochCache::default(), 0), (-1, -1));
    }

    #[test]
    fn the_next_epoch_replaces_one_without_records() {
        let cache = cache(&[(0, 0), (1, 10), (2, 10)]);
        assert_eq!(cache, super::tests::cache(&[(0, 0), (2, 10)]));
        assert_eq!(end_of(&cache, 1), (0, 10));
    }

    #[test]
    fn epoch_zero_is_an_epoch() {
        let cache = cache(&[(0, 0)]);
        assert_eq!(cache.latest(), Some(LeaderEpoch(0)));
        assert_eq!(EpochCache::decode(&cache.encode()), Some(cache));
    }

    #[test]
    fn assigning_an_epoch_again_keeps_its_first_start() {
        let mut cache = cache(&[(0, 0), (1, 10)]);
        assert!(!cache.assign(LeaderEpoch(1), Offset(15)));
        assert_eq!(end_of(&cache, 0), (0, 10));
    }

    #[test]
    fn truncation_removes_epochs_that_start_at_the_new_end_or_later() {
        let mut truncated = cache(&[(0, 0), (1, 10), (2, 20)]);
        assert!(truncated.truncate_from_end(Offset(20)));
        assert_eq!(truncated, cache(&[(0, 0), (1, 10)]));
        assert!(!truncated.truncate_from_end(Offset(11)));
    }

    #[test]
    fn a_raised_log_start_keeps_the_epoch_it_lies_in() {
        let mut truncated = cache(&[(0, 0), (1, 10), (2, 20)]);
        assert!(truncated.truncate_from_start(Offset(15)));
        assert_eq!(truncated, cache(&[(1, 15), (2, 20)]));
        assert_eq!(truncated.epoch_at(Offset(15)), Some(LeaderEpoch(1)));
        assert_eq!(truncated.epoch_at(Offset(14)), None);
    }

    fn runs(runs: &[(i32, i64, i64)]) -> Vec<EpochRun> {
        let run =
            |&(epoch, first, offsets)| EpochRun { epoch: LeaderEpoch(epoch), first: Offset(first), offsets };
        runs.iter().map(run).collect()
    }

    #[test]
    fn epochs_are_derived_from_batches_despite_wrong_ones() {
        let right = cache(&[(1, 0), (4, 10)]);
        assert_eq!(EpochCache::from_runs(&runs(&[(1, 0, 10), (4, 10, 7)])), right);
        assert_eq!(EpochCache::from_runs(&runs(&[(1, 0, 3), (513, 3, 2), (1, 5, 5), (4, 10, 7)])), right);
        assert_eq!(EpochCache::from_runs(&runs(&[(1, 0, 10), (4, 10, 4), (0, 14, 1), (4, 15, 2)])), right);
        assert_eq!(EpochCache::from_runs(&runs(&[(257, 0, 1), (1, 1, 9)])), cache(&[(1, 1)]));
        assert_eq!(EpochCache::from_runs(&[]), EpochCache::default());
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn a_saved_cache_is_read_back_and_stays_ordered(steps in prop::collection::vec((0i32..20, 0i64..50), 0..30)) {
            let mut cache = EpochCache::default();
            for (epoch, start) in steps {
                cache.assign(LeaderEpoch(epoch), Offset(start));
            }
            for [one, next] in cache.entries().array_windows() {
                prop_assert!(one.epoch < next.epoch && one.start < next.start);
            }
            prop_assert_eq!(EpochCache::decode(&cache.encode()), Some(cache));
        }

        #[test]
        fn any_text_is_decoded_without_a_panic(text in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = EpochCache::decode(&text);
        }
    }
}
