//! Decides whether a source's log still continues that of its mirror, as a consumer detects a truncation (KIP-320).

use norn_protocol::types::{LeaderEpoch, Offset};

use super::convert::Position;

/// The state of the source's log, as reported by the leader of one epoch.
#[derive(Clone, Copy, Debug)]
pub struct SourceLog {
    pub leader_epoch: LeaderEpoch,
    pub start: Offset,
    /// The log end offset. The high watermark of a new leader may lie below what was copied.
    pub end: Offset,
    /// The source's largest epoch up to that of the mirror's last batch, with the end of that epoch; `None` if either knows none.
    pub epoch_end: Option<(LeaderEpoch, Offset)>,
}

/// How a source's log relates to the end of its mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Continuity {
    Continues,
    /// The source has deleted offsets that were not copied.
    StartsLater,
    /// The source lacks records that were copied, from this offset on or from an earlier one. A replaced leader may answer so too.
    Diverged(Offset),
}

impl SourceLog {
    /// Returns a fallback description of the log, if OffsetForLeaderEpoch returned no real end offset. Kafka answers -1 for an
    /// old message format, and some services answer 0 to every request. Returns `None` if the original answer is valid.
    ///
    /// The same leader must have named `high_watermark` before that answer. A true end is then never below it.
    pub fn without_epochs(self, high_watermark: Offset) -> Option<SourceLog> {
        assert!(high_watermark >= Offset::ZERO, "the high watermark is known");
        if self.end > Offset::ZERO || self.end == high_watermark {
            return None;
        }
        // A leader that only lacks its current epoch may still know where an earlier one ends.
        let epoch_end = if self.end < Offset::ZERO { self.epoch_end } else { None };
        Some(SourceLog { end: high_watermark, epoch_end, ..self })
    }

    /// Whether the source's log continues the mirror's at this position.
    ///
    /// Without the epoch of the last batch only the ends are compared. That misses a truncation after which the source has grown again.
    pub fn continuity(&self, at: Position) -> Continuity {
        let shared_end = self.epoch_end.map_or(self.end, |(_, end)| end.min(self.end));
        // A log forgets the epochs below its start.
        let has_other_epoch =
            self.start < at.end && self.epoch_end.is_some_and(|(epoch, _)| epoch < at.epoch);
        if shared_end < at.end {
            Continuity::Diverged(shared_end)
        } else if has_other_epoch || self.leader_epoch < at.epoch {
            Continuity::Diverged(at.end.plus(-1))
        } else if self.start > at.end {
            Continuity::StartsLater
        } else {
            Continuity::Continues
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Continuity::{Continues, Diverged, StartsLater};
    use super::*;

    fn answered(end: i64, epoch_end: Option<(i32, i64)>) -> SourceLog {
        SourceLog {
            leader_epoch: LeaderEpoch(5),
            start: Offset::ZERO,
            end: Offset(end),
            epoch_end: epoch_end.map(|(epoch, end)| (LeaderEpoch(epoch), Offset(end))),
        }
    }

    #[test]
    fn the_epochs_of_a_leader_that_names_its_true_end_always_count() {
        for end in 0..5 {
            for high_watermark in 0..=end {
                assert!(answered(end, Some((3, 0))).without_epochs(Offset(high_watermark)).is_none());
            }
        }
    }

    #[test]
    fn without_epochs_the_ends_are_compared() {
        let at = Position { end: Offset(10), epoch: LeaderEpoch(3) };
        for (source, high_watermark, expected) in [
            (answered(-1, None), 10, Continues),
            (answered(-1, None), 0, Diverged(Offset(0))),
            (answered(-1, Some((3, 8))), 20, Diverged(Offset(8))),
            (answered(0, Some((0, 0))), 20, Continues),
            (answered(0, Some((0, 0))), 9, Diverged(Offset(9))),
        ] {
            let compared = source.without_epochs(Offset(high_watermark)).unwrap();
            assert_eq!(compared.continuity(at), expected, "{source:?}");
        }
    }

    #[test]
    fn a_source_continues_a_mirror_if_it_has_its_last_offset_in_the_same_epoch() {
        // The mirror ends at offset 10. Each case has its epoch, and the source's epoch, offsets and end of the mirror's epoch.
        for (epoch, leader_epoch, (start, end), epoch_end, expected) in [
            (3, 3, (0, 10), Some((3, 10)), Continues),
            (3, 5, (0, 20), Some((3, 10)), Continues),
            (3, 5, (0, 20), Some((3, 9)), Diverged(Offset(9))),
            (3, 5, (0, 20), Some((2, 15)), Diverged(Offset(9))),
            (3, 2, (0, 20), None, Diverged(Offset(9))),
            (3, 5, (10, 20), Some((2, 15)), Continues),
            (3, 5, (11, 20), Some((3, 11)), StartsLater),
            (-1, 5, (0, 10), None, Continues),
            (-1, 5, (0, 7), None, Diverged(Offset(7))),
        ] {
            let source = SourceLog {
                leader_epoch: LeaderEpoch(leader_epoch),
                start: Offset(start),
                end: Offset(end),
                epoch_end: epoch_end.map(|(epoch, end)| (LeaderEpoch(epoch), Offset(end))),
            };
            let at = Position { end: Offset(10), epoch: LeaderEpoch(epoch) };
            assert_eq!(source.continuity(at), expected, "{at:?} {source:?}");
        }
    }
}
