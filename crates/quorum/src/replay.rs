//! Replays the records of the WAL, together with the latest snapshot, into the state that Raft starts with. Pure.
//!
//! The WAL is append-only: an entry replaces earlier ones with the same index or a higher one, as in Raft's log when
//! a leader overwrites a suffix. An installed snapshot replaces all entries before its record.

use crate::members::Members;
use crate::record::Record;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, HardState, SnapshotMetadata};

/// The index and term of the bootstrap snapshot that starts a new log. The index is not 0, since raft-rs never sends such a
/// snapshot.
pub(crate) const BOOTSTRAP_ENTRY: (u64, u64) = (1, 1);

/// The state that Raft starts with.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct Replayed {
    /// The snapshot that the state machine was restored from, with its voters. Its index is 0 in a new directory.
    pub snapshot: SnapshotMetadata,
    pub hard_state: HardState,
    /// Index and term of the entry before `entries`.
    pub base: (u64, u64),
    /// The entries after the base, without a gap. Those that the snapshot covers are kept for followers that lag.
    pub entries: Vec<Entry>,
}

impl Replayed {
    /// The members after the last entry that is known to be committed. `before` has the snapshot's members.
    pub(crate) fn members(&self, before: &Members) -> Members {
        let committed = self.snapshot.index + 1..=self.hard_state.commit;
        let mut applied = self.entries.iter().rev().filter(|entry| committed.contains(&entry.index));
        applied.find_map(members_of).unwrap_or_else(|| before.clone())
    }

    /// Returns whether a change of the members may be under way, so that other voters than those of [`Replayed::members`] may
    /// elect a leader.
    pub(crate) fn is_changing_members(&self) -> bool {
        let is_change = |entry: &&Entry| entry.get_entry_type() == EntryType::EntryConfChangeV2;
        let Some(entry) = self.entries.iter().rfind(is_change) else {
            return !self.snapshot.get_conf_state().voters_outgoing.is_empty();
        };
        let change = ConfChangeV2::parse_from_bytes(&entry.data);
        entry.index > self.hard_state.commit || change.is_ok_and(|change| change.enter_joint().is_some())
    }
}

/// Returns the new membership if the entry changes it.
fn members_of(entry: &Entry) -> Option<Members> {
    let is_change = entry.get_entry_type() == EntryType::EntryConfChangeV2;
    let change = is_change.then(|| ConfChangeV2::parse_from_bytes(&entry.data))?.ok()?;
    Members::decode(&change.context).ok()
}

/// A contradiction between records of the WAL, and the index at which it was found.
#[derive(Debug, PartialEq, Eq)]
pub struct ReplayError {
    pub index: u64,
    pub what: &'static str,
}

/// A replay in progress.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    hard_state: HardState,
    /// The snapshot before the entries; `None` if its record was removed from the WAL.
    base: Option<SnapshotMetadata>,
    entries: Vec<Entry>,
    /// The last installed snapshot.
    installed: Option<SnapshotMetadata>,
    /// Highest index of a recorded snapshot. The latest snapshot file must not be older.
    recorded: u64,
    records: u64,
}

impl Replay {
    /// Applies the next record.
    pub fn record(&mut self, record: Record) -> Result<(), ReplayError> {
        self.records += 1;
        match record {
            Record::Entry(entry) => return self.entry(entry),
            Record::HardState(state) => {
                let before = &self.hard_state;
                if state.term < before.term {
                    return Err(ReplayError { index: state.commit, what: "the term decreases" });
                }
                if state.term == before.term && before.vote != 0 && state.vote != before.vote {
                    return Err(ReplayError { index: state.commit, what: "the vote changes within a term" });
                }
                self.hard_state = state;
            }
            Record::Local(snapshot) => {
                self.recorded = self.recorded.max(snapshot.index);
                // Entries between two such records may have been written before the first, and removed since.
                if self.entries.is_empty() && self.installed.is_none() {
                    self.base = Some(snapshot);
                }
            }
            Record::Installed(snapshot) => {
                self.recorded = self.recorded.max(snapshot.index);
                self.entries.clear();
                self.base = Some(snapshot.clone());
                self.installed = Some(snapshot);
            }
        }
        Ok(())
    }

    fn entry(&mut self, entry: Entry) -> Result<(), ReplayError> {
        let index = entry.index;
        let is_local = self.installed.is_none() && self.entries.is_empty();
        if is_local && self.base.as_ref().is_some_and(|base| index > base.index + 1) {
            // The WAL starts with a snapshot record, and the entries between that snapshot and this entry were deleted with older
            // segments. A newer snapshot must cover them, or the replay fails at its end.
            self.base = None;
        }

        let first = match (&self.base, self.entries.first()) {
            (Some(base), _) if index <= base.index => {
                return Err(ReplayError {
                    index,
                    what: "an entry overwrites an index that a snapshot covers",
                });
            }
            (Some(base), _) => base.index + 1,
            (None, Some(first)) => first.index.min(index),
            (None, None) => index,
        };
        let position = (index - first) as usize;
        if position > self.entries.len() {
            return Err(ReplayError { index, what: "entries are missing before it" });
        }
        self.entries.truncate(position);

        let before = self.entries.last().map(|entry| entry.term);
        let before = before.or(self.base.as_ref().map(|base| base.term));
        if before.is_some_and(|term| term > entry.term) {
            return Err(ReplayError { index, what: "the term of the entries decreases" });
        }
        self.entries.push(entry);
        Ok(())
    }

    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// The index of the last entry so far, which a snapshot may cover.
    pub fn last_index(&self) -> u64 {
        self.entries.last().map_or(self.recorded, |entry| entry.index)
    }

    /// The term of the entry at `index`, if the records so far have it.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if let Some(base) = self.base.as_ref().filter(|base| base.index == index) {
            return Some(base.term);
        }
        let position = index.checked_sub(self.entries.first()?.index)?;
        self.entries.get(position as usize).map(|entry| entry.term)
    }

    /// The installed snapshot that the WAL continues. Its file may still have its received name.
    pub fn installed(&self) -> Option<&SnapshotMetadata> {
        self.installed.as_ref()
    }

    /// Ends the replay with the latest snapshot file, and checks that all records and the snapshot belong together. A new
    /// directory, or one whose bootstrap was interrupted, gives index 0.
    pub fn finish(mut self, snapshot: Option<SnapshotMetadata>) -> Result<Replayed, ReplayError> {
        let snapshot = snapshot.unwrap_or_default();
        if self.records == 0 {
            return if snapshot.index <= BOOTSTRAP_ENTRY.0 {
                Ok(Replayed::default())
            } else {
                Err(ReplayError { index: snapshot.index, what: "the snapshot has no WAL" })
            };
        }
        if self.recorded > snapshot.index || snapshot.index == 0 {
            let what = "the snapshot that the WAL continues is missing";
            return Err(ReplayError { index: self.recorded, what });
        }

        let base = self.join(&snapshot)?;
        let last = base.0 + self.entries.len() as u64;
        let mut hard_state = self.hard_state;
        if hard_state.commit > last {
            return Err(ReplayError { index: hard_state.commit, what: "committed entries are missing" });
        }
        if self.entries.last().is_some_and(|entry| entry.term > hard_state.term) {
            return Err(ReplayError { index: last, what: "an entry has a later term than the hard state" });
        }

        // A crash between the snapshot's rename and its record leaves a hard state that is older than the snapshot.
        hard_state.commit = hard_state.commit.max(snapshot.index);
        if hard_state.term < snapshot.term {
            hard_state.term = snapshot.term;
            hard_state.vote = 0;
        }
        Ok(Replayed { snapshot, hard_state, base, entries: self.entries })
    }

    /// Connects the entries to the snapshot. Returns the index and term of the entry before them.
    fn join(&mut self, snapshot: &SnapshotMetadata) -> Result<(u64, u64), ReplayError> {
        let index = snapshot.index;
        let (Some(first), Some(last)) = (self.entries.first(), self.entries.last()) else {
            return if self.base.as_ref().is_none_or(|base| base.index == index) {
                Ok((index, snapshot.term))
            } else {
                Err(ReplayError { index, what: "the entries before the snapshot are missing" })
            };
        };
        if first.index > index + 1 || last.index < index {
            return Err(ReplayError { index, what: "the entries around the snapshot are missing" });
        }

        let first = (first.index, first.term);
        let term_at = |at: u64| match at.checked_sub(first.0) {
            Some(position) => self.entries.get(position as usize).map(|entry| entry.term),
            None => self.base.as_ref().map(|base| base.term),
        };
        if term_at(index).is_some_and(|term| term != snapshot.term) {
            return Err(ReplayError { index, what: "the snapshot and its entry have different terms" });
        }
        Ok(match &self.base {
            Some(base) => (base.index, base.term),
            None if first.0 == index + 1 => (index, snapshot.term),
            // The term of the entry before the first one is unknown: the first entry becomes the base instead.
            None => {
                self.entries.remove(0);
                first
            }
        })
    }
}

#[cfg(test)]
#[path = "replay_tests.rs"]
mod tests;
