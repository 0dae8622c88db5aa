//! The content of a metadata log on disk, for tools that show it.

use crate::error::{Fatal, QuorumError};
use crate::members::Members;
use crate::replay::Replay;
use crate::snapshot;
use crate::startup::{has_files, replay_error, replay_record};
use bytes::Bytes;
use norn_env::disk::Disk;
use norn_log::wal;
use raft::eraftpb::{Entry, EntryType};

/// The content of a metadata log on disk, apart from the chunks of its latest snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredLog {
    /// Index of the last entry that the latest snapshot covers.
    pub snapshot: u64,
    /// Entries up to this index are known to be committed. Later ones may be, too.
    pub committed: u64,
    /// Term of the last entry, which may be in the snapshot.
    pub last_term: u64,
    /// The membership after the last entry that is known to be committed.
    pub members: Members,
    /// The entries that are still in the log, by index. The first may be older than the snapshot.
    pub entries: Vec<StoredEntry>,
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredEntry {
    pub index: u64,
    pub term: u64,
    /// `None` for an entry of Raft itself: the first of a leader's term, or a change of members.
    pub command: Option<Bytes>,
}

impl StoredLog {
    /// Reads the log in `dir`, and passes the chunks of its latest snapshot to `restore` as
    /// [`StateMachine::restore_chunk`](crate::StateMachine::restore_chunk) gets them. Nothing is changed, so the node of the log
    /// may be running. `None` if there is no log.
    pub async fn read(
        disk: &Disk,
        dir: &str,
        restore: &mut (dyn FnMut(&[u8]) -> Result<(), Fatal> + Send),
    ) -> Result<Option<StoredLog>, QuorumError> {
        if !has_files(disk, dir).await? {
            return Ok(None);
        }

        let mut replay = Replay::default();
        let mut replayed = Ok(());
        wal::read(disk, dir, &mut |record| replay_record(&mut replay, &mut replayed, &record)).await?;
        replayed.map_err(replay_error(dir))?;

        // The first chunk holds the quorum's membership, and does not belong to the application.
        let mut members = None;
        let mut restore = |chunk: &[u8]| match members {
            Some(_) => restore(chunk),
            None => {
                members = Some(Members::decode(chunk)?);
                Ok(())
            }
        };
        let found = snapshot::load(disk, dir, &mut restore).await?;
        let replayed = replay.finish(found).map_err(replay_error(dir))?;
        Ok(Some(StoredLog {
            members: replayed.members(&members.unwrap_or_default()),
            snapshot: replayed.snapshot.index,
            committed: replayed.hard_state.commit,
            last_term: replayed.entries.last().map_or(replayed.snapshot.term, |entry| entry.term),
            entries: replayed.entries.into_iter().map(StoredEntry::from).collect(),
        }))
    }
}

impl From<Entry> for StoredEntry {
    fn from(entry: Entry) -> Self {
        let is_command = entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
        StoredEntry { index: entry.index, term: entry.term, command: is_command.then_some(entry.data) }
    }
}
