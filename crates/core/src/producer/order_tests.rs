//! A producer's batches stay in order while the table cannot check their sequences.

use norn_protocol::batch::BatchHeader;
use norn_protocol::produce::TopicRef;
use norn_protocol::ErrorCode;
use proptest::collection::vec;
use proptest::prelude::*;

use super::rejections::PRODUCERS_MAX;
use super::tests::{append, batch, NOW};
use super::{Gaps, ProducerTable, Rejections, Verdict};

/// What happens to a batch on its way to the log.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Trouble {
    None,
    InHandler,
    InPartition,
}

/// A leader, with one connection.
#[derive(Default)]
struct Leader {
    is_new: bool,
    table: ProducerTable,
    rejections: Rejections,
    gaps: Gaps,
}

impl Leader {
    fn appends(&mut self, header: BatchHeader, trouble: Trouble) -> bool {
        self.error(header, trouble).is_none()
    }

    fn error(&mut self, header: BatchHeader, trouble: Trouble) -> Option<ErrorCode> {
        let topic = TopicRef::Name("orders".into());
        let follows_gap = self.gaps.take(&topic, 0, &header);
        if trouble == Trouble::InHandler {
            self.gaps.add(&topic, 0, &header);
            return Some(ErrorCode::NotLeaderOrFollower);
        }
        if follows_gap {
            self.rejections.add_predecessor(&self.table, &header);
        } else if self.is_new {
            self.rejections.suspect_predecessor(&self.table, &header);
        }
        let error = match self.table.check(&header, self.table.end()) {
            _ if trouble == Trouble::InPartition => Some(ErrorCode::NotEnoughReplicas),
            Verdict::Rejected(error) => Some(error),
            _ => self.rejections.overtaken_by(&self.table, &header),
        };
        if error.is_none() {
            append(&mut self.table, header, NOW);
        }
        error.map(|error| self.rejections.reject(&self.table, &header, error))
    }
}

fn troubles() -> impl Strategy<Value = Trouble> {
    prop_oneof![2 => Just(Trouble::None), 1 => Just(Trouble::InHandler), 1 => Just(Trouble::InPartition)]
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    /// Each round begins with the oldest unacknowledged batch, and may skip batches whose responses the client still awaits.
    #[test]
    fn only_the_oldest_batch_is_appended_and_one_retry_suffices(
        mut oldest in 0..4i32,
        has_corrupt_batches: bool,
        mut at_previous_leader in 0..3i32,
        rounds in vec(vec((troubles(), 1..3i32), 1..6), 0..5),
    ) {
        let mut leader = Leader { is_new: at_previous_leader > 0, ..Leader::default() };
        if has_corrupt_batches && oldest > 0 {
            append(&mut leader.table, batch(1, 0, 0, 2), NOW);
            leader.table.accept_gaps();
        }
        for round in rounds {
            let mut number = oldest + std::mem::take(&mut at_previous_leader);
            for (trouble, step) in round {
                if leader.appends(batch(1, 0, 2 * number, 2), trouble) {
                    prop_assert_eq!(number, oldest);
                    oldest += 1;
                }
                number += step;
            }
        }
        let header = batch(1, 0, 2 * oldest, 2);
        prop_assert!((0..2).any(|_| leader.appends(header, Trouble::None)));
    }
}

#[test]
fn a_producer_may_abandon_its_rejected_batch() {
    for trouble in [Trouble::InHandler, Trouble::InPartition] {
        let mut leader = Leader::default();
        assert!(!leader.appends(batch(1, 0, 0, 2), trouble));
        assert!(!leader.appends(batch(1, 0, 2, 2), Trouble::None));
        assert!(leader.appends(batch(1, 0, 2, 2), Trouble::None));
    }
}

#[test]
fn sequence_zero_does_not_overtake_the_highest_sequence() {
    for trouble in [Trouble::InHandler, Trouble::InPartition] {
        let mut leader = Leader::default();
        assert!(!leader.appends(batch(1, 0, i32::MAX - 1, 2), trouble));
        assert!(!leader.appends(batch(1, 0, 0, 2), Trouble::None));
        assert!(leader.appends(batch(1, 0, i32::MAX - 1, 2), Trouble::None));
    }
}

#[test]
fn a_fresh_batch_does_not_overtake_rejected_ones_that_were_renumbered() {
    for trouble in [Trouble::InHandler, Trouble::InPartition] {
        let mut leader = Leader::default();
        assert!(!leader.appends(batch(1, 0, 6, 2), trouble));
        assert!(!leader.appends(batch(1, 1, 2, 2), Trouble::None));
        assert!(leader.appends(batch(1, 1, 0, 2), Trouble::None));
    }
}

#[test]
fn a_new_leader_delays_no_batch_whose_order_is_certain() {
    let mut leader = Leader { is_new: true, ..Leader::default() };
    for header in [batch(1, 0, 0, 2), batch(1, 0, 2, 2), batch(1, 1, 0, 2), batch(-1, -1, -1, 2)] {
        assert!(leader.appends(header, Trouble::None));
        leader.table.accept_gaps();
    }
}

#[test]
fn any_number_of_expired_producers_continue_after_one_retry() {
    let mut leader = Leader { is_new: true, ..Leader::default() };
    let mut waiting: Vec<i64> = (0..10 * PRODUCERS_MAX as i64).collect();
    for expected in [PRODUCERS_MAX, 0] {
        waiting.retain(|producer| !leader.appends(batch(*producer, 0, 8, 2), Trouble::None));
        assert_eq!(waiting.len(), expected);
    }
}

#[test]
fn the_batches_behind_a_transient_error_repeat_it_and_a_real_gap_is_reported() {
    for trouble in [Trouble::InHandler, Trouble::InPartition] {
        let mut leader = Leader::default();
        assert!(leader.appends(batch(1, 0, 0, 2), Trouble::None));
        let transient = leader.error(batch(1, 0, 2, 2), trouble);
        leader.rejections.forget_unchecked();
        for sequence in [4, 6] {
            assert_eq!(leader.error(batch(1, 0, sequence, 2), Trouble::None), transient);
        }

        let after_abandoning = leader.error(batch(1, 0, 4, 2), Trouble::None);
        assert_eq!(after_abandoning, Some(ErrorCode::OutOfOrderSequenceNumber));
        assert!(leader.appends(batch(1, 0, 2, 2), Trouble::None));
        assert_eq!(leader.error(batch(1, 0, 8, 2), Trouble::None), Some(ErrorCode::OutOfOrderSequenceNumber));
    }
}

#[test]
fn an_error_is_not_repeated_once_another_leader_has_appended_its_batch() {
    let mut leader = Leader::default();
    assert!(leader.appends(batch(1, 0, 0, 2), Trouble::None));
    assert!(!leader.appends(batch(1, 0, 2, 2), Trouble::InPartition));
    append(&mut leader.table, batch(1, 0, 2, 2), NOW);
    assert_eq!(leader.error(batch(1, 0, 6, 2), Trouble::None), Some(ErrorCode::OutOfOrderSequenceNumber));
}

#[test]
fn known_producers_displace_neither_each_other_nor_a_new_one() {
    let mut leader = Leader::default();
    let known = 1..4 * PRODUCERS_MAX as i64;
    assert!(!leader.appends(batch(0, 0, 0, 2), Trouble::InPartition));
    for producer in known.clone() {
        assert!(leader.appends(batch(producer, 0, 0, 2), Trouble::None));
        assert!(!leader.appends(batch(producer, 0, 2, 2), Trouble::InPartition));
    }
    for producer in 0..known.end {
        assert_eq!(leader.error(batch(producer, 0, 4, 2), Trouble::None), Some(ErrorCode::NotEnoughReplicas));
    }
}
