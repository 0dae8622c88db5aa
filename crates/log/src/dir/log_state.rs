//! What the journal records of each log: its flushed offset, its high watermark, and the leader epochs that its
//! checkpoint file lacks. Each file of the ring, and the clean-shutdown marker, begins with the states of all logs.

use crate::epoch_cache::EpochStart;
use crate::epoch_changes::{EpochChange, EpochChanges};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_protocol::types::{LeaderEpoch, Offset};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A log's flushed offset and its position in the files (Kafka's recovery point). Everything before it was durable,
/// so that invalid bytes there are corrupt. Everything after it may be a torn write that was never acknowledged. The
/// point is a lower bound: more may have been synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecoveryPoint {
    /// Base offset of the segment that contains the flushed offset.
    pub segment: Offset,
    /// Bytes of that segment that are durable.
    pub position: u64,
    /// The flushed offset.
    pub end: Offset,
}

impl RecoveryPoint {
    /// Returns this recovery point after a truncation to `to`. File order alone does not decide the result, because a compacted
    /// log may restart in a later segment at an earlier offset.
    pub(super) fn limited_to(self, to: RecoveryPoint) -> RecoveryPoint {
        if to.end < self.end { to } else { self.min(to) }
    }
}

impl Default for RecoveryPoint {
    /// Nothing is known to be durable.
    fn default() -> RecoveryPoint {
        RecoveryPoint { segment: Offset::ZERO, position: 0, end: Offset::ZERO }
    }
}

/// The recorded state of one log. By default nothing is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    pub flushed: RecoveryPoint,
    /// The latest high watermark, which may lie above the flushed offset.
    high_watermark: Offset,
    pub epochs: EpochChanges,
}

impl LogState {
    /// Returns whether a recovery without this state could lose records or leader epochs.
    pub fn is_needed(&self) -> bool {
        self.flushed != RecoveryPoint::default() || !self.epochs.is_empty()
    }

    /// The high watermark to record: never above the flushed offset.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark.min(self.flushed.end)
    }

    /// The high watermark, if it lies above the flushed offset. Only a power loss explains a log that ends before it.
    pub fn unflushed_high_watermark(&self) -> Option<Offset> {
        (self.high_watermark > self.flushed.end).then_some(self.high_watermark)
    }

    /// Raises the high watermark to a newer value.
    pub fn raise_high_watermark(&mut self, to: Offset) {
        self.high_watermark = self.high_watermark.max(to);
    }

    /// Sets the high watermark that the journal has recorded.
    pub fn set_high_watermark(&mut self, to: Offset) {
        self.high_watermark = to;
    }

    /// The log was truncated to this point.
    pub fn truncate(&mut self, to: RecoveryPoint) {
        self.flushed = self.flushed.limited_to(to);
        self.high_watermark = self.high_watermark.min(to.end);
    }

    /// The log was opened, and is durable up to its end.
    pub fn opened(&mut self, at: RecoveryPoint) {
        self.flushed = at;
        self.high_watermark = self.high_watermark.min(at.end);
    }
}

/// The states of a disk's logs, by directory name.
pub(super) type LogStates = BTreeMap<Arc<str>, LogState>;

/// Bytes that [`encode`] uses for a log without epochs, in addition to its name: the name's length, the recovery point, the
/// high watermark and the number of epochs.
const STATE_BYTES: usize = 2 + RECOVERY_POINT_BYTES + 8 + 2;
const RECOVERY_POINT_BYTES: usize = 24;
const EPOCH_BYTES: usize = 12;

pub(super) fn put_name(out: &mut BytesMut, name: &str) {
    let length = u16::try_from(name.len()).expect("a file name is far under 64 KiB");
    out.put_u16_le(length);
    out.put_slice(name.as_bytes());
}

pub(super) fn get_name(bytes: &mut Bytes) -> Option<Arc<str>> {
    let length = usize::from(bytes.try_get_u16_le().ok()?);
    if length > bytes.len() {
        return None;
    }
    std::str::from_utf8(&bytes.split_to(length)).ok().map(Arc::from)
}

pub(super) fn put_recovery_point(out: &mut BytesMut, point: &RecoveryPoint) {
    out.put_i64_le(point.segment.0);
    out.put_u64_le(point.position);
    out.put_i64_le(point.end.0);
}

pub(super) fn get_recovery_point(bytes: &mut Bytes) -> Option<RecoveryPoint> {
    let segment = Offset(bytes.try_get_i64_le().ok()?);
    let position = bytes.try_get_u64_le().ok()?;
    Some(RecoveryPoint { segment, position, end: Offset(bytes.try_get_i64_le().ok()?) })
}

pub(super) fn put_epoch(out: &mut BytesMut, entry: &EpochStart) {
    out.put_i32_le(entry.epoch.0);
    out.put_i64_le(entry.start.0);
}

pub(super) fn get_epoch(bytes: &mut Bytes) -> Option<EpochStart> {
    let epoch = LeaderEpoch(bytes.try_get_i32_le().ok()?);
    Some(EpochStart { epoch, start: Offset(bytes.try_get_i64_le().ok()?) })
}

/// Bytes of a checkpoint that this log needs for epochs that only the journal has.
pub(super) fn epochs_bytes(name: &str, state: &LogState) -> usize {
    if state.epochs.is_empty() { 0 } else { changed_epochs_bytes(name, state.epochs.started().len()) }
}

/// Bytes of a checkpoint for a log with this number of epochs that only the journal has.
pub(super) fn changed_epochs_bytes(name: &str, started: usize) -> usize {
    STATE_BYTES + name.len() + 8 + EPOCH_BYTES * started
}

/// Encodes the states. `bytes_max` is the bound of a frame, which about a million logs with the longest names reach. Beyond it, logs
/// without epochs are left out: recovery scans more of them, and truncates what it cannot read instead of reporting corruption.
pub(super) fn encode(states: &LogStates, bytes_max: usize) -> Bytes {
    let mut out = BytesMut::new();
    let mut left_out = 0;
    let (with_epochs, others): (Vec<_>, Vec<_>) =
        states.iter().partition(|(_, state)| !state.epochs.is_empty());
    for (name, state) in with_epochs {
        put_state(&mut out, name, state);
    }
    for (name, state) in others {
        if out.len() + name.len() + STATE_BYTES > bytes_max {
            left_out += 1
        } else {
            put_state(&mut out, name, state)
        }
    }
    if left_out > 0 {
        tracing::warn!(
            left_out,
            "a data directory has too many logs to record the flushed offsets of all: after a crash, the logs left out are \
             scanned from their start; add directories to log.dirs"
        );
    }
    out.freeze()
}

fn put_state(out: &mut BytesMut, name: &str, state: &LogState) {
    put_name(out, name);
    put_recovery_point(out, &state.flushed);
    out.put_i64_le(state.high_watermark().0);
    let started = state.epochs.started();
    // The number of epochs plus one, since 0 means that nothing has changed.
    let count = if state.epochs.is_empty() { 0 } else { started.len() + 1 };
    out.put_u16_le(
        u16::try_from(count).expect("a log checkpoints its epochs long before their count overflows"),
    );
    if count > 0 {
        out.put_i64_le(state.epochs.kept_below().0);
        for epoch in started {
            put_epoch(out, epoch);
        }
    }
}

pub(super) fn decode(mut bytes: Bytes) -> Option<LogStates> {
    let mut states = LogStates::new();
    while bytes.has_remaining() {
        let name = get_name(&mut bytes)?;
        let flushed = get_recovery_point(&mut bytes)?;
        let high_watermark = Offset(bytes.try_get_i64_le().ok()?);
        let mut epochs = EpochChanges::default();
        if let Some(count) = bytes.try_get_u16_le().ok()?.checked_sub(1) {
            epochs.add(EpochChange::Truncated { end: Offset(bytes.try_get_i64_le().ok()?) });
            for _ in 0..count {
                let EpochStart { epoch, start } = get_epoch(&mut bytes)?;
                epochs.add(EpochChange::Started { epoch, start });
            }
        }
        states.insert(name, LogState { flushed, high_watermark, epochs });
    }
    Some(states)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A log with this flushed offset and no other state.
    pub fn flushed(end: i64) -> LogState {
        let flushed = RecoveryPoint { segment: Offset(0), position: end as u64, end: Offset(end) };
        LogState { flushed, ..LogState::default() }
    }

    #[test]
    fn states_read_back_and_a_limit_leaves_out_those_without_epochs() {
        let mut states: LogStates = (0..5).map(|n| (Arc::from(format!("t-{n}")), flushed(n + 9))).collect();
        let last = states.get_mut("t-4").unwrap();
        last.raise_high_watermark(Offset(7));
        last.epochs.add(EpochChange::Truncated { end: Offset(3) });
        last.epochs.add(EpochChange::Started { epoch: LeaderEpoch(2), start: Offset(3) });
        let bytes = encode(&states, usize::MAX);
        assert_eq!(decode(bytes.clone()), Some(states.clone()));
        assert_eq!(decode(encode(&states, bytes.len() - 1)).unwrap().len(), 4);
        let only_epochs = decode(encode(&states, 0)).unwrap();
        assert_eq!(only_epochs.keys().map(|name| &**name).collect::<Vec<_>>(), ["t-4"]);
        assert_eq!(decode(bytes.slice(..bytes.len() - 1)), None);
    }

    #[test]
    fn the_recorded_high_watermark_never_exceeds_the_flushed_offset() {
        let mut state = flushed(5);
        state.raise_high_watermark(Offset(8));
        assert_eq!(state.high_watermark(), Offset(5));
        state.flushed = flushed(10).flushed;
        assert_eq!(state.high_watermark(), Offset(8));
        state.truncate(flushed(6).flushed);
        state.flushed = flushed(10).flushed;
        assert_eq!(state.high_watermark(), Offset(6), "records after a truncation are not committed");
    }
}
