//! Leader epochs across a failover. Pure.
//!
//! A consumer validates its position with the epoch of its last record (KIP-320), which may be one of the source or of the copy.
//! Both count from 0, so the number does not say which. A promotion therefore begins a new epoch range above both.
//! For consumers, each earlier epoch ends where the epoch range's first leader began. The log's own epochs store that offset, so it is
//! replicated, truncated and tiered with the records. Followers do not use these responses.
//!
//! librdkafka does not validate a committed offset. Until the mirror is deleted, a commit beyond the copy
//! therefore counts as the copy's end, if its leader epoch predates the promotion. This excludes epoch 0, and
//! partitions that were halted or had no leader. A consumer that was disconnected through two promotions is
//! compared with the last one only.
//!
//! Each recovery from a lost majority also raises the leader epochs. Ten recoveries move a promoted
//! partition into the next epoch range, and so move the offset at which consumers see the earlier epochs end.

use norn_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};

use crate::metadata::{MirrorStage, Topic};

/// The first epoch of the first epoch range. A partition that was never promoted needs 1,000 recoveries from a lost majority to get here.
const FIRST_EPOCH_RANGE: i32 = 1_000_000_000;
/// The first epoch of the last epoch range. The epochs beyond it remain for elections.
const LAST_EPOCH_RANGE: i32 = 2_140_000_000;
const EPOCHS_PER_RANGE: i32 = 10_000_000;
/// How far a source's epoch may have risen since the mirror last saw it.
const UNSEEN_EPOCHS_MAX: i32 = EPOCHS_PER_RANGE / 2;

/// Returns the first epoch of the epoch range that contains `epoch`.
fn epoch_range_of(epoch: LeaderEpoch) -> Option<LeaderEpoch> {
    (epoch.0 >= FIRST_EPOCH_RANGE).then(|| LeaderEpoch(epoch.0 - epoch.0 % EPOCHS_PER_RANGE))
}

/// The first epoch range that lies safely above `epoch`; `None` if all are used.
fn epoch_range_after(epoch: LeaderEpoch) -> Option<LeaderEpoch> {
    match epoch_range_of(LeaderEpoch(epoch.0.saturating_add(UNSEEN_EPOCHS_MAX))) {
        None => Some(LeaderEpoch(FIRST_EPOCH_RANGE)),
        Some(LeaderEpoch(LAST_EPOCH_RANGE)) => None,
        Some(epoch_range) => Some(LeaderEpoch(epoch_range.0 + EPOCHS_PER_RANGE)),
    }
}

/// The epoch that a promotion gives to a copy.
pub(crate) fn promoted(copy: LeaderEpoch) -> LeaderEpoch {
    let next = epoch_range_after(copy).unwrap_or(LeaderEpoch(copy.0 + 1));
    assert!(
        next > copy,
        "a promotion must raise the leader epoch above {copy} to fence the mirror's fetches"
    );
    next
}

/// Returns whether a mirrored partition must adopt its source's leader epoch, so that its promotion starts an epoch range above
/// it.
pub(crate) fn must_raise(copy: LeaderEpoch, source: LeaderEpoch) -> bool {
    source > copy && epoch_range_after(source) > epoch_range_after(copy)
}

/// Whether a promotion can still begin an epoch range above this epoch of a source.
pub fn has_epoch_range_after(source: LeaderEpoch) -> bool {
    epoch_range_after(source).is_some()
}

/// A request to raise a mirrored partition's leader epoch to that of a source that was itself promoted. This happens in advance,
/// since a forced promotion could no longer query the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpochRaise {
    pub(crate) topic: TopicId,
    pub(crate) index: PartitionIndex,
    pub(crate) epoch: LeaderEpoch,
}

/// The raises that a copy needs, given the leaders of its partitions at the source.
pub fn raises(topic: &Topic, source_leaders: &[(NodeId, LeaderEpoch)]) -> Vec<EpochRaise> {
    let mut raises = vec![];
    for ((index, partition), (_, epoch)) in topic.partitions().zip(source_leaders) {
        if must_raise(partition.leader_epoch, *epoch) {
            raises.push(EpochRaise { topic: topic.id, index, epoch: *epoch });
        }
    }
    raises
}

/// The facts from the metadata that decide how a mirrored or promoted partition's leader epochs are reported to consumers.
#[derive(Clone, Copy, Debug)]
pub struct Lineage {
    current: LeaderEpoch,
    is_mirrored: bool,
    /// Where the copy ended just before its promotion. The metadata forget this with the mirror.
    copy_end: Option<Offset>,
}

/// A leader's OffsetForLeaderEpoch answer for an epoch that may come from the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopiedEpoch {
    /// The epoch in the response. A client that sees one above the leader's treats all metadata as outdated.
    pub epoch: LeaderEpoch,
    /// The offset in the response is the true end of this epoch in the leader's log.
    pub ends_with: LeaderEpoch,
}

impl Lineage {
    /// The lineage of a partition that is mirrored or was promoted. `None` for any other.
    pub fn of(topic: &Topic, index: PartitionIndex) -> Option<Lineage> {
        let current = topic.partition(index)?.leader_epoch;
        let is_mirrored = topic.mirrored().is_some();
        if !is_mirrored && epoch_range_of(current).is_none() {
            return None;
        }

        let copy_end = match topic.origin().map(|origin| &origin.stage) {
            Some(MirrorStage::Promoted { ends, .. }) => ends.get(index.0 as usize).copied(),
            _ => None,
        };
        Some(Lineage { current, is_mirrored, copy_end: copy_end.filter(|end| *end != Offset::NONE) })
    }

    /// The epoch of the only leader for which the responses hold.
    pub fn current(self) -> LeaderEpoch {
        self.current
    }

    /// The response to a consumer that asks for the end of an epoch. `None` if the log's true answer applies.
    pub fn copied(self, requested: LeaderEpoch) -> Option<CopiedEpoch> {
        if requested.0 < 0 {
            return None;
        }
        if self.is_mirrored {
            // All leaders of a copy write the same records, so no election has ended an epoch.
            return Some(CopiedEpoch { epoch: requested.min(self.current), ends_with: self.current });
        }
        let epoch_range = epoch_range_of(self.current)?;
        (requested < epoch_range)
            .then_some(CopiedEpoch { epoch: requested, ends_with: LeaderEpoch(epoch_range.0 - 1) })
    }

    /// The offset at which a group resumes after a commit with this epoch.
    ///
    /// A consumer of the source may have read beyond the copy, where this log has other records. librdkafka would start there
    /// without a validation. Epoch 0 proves nothing, since some clients commit it with each offset.
    pub fn resumed_offset(self, offset: Offset, epoch: LeaderEpoch) -> Offset {
        let is_before_promotion = epoch.0 > 0 && self.copied(epoch).is_some();
        match self.copy_end {
            Some(end) if is_before_promotion => offset.min(end),
            _ => offset,
        }
    }

    /// The epoch with which a group resumes after a commit with this epoch.
    ///
    /// With an epoch above the leader's, the next Java consumer would read nothing. Without any epoch, it would miss a
    /// truncation.
    pub fn resumed_epoch(self, epoch: LeaderEpoch) -> LeaderEpoch {
        // The consumer may know of a promotion before its coordinator does.
        if self.is_mirrored && epoch < promoted(self.current) { epoch.min(self.current) } else { epoch }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Append,
        /// The epoch rises, and the new leader lacks some of the last records.
        Elect {
            rise: i32,
            lost: usize,
        },
    }

    /// A partition, with the epoch of each record.
    struct Model {
        lineage: Lineage,
        log: Vec<LeaderEpoch>,
        /// The number of records that came from the source.
        copied: usize,
    }

    impl Model {
        fn copy_of(source: LeaderEpoch) -> Model {
            let current = if must_raise(LeaderEpoch(0), source) { source } else { LeaderEpoch(0) };
            Model { lineage: Lineage { current, is_mirrored: true, copy_end: None }, log: vec![], copied: 0 }
        }

        fn step(&mut self, step: Step) {
            match step {
                Step::Append => {
                    self.log.push(self.lineage.current);
                    self.copied += usize::from(self.lineage.is_mirrored);
                }
                Step::Elect { rise, lost } => {
                    self.lineage.current.0 += rise;
                    self.log.truncate(self.log.len().saturating_sub(lost));
                    self.copied = self.copied.min(self.log.len());
                }
            }
        }

        fn assert_end_with_the_copy(&self, epochs: &[LeaderEpoch]) {
            for epoch in epochs {
                let response = self.lineage.copied(*epoch).unwrap();
                assert!((0..=self.lineage.current.0.min(epoch.0)).contains(&response.epoch.0));
                assert_eq!(self.log.partition_point(|written| *written <= response.ends_with), self.copied);
            }
        }
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let rise = prop_oneof![1..3_i32, 1..500_000_i32];
        let elect = (rise, 0..3_usize).prop_map(|(rise, lost)| Step::Elect { rise, lost });
        prop::collection::vec(prop_oneof![3 => Just(Step::Append), 1 => elect], 1..20)
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn each_epoch_from_before_a_promotion_ends_with_the_copy_through_a_series_of_moves(
            first in prop_oneof![0..5_i32, 0..2_000_000_000_i32],
            moves in prop::collection::vec((steps(), 0..=UNSEEN_EPOCHS_MAX, steps()), 1..4),
        ) {
            let mut source = LeaderEpoch(first);
            for (before, unseen, after) in moves {
                let mut model = Model::copy_of(source);
                let last = LeaderEpoch(source.0 + unseen);
                let mut epochs = vec![LeaderEpoch(0), source, last];
                for step in before {
                    model.step(step);
                    let committed = model.lineage.resumed_epoch(last);
                    prop_assert!(committed <= model.lineage.current);
                    epochs.extend([model.lineage.current, committed]);
                    model.assert_end_with_the_copy(&epochs);
                }

                let outdated = model.lineage;
                let epoch_range = promoted(outdated.current);
                model.lineage = Lineage { current: epoch_range, is_mirrored: false, copy_end: None };
                for step in after {
                    model.step(step);
                    model.assert_end_with_the_copy(&epochs);
                    for epoch in [LeaderEpoch::NONE, epoch_range, model.lineage.current] {
                        prop_assert_eq!(model.lineage.copied(epoch), None);
                        prop_assert_eq!(outdated.resumed_epoch(epoch), epoch);
                    }
                }
                source = model.lineage.current;
            }
        }

        #[test]
        fn no_source_uses_up_the_epochs_of_its_copy(source in prop_oneof![any::<i32>(), 2_120_000_000..=i32::MAX]) {
            let copy = Model::copy_of(LeaderEpoch(source)).lineage.current;
            prop_assert!(!must_raise(copy, LeaderEpoch(source)));
            prop_assert!((FIRST_EPOCH_RANGE..=LAST_EPOCH_RANGE).contains(&promoted(copy).0));
            prop_assert_eq!(promoted(copy).0 > source, has_epoch_range_after(LeaderEpoch(source)));
        }
    }

    #[test]
    fn only_a_commit_from_before_the_promotion_resumes_at_the_end_of_the_copy() {
        let lineage = Lineage {
            current: LeaderEpoch(FIRST_EPOCH_RANGE + 1),
            is_mirrored: false,
            copy_end: Some(Offset(10)),
        };
        for (offset, epoch, resumed) in
            [(13, 5, 10), (7, 5, 7), (13, -1, 13), (13, 0, 13), (13, FIRST_EPOCH_RANGE, 13)]
        {
            assert_eq!(lineage.resumed_offset(Offset(offset), LeaderEpoch(epoch)), Offset(resumed));
        }
    }

    #[test]
    fn a_promotion_in_the_last_epoch_range_still_raises_the_epoch() {
        assert_eq!(promoted(LeaderEpoch(LAST_EPOCH_RANGE)), LeaderEpoch(LAST_EPOCH_RANGE + 1));
    }
}
