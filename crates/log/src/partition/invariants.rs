//! The invariants of a log after it is opened, and before each operation on its files. Recovery establishes them whatever the
//! files contain. Production does not check them, since one log must not crash the process.

use std::sync::Arc;

use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{LeaderEpoch, Offset};

use super::PartitionLog;
use crate::config::FlushMode;

impl PartitionLog {
    pub(super) fn assert_at_rest(&self) {
        norn_env::observe!(*self);
        if !cfg!(debug_assertions) {
            return;
        }

        let PartitionLog { start, end, flushed_offset, segments, .. } = self;
        let id = self.id();
        let snapshots = self.snapshots.offsets();
        let cleaning = self.cleaning();
        assert!(start <= end, "{id} starts at {start}, beyond its end {end}");
        assert!(flushed_offset <= end, "{id} is flushed up to {flushed_offset}, beyond its end {end}");
        assert!(
            segments.is_sorted_by(|one, next| one.base() < next.base()),
            "the base offsets of {id} increase"
        );
        assert!(segments[0].base() <= *start, "{id} starts at {start}, before its first segment");

        let active = self.writer.segment();
        assert!(
            segments.last().is_some_and(|last| Arc::ptr_eq(last, active)),
            "{id} writes to its last segment"
        );
        assert_eq!(active.next_offset(), *end, "{id} ends with its last segment");
        assert!(
            snapshots.is_sorted_by(|one, next| one < next),
            "the snapshot offsets of {id} increase: {snapshots:?}"
        );
        assert!(snapshots.last() <= Some(end), "{id} ends at {end}, before a snapshot: {snapshots:?}");
        assert!(
            self.recent.last().is_none_or(|at| at <= *end),
            "the recent end offsets of {id} are not beyond its end"
        );
        assert!(
            cleaning.cleaned <= cleaning.reach,
            "{id} is cleaned only within the range that may be compacted: {cleaning:?}"
        );

        let epochs = self.epochs();
        assert!(
            epochs.last().is_none_or(|last| last.start <= *end),
            "{id} ends at {end}, before an epoch: {epochs:?}"
        );
        self.assert_dirty_ranges();
        active.assert_index();
    }

    fn assert_dirty_ranges(&self) {
        let id = self.id();
        let active = self.writer.segment();
        for range in self.dirty.ranges() {
            let found = self.segments.binary_search_by_key(&range.segment, |segment| segment.base());
            assert!(found.is_ok(), "{id} syncs no removed segment, and keeps none open");
            if range.segment == active.base() {
                assert!(range.position + range.len <= active.size(), "{id} syncs no truncated bytes");
            }
            if !range.bytes.is_empty() {
                assert_eq!(
                    self.config.flush,
                    FlushMode::Sync,
                    "{id} keeps written bytes in memory only in FlushMode::Sync"
                );
            }
        }
    }

    /// Asserts what holds after an append that began in the segment at `former_base`.
    pub(super) fn assert_appended(&self, former_base: Offset) {
        if !cfg!(debug_assertions) || self.config.flush == FlushMode::Sync || self.fault().is_some() {
            return;
        }
        let closed = former_base..self.writer.segment().base();
        let is_submitted = self.dirty.ranges().iter().all(|range| !closed.contains(&range.segment));
        assert!(is_submitted, "{} leaves only its active segment to the page cache", self.id());
    }

    /// Asserts that the batches belong in the active segment. An empty one takes any one batch.
    fn assert_fits(&self, headers: &[BatchHeader]) {
        let id = self.id();
        let active = self.writer.segment();
        let size = active.size();
        if size > 0 || headers.len() > 1 {
            let added: u64 = headers.iter().map(|header| header.total_len() as u64).sum();
            assert!(size + added <= self.config.segment_bytes, "{id} rolls at segment.bytes");
            assert!(active.index_len() < self.config.index_entries_max, "{id} rolls at segment.index.bytes");
        }
    }

    /// Batches of `epoch` with these headers are about to be written at the log end.
    pub(super) fn assert_may_write(&self, epoch: LeaderEpoch, headers: &[BatchHeader]) {
        if cfg!(debug_assertions) {
            self.assert_fits(headers);
        }
        debug_assert_eq!(
            self.epochs.cache().epoch_at(self.end),
            Some(epoch),
            "{} knows the epoch of its records",
            self.id()
        );
        debug_assert!(self.epochs.is_flushed(), "an epoch of {} is durable before its records", self.id());
    }
}
