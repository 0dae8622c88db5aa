//! Compares the transactions of the table to a model that searches the whole log, and checks markers and verifications.

use norn_protocol::ErrorCode;
use norn_protocol::batch::{BatchHeader, EndMarker};
use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use proptest::prelude::*;

use super::{
    Cause, Ending, MarkerVerdict, Markers, ProduceError, ProducerTable, Rollback, Unread, Unverified,
    Verdict, Verified,
};
use crate::Millis;

const NOW: Millis = Millis(1_000);
const LEADER: LeaderEpoch = LeaderEpoch(4);
const TRANSACTIONAL: i16 = 0x10;

pub(super) fn marker(producer: i64, epoch: i16, is_commit: bool) -> EndMarker {
    let producer_id = ProducerId(producer);
    let producer_epoch = ProducerEpoch(epoch);
    EndMarker { producer_id, producer_epoch, is_commit, coordinator_epoch: LeaderEpoch(2) }
}

/// A transactional batch with one record.
pub(super) fn batch(producer: i64, epoch: i16, sequence: i32) -> BatchHeader {
    let header = marker(producer, epoch, true).batch(17).header;
    BatchHeader { attributes: TRANSACTIONAL, base_sequence: Sequence(sequence), ..header }
}

pub(super) fn write(table: &mut ProducerTable, batch: BatchHeader) -> BatchHeader {
    let batch = BatchHeader { base_offset: table.end(), ..batch };
    table.record(&batch, NOW);
    batch
}

pub(super) fn end(table: &mut ProducerTable, marker: EndMarker) -> BatchHeader {
    let batch = BatchHeader { base_offset: table.end(), ..marker.batch(17).header };
    table.record_marker(&batch, &marker, NOW);
    batch
}

pub(super) fn prepared(marker: EndMarker, prepare_offset: i64) -> Ending {
    Ending { marker, cause: Cause::Prepared { prepare_offset: Offset(prepare_offset), leader_epoch: LEADER } }
}

#[test]
fn sequences_continue_after_a_marker_unless_it_raises_the_epoch() {
    let mut table = ProducerTable::new();
    let check = |table: &ProducerTable, epoch, sequence| table.check(&batch(1, epoch, sequence), table.end());
    let out_of_order = Verdict::Rejected(ProduceError::OutOfOrder);
    write(&mut table, batch(1, 3, 0));
    end(&mut table, marker(1, 3, true));
    assert!(matches!(check(&table, 3, 0), Verdict::Duplicate { .. }));
    assert_eq!([check(&table, 3, 1), check(&table, 3, 2)], [Verdict::New, out_of_order]);
    end(&mut table, marker(1, 4, false));
    assert_eq!(check(&table, 3, 1), Verdict::Rejected(ProduceError::StaleEpoch));
    assert_eq!([check(&table, 4, 0), check(&table, 4, 1)], [Verdict::New, out_of_order]);
}

#[test]
fn no_batch_is_acknowledged_as_the_duplicate_of_an_aborted_one() {
    let mut table = ProducerTable::new();
    write(&mut table, batch(1, 3, 0));
    end(&mut table, marker(1, 3, true));
    let aborted = write(&mut table, batch(1, 3, 1));
    write(&mut table, batch(2, 3, 0));
    end(&mut table, marker(1, 3, false));
    write(&mut table, batch(1, 3, 2));

    let longer = BatchHeader { last_offset_delta: 2, record_count: 3, ..aborted };
    for reused in [aborted, longer] {
        assert_eq!(table.check(&reused, table.end()), Verdict::Rejected(ProduceError::AbortedSequence));
    }
    for repeated in [batch(1, 3, 0), batch(2, 3, 0), batch(1, 3, 2)] {
        assert!(matches!(table.check(&repeated, table.end()), Verdict::Duplicate { .. }));
    }
}

#[test]
fn a_producer_with_only_a_marker_is_fenced_but_may_start_anywhere() {
    let mut table = ProducerTable::new();
    end(&mut table, marker(1, 3, true));
    table.all_restored();
    assert_eq!(table.check(&batch(1, 3, i32::MAX), table.end()), Verdict::New);
    assert_eq!(table.check(&batch(1, 2, 0), table.end()), Verdict::Rejected(ProduceError::StaleEpoch));
}

#[test]
fn a_producer_with_an_open_transaction_neither_expires_nor_writes_outside_it() {
    let mut table = ProducerTable::new();
    write(&mut table, batch(1, 0, 0));
    assert_eq!(table.expire(Millis(i64::MAX), 1), 0);
    let outside = BatchHeader { attributes: 0, ..batch(1, 0, 1) };
    assert_eq!(table.check(&outside, table.end()), Verdict::Rejected(ProduceError::TransactionOpen));
    end(&mut table, marker(1, 0, true));
    assert_eq!(table.check(&outside, table.end()), Verdict::New);
    assert_eq!(table.expire(Millis(i64::MAX), 1), 1);
}

#[test]
fn a_verification_holds_until_a_marker_may_have_ended_its_transaction() {
    let mut table = ProducerTable::new();
    let first = batch(1, 3, 0);
    let verified = Verified { since: table.end(), coordinator_epoch: LeaderEpoch(2), bumps_epoch: false };
    assert!(!table.admits(&first, None) && table.admits(&first, Some(verified)));
    end(&mut table, marker(1, 3, false));
    assert!(!table.admits(&first, Some(verified)));
    assert!(table.admits(&first, Some(Verified { bumps_epoch: true, ..verified })));
    assert_eq!(
        table.check_offsets(&first, verified),
        Verdict::Rejected(ProduceError::Other(ErrorCode::ConcurrentTransactions))
    );
    let again = Verified { since: table.end(), ..verified };
    assert!(!table.admits(&first, Some(Verified { coordinator_epoch: LeaderEpoch(1), ..again })));

    table.expire(Millis(i64::MAX), 1);
    assert!(!table.admits(&first, Some(verified)) && table.admits(&first, Some(again)));
    write(&mut table, first);
    assert!(table.admits(&batch(1, 3, 1), None) && !table.admits(&batch(1, 4, 0), None));
}

#[test]
fn a_transaction_with_its_own_epoch_begins_with_sequence_0() {
    let mut table = ProducerTable::new();
    let adds = Verified { since: table.end(), coordinator_epoch: LeaderEpoch(2), bumps_epoch: true };
    let overtakes =
        |table: &ProducerTable, epoch, sequence| table.overtakes_first(&batch(1, epoch, sequence), adds);
    assert_eq!([overtakes(&table, 3, 0), overtakes(&table, 3, 1)], [false, true]);
    assert!(!table.overtakes_first(&batch(1, 3, 1), Verified { bumps_epoch: false, ..adds }));
    // A batch of an earlier epoch is fenced instead.
    end(&mut table, marker(1, 3, false));
    assert_eq!([overtakes(&table, 2, 1), overtakes(&table, 3, 1)], [false, true]);
    write(&mut table, batch(1, 3, 0));
    assert!(!overtakes(&table, 3, 1));
}

#[test]
fn many_aborts_during_a_long_transaction_are_each_found_without_a_scan() {
    const ABORTS: i32 = 50_000;
    let mut table = ProducerTable::new();
    let long = write(&mut table, batch(1, 0, 0));
    let mut batches = vec![(long, false)];
    for sequence in 0..2 * ABORTS {
        let is_commit = sequence % 2 == 0;
        batches.push((write(&mut table, batch(2, 0, sequence)), !is_commit));
        end(&mut table, marker(2, 0, is_commit));
    }
    end(&mut table, marker(1, 0, true));

    let aborted = table.transactions().aborted().by_producer();
    for (batch, is_aborted) in batches {
        assert_eq!(aborted.contains(batch.producer_id, batch.base_offset), is_aborted);
    }
}

#[test]
fn the_batches_of_a_producer_wait_in_order_and_within_a_bound() {
    let mut waiting = Unverified::default();
    let accepted = (0..1000).take_while(|n| waiting.push(ProducerId(1), *n).is_ok()).count();
    assert_eq!((accepted, waiting.push(ProducerId(2), 7)), (64, Ok(())));
    assert_eq!(waiting.take(ProducerId(1)), (0..64).collect::<Vec<_>>());
    assert_eq!((waiting.len(), waiting.has(ProducerId(1)), waiting.take_all()), (1, false, vec![7]));
}

#[test]
fn a_delayed_marker_does_not_end_the_next_transaction() {
    let mut table = ProducerTable::new();
    let mut markers = Markers::default();
    let abort = prepared(marker(1, 3, false), 10);
    let commit = prepared(marker(1, 3, true), 12);
    write(&mut table, batch(1, 3, 0));
    assert_eq!(markers.check(&table, &abort, LEADER), MarkerVerdict::New(abort.marker));
    markers.record(&abort, end(&mut table, abort.marker).base_offset, NOW);
    write(&mut table, batch(1, 3, 1));
    assert_eq!(markers.check(&table, &abort, LEADER), MarkerVerdict::Repeated(Offset(1)));
    assert_eq!(markers.check(&table, &commit, LEADER), MarkerVerdict::New(commit.marker));

    let rejected = MarkerVerdict::Rejected;
    assert_eq!(
        Markers::default().check(&table, &abort, LeaderEpoch(5)),
        rejected(ErrorCode::FencedLeaderEpoch)
    );
    for prepare_offset in [10, 99] {
        let of_zombie =
            prepared(EndMarker { coordinator_epoch: LeaderEpoch(1), ..commit.marker }, prepare_offset);
        assert_eq!(
            markers.check(&table, &of_zombie, LEADER),
            rejected(ErrorCode::TransactionCoordinatorFenced)
        );
    }
    let old_epoch = prepared(marker(1, 2, true), 99);
    assert_eq!(markers.check(&table, &old_epoch, LEADER), rejected(ErrorCode::InvalidProducerEpoch));
}

#[test]
fn a_new_leader_accepts_a_marker_that_has_raised_the_epoch_already() {
    let mut table = ProducerTable::new();
    let commit = prepared(marker(1, 4, true), 10);
    write(&mut table, batch(1, 3, 0));
    end(&mut table, commit.marker);
    assert_eq!(Markers::default().check(&table, &commit, LEADER), MarkerVerdict::New(commit.marker));
}

#[test]
fn aborts_without_the_coordinator_keep_its_epoch_and_spare_an_active_producer() {
    let mut table = ProducerTable::new();
    let markers = Markers::default();
    let abort = marker(1, 3, false);
    end(&mut table, abort);
    let last = write(&mut table, batch(1, 3, 0)).base_offset;
    let marker = EndMarker { coordinator_epoch: LeaderEpoch(i32::MAX), ..abort };
    let [by_operator, hanging] =
        [Cause::Operator, Cause::Hanging { last }].map(|cause| Ending { marker, cause });
    assert_eq!(markers.check(&table, &by_operator, LEADER), MarkerVerdict::New(abort));
    assert_eq!(markers.check(&table, &hanging, LEADER), MarkerVerdict::New(abort));
    write(&mut table, batch(1, 3, 1));
    assert_eq!(markers.check(&table, &hanging, LEADER), MarkerVerdict::Rejected(ErrorCode::InvalidTxnState));
}

#[test]
fn an_operators_marker_that_raises_the_epoch_spares_a_transaction_of_its_own_epoch() {
    let mut table = ProducerTable::new();
    end(&mut table, marker(1, 3, false));
    write(&mut table, batch(1, 3, 0));
    let abort = |epoch| {
        let ending = Ending { marker: marker(1, epoch, false), cause: Cause::OperatorWithEpochBump };
        Markers::default().check(&table, &ending, LEADER)
    };
    assert_eq!(abort(3), MarkerVerdict::Rejected(ErrorCode::InvalidProducerEpoch));
    assert_eq!(abort(4), MarkerVerdict::New(marker(1, 4, false)));
}

#[test]
fn a_fenced_producer_commits_no_offsets_though_its_transaction_was_verified() {
    let mut table = ProducerTable::new();
    let verified = Verified { since: table.end(), coordinator_epoch: LeaderEpoch(2), bumps_epoch: true };
    end(&mut table, marker(1, 4, false));
    let check = |epoch| table.check_offsets(&batch(1, epoch, -1), verified);
    assert_eq!([check(3), check(4)], [Verdict::Rejected(ProduceError::StaleEpoch), Verdict::New]);
}

#[test]
fn a_corrupt_marker_leaves_its_transaction_in_doubt_and_not_the_next() {
    let mut whole = ProducerTable::new();
    let first = write(&mut whole, batch(1, 0, 0));
    let corrupt = end(&mut whole, marker(1, 0, true));
    let second = write(&mut whole, batch(1, 0, 1));
    assert!(!whole.transactions().needs_replay(&[corrupt], false), "a reader has found it");

    let mut table = ProducerTable::new();
    table.visit(&first, NOW);
    table.skip_corrupt(corrupt.base_offset);
    table.visit(&second, NOW);
    end(&mut table, marker(1, 0, false));
    let table = ProducerTable::decode(&table.encode()).unwrap();
    let transactions = table.transactions();
    assert_eq!(transactions.in_doubt().collect::<Vec<_>>(), [Unread { from: Offset(0), at: Offset(1) }]);
    assert_eq!(
        [0, 2].map(|at| transactions.aborted().by_producer().contains(ProducerId(1), Offset(at))),
        [false, true]
    );
    assert_eq!(transactions.stable_before_repair(Offset(1)), Some(Offset(0)));
    assert!(transactions.needs_replay(&[corrupt], false));
    assert!(ProducerTable::new().transactions().needs_replay(&[first], false));
}

#[test]
fn a_long_replay_never_overstates_the_last_stable_offset() {
    let mut table = ProducerTable::new();
    for sequence in 0..5000 {
        write(&mut table, batch(1, 0, sequence));
        end(&mut table, marker(1, 0, true));
    }
    let last_stable = |high_watermark| table.transactions().last_stable(Offset(high_watermark)).0;
    assert_eq!([last_stable(11), last_stable(9_999), last_stable(10_000)], [0, 9_998, 10_000]);
    assert_eq!(table.transactions.ended.len(), 4096);
}

/// A batch of the log: its header, and its marker if it is one. Each has one offset.
type Logged = (BatchHeader, Option<EndMarker>);

/// The offset and the outcome of the marker that ends the transactional batch at `at`.
fn outcome(log: &[Logged], at: usize) -> Option<(usize, bool)> {
    let own = |marker: &EndMarker| marker.producer_id == log[at].0.producer_id;
    (at..log.len()).find_map(|later| Some((later, log[later].1.filter(own)?.is_commit)))
}

/// What a consumer gets of `from..to`, if it filters as Kafka's clients do.
fn consume(log: &[Logged], table: &ProducerTable, from: usize, to: usize) -> Vec<usize> {
    let listed = table.transactions().aborted().overlapping(Offset(from as i64), Offset(to as i64));
    let mut listed: Vec<_> = listed.into_iter().collect();
    let mut skipped = std::collections::BTreeSet::new();
    let is_delivered = |at: &usize| {
        let (header, marker) = log[*at];
        let begun = listed.extract_if(.., |aborted| aborted.first <= header.base_offset);
        skipped.extend(begun.map(|aborted| aborted.producer_id));
        if marker.is_some_and(|marker| !marker.is_commit) {
            skipped.remove(&header.producer_id);
        }
        marker.is_none() && !skipped.contains(&header.producer_id)
    };
    (from..to).filter(is_delivered).collect()
}

fn rebuild(snapshots: &[ProducerTable], log: &[Logged]) -> ProducerTable {
    let mut table = snapshots.last().cloned().unwrap_or_default();
    for (header, marker) in log {
        match marker {
            Some(marker) => table.record_marker(header, marker, NOW),
            None => table.visit(header, NOW),
        }
    }
    table
}

proptest! {
    #![proptest_config(norn_test_size::config(96))]

    #[test]
    fn consumers_get_exactly_the_committed_records(
        steps in prop::collection::vec((0..12_u8, 0..4_i64, 0..64_usize), 0..100),
    ) {
        let mut table = ProducerTable::new();
        let mut log = Vec::<Logged>::new();
        let mut snapshots = vec![];
        let mut high_watermark = 0;
        for (kind, producer, some) in steps {
            match kind {
                0..=3 => log.push((write(&mut table, batch(producer, 0, 0)), None)),
                4..=6 => {
                    let marker = marker(producer, 0, kind == 4);
                    log.push((end(&mut table, marker), Some(marker)));
                }
                7 | 8 => high_watermark = log.len().min(high_watermark + some % 6),
                9 => snapshots.push(ProducerTable::decode(&table.encode()).unwrap()),
                10 => table = rebuild(&snapshots, &log),
                _ => {
                    log.truncate(high_watermark.max(log.len().saturating_sub(some % 6)));
                    snapshots.retain(|snapshot| snapshot.end().0 <= log.len() as i64);
                    if table.truncate_to(Offset(log.len() as i64)) == Rollback::Rebuild {
                        table = rebuild(&snapshots, &log);
                    }
                }
            }
            table.commit(Offset(high_watermark as i64));
            prop_assert_eq!(&ProducerTable::decode(&table.encode()).unwrap(), &table);

            let is_data = |at: &usize| log[*at].1.is_none();
            let is_unstable = |at: &usize| outcome(&log, *at).is_none_or(|(marker, _)| marker >= high_watermark);
            let stable = (0..high_watermark).filter(is_data).find(is_unstable).unwrap_or(high_watermark);
            let last_stable = table.transactions().last_stable(Offset(high_watermark as i64));
            prop_assert_eq!(last_stable, Offset(stable as i64));

            let from = some % (stable + 1);
            let to = stable.min(from + 1 + some / 4);
            let is_committed = |at: &usize| outcome(&log, *at).is_some_and(|(_, is_commit)| is_commit);
            let committed: Vec<usize> = (from..to).filter(is_data).filter(is_committed).collect();
            prop_assert_eq!(consume(&log, &table, from, to), committed);
            for at in (0..stable).filter(is_data) {
                let is_aborted = table.transactions().aborted().by_producer().contains(log[at].0.producer_id, Offset(at as i64));
                prop_assert_eq!(is_aborted, !is_committed(&at));
            }
        }
    }
}
