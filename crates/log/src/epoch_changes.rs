//! Changes of a log's leader epochs since its checkpoint file was written. The disk's journal records them, so that a new
//! epoch costs no replacement of a file. Pure.
//!
//! Replicas find where their logs diverge by their leader epochs. Invariant: no record is durable without its
//! epoch, so the first write of an epoch waits until the journal has the change. Replacing
//! `leader-epoch-checkpoint` for that would cost a file replacement per partition at each failover. Instead,
//! a new epoch waits up to 20 ms, and one journal write records many partitions.
//!
//! The file is rewritten after 32 changes, when epochs fill the journal, or if there is no journal. A crash
//! can come between that rewrite and the journal's `Saved` entry, so applying the changes twice must have no
//! effect.
//!
//! A batch's CRC does not cover its epoch. Recovery therefore takes the epochs from the batches only if the
//! file is missing or corrupt, or if the journal is corrupt.

use norn_protocol::types::{LeaderEpoch, Offset};

use crate::epoch_cache::{EpochCache, EpochStart};

/// One change: an entry of the disk's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochChange {
    /// `epoch` starts at `start`.
    Started { epoch: LeaderEpoch, start: Offset },
    /// The log was truncated to `end`: epochs that start there or later are removed.
    Truncated { end: Offset },
    /// The checkpoint file contains all earlier changes.
    Saved,
}

/// All changes since the checkpoint file was written, compacted. Applied to the file's epochs they give the log's;
/// applied to a file that contains them already, they change nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochChanges {
    /// Epochs of the file that start at this offset or later were truncated.
    kept_below: Offset,
    started: EpochCache,
}

impl Default for EpochChanges {
    fn default() -> EpochChanges {
        EpochChanges { kept_below: Offset(i64::MAX), started: EpochCache::default() }
    }
}

impl EpochChanges {
    /// Returns whether the checkpoint file is up to date.
    pub fn is_empty(&self) -> bool {
        *self == EpochChanges::default()
    }

    /// Returns whether the changes replace all epochs in the file, which then need not exist.
    pub fn replaces_file(&self) -> bool {
        self.kept_below <= Offset::ZERO
    }

    /// Epochs of the file that start at this offset or later were truncated.
    pub fn kept_below(&self) -> Offset {
        self.kept_below
    }

    /// Epochs that started since the file was written, and were not truncated.
    pub fn started(&self) -> &[EpochStart] {
        self.started.entries()
    }

    /// Adds the latest change.
    pub fn add(&mut self, change: EpochChange) {
        match change {
            EpochChange::Started { epoch, start } => {
                self.started.assign(epoch, start);
            }
            EpochChange::Truncated { end } => {
                self.kept_below = self.kept_below.min(end);
                self.started.truncate_from_end(end);
            }
            EpochChange::Saved => *self = EpochChanges::default(),
        }
    }

    /// Turns the epochs of the checkpoint file into those of the log.
    pub fn apply(&self, cache: &mut EpochCache) {
        cache.truncate_from_end(self.kept_below);
        for EpochStart { epoch, start } in self.started.entries() {
            cache.assign(*epoch, *start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// An operation of a log's owner. Epochs rise.
    #[derive(Clone, Copy, Debug)]
    enum Step {
        Start { appended: i64 },
        Truncate { part: u8 },
        Save,
        SaveAndForgetToSaySo,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            5 => (0i64..4).prop_map(|appended| Step::Start { appended }),
            2 => any::<u8>().prop_map(|part| Step::Truncate { part }),
            1 => Just(Step::Save),
            1 => Just(Step::SaveAndForgetToSaySo),
        ]
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn the_changes_applied_to_the_file_give_the_epochs(steps in prop::collection::vec(step(), 0..40)) {
            let mut model = EpochCache::default();
            let mut file = EpochCache::default();
            let mut changes = EpochChanges::default();
            let mut epoch = 0;
            let mut end = 0;
            for step in steps {
                match step {
                    Step::Start { appended } => {
                        epoch += 1;
                        model.assign(LeaderEpoch(epoch), Offset(end));
                        changes.add(EpochChange::Started { epoch: LeaderEpoch(epoch), start: Offset(end) });
                        end += appended;
                    }
                    Step::Truncate { part } => {
                        end = end * i64::from(part) / 255;
                        model.truncate_from_end(Offset(end));
                        changes.add(EpochChange::Truncated { end: Offset(end) });
                        // The next leader may send records of the epoch that this log ends with now.
                        epoch = model.latest().map_or(0, |latest| latest.0);
                    }
                    Step::Save | Step::SaveAndForgetToSaySo => file = model.clone(),
                }
                if matches!(step, Step::Save) {
                    changes.add(EpochChange::Saved);
                }
                let mut recovered = file.clone();
                changes.apply(&mut recovered);
                prop_assert_eq!(&recovered, &model);
            }
        }
    }
}
