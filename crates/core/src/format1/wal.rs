//! The metadata log: the records of its WAL, and the header of its snapshot. Both contain messages of raft-rs.

use bytes::Bytes;
use prost::Message;

use super::metadata::Metadata;
use super::reader::Reader;
use super::{Corrupt, commands, snapshot};

/// The version of WAL records and of snapshot files.
const VERSION: u8 = 1;

const ENTRY: u8 = 1;
const HARD_STATE: u8 = 2;
const SNAPSHOT: u8 = 3;

#[derive(Clone, PartialEq, prost::Message)]
struct Entry {
    /// 0 for a command. Format 1 never changed its voters.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    /// Empty in the first entry of a term.
    #[prost(bytes = "vec", tag = "4")]
    command: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HardState {
    #[prost(uint64, tag = "3")]
    commit: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotMetadata {
    #[prost(uint64, tag = "2")]
    index: u64,
}

/// Replays a metadata log: the payload of the latest snapshot's frame, and the payloads of all records of the WAL.
///
/// All entries count as committed. The log has one voter, whose next startup would have committed them.
pub fn read_metadata(snapshot: Option<&[u8]>, wal: &[Bytes]) -> Result<Metadata, Corrupt> {
    let (base, mut metadata) = snapshot.map(restore).transpose()?.unwrap_or_default();
    if base > 0 && wal.is_empty() {
        return Err(Corrupt("its snapshot has no WAL"));
    }
    for entry in entries_after(base, wal)? {
        if entry.kind != 0 {
            return Err(Corrupt("an entry changes the voters"));
        }
        if !entry.command.is_empty() {
            commands::apply(&mut metadata, entry.index, &entry.command)?;
        }
    }
    Ok(metadata)
}

/// The index of the snapshot's last entry, and its state.
fn restore(payload: &[u8]) -> Result<(u64, Metadata), Corrupt> {
    let mut reader = Reader(payload);
    if reader.u8()? != VERSION {
        return Err(Corrupt("its snapshot has a version that format 1 did not have"));
    }
    let len = u32::from_le_bytes(reader.array()?);
    let header: SnapshotMetadata = decode(reader.bytes(len as usize)?)?;
    Ok((header.index, snapshot::restore(reader.0)?))
}

/// The entries after index `base`, without a gap. An entry replaces earlier ones with its index or a higher one.
fn entries_after(base: u64, wal: &[Bytes]) -> Result<Vec<Entry>, Corrupt> {
    let mut entries = Vec::<Entry>::new();
    let mut commit = 0_u64;
    for record in wal {
        match &record[..] {
            [VERSION, ENTRY, body @ ..] => {
                let entry: Entry = decode(body)?;
                if entry.index > base {
                    let position = entry.index - base - 1;
                    if position > entries.len() as u64 {
                        return Err(Corrupt("entries are missing"));
                    }
                    entries.truncate(position as usize);
                    entries.push(entry);
                }
            }
            [VERSION, HARD_STATE, body @ ..] => commit = decode::<HardState>(body)?.commit,
            [VERSION, SNAPSHOT, body @ ..] => {
                if decode::<SnapshotMetadata>(body)?.index > base {
                    return Err(Corrupt("the snapshot that its WAL continues is missing"));
                }
            }
            _ => return Err(Corrupt("a record has a version or kind that format 1 did not have")),
        }
    }
    if commit.saturating_sub(base) > entries.len() as u64 {
        Err(Corrupt("committed entries are missing"))
    } else {
        Ok(entries)
    }
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, Corrupt> {
    T::decode(bytes).map_err(|_| Corrupt("a record does not decode"))
}
