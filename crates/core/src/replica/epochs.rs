//! The leader epochs of a log: which epoch wrote which offsets (KIP-101).

use norn_protocol::types::{LeaderEpoch, Offset};

/// Where the records of one epoch begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochStart {
    pub epoch: LeaderEpoch,
    pub start: Offset,
}

/// A position in a log: the epoch of the last record before `end`. An (epoch, offset) pair identifies one record forever, so
/// two logs that contain the same position are equal up to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochEnd {
    /// The epoch of the last record before `end`; [`LeaderEpoch::NONE`] if there is none.
    pub epoch: LeaderEpoch,
    pub end: Offset,
}

/// The epochs of a log. Epochs and start offsets strictly rise; an epoch without records is replaced by the next one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Epochs(Vec<EpochStart>);

impl Epochs {
    pub fn new(starts: Vec<EpochStart>) -> Epochs {
        let mut epochs = Epochs::default();
        for start in starts {
            epochs.assign(start);
        }
        epochs
    }

    /// Assigns the records from `new.start` on to `new.epoch`.
    pub fn assign(&mut self, new: EpochStart) {
        if self.0.last().is_some_and(|last| last.epoch == new.epoch) {
            return;
        }
        self.truncate(new.start);
        // Most logs have few epochs, and seldom get another.
        self.0.reserve_exact(1);
        self.0.push(new);
    }

    /// Removes epochs that begin at or after `end`.
    pub fn truncate(&mut self, end: Offset) {
        self.0.retain(|known| known.start < end);
    }

    /// Removes epochs that end at or before `start`.
    pub fn delete_before(&mut self, start: Offset) {
        let before = self.0.partition_point(|known| known.start <= start);
        self.0.drain(..before.saturating_sub(1));
        if let Some(first) = self.0.first_mut() {
            first.start = first.start.max(start);
        }
    }

    /// The epoch that has begun last at or before `offset`.
    pub fn at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.0.iter().rev().find(|known| known.start <= offset).map(|known| known.epoch)
    }

    /// The largest epoch not above `epoch` that has records, and its end offset.
    pub fn end_of(&self, epoch: LeaderEpoch, log_end: Offset) -> Option<EpochEnd> {
        let after = self.0.partition_point(|known| known.epoch <= epoch && known.start < log_end);
        let index = after.checked_sub(1)?;
        let known = self.0.get(index)?;
        let end = self.0.get(after).map_or(log_end, |next| next.start);
        Some(EpochEnd { epoch: known.epoch, end })
    }

    /// The epochs that have records.
    #[cfg(test)]
    pub fn for_records(&self, log_end: Offset) -> Vec<EpochStart> {
        self.0.iter().copied().filter(|known| known.start < log_end).collect()
    }

    /// The epochs that begin within the records from `prev.end` to `to`. Leading records of `prev.epoch` begin none.
    pub fn between(&self, prev: EpochEnd, to: Offset) -> Vec<EpochStart> {
        let after = self.0.partition_point(|known| known.start <= prev.end);
        let first = after.checked_sub(1).map(|at| EpochStart { epoch: self.0[at].epoch, start: prev.end });
        let first = first.filter(|first| first.epoch != prev.epoch);
        first.into_iter().chain(self.0[after..].iter().copied().filter(|known| known.start < to)).collect()
    }
}
