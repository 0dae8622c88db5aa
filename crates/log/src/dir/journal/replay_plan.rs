//! Turns the journal's frames, in order, into the writes that each segment needs. Pure.
//!
//! An old range must never overwrite newer bytes. When a file was truncated, recreated or removed, the ranges recorded earlier
//! are trimmed or dropped accordingly.
//!
//! Adjacent ranges of a segment become one write, so the cost of a replay depends on its bytes and not on its batches.

use super::entry::{Change, Entry, JournalFrame};
use super::ring::{SegmentKey, segments_of};
use crate::dir::log_state::{LogStates, RecoveryPoint};
use crate::durability::FileChange;
use bytes::Bytes;
use norn_protocol::types::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One operation on a segment's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::dir) enum FileOperation {
    Write { position: u64, bytes: Vec<u8> },
    Truncate { len: u64 },
}

impl FileOperation {
    pub fn written_bytes(&self) -> u64 {
        match self {
            FileOperation::Write { bytes, .. } => bytes.len() as u64,
            FileOperation::Truncate { .. } => 0,
        }
    }
}

/// The operations of each segment, in order.
pub(in crate::dir) type SegmentOperations = BTreeMap<SegmentKey, Vec<FileOperation>>;

/// The writes that startup must perform before it opens any log, and the logs' recorded states.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::dir) struct ReplayPlan {
    /// Operations on a missing file are skipped, since the file was removed.
    pub segments: SegmentOperations,
    pub logs: LogStates,
    /// The high watermarks above flushed offsets. Unless there was a power loss, the logs contain these records too.
    pub written: BTreeMap<Arc<str>, Offset>,
    /// The logs to mark as [`crate::unverified`] before their writes.
    pub unverified: BTreeSet<Arc<str>>,
    /// Sequence of the next frame.
    pub next_sequence: u64,
    /// The oldest frame that the replay needs. Older ones may be torn, if the power failed while their file was being
    /// overwritten.
    pub live_from: u64,
}

/// Plans the replay of `(sequence, frame)` pairs in rising sequence. The latest checkpoint says which of them count.
pub(in crate::dir) fn plan(frames: Vec<(u64, JournalFrame)>) -> ReplayPlan {
    let live_from = frames.iter().filter_map(|(_, frame)| match frame {
        JournalFrame::Checkpoint { live_from, .. } => Some(*live_from),
        JournalFrame::GroupCommit(_) => None,
    });
    let mut plan = ReplayPlan::new(live_from.max().unwrap_or(0));
    for (sequence, frame) in frames {
        plan.frame(sequence, frame);
    }
    plan.finish()
}

impl ReplayPlan {
    /// An empty plan, for a journal whose latest checkpoint has this `live_from`.
    pub(super) fn new(live_from: u64) -> ReplayPlan {
        ReplayPlan { next_sequence: 1, live_from, ..ReplayPlan::default() }
    }

    /// Adds the next frame.
    pub(super) fn frame(&mut self, sequence: u64, frame: JournalFrame) {
        assert!(sequence >= self.next_sequence, "journal frame {sequence} out of order");
        self.next_sequence = sequence + 1;
        match frame {
            // The checkpoint includes the states from all frames before it.
            JournalFrame::Checkpoint { logs, .. } => {
                self.logs = logs;
                self.written = BTreeMap::new();
            }
            JournalFrame::GroupCommit(entries) if sequence >= self.live_from => {
                for entry in entries {
                    self.entry(entry);
                }
            }
            JournalFrame::GroupCommit(_) => {}
        }
    }

    /// Drops the segments that truncations have left without operations.
    pub(super) fn finish(mut self) -> ReplayPlan {
        self.segments.retain(|_, operations| !operations.is_empty());
        self
    }

    /// Updates [`ReplayPlan::written`], whose values stay valid until a truncation.
    fn note_written(&mut self, log: &Arc<str>, change: &Change) {
        match change {
            Change::HighWatermark(at) if self.logs.get(log).is_some_and(|state| *at > state.flushed.end) => {
                self.written.insert(log.clone(), *at);
            }
            Change::File(FileChange::Created { segment: end } | FileChange::Truncating { end, .. }) => {
                self.written.entry(log.clone()).and_modify(|at| *at = (*at).min(*end));
            }
            Change::LogDeleted => {
                self.written.remove(log);
            }
            _ => {}
        }
    }

    pub(super) fn entry(&mut self, entry: Entry) {
        let Entry { log, change } = entry;
        self.note_written(&log, &change);
        match change {
            Change::Range { segment, position, bytes } => {
                add_write(self.segments.entry((log, segment)).or_default(), position, &bytes);
            }
            Change::Flushed(point) => {
                self.logs.entry(log).or_default().flushed = point;
            }
            Change::File(FileChange::Created { segment }) => {
                truncate(&mut self.logs, &log, RecoveryPoint { segment, position: 0, end: segment });
                self.segments.remove(&(log, segment));
            }
            Change::File(FileChange::Deleted { segment }) => {
                self.segments.remove(&(log, segment));
            }
            Change::File(FileChange::Truncating { segment, len, end }) => {
                truncate(&mut self.logs, &log, RecoveryPoint { segment, position: len, end });
                let operations = self.truncate_segment(log, segment, len);
                operations.push(FileOperation::Truncate { len });
            }
            Change::File(FileChange::Truncated { segment, len, end }) => {
                truncate(&mut self.logs, &log, RecoveryPoint { segment, position: len, end });
                let operations = self.truncate_segment(log, segment, len);
                // The truncation is durable, and later writes must survive: no truncation recorded so far is
                // repeated.
                operations.retain(|operation| matches!(operation, FileOperation::Write { .. }));
            }
            Change::HighWatermark(offset) => self.logs.entry(log).or_default().set_high_watermark(offset),
            Change::Epochs(change) => self.logs.entry(log).or_default().epochs.add(change),
            Change::LogDeleted => {
                self.logs.remove(&log);
                self.segments.extract_if(segments_of(&log, Offset(i64::MIN)), |_, _| true).for_each(drop);
            }
        }
    }

    /// Drops planned writes beyond a truncation, and those into later segments. If a file of such a name exists, it
    /// was created again, and its own entry may not have become durable.
    fn truncate_segment(&mut self, log: Arc<str>, segment: Offset, len: u64) -> &mut Vec<FileOperation> {
        self.segments.extract_if(segments_of(&log, segment), |(_, base), _| *base > segment).for_each(drop);
        let operations = self.segments.entry((log, segment)).or_default();
        shorten_writes(operations, len);
        operations
    }
}

fn truncate(logs: &mut LogStates, log: &Arc<str>, to: RecoveryPoint) {
    if let Some(state) = logs.get_mut(log) {
        state.truncate(to);
    }
}

/// Adds a write of the pieces, or extends the last operation if that is a write that ends at `position`.
fn add_write(operations: &mut Vec<FileOperation>, position: u64, pieces: &[Bytes]) {
    match operations.last_mut() {
        Some(FileOperation::Write { position: start, bytes })
            if position.checked_sub(*start) == Some(bytes.len() as u64) =>
        {
            for piece in pieces {
                bytes.extend_from_slice(piece);
            }
        }
        _ => operations.push(FileOperation::Write { position, bytes: pieces.concat() }),
    }
}

/// Shortens earlier writes to what lies below `len`.
fn shorten_writes(operations: &mut Vec<FileOperation>, len: u64) {
    operations.retain_mut(|operation| match operation {
        FileOperation::Write { position, bytes } => {
            let keep = len.saturating_sub(*position).min(bytes.len() as u64);
            bytes.truncate(keep as usize);
            keep > 0
        }
        FileOperation::Truncate { .. } => true,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::log_state::tests::flushed;
    use proptest::prelude::*;

    const SEGMENT: Offset = Offset(0);

    fn range(position: u64, bytes: &[u8]) -> Change {
        Change::Range { segment: SEGMENT, position, bytes: vec![Bytes::copy_from_slice(bytes)] }
    }

    fn truncating(len: u64) -> Change {
        Change::File(FileChange::Truncating { segment: SEGMENT, len, end: Offset(len as i64) })
    }

    fn truncated(len: u64) -> Change {
        Change::File(FileChange::Truncated { segment: SEGMENT, len, end: Offset(len as i64) })
    }

    fn write(position: u64, bytes: &[u8]) -> FileOperation {
        FileOperation::Write { position, bytes: bytes.to_vec() }
    }

    fn planned(changes: Vec<Change>) -> ReplayPlan {
        let entry = |change| JournalFrame::GroupCommit(vec![Entry { log: "t-0".into(), change }]);
        plan(changes.into_iter().enumerate().map(|(n, change)| (n as u64 + 1, entry(change))).collect())
    }

    fn apply(file: &mut Vec<u8>, operations: &[FileOperation]) {
        for operation in operations {
            match operation {
                FileOperation::Write { position, bytes } => {
                    let end = *position as usize + bytes.len();
                    file.resize(file.len().max(end), 0);
                    file[*position as usize..end].copy_from_slice(bytes);
                }
                FileOperation::Truncate { len } => file.truncate(*len as usize),
            }
        }
    }

    fn on(file: &[u8], changes: Vec<Change>) -> Vec<u8> {
        let mut file = file.to_vec();
        let plan = planned(changes);
        apply(&mut file, plan.segments.get(&("t-0".into(), SEGMENT)).map_or(&[], Vec::as_slice));
        file
    }

    #[test]
    fn lost_ranges_are_written_back() {
        assert_eq!(on(b"", vec![range(0, b"abc"), range(3, b"def")]), b"abcdef");
    }

    #[test]
    fn adjacent_ranges_become_one_write() {
        let operations = |changes| planned(changes).segments.remove(&("t-0".into(), SEGMENT)).unwrap();
        let with_gap = vec![range(0, b"ab"), range(2, b"cd"), range(9, b"x"), range(10, b"y")];
        assert_eq!(operations(with_gap), [write(0, b"abcd"), write(9, b"xy")]);

        let finished = vec![range(0, b"abcd"), truncating(2), truncated(2), range(2, b"XY")];
        assert_eq!(operations(finished), [write(0, b"abXY")]);

        let unfinished = vec![range(0, b"abcd"), truncating(2), range(2, b"XY")];
        let truncation = FileOperation::Truncate { len: 2 };
        assert_eq!(operations(unfinished), [write(0, b"ab"), truncation, write(2, b"XY")]);
    }

    #[test]
    fn an_old_range_does_not_overwrite_what_followed_a_truncation() {
        let file = b"abXYZ";
        let changes = vec![range(0, b"abcdef"), truncating(2), truncated(2)];
        assert_eq!(on(file, changes), file);
    }

    #[test]
    fn an_unfinished_truncation_is_repeated() {
        assert_eq!(on(b"abcdef", vec![range(0, b"abcdef"), truncating(2)]), b"ab");
    }

    #[test]
    fn a_new_file_gets_nothing_of_an_earlier_one_with_its_name() {
        let created = Change::File(FileChange::Created { segment: SEGMENT });
        assert_eq!(on(b"new", vec![range(0, b"oldoldold"), created.clone()]), b"new");
        assert_eq!(on(b"", vec![range(0, b"oldoldold"), created, range(0, b"new")]), b"new");
        assert_eq!(on(b"new", vec![range(0, b"oldoldold"), Change::LogDeleted]), b"new");
    }

    #[test]
    fn a_truncation_drops_writes_to_later_segments() {
        let later =
            Change::Range { segment: Offset(9), position: 0, bytes: vec![Bytes::from_static(b"old")] };
        for truncation in [truncating(2), truncated(2)] {
            let plan = planned(vec![range(0, b"abcd"), later.clone(), truncation]);
            assert_eq!(plan.segments.keys().map(|(_, base)| *base).collect::<Vec<_>>(), [SEGMENT]);
        }
    }

    #[test]
    fn frames_before_the_latest_checkpoint_are_not_replayed() {
        let commit = |change| JournalFrame::GroupCommit(vec![Entry { log: "t-0".into(), change }]);
        let checkpoint = |live_from, at| JournalFrame::Checkpoint {
            live_from,
            logs: [("t-0".into(), flushed(at))].into(),
        };
        let frames = vec![
            (4, checkpoint(4, 0)),
            (5, commit(range(0, b"dead"))),
            (6, commit(range(4, b"live"))),
            (7, checkpoint(6, 8)),
            (8, commit(Change::Flushed(flushed(12).flushed))),
        ];
        let plan = plan(frames);
        let operations = vec![write(4, b"live")];
        assert_eq!(plan.segments, [(("t-0".into(), SEGMENT), operations)].into());
        assert_eq!((plan.next_sequence, plan.logs.get("t-0")), (9, Some(&flushed(12))));
    }

    #[test]
    fn a_truncation_lowers_the_flushed_offset() {
        let changes = vec![Change::Flushed(flushed(10).flushed), truncating(4)];
        assert_eq!(planned(changes).logs.get("t-0"), Some(&flushed(4)));
    }

    /// An operation of a log's owner. A truncation is recorded before and after.
    #[derive(Debug, Clone)]
    enum Step {
        Append(Vec<u8>),
        Truncate(prop::sample::Index),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => prop::collection::vec(any::<u8>(), 1..8).prop_map(Step::Append),
            1 => any::<prop::sample::Index>().prop_map(Step::Truncate),
        ]
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        /// Whatever part of the unsynced file a power loss took: a replay restores the journaled bytes, and a second
        /// replay changes nothing.
        #[test]
        fn a_replay_restores_every_journaled_byte(
            steps in prop::collection::vec(step(), 1..25), lose in any::<prop::sample::Index>(),
        ) {
            let mut file: Vec<u8> = Vec::new();
            let mut durable_len = 0;
            let mut changes = Vec::new();
            for step in steps {
                match step {
                    Step::Append(bytes) => {
                        changes.push(range(file.len() as u64, &bytes));
                        file.extend_from_slice(&bytes);
                    }
                    Step::Truncate(at) => {
                        let len = at.index(file.len() + 1);
                        changes.push(truncating(len as u64));
                        file.truncate(len);
                        durable_len = len;
                        changes.push(truncated(len as u64));
                    }
                }
            }

            let kept = durable_len + lose.index(file.len() - durable_len + 1);
            let after = on(&file[..kept], changes.clone());
            prop_assert_eq!(&after, &file);
            prop_assert_eq!(on(&after, changes), file);
        }

        #[test]
        fn any_entries_are_replayed_without_a_panic(
            entries in prop::collection::vec(super::super::entry::tests::entry(), 0..40),
        ) {
            plan(vec![(1, JournalFrame::GroupCommit(entries))]);
        }
    }
}
