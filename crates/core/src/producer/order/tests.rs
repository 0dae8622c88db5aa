//! A producer's batches stay in order while the table cannot check their sequences.

use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;
use norn_protocol::batch::BatchHeader;
use norn_protocol::produce::TopicRef;
use proptest::collection::vec;
use proptest::prelude::*;

use super::rejections::PRODUCERS_MAX;
use super::{Gaps, Predecessor, Rejections};
use crate::producer::tests::{NOW, append, batch};
use crate::producer::{ProduceError, ProducerTable, Verdict};

#[allow(clippy::disallowed_methods, reason = "some instant to count from")]
pub(super) fn some_instant() -> Instant {
    Instant::now()
}

/// What happens to a batch on its way to the log.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Disruption {
    None,
    InHandler,
    InPartition,
}

/// A leader, with one connection.
#[derive(Default)]
struct Leader {
    elected_at: Option<Instant>,
    table: ProducerTable,
    rejections: Rejections,
    gaps: Gaps,
}

impl Leader {
    /// A leader that has just taken over from another broker. No time passes.
    fn elected() -> Leader {
        let now = some_instant();
        let mut leader = Leader { elected_at: Some(now), ..Leader::default() };
        leader.rejections.elected(now);
        leader
    }

    fn appends(&mut self, header: BatchHeader, disruption: Disruption) -> bool {
        self.error(header, disruption).is_none()
    }

    fn error(&mut self, header: BatchHeader, disruption: Disruption) -> Option<ProduceError> {
        let topic = TopicRef::Name("orders".into());
        let follows_gap = self.gaps.take(&topic, 0, &header);
        if disruption == Disruption::InHandler {
            self.gaps.add(&topic, 0, &header);
            return Some(ProduceError::Other(ErrorCode::NotLeaderOrFollower));
        }
        let predecessor = if follows_gap { Predecessor::Rejected } else { Predecessor::Unknown };
        let now = self.elected_at.unwrap_or_else(some_instant);
        self.rejections.note_predecessor(&self.table, &header, predecessor, || now);
        let error = match self.table.check(&header, self.table.end()) {
            _ if disruption == Disruption::InPartition => {
                Some(ProduceError::Other(ErrorCode::NotEnoughReplicas))
            }
            Verdict::Rejected(error) => Some(error),
            _ => self.rejections.overtaken_by(&self.table, &header),
        };
        if error.is_none() {
            append(&mut self.table, header, NOW);
        }
        error.map(|error| self.rejections.reject(&self.table, &header, error))
    }
}

fn disruptions() -> impl Strategy<Value = Disruption> {
    prop_oneof![2 => Just(Disruption::None), 1 => Just(Disruption::InHandler), 1 => Just(Disruption::InPartition)]
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    /// Each round begins with the oldest unacknowledged batch, and may skip batches whose responses the client still awaits.
    #[test]
    fn only_the_oldest_batch_is_appended_and_one_retry_suffices(
        mut oldest in 0..4i32,
        has_corrupt_batches: bool,
        mut at_previous_leader in 0..3i32,
        rounds in vec(vec((disruptions(), 1..3i32), 1..6), 0..5),
    ) {
        let mut leader = if at_previous_leader > 0 { Leader::elected() } else { Leader::default() };
        if has_corrupt_batches && oldest > 0 {
            append(&mut leader.table, batch(1, 0, 0, 2), NOW);
            leader.table.accept_gaps();
        }
        for round in rounds {
            let mut number = oldest + std::mem::take(&mut at_previous_leader);
            for (disruption, step) in round {
                if leader.appends(batch(1, 0, 2 * number, 2), disruption) {
                    prop_assert_eq!(number, oldest);
                    oldest += 1;
                }
                number += step;
            }
        }
        let header = batch(1, 0, 2 * oldest, 2);
        prop_assert!((0..2).any(|_| leader.appends(header, Disruption::None)));
    }
}

#[test]
fn a_producer_may_abandon_its_rejected_batch() {
    for disruption in [Disruption::InHandler, Disruption::InPartition] {
        let mut leader = Leader::default();
        assert!(!leader.appends(batch(1, 0, 0, 2), disruption));
        assert!(!leader.appends(batch(1, 0, 2, 2), Disruption::None));
        assert!(leader.appends(batch(1, 0, 2, 2), Disruption::None));
    }
}

#[test]
fn sequence_zero_does_not_overtake_the_highest_sequence() {
    for disruption in [Disruption::InHandler, Disruption::InPartition] {
        let mut leader = Leader::default();
        assert!(!leader.appends(batch(1, 0, i32::MAX - 1, 2), disruption));
        assert!(!leader.appends(batch(1, 0, 0, 2), Disruption::None));
        assert!(leader.appends(batch(1, 0, i32::MAX - 1, 2), Disruption::None));
    }
}

#[test]
fn a_fresh_batch_does_not_overtake_rejected_ones_that_were_renumbered() {
    for disruption in [Disruption::InHandler, Disruption::InPartition] {
        let mut leader = Leader::default();
        assert!(!leader.appends(batch(1, 0, 6, 2), disruption));
        assert!(!leader.appends(batch(1, 1, 2, 2), Disruption::None));
        assert!(leader.appends(batch(1, 1, 0, 2), Disruption::None));
    }
}

#[test]
fn sequences_before_corrupt_batches_prove_no_order_in_the_next_epoch() {
    let mut leader = Leader::elected();
    append(&mut leader.table, batch(1, 0, 0, 6), NOW);
    leader.table.accept_gaps();
    assert!(!leader.appends(batch(1, 1, 2, 2), Disruption::None));
    assert!(leader.appends(batch(1, 1, 0, 2), Disruption::None));
}

#[test]
fn a_rejection_by_a_new_leader_lets_no_batch_of_an_earlier_epoch_overtake() {
    let mut leader = Leader::elected();
    assert!(!leader.appends(batch(1, 1, 2, 2), Disruption::None));
    assert!(!leader.appends(batch(1, 0, 6, 2), Disruption::None));
    assert!(leader.appends(batch(1, 1, 0, 2), Disruption::None));
}

#[test]
fn a_new_leader_delays_no_batch_whose_order_is_certain() {
    let mut leader = Leader::elected();
    for header in [batch(1, 0, 0, 2), batch(1, 0, 2, 2), batch(1, 1, 0, 2), batch(-1, -1, -1, 2)] {
        assert!(leader.appends(header, Disruption::None));
        leader.table.accept_gaps();
    }
}

#[test]
fn a_batch_waits_only_while_its_predecessor_may_be_in_flight_to_the_previous_leader() {
    let start = some_instant();
    let at = |seconds| start + Duration::from_secs(seconds);
    let waits = |predecessor, now: Instant| {
        let table = ProducerTable::new();
        let header = batch(1, 0, 2, 2);
        let mut rejections = Rejections::default();
        rejections.elected(at(1));
        rejections.note_predecessor(&table, &header, predecessor, || now);
        rejections.overtaken_by(&table, &header).is_some()
    };
    assert!(waits(Predecessor::Unknown, at(600)));
    assert!(!waits(Predecessor::Unknown, at(601)));
    assert!(waits(Predecessor::NotInFlight { elected_by: at(0) }, at(40)));
    assert!(!waits(Predecessor::NotInFlight { elected_by: at(1) }, at(40)));
    assert!(waits(Predecessor::Rejected, at(601)));
}

#[test]
fn any_number_of_expired_producers_continue_after_one_retry() {
    let mut leader = Leader::elected();
    let mut waiting: Vec<i64> = (0..10 * PRODUCERS_MAX as i64).collect();
    for expected in [PRODUCERS_MAX, 0] {
        waiting.retain(|producer| !leader.appends(batch(*producer, 0, 8, 2), Disruption::None));
        assert_eq!(waiting.len(), expected);
    }
}

#[test]
fn the_batches_behind_a_transient_error_repeat_it_and_a_real_gap_is_reported() {
    for disruption in [Disruption::InHandler, Disruption::InPartition] {
        let mut leader = Leader::default();
        assert!(leader.appends(batch(1, 0, 0, 2), Disruption::None));
        let transient = leader.error(batch(1, 0, 2, 2), disruption);
        leader.rejections.forget_unchecked();
        for sequence in [4, 6] {
            assert_eq!(leader.error(batch(1, 0, sequence, 2), Disruption::None), transient);
        }

        let after_abandoning = leader.error(batch(1, 0, 4, 2), Disruption::None);
        assert_eq!(after_abandoning, Some(ProduceError::OutOfOrder));
        assert!(leader.appends(batch(1, 0, 2, 2), Disruption::None));
        assert_eq!(leader.error(batch(1, 0, 8, 2), Disruption::None), Some(ProduceError::OutOfOrder));
    }
}

#[test]
fn an_error_is_not_repeated_once_another_leader_has_appended_its_batch() {
    let mut leader = Leader::default();
    assert!(leader.appends(batch(1, 0, 0, 2), Disruption::None));
    assert!(!leader.appends(batch(1, 0, 2, 2), Disruption::InPartition));
    append(&mut leader.table, batch(1, 0, 2, 2), NOW);
    assert_eq!(leader.error(batch(1, 0, 6, 2), Disruption::None), Some(ProduceError::OutOfOrder));
}

#[test]
fn known_producers_displace_neither_each_other_nor_a_new_one() {
    let mut leader = Leader::default();
    let known = 1..4 * PRODUCERS_MAX as i64;
    assert!(!leader.appends(batch(0, 0, 0, 2), Disruption::InPartition));
    for producer in known.clone() {
        assert!(leader.appends(batch(producer, 0, 0, 2), Disruption::None));
        assert!(!leader.appends(batch(producer, 0, 2, 2), Disruption::InPartition));
    }
    for producer in 0..known.end {
        assert_eq!(
            leader.error(batch(producer, 0, 4, 2), Disruption::None),
            Some(ProduceError::Other(ErrorCode::NotEnoughReplicas))
        );
    }
}
