//! The rules by which a partition's [`Tier`] changes. The leader requests a change, and the controller applies these rules.

use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};

use super::ObjectId;
use crate::metadata::Tier;

/// Disabling tiering advances the generation to a multiple of this. In any other generation, a gap after the tiered records may
/// be a data loss.
const GENERATIONS_PER_SWITCH: u32 = 1 << 16;

/// A leader's request. The controller accepts it only in the partition's current leader epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TierCommit {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    /// The [`Tier::generation`] on which the leader has decided.
    pub generation: u32,
    pub change: TierChange,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TierChange {
    /// The records below this offset are deleted.
    Start(Offset),
    /// The store has a new manifest, which was made from `base`.
    Manifest { base: Option<ObjectId>, written: Tier },
    /// The partition is no longer tiered, and this cluster has nothing of it to delete any more.
    Cleared,
    /// The store's newest manifest, which metadata from a backup may not know.
    Found {
        newest: Tier,
        /// Whether the leader's log continues it.
        is_continued: bool,
    },
}

impl Tier {
    /// The tier after a commit; `None` if the commit was decided on an older one.
    pub fn committed(&self, commit: &TierCommit) -> Option<Tier> {
        if commit.generation != self.generation {
            return None;
        }
        let (next, generation) = match commit.change {
            TierChange::Found { newest, .. } if newest.manifest >= self.manifest => {
                (newest, self.generation.wrapping_add(1))
            }
            // Keep the outdated flag, since the folder may keep objects that a later leader must not mistake for garbage.
            TierChange::Cleared if self.manifest.is_none() => {
                return Some(Tier { is_trimmed: false, ..*self });
            }
            _ if self.is_outdated => return None,
            TierChange::Start(start) => return Some(self.starting_at(start)),
            TierChange::Manifest { base, written } if base == self.manifest && written.manifest > base => {
                // Replicas may have deleted all that the tier has.
                if written.end.max(self.start) < self.end {
                    return None;
                }
                (written, self.generation)
            }
            TierChange::Cleared | TierChange::Manifest { .. } | TierChange::Found { .. } => return None,
        };
        // No manifest knows the adopted range. Once the tier ends before it, the local logs serve its offsets again.
        let adopted_end = self.adopted_end.max(next.adopted_end).min(next.end);
        let next = Tier { generation, is_outdated: false, adopted_end, ..next }.starting_at(self.start);
        (next.start <= next.end).then_some(next)
    }

    /// Returns the tiered state without the records below `start`. The end is raised to `start` if it is lower.
    pub fn starting_at(&self, start: Offset) -> Tier {
        if start <= self.start {
            return *self;
        }
        let bytes = if start < self.end { self.bytes } else { 0 };
        Tier { start, end: self.end.max(start), bytes, is_trimmed: true, ..*self }
    }

    /// The tier of a topic that is no longer tiered. Its leader then deletes all objects.
    pub fn switched_off(&self) -> Tier {
        let next = self.generation.saturating_add(1).checked_next_multiple_of(GENERATIONS_PER_SWITCH);
        Tier { is_trimmed: true, generation: next.unwrap_or(GENERATIONS_PER_SWITCH), ..Tier::default() }
    }

    /// Whether a log with this start has deleted all of the tier's records before the topic was tiered. Since tiering was
    /// enabled, the log has dropped only records below the tier's end, and only a recovery lowers that.
    pub fn was_deleted_by(&self, local_start: Offset) -> bool {
        self.takes_gap_for_deletion() && self.end < local_start
    }

    fn takes_gap_for_deletion(&self) -> bool {
        self.has_records() && self.generation.is_multiple_of(GENERATIONS_PER_SWITCH)
    }

    /// Returns the same tiered state in a generation in which a higher local log start offset is not treated as a deletion.
    /// Returns `None` if that already holds.
    pub(crate) fn with_possible_loss(&self) -> Option<Tier> {
        self.takes_gap_for_deletion().then(|| Tier { generation: self.generation + 1, ..*self })
    }

    /// Whether the folder may still have the objects from before tiering was switched off, and no manifest has dropped them.
    pub fn is_switched_off(&self) -> bool {
        self.manifest.is_none() && self.is_trimmed && self.generation > 0
    }

    /// Returns the tiered state marked as outdated, for metadata that may have lost commits.
    pub fn outdated(&self) -> Tier {
        Tier { is_outdated: true, generation: self.generation.wrapping_add(1), ..*self }
    }

    /// Returns whether a log continues the tiered records. `epoch` is that of its record before the remote log end offset, if it
    /// has one.
    pub fn is_continued_by(&self, log_end: Offset, epoch: Option<LeaderEpoch>) -> bool {
        let is_known = self.has_records() && self.end_epoch != LeaderEpoch::NONE;
        // The empty batches in place of adopted records have the epoch of a later leader.
        let is_last = |epoch| epoch == self.end_epoch || (self.ends_adopted() && epoch > self.end_epoch);
        log_end >= self.end && epoch.is_none_or(|epoch| !is_known || is_last(epoch))
    }

    /// Whether the tier's last record is an adopted one. See [`Tier::adopted_end`].
    pub(crate) fn ends_adopted(&self) -> bool {
        self.has_records() && self.end == self.adopted_end
    }
}
