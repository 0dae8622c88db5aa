//! The log as raft-rs reads it: the entries since shortly before the last snapshot, the hard state, and the voters,
//! all in memory.
//!
//! The core owns it through its `RawNode`, so that it needs no lock. Its entries may not be durable yet; raft-rs
//! learns of that by `on_persist_ready`. The snapshot limits of the configuration bound its size, since a durable
//! snapshot removes the entries that it covers, but for a tail.

use crate::replay::Replayed;
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, StorageError};
use std::cell::Cell;
use std::collections::VecDeque;

/// Raft's log in memory.
#[derive(Debug)]
pub struct Storage {
    hard_state: HardState,
    conf_state: ConfState,
    /// Index and term of the entry before `entries`.
    base: (u64, u64),
    entries: VecDeque<Entry>,
    /// The latest snapshot that is durable and recorded. Its index is not below that of `base`.
    pub(crate) snapshot: SnapshotMetadata,
    /// Whether raft-rs has requested a snapshot that does not exist.
    pub(crate) snapshot_requested: Cell<bool>,
    /// Whether the file of `snapshot` cannot be read.
    is_snapshot_withdrawn: bool,
}

impl Storage {
    pub fn new(replayed: Replayed) -> Storage {
        let Replayed { snapshot, hard_state, base, entries } = replayed;
        let conf_state = snapshot.get_conf_state().clone();
        Storage {
            hard_state,
            conf_state,
            base,
            entries: entries.into(),
            snapshot,
            snapshot_requested: Cell::new(false),
            is_snapshot_withdrawn: false,
        }
    }

    /// Returns whether a snapshot was requested since the last call.
    pub fn take_snapshot_request(&mut self) -> bool {
        self.snapshot_requested.replace(false)
    }

    /// Stops offering the snapshot at `index` to peers, if it is the latest. The next snapshot is offered again.
    pub fn withdraw_snapshot(&mut self, index: u64) {
        self.is_snapshot_withdrawn |= index == self.snapshot.index;
    }

    pub fn is_snapshot_withdrawn(&self) -> bool {
        self.is_snapshot_withdrawn
    }

    pub fn set_conf_state(&mut self, state: ConfState) {
        self.conf_state = state;
    }

    /// Replaces the log by a snapshot from a leader, and removes all entries.
    pub fn install(&mut self, snapshot: &SnapshotMetadata) {
        self.entries.clear();
        self.base = (snapshot.index, snapshot.term);
        self.conf_state = snapshot.get_conf_state().clone();
        self.snapshot = snapshot.clone();
        self.is_snapshot_withdrawn = false;
    }

    /// Appends entries. They replace existing ones from their first index on.
    ///
    /// # Panics
    ///
    /// If they leave a gap or overlap the last snapshot, which raft-rs never does.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.base.0, "raft overwrote compacted entry {}", first.index);
        let keep = (first.index - self.base.0 - 1) as usize;
        assert!(keep <= self.entries.len(), "raft left a gap before entry {}", first.index);
        self.entries.truncate(keep);
        self.entries.extend(entries.iter().cloned());
    }

    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub fn set_hard_state(&mut self, state: HardState) {
        self.hard_state = state;
    }

    /// The metadata of a snapshot of the state at `index`, which was applied.
    ///
    /// # Panics
    ///
    /// If the entry is neither stored nor the base.
    pub fn snapshot_at(&self, index: u64) -> SnapshotMetadata {
        let term = raft::Storage::term(self, index).expect("an applied index is stored or is the base");
        let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        metadata.set_conf_state(self.conf_state.clone());
        metadata
    }

    /// The first entry to keep before a snapshot at `index`: at most `entries_max` entries with `bytes_max` bytes.
    pub fn tail_from(&self, index: u64, entries_max: u64, bytes_max: u64) -> u64 {
        let held = index.saturating_sub(self.base.0) as usize;
        let behind = self.entries.range(..held.min(self.entries.len())).rev();
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.data.len() as u64;
            bytes <= bytes_max
        };
        let kept = behind.take(usize::try_from(entries_max).unwrap_or(usize::MAX)).take_while(fits).count();
        index + 1 - kept as u64
    }

    /// Removes the entries that a durable snapshot covers, but for the tail.
    pub fn compact(&mut self, snapshot: &SnapshotMetadata, entries_max: u64, bytes_max: u64) {
        let keep_from = self.tail_from(snapshot.index, entries_max, bytes_max);
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index < keep_from) {
            self.base = (entry.index, entry.term);
        }
        self.snapshot = snapshot.clone();
        self.is_snapshot_withdrawn = false;
    }

    pub fn last(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }
}

impl raft::Storage for Storage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.0 {
            return Err(StorageError::Compacted.into());
        }
        assert!(high <= self.last() + 1, "raft asked for entry {high}, the last is {}", self.last());
        let position = |index: u64| (index - self.base.0 - 1) as usize;
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;

        // The first entry is returned whatever its size.
        let fits = |entry: &&Entry| {
            let first = size == 0;
            size += u64::from(entry.compute_size()).max(1);
            first || size <= max_size
        };
        Ok(self.entries.range(position(low)..position(high)).take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        let Some(position) = index.checked_sub(self.base.0 + 1) else {
            return Err(StorageError::Compacted.into());
        };
        self.entries
            .get(position as usize)
            .map(|entry| entry.term)
            .ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// The latest snapshot's metadata; its content is sent from the file. If the snapshot does not list `to` as a
    /// member, it is useless for that peer: then a new one is requested.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        if self.is_snapshot_withdrawn {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let state = self.snapshot.get_conf_state();
        let member = [&state.voters, &state.learners, &state.voters_outgoing, &state.learners_next];
        let listed = member.iter().any(|ids| ids.contains(&to));
        if !listed || self.snapshot.index < request_index {
            self.snapshot_requested.set(true);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(self.snapshot.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::Storage as _;

    fn entries(range: std::ops::Range<u64>, term: u64) -> Vec<Entry> {
        range.map(|index| Entry { index, term, ..Entry::default() }).collect()
    }

    fn held(storage: &Storage, low: u64, high: u64) -> Vec<(u64, u64)> {
        let found = storage.entries(low, high, None, GetEntriesContext::empty(false)).unwrap();
        found.iter().map(|entry| (entry.index, entry.term)).collect()
    }

    #[test]
    fn an_append_replaces_the_suffix_it_overlaps() {
        let mut storage = Storage::new(Replayed::default());
        storage.append(&entries(1..5, 1));
        storage.append(&entries(3..4, 2));
        assert_eq!(held(&storage, 1, 4), [(1, 1), (2, 1), (3, 2)]);
        assert_eq!(storage.last_index().unwrap(), 3);
    }

    #[test]
    fn compacted_entries_are_errors_but_the_base_keeps_its_term() {
        let mut storage = Storage::new(Replayed::default());
        storage.append(&entries(1..5, 7));
        storage.compact(&storage.snapshot_at(3), 0, 0);
        assert_eq!((storage.first_index().unwrap(), storage.term(3).unwrap()), (4, 7));
        assert_eq!(storage.term(2), Err(StorageError::Compacted.into()));
        assert_eq!(storage.term(5), Err(StorageError::Unavailable.into()));
        let low = storage.entries(3, 5, None, GetEntriesContext::empty(false));
        assert_eq!(low, Err(StorageError::Compacted.into()));
        assert_eq!(held(&storage, 4, 5), [(4, 7)]);
    }

    #[test]
    fn a_tail_is_kept_by_count_and_by_bytes() {
        let mut storage = Storage::new(Replayed::default());
        let entry = |index| Entry { index, term: 1, data: vec![0; 10].into(), ..Entry::default() };
        storage.append(&(1..9).map(entry).collect::<Vec<_>>());
        assert_eq!(
            [storage.tail_from(6, 3, 100), storage.tail_from(6, 9, 25), storage.tail_from(6, 9, 0)],
            [4, 5, 7]
        );
        storage.compact(&storage.snapshot_at(6), 3, 100);
        assert_eq!((storage.first_index().unwrap(), storage.term(3).unwrap()), (4, 1));
        storage.compact(&storage.snapshot_at(8), 100, 100);
        assert_eq!(storage.first_index().unwrap(), 4, "removed entries do not return");
    }

    #[test]
    fn a_snapshot_that_does_not_list_the_peer_is_requested_anew() {
        let mut storage = Storage::new(Replayed::default());
        storage.append(&entries(1..5, 1));
        storage.set_conf_state(ConfState { voters: vec![1], ..ConfState::default() });
        storage.compact(&storage.snapshot_at(3), 0, 0);
        assert_eq!(storage.snapshot(0, 1).unwrap().get_metadata().index, 3);
        assert!(!storage.take_snapshot_request());
        assert_eq!(storage.snapshot(0, 2), Err(StorageError::SnapshotTemporarilyUnavailable.into()));
        assert!(storage.take_snapshot_request() && !storage.take_snapshot_request());
    }

    #[test]
    fn an_append_is_bounded_by_bytes_but_never_empty() {
        let mut storage = Storage::new(Replayed::default());
        let entry = |index| Entry { index, term: 1, data: vec![0; 100].into(), ..Entry::default() };
        storage.append(&(1..9).map(entry).collect::<Vec<_>>());
        let given = |max| storage.entries(2, 9, max, GetEntriesContext::empty(false)).unwrap().len();
        assert_eq!([given(1), given(250), given(1 << 20)], [1, 2, 7]);
    }
}
