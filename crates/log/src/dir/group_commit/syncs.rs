//! Limits how many segments a disk's group commits sync in place at a time. Pure.

use std::collections::VecDeque;

use norn_env::disk::File;

use super::planner::Action;
use crate::dir::journal::ring::SegmentKey;
use crate::durability::LogKey;

/// Concurrent syncs of segments. The measured disk had its best time per file at 16.
pub(super) const SYNCS_MAX: usize = 16;

/// The sync of a segment, which waits until fewer syncs are in flight.
pub(super) struct WaitingSync {
    pub log: LogKey,
    pub key: SegmentKey,
    pub file: File,
}

/// The syncs that logs wait for.
#[derive(Default)]
pub(super) struct Syncs {
    in_flight: usize,
    waiting: VecDeque<WaitingSync>,
}

impl Syncs {
    pub fn add(&mut self, sync: WaitingSync) {
        self.waiting.push_back(sync);
    }

    /// The number of syncs that are waiting or in flight.
    pub fn len(&self) -> usize {
        self.in_flight + self.waiting.len()
    }

    /// Begins as many syncs as the limit allows. `before` is the journal's next sequence.
    pub fn begin(&mut self, before: u64, actions: &mut Vec<Action>) {
        while self.in_flight < SYNCS_MAX {
            let Some(WaitingSync { log, key, file }) = self.waiting.pop_front() else { return };
            self.in_flight += 1;
            actions.push(Action::Sync { log, key, file, before });
        }
    }

    /// Like [`Syncs::begin`], but first starts the write-back of all waiting files.
    pub fn begin_as_set(&mut self, before: u64, actions: &mut Vec<Action>) {
        if self.waiting.len() < 2 || self.in_flight == SYNCS_MAX {
            return;
        }
        let files = self.waiting.iter().map(|sync| sync.file.clone()).collect();
        let mut syncs = Vec::new();
        self.begin(before, &mut syncs);
        actions.push(Action::SyncSet { files, syncs });
    }

    pub fn ended(&mut self) {
        self.in_flight -= 1;
    }

    pub fn check_invariants(&self) {
        assert!(self.in_flight <= SYNCS_MAX, "the syncs in flight are bounded");
        assert!(
            self.waiting.is_empty() || self.in_flight == SYNCS_MAX,
            "an fsync is queued only while the maximum number is in flight"
        );
    }
}
