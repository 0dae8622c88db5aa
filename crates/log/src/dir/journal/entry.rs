//! The content of the journal's frames, and its encoding.
//!
//! The first frame of a ring file is a checkpoint. Each other frame is a group commit: a list of entries, then the
//! bytes of its ranges in the same order. So long ranges are written without being copied.
//!
//! A build rejects a journal with an unknown kind of entry. The log start offset has no entry, because Norn
//! 0.1 would take a new kind for corruption. It is in `log-start-offset-checkpoint` instead.

use crate::dir::log_state::{
    self, LogStates, RecoveryPoint, get_epoch, get_name, get_recovery_point, put_epoch, put_name,
    put_recovery_point,
};
use crate::durability::FileChange;
use crate::epoch_cache::EpochStart;
use crate::epoch_changes::EpochChange;
use crate::frames;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_protocol::types::Offset;
use std::sync::Arc;

const CHECKPOINT: u8 = 1;
const GROUP_COMMIT: u8 = 2;

const RANGE: u8 = 1;
const FLUSHED: u8 = 2;
const CREATED: u8 = 3;
const TRUNCATING: u8 = 4;
const TRUNCATED: u8 = 5;
const DELETED: u8 = 6;
const LOG_DELETED: u8 = 7;
const HIGH_WATERMARK: u8 = 8;
const EPOCH_STARTED: u8 = 9;
const EPOCHS_TRUNCATED: u8 = 10;
const EPOCHS_SAVED: u8 = 11;

/// A frame of the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::dir) enum JournalFrame {
    /// The states of all logs. Frames before `live_from` are not replayed, since their ranges are durable in the
    /// segments.
    Checkpoint {
        live_from: u64,
        logs: LogStates,
    },
    GroupCommit(Vec<Entry>),
}

/// An entry of a group commit, with the directory name of its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::dir) struct Entry {
    pub log: Arc<str>,
    pub change: Change,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::dir) enum Change {
    /// The bytes at `position` of the segment.
    Range {
        segment: Offset,
        position: u64,
        bytes: Vec<Bytes>,
    },
    /// The log's flushed offset, by the ranges of this group commit or by a sync in place.
    Flushed(RecoveryPoint),
    File(FileChange),
    /// The log's high watermark. A value above the flushed offset only means that the records were written. It is followed by a
    /// second entry that is capped at the flushed offset, because Norn 0.2 does not know the difference and keeps the last value.
    HighWatermark(Offset),
    Epochs(EpochChange),
    /// The log's directory is about to be removed.
    LogDeleted,
}

/// Pieces of ranges up to this length are concatenated. Copying one costs less than a separate buffer does in the CRC and in the
/// write.
const SHORT_BYTES_MAX: usize = 2 << 10;
/// The usual bytes of a log's entries.
const LOG_BYTES: usize = 128;

/// Encodes the payload of a group commit: the list of entries, then the bytes of each range.
pub(in crate::dir) struct GroupCommitEncoder {
    list: BytesMut,
    entries: usize,
    /// The pieces of the payload. The first is a placeholder for the entry list.
    pieces: Vec<Bytes>,
    /// The short pieces that follow `pieces`.
    joined: BytesMut,
}

impl GroupCommitEncoder {
    /// Begins a payload for about this number of logs and bytes of ranges.
    pub fn new(logs: usize, range_bytes: usize) -> GroupCommitEncoder {
        let mut list = BytesMut::with_capacity((logs + 1) * LOG_BYTES);
        list.put_u8(GROUP_COMMIT);
        list.put_u32_le(0);
        let joined = BytesMut::with_capacity(range_bytes.min(logs * SHORT_BYTES_MAX));
        GroupCommitEncoder { list, entries: 0, pieces: vec![Bytes::new()], joined }
    }

    /// The number of entries so far.
    pub fn entries(&self) -> usize {
        self.entries
    }

    /// Adds an entry of the log with this directory name.
    pub fn put(&mut self, log: &str, change: &Change) {
        let kind = match change {
            Change::Range { segment, position, bytes } => {
                return self.put_range(log, *segment, *position, bytes);
            }
            Change::Flushed(_) => FLUSHED,
            Change::File(FileChange::Created { .. }) => CREATED,
            Change::File(FileChange::Truncating { .. }) => TRUNCATING,
            Change::File(FileChange::Truncated { .. }) => TRUNCATED,
            Change::File(FileChange::Deleted { .. }) => DELETED,
            Change::LogDeleted => LOG_DELETED,
            Change::HighWatermark(_) => HIGH_WATERMARK,
            Change::Epochs(EpochChange::Started { .. }) => EPOCH_STARTED,
            Change::Epochs(EpochChange::Truncated { .. }) => EPOCHS_TRUNCATED,
            Change::Epochs(EpochChange::Saved) => EPOCHS_SAVED,
        };
        let list = self.begin_entry(kind, log);
        match change {
            Change::Flushed(point) => put_recovery_point(list, point),
            Change::File(FileChange::Created { segment } | FileChange::Deleted { segment }) => {
                list.put_i64_le(segment.0)
            }
            Change::File(
                FileChange::Truncating { segment, len, end } | FileChange::Truncated { segment, len, end },
            ) => put_recovery_point(list, &RecoveryPoint { segment: *segment, position: *len, end: *end }),
            Change::HighWatermark(offset) | Change::Epochs(EpochChange::Truncated { end: offset }) => {
                list.put_i64_le(offset.0)
            }
            Change::Epochs(EpochChange::Started { epoch, start }) => {
                put_epoch(list, &EpochStart { epoch: *epoch, start: *start })
            }
            Change::Range { .. } | Change::LogDeleted | Change::Epochs(EpochChange::Saved) => {}
        }
    }

    /// Adds a [`Change::Range`] whose bytes the caller keeps.
    pub fn put_range(&mut self, log: &str, segment: Offset, position: u64, bytes: &[Bytes]) {
        let list = self.begin_entry(RANGE, log);
        list.put_i64_le(segment.0);
        list.put_u64_le(position);
        list.put_u32_le(bytes.iter().map(|piece| piece.len() as u32).sum());
        for piece in bytes {
            if piece.len() <= SHORT_BYTES_MAX {
                self.joined.extend_from_slice(piece);
            } else {
                self.end_joined();
                self.pieces.push(piece.clone());
            }
        }
    }

    fn begin_entry(&mut self, kind: u8, log: &str) -> &mut BytesMut {
        self.entries += 1;
        self.list.put_u8(kind);
        put_name(&mut self.list, log);
        &mut self.list
    }

    fn end_joined(&mut self) {
        if !self.joined.is_empty() {
            self.pieces.push(self.joined.split().freeze());
        }
    }

    /// The pieces of the payload.
    pub fn finish(mut self) -> Vec<Bytes> {
        self.end_joined();
        self.list[1..5].copy_from_slice(&(self.entries as u32).to_le_bytes());
        self.pieces[0] = self.list.freeze();
        self.pieces
    }
}

/// The payload of a checkpoint.
pub(in crate::dir) fn encode_checkpoint(live_from: u64, logs: &LogStates) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(CHECKPOINT);
    out.put_u64_le(live_from);
    out.put_slice(&log_state::encode(logs, frames::PAYLOAD_MAX - out.len()));
    out.freeze()
}

/// A kind of frame or entry that only a newer build writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::dir) struct UnknownKind(pub u8);

/// The `live_from` of a checkpoint's payload, without decoding the states; `None` for any other payload.
pub(super) fn live_from(payload: &[u8]) -> Option<u64> {
    let mut rest = payload.strip_prefix(&[CHECKPOINT])?;
    rest.try_get_u64_le().ok()
}

/// Decodes a payload; `None` if a length is wrong.
pub(in crate::dir) fn decode(mut payload: Bytes) -> Option<Result<JournalFrame, UnknownKind>> {
    match payload.try_get_u8().ok()? {
        CHECKPOINT => {
            let live_from = payload.try_get_u64_le().ok()?;
            Some(Ok(JournalFrame::Checkpoint { live_from, logs: log_state::decode(payload)? }))
        }
        GROUP_COMMIT => decode_group_commit(payload),
        kind => Some(Err(UnknownKind(kind))),
    }
}

fn decode_group_commit(mut payload: Bytes) -> Option<Result<JournalFrame, UnknownKind>> {
    let count = payload.try_get_u32_le().ok()?;
    let mut entries = Vec::new();
    let mut lengths = Vec::new();

    for _ in 0..count {
        let kind = payload.try_get_u8().ok()?;
        if !(RANGE..=EPOCHS_SAVED).contains(&kind) {
            // Nothing is known about the bytes that follow.
            return Some(Err(UnknownKind(kind)));
        }
        let log = get_name(&mut payload)?;

        let change = match kind {
            RANGE => {
                let segment = Offset(payload.try_get_i64_le().ok()?);
                let position = payload.try_get_u64_le().ok()?;
                lengths.push((entries.len(), payload.try_get_u32_le().ok()? as usize));
                Change::Range { segment, position, bytes: Vec::new() }
            }
            FLUSHED => Change::Flushed(get_recovery_point(&mut payload)?),
            CREATED => Change::File(FileChange::Created { segment: Offset(payload.try_get_i64_le().ok()?) }),
            DELETED => Change::File(FileChange::Deleted { segment: Offset(payload.try_get_i64_le().ok()?) }),
            TRUNCATING | TRUNCATED => {
                let RecoveryPoint { segment, position: len, end } = get_recovery_point(&mut payload)?;
                Change::File(match kind {
                    TRUNCATING => FileChange::Truncating { segment, len, end },
                    _ => FileChange::Truncated { segment, len, end },
                })
            }
            LOG_DELETED => Change::LogDeleted,
            HIGH_WATERMARK => Change::HighWatermark(Offset(payload.try_get_i64_le().ok()?)),
            EPOCH_STARTED => {
                let EpochStart { epoch, start } = get_epoch(&mut payload)?;
                Change::Epochs(EpochChange::Started { epoch, start })
            }
            EPOCHS_TRUNCATED => {
                Change::Epochs(EpochChange::Truncated { end: Offset(payload.try_get_i64_le().ok()?) })
            }
            EPOCHS_SAVED => Change::Epochs(EpochChange::Saved),
            _ => return None,
        };
        entries.push(Entry { log, change });
    }

    // The bytes of all ranges follow the list, in the order of their entries.
    for (index, length) in lengths {
        if length > payload.len() {
            return None;
        }
        let range = payload.split_to(length);
        if let Change::Range { bytes, .. } = &mut entries[index].change {
            bytes.push(range);
        }
    }
    payload.is_empty().then_some(Ok(JournalFrame::GroupCommit(entries)))
}

#[cfg(test)]
pub(in crate::dir) mod tests {
    use super::*;
    use norn_protocol::types::LeaderEpoch;
    use proptest::prelude::*;

    pub fn encode_group_commit(entries: &[Entry]) -> Vec<Bytes> {
        let mut frame = GroupCommitEncoder::new(0, 0);
        for Entry { log, change } in entries {
            frame.put(log, change);
        }
        frame.finish()
    }

    pub fn entry() -> impl Strategy<Value = Entry> {
        let change = (0..11u8, 0..3i64, 0..60u64, prop::collection::vec(any::<u8>(), 1..30), 0..90i64)
            .prop_map(|(kind, segment, position, bytes, end)| {
                let segment = Offset(segment * 100);
                let end = Offset(end);
                match kind {
                    0 | 1 => Change::Range { segment, position, bytes: vec![bytes.into()] },
                    2 => Change::Flushed(RecoveryPoint { segment, position, end }),
                    3 => Change::File(FileChange::Created { segment }),
                    4 => Change::File(FileChange::Truncating { segment, len: position, end }),
                    5 => Change::File(FileChange::Truncated { segment, len: position, end }),
                    6 => Change::HighWatermark(end),
                    7 => Change::Epochs(EpochChange::Started {
                        epoch: LeaderEpoch(position as i32),
                        start: end,
                    }),
                    8 => Change::Epochs(EpochChange::Truncated { end }),
                    9 => Change::Epochs(EpochChange::Saved),
                    _ => Change::File(FileChange::Deleted { segment }),
                }
            });
        (0..3u8, change).prop_map(|(log, change)| Entry { log: format!("t-{log}").into(), change })
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn a_group_commit_reads_back_as_written(entries in prop::collection::vec(entry(), 0..12)) {
            let payload: Bytes = encode_group_commit(&entries).concat().into();
            prop_assert_eq!(decode(payload), Some(Ok(JournalFrame::GroupCommit(entries))));
        }

        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            decode(bytes.into());
        }
    }

    #[test]
    fn a_range_in_several_pieces_reads_back_as_one() {
        let bytes = [2, 3, SHORT_BYTES_MAX + 1, 4].map(|len| Bytes::from(vec![len as u8; len])).to_vec();
        let whole = bytes.concat();
        let entry =
            Entry { log: "t-0".into(), change: Change::Range { segment: Offset(0), position: 4, bytes } };
        let Some(Ok(JournalFrame::GroupCommit(read))) = decode(encode_group_commit(&[entry]).concat().into())
        else {
            panic!("an encoded group commit decodes as a group commit");
        };
        let bytes = vec![Bytes::from(whole)];
        assert_eq!(read[0].change, Change::Range { segment: Offset(0), position: 4, bytes });
    }
}
