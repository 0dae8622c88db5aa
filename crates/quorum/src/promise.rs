//! A node's durability claims and reads, and a replay of its disk to verify the claims. Only the simulator uses them. Pure.

use std::fmt;

use bytes::Bytes;
use norn_env::clock::Instant;
use norn_log::wal::Cursor;
use raft::eraftpb::SnapshotMetadata;

use crate::replay::{Replay, ReplayError};
use crate::snapshot;
use crate::startup::replay_record;

/// A claim that some state is durable, reported with `observe!` when a node relies on it. `entry_term` is the term of the entry
/// at `index`, if known.
#[derive(Clone, Copy, Debug)]
pub enum Promise {
    /// The node sends its vote, or requests the votes of others.
    Vote { term: u64, vote: u64 },
    /// The node acknowledges entries to the leader of `term`.
    Acknowledgement { term: u64, index: u64, entry_term: Option<u64> },
    /// The node may apply these entries, and counts itself for their majority.
    Persisted { index: u64, entry_term: Option<u64> },
    /// No write is under way, and the log ends at `index`.
    Idle { term: u64, vote: u64, commit: u64, index: u64, entry_term: Option<u64> },
}

/// The start or the end of a linearizable read, reported with `observe!`. The deadline matches a start with its end.
#[derive(Clone, Copy, Debug)]
pub enum ReadStep {
    Requested { deadline: Instant },
    Answered { deadline: Instant, index: u64 },
}

/// A replay that follows the durable part of a metadata log.
pub struct DurableLog {
    cursor: Cursor,
    replay: Replay,
    replayed: Result<(), ReplayError>,
}

impl DurableLog {
    /// Begins the replay of a directory with these sorted names.
    pub fn new(names: &[&str]) -> DurableLog {
        DurableLog { cursor: Cursor::at_start(names), replay: Replay::default(), replayed: Ok(()) }
    }

    /// Replays the new records. `read` gives the durable content of a file from a position on, if it exists.
    pub fn advance(&mut self, read: &dyn Fn(&str, u64) -> Option<Bytes>) {
        for record in self.cursor.advance(read) {
            replay_record(&mut self.replay, &mut self.replayed, &record);
        }
    }

    /// Returns whether the records replayed so far satisfy the durability claim.
    pub fn keeps(&self, promise: &Promise) -> bool {
        let stored = self.replay.hard_state();
        let last = self.replay.last_index();
        let has_entry = |index: u64, term: Option<u64>| {
            index <= last && term.zip(self.replay.term_at(index)).is_none_or(|(live, stored)| live == stored)
        };
        match *promise {
            Promise::Vote { term, .. } | Promise::Acknowledgement { term, .. } if stored.term != term => {
                stored.term > term
            }
            Promise::Vote { vote, .. } => stored.vote == vote,
            Promise::Acknowledgement { index, entry_term, .. } | Promise::Persisted { index, entry_term } => {
                has_entry(index, entry_term)
            }
            Promise::Idle { term, vote, commit, index, entry_term } => {
                let has_state = stored.term == term && stored.vote == vote && stored.commit <= commit;
                has_state && last == index && has_entry(index, entry_term)
            }
        }
    }

    /// Returns the error with which a startup would fail, given the records so far and the snapshots among these file names.
    pub fn start_error(&self, names: &[&str]) -> Option<&'static str> {
        if let Err(error) = &self.replayed {
            return Some(error.what);
        }
        let snapshot = snapshot::newest_index(names, self.replay.installed()).map(|index| {
            let term = self.replay.term_at(index).unwrap_or_default();
            SnapshotMetadata { index, term, ..SnapshotMetadata::default() }
        });
        self.replay.clone().finish(snapshot).err().map(|error| error.what)
    }
}

impl fmt::Debug for DurableLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.replay.last_index();
        f.debug_struct("DurableLog")
            .field("hard_state", self.replay.hard_state())
            .field("last_index", &last)
            .field("last_term", &self.replay.term_at(last))
            .field("replayed", &self.replayed)
            .field("end", &self.cursor)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use norn_env::disk::Disk;
    use norn_log::wal::{Wal, WalConfig};
    use raft::eraftpb::{Entry, HardState};

    use super::*;
    use crate::record::Record;

    /// The replay of a log that has each record in a segment of its own.
    async fn replay(records: &[Record]) -> DurableLog {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let (mut wal, _) =
            Wal::open(disk.clone(), "m", WalConfig { segment_bytes: 1 }, &mut |_| {}).await.unwrap();
        let mut log = DurableLog::new(&[]);
        let mut files: BTreeMap<String, Bytes> = BTreeMap::new();
        for record in records {
            wal.append(&[record.encode()]).await.unwrap();
            let name = disk.list("m").await.unwrap().pop().unwrap().name;
            let content = disk.read_file(&format!("m/{name}")).await.unwrap().unwrap();
            files.insert(name, content);
            log.advance(&|name, position| Some(files.get(name)?.slice(position as usize..)));
        }
        log
    }

    #[test]
    fn a_log_keeps_only_the_promises_that_its_records_cover() {
        norn_env::testing::run(|| async {
            let records = [
                Record::Local(SnapshotMetadata { index: 1, term: 1, ..SnapshotMetadata::default() }),
                Record::HardState(HardState { term: 3, vote: 7, commit: 1, ..HardState::default() }),
                Record::Entry(Entry { index: 2, term: 3, ..Entry::default() }),
            ];
            let log = replay(&records).await;
            let votes =
                [(2, 8), (3, 7), (3, 8), (4, 7)].map(|(term, vote)| log.keeps(&Promise::Vote { term, vote }));
            assert_eq!(votes, [true, true, false, false]);
            let confirms =
                |index, entry_term| log.keeps(&Promise::Acknowledgement { term: 3, index, entry_term });
            assert_eq!([confirms(2, Some(3)), confirms(2, Some(2)), confirms(3, None)], [true, false, false]);
            let ends_at =
                |index| log.keeps(&Promise::Idle { term: 3, vote: 7, commit: 1, index, entry_term: None });
            assert_eq!([1, 2, 3].map(ends_at), [false, true, false]);

            assert_eq!(log.start_error(&["snapshot-00000000000000000001"]), None);
            assert!(log.start_error(&[]).is_some());
        });
    }
}
