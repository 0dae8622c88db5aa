//! The records of the metadata WAL: entries, hard states, and local and installed snapshots, each encoded as
//! `version: u8 | kind: u8 | protobuf`. Entries are raft-rs's own messages, so that the same bytes are replicated and
//! stored.

use bytes::Bytes;
use norn_log::wal;
use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState, SnapshotMetadata};

const VERSION: u8 = 1;
const ENTRY: u8 = 1;
const HARD_STATE: u8 = 2;
const LOCAL_SNAPSHOT: u8 = 3;
const INSTALLED_SNAPSHOT: u8 = 4;

const NEWER_VERSION: &str = "a record of a newer version: start a newer Norn";
const UNKNOWN_KIND: &str = "a record of an unknown kind: start a newer Norn";

/// Returns whether this error of [`Record::decode`] is about a valid record of a newer build.
pub(crate) fn is_of_newer_build(what: &str) -> bool {
    [NEWER_VERSION, UNKNOWN_KIND].contains(&what)
}

/// One record of the metadata WAL.
#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    Entry(Entry),
    /// Term, vote and a lower bound of the commit index.
    HardState(HardState),
    /// A local snapshot is durable. Earlier entries may be missing from the WAL, and later ones continue the log. The
    /// first record of a new WAL is a local snapshot, which lists the first voters.
    Local(SnapshotMetadata),
    /// A leader's snapshot is durable and replaces the log. All entries before this record are void, even those with
    /// a higher index.
    Installed(SnapshotMetadata),
}

impl Record {
    /// Encodes the record for the WAL. The record's index determines when its segment may be removed. The hard state is rewritten
    /// with each snapshot, so it never keeps a segment alive.
    pub fn encode(&self) -> wal::Record {
        let (kind, index, message): (u8, u64, &dyn protobuf::Message) = match self {
            Record::Entry(entry) => (ENTRY, entry.index, entry),
            Record::HardState(state) => (HARD_STATE, 0, state),
            Record::Local(snapshot) => (LOCAL_SNAPSHOT, snapshot.index, snapshot),
            Record::Installed(snapshot) => (INSTALLED_SNAPSHOT, snapshot.index, snapshot),
        };
        let mut out = vec![VERSION, kind];
        message.write_to_vec(&mut out).expect("writing a message to memory cannot fail");
        wal::Record { index, payload: out.into() }
    }

    /// Decodes a record. The error says what is wrong with it.
    pub fn decode(payload: &Bytes) -> Result<Record, &'static str> {
        let [version, kind, body @ ..] = payload.as_ref() else { return Err("a record has no header") };
        if *version != VERSION {
            return Err(NEWER_VERSION);
        }
        let record = match *kind {
            ENTRY => Entry::parse_from_bytes(body).map(Record::Entry),
            HARD_STATE => HardState::parse_from_bytes(body).map(Record::HardState),
            LOCAL_SNAPSHOT => SnapshotMetadata::parse_from_bytes(body).map(Record::Local),
            INSTALLED_SNAPSHOT => SnapshotMetadata::parse_from_bytes(body).map(Record::Installed),
            _ => return Err(UNKNOWN_KIND),
        };
        record.map_err(|_| "a record does not decode")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn records_read_back_as_written() {
        let entry = Entry { index: 7, term: 3, data: Bytes::from_static(b"command"), ..Entry::default() };
        let state = HardState { term: 3, vote: 1, commit: 6, ..HardState::default() };
        let mut snapshot = SnapshotMetadata { index: 5, term: 2, ..SnapshotMetadata::default() };
        snapshot.mut_conf_state().voters.push(1);
        let snapshots = [Record::Local(snapshot.clone()), Record::Installed(snapshot)];
        for record in [Record::Entry(entry), Record::HardState(state)].into_iter().chain(snapshots) {
            assert_eq!(Record::decode(&record.encode().payload), Ok(record));
        }
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = Record::decode(&bytes.into());
        }
    }
}
