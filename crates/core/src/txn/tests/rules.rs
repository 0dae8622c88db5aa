//! One rule in each test.

use std::time::Duration;

use norn_protocol::types::{ErrorCode, ProducerEpoch, ProducerId};

use super::rig::{EXPIRATION, Rig, TIMEOUT, partition};
use crate::group::Slot;
use crate::txn::entry::{COMPLETION_LINGER, WAIT_MAX, WAITING_MAX};
use crate::txn::state::LAST_EPOCH;
use crate::txn::{Event, Producer, Request, State, TxnCoordinatorState, TxnReply};

type Outcome = Result<Producer, ErrorCode>;

fn init(expected: Option<Producer>) -> Request {
    Request::Init { timeout_ms: TIMEOUT.as_millis() as i32, expected }
}

fn add(producer: Producer, index: i32) -> Request {
    Request::Add { producer, partitions: vec![partition(index)], is_version_2: false }
}

fn end(producer: Producer, is_commit: bool, version: u8) -> Request {
    Request::End { producer, is_commit, is_version_2: version == 2 }
}

fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

fn reply(rig: &Rig, slot: Slot) -> Option<Outcome> {
    rig.replies[&slot].map(|response| match response? {
        TxnReply::Owner(producer) => Ok(producer),
        other => panic!("{other:?}"),
    })
}

/// Sends a request, and ends all that it starts.
fn ask(rig: &mut Rig, request: Request) -> Outcome {
    let slot = rig.send(request);
    rig.finish_all();
    reply(rig, slot).unwrap()
}

/// A transaction with partition 0.
fn ongoing(epoch: i16) -> (Rig, Producer) {
    let mut rig = Rig::new(epoch);
    let first = ask(&mut rig, init(None)).unwrap();
    assert_eq!(ask(&mut rig, add(first, 0)), Ok(producer(1, epoch)));
    (rig, first)
}

fn state(rig: &Rig) -> Option<State> {
    rig.state().map(|txn| txn.state)
}

#[test]
fn invalid_ids_and_timeouts_and_unknown_producers_are_rejected() {
    let mut rig = Rig::new(0);
    for timeout_ms in [i32::MIN, 0, 900_001] {
        assert_eq!(
            ask(&mut rig, Request::Init { timeout_ms, expected: None }),
            Err(ErrorCode::InvalidTransactionTimeout)
        );
    }
    for id in [String::new(), "x".repeat(1 << 15)] {
        let slot = rig.submit(|slot| Event::Request { slot, id: id.into(), request: init(None) });
        assert_eq!(reply(&rig, slot), Some(Err(ErrorCode::InvalidRequest)));
    }
    assert_eq!(ask(&mut rig, add(producer(1, 0), 0)), Err(ErrorCode::InvalidProducerIdMapping));
    assert_eq!((rig.coordinator.id_count(), rig.log.len()), (0, 0));
    ask(&mut rig, init(None)).unwrap();
    assert_eq!(ask(&mut rig, add(producer(2, 0), 0)), Err(ErrorCode::InvalidProducerIdMapping));
    assert_eq!(ask(&mut rig, add(producer(1, 1), 0)), Err(ErrorCode::ProducerFenced));
}

#[test]
fn only_a_committed_partition_of_the_ongoing_transaction_is_verified() {
    let (mut rig, first) = ongoing(0);
    let verify = |index| Request::Verify { producer: first, partition: partition(index) };
    let added = rig.send(add(first, 1));
    let verified = rig.send(verify(1));
    assert_eq!(reply(&rig, verified), None);
    rig.reject();
    assert_eq!(reply(&rig, added), Some(Err(ErrorCode::CoordinatorNotAvailable)));
    assert_eq!(reply(&rig, verified), Some(Err(ErrorCode::TransactionAbortable)));
    assert_eq!(ask(&mut rig, verify(0)), Ok(first));
    rig.send(end(first, false, 1));
    rig.write_all();
    assert_eq!(ask(&mut rig, verify(0)), Err(ErrorCode::TransactionAbortable));
}

#[test]
fn the_next_transaction_waits_for_the_markers_and_shares_a_batch_with_the_completion() {
    let (mut rig, first) = ongoing(0);
    let ended = rig.send(end(first, true, 2));
    assert_eq!((reply(&rig, ended), rig.markers.is_some()), (None, false));
    rig.commit();
    let next = reply(&rig, ended).unwrap().unwrap();
    let added = [1, 2].map(|index| rig.send(add(next, index)));
    assert!(rig.appends.is_empty());
    rig.finish_markers();

    let states: Vec<State> =
        rig.appends[0].1.iter().map(|record| record.value.as_ref().unwrap().state).collect();
    assert_eq!(states, [State::CompleteCommit, State::Ongoing]);
    rig.commit();
    assert_eq!(added.map(|slot| reply(&rig, slot)), [Some(Ok(producer(1, 1))); 2]);
    assert!(rig.state().unwrap().partitions.iter().eq(&[partition(1), partition(2)]));
}

#[test]
fn a_completion_without_a_successor_is_written_soon() {
    let (mut rig, first) = ongoing(0);
    ask(&mut rig, end(first, true, 1)).unwrap();
    rig.pass(COMPLETION_LINGER);
    rig.commit();
    rig.fail_over(0, true);
    assert_eq!(state(&rig), Some(State::CompleteCommit));
}

#[test]
fn requests_wait_only_so_long_and_so_many() {
    let (mut rig, first) = ongoing(0);
    rig.send(end(first, true, 1));
    rig.commit();
    let slots: Vec<Slot> = (0..=WAITING_MAX).map(|_| rig.send(add(first, 1))).collect();
    let rejected = |rig: &Rig| {
        slots.iter().filter(|slot| reply(rig, **slot) == Some(Err(ErrorCode::ConcurrentTransactions))).count()
    };
    assert_eq!(rejected(&rig), 1);
    rig.pass(WAIT_MAX);
    assert_eq!(rejected(&rig), slots.len());
}

#[test]
fn in_version_1_an_end_can_be_repeated_but_not_reversed() {
    for is_commit in [false, true] {
        let (mut rig, first) = ongoing(0);
        for _ in 0..2 {
            assert_eq!(ask(&mut rig, end(first, is_commit, 1)), Ok(first));
            assert_eq!(ask(&mut rig, end(first, !is_commit, 1)), Err(ErrorCode::InvalidTxnState));
        }
        let next = ask(&mut rig, init(None)).unwrap();
        assert_eq!(ask(&mut rig, end(next, is_commit, 1)), Err(ErrorCode::InvalidTxnState));
    }
}

#[test]
fn in_version_1_a_replaced_coordinator_takes_no_end_for_a_repetition() {
    let (mut rig, first) = ongoing(0);
    rig.send(end(first, true, 1));
    rig.commit();
    let slot = rig.send(end(first, true, 1));
    rig.finish_markers();
    rig.fail_over(0, true);
    assert_eq!(reply(&rig, slot), Some(Err(ErrorCode::NotCoordinator)));
}

#[test]
fn in_version_2_a_late_end_does_not_end_the_next_transaction() {
    let (mut rig, first) = ongoing(0);
    let next = ask(&mut rig, end(first, true, 2)).unwrap();
    rig.fail_over(0, true);
    assert_eq!(ask(&mut rig, end(first, true, 2)), Ok(next));
    assert_eq!(ask(&mut rig, end(first, false, 2)), Err(ErrorCode::InvalidTxnState));
    assert_eq!(ask(&mut rig, end(next, true, 2)), Err(ErrorCode::InvalidTxnState));
    ask(&mut rig, add(next, 0)).unwrap();
    assert_eq!(ask(&mut rig, end(first, true, 2)), Err(ErrorCode::ProducerFenced));
    assert_eq!(state(&rig), Some(State::Ongoing));
}

#[test]
fn in_version_2_an_abort_without_partitions_fences_late_writes() {
    let mut rig = Rig::new(0);
    let first = ask(&mut rig, init(None)).unwrap();
    assert_eq!(ask(&mut rig, end(first, false, 2)), Ok(producer(1, 1)));
    assert_eq!(ask(&mut rig, add(first, 0)), Err(ErrorCode::ProducerFenced));
}

#[test]
fn a_new_producer_aborts_and_fences_the_old_one() {
    let (mut rig, old) = ongoing(0);
    let slot = rig.send(init(None));
    rig.write_all();
    let marker = rig.markers.as_ref().unwrap().0;
    assert_eq!((marker.is_commit, marker.producer_epoch, reply(&rig, slot)), (false, ProducerEpoch(1), None));
    assert_eq!(ask(&mut rig, end(old, false, 2)), Err(ErrorCode::ProducerFenced));
    let new = reply(&rig, slot).unwrap().unwrap();
    ask(&mut rig, add(new, 0)).unwrap();
    for request in [add(old, 0), end(old, true, 1), init(Some(old))] {
        assert_eq!(ask(&mut rig, request), Err(ErrorCode::ProducerFenced));
    }
    assert_eq!((new, state(&rig)), (producer(1, 2), Some(State::Ongoing)));
}

#[test]
fn a_rejected_abort_fails_the_new_producer_and_is_not_repeated() {
    let (mut rig, _) = ongoing(0);
    let slot = rig.send(init(None));
    rig.reject();
    assert_eq!(reply(&rig, slot), Some(Err(ErrorCode::CoordinatorNotAvailable)));
    assert!(rig.appends.is_empty());
}

#[test]
fn a_producer_that_repeats_its_request_for_an_epoch_gets_the_same_one_after_a_failover() {
    for (epoch, next) in [(0, producer(1, 1)), (LAST_EPOCH.0, producer(2, 0))] {
        let (mut rig, first) = ongoing(epoch);
        assert_eq!(ask(&mut rig, init(Some(first))), Ok(next));
        rig.fail_over(0, true);
        assert_eq!(ask(&mut rig, init(Some(first))), Ok(next));
    }
}

#[test]
fn a_transaction_times_out_from_its_start_and_its_producer_can_recover() {
    let (mut rig, first) = ongoing(0);
    rig.pass(TIMEOUT / 2);
    ask(&mut rig, add(first, 1)).unwrap();
    rig.fail_over(0, true);
    rig.pass(TIMEOUT / 2 - Duration::from_millis(1));
    assert!(rig.appends.is_empty());
    rig.pass(Duration::from_millis(1));
    rig.reject();
    rig.pass(Duration::from_secs(1));
    rig.finish_all();
    assert_eq!(state(&rig), Some(State::CompleteAbort));
    for request in [end(first, true, 1), end(first, true, 2), add(first, 0)] {
        assert_eq!(ask(&mut rig, request), Err(ErrorCode::ProducerFenced));
    }
    assert_eq!(ask(&mut rig, end(first, false, 2)), Ok(producer(1, 1)));
}

#[test]
fn a_clock_that_is_behind_does_not_prolong_a_timeout() {
    let (mut rig, _) = ongoing(0);
    rig.wall.0 -= 500_000;
    rig.fail_over(0, true);
    rig.pass(TIMEOUT);
    rig.finish_all();
    assert_eq!(state(&rig), Some(State::CompleteAbort));
}

#[test]
fn after_the_last_epoch_the_markers_have_the_old_id_and_the_producer_a_new_one() {
    for times_out in [false, true] {
        let (mut rig, last) = ongoing(LAST_EPOCH.0);
        if times_out {
            rig.pass(TIMEOUT);
        }
        let slot = rig.send(end(last, false, 2));
        rig.write_all();
        rig.fail_over(0, true);
        rig.pass(Duration::ZERO);
        let marker = rig.markers.as_ref().unwrap().0;
        assert_eq!((marker.producer_id, marker.producer_epoch), (last.id, ProducerEpoch(i16::MAX)));
        assert_eq!(reply(&rig, slot), Some(Ok(producer(2, 0))));
        assert_eq!(ask(&mut rig, add(producer(2, 0), 0)), Ok(producer(2, 0)));
    }
}

#[test]
fn only_an_id_without_an_open_transaction_expires() {
    let (mut rig, first) = ongoing(0);
    rig.send(end(first, true, 1));
    rig.commit();
    rig.pass(EXPIRATION * 2);
    rig.finish_all();
    assert_eq!(state(&rig), Some(State::CompleteCommit));
    rig.pass(EXPIRATION);
    rig.finish_all();
    assert_eq!((rig.coordinator.id_count(), rig.coordinator.next_deadline()), (0, None));
    rig.fail_over(0, true);
    assert_eq!(ask(&mut rig, add(first, 0)), Err(ErrorCode::InvalidProducerIdMapping));
    assert_eq!(ask(&mut rig, init(Some(first))), Ok(producer(2, 0)));
}

#[test]
fn a_coordinator_denies_a_transaction_only_after_a_committed_write() {
    let (mut rig, first) = ongoing(0);
    let mut find = |producer_id, index| {
        rig.submit(|slot| Event::FindOpen { slot, producer_id, partition: partition(index) })
    };
    let slots = [find(first.id, 0), find(first.id, 1), find(ProducerId(0), 0)];
    assert_eq!(slots.map(|slot| rig.replies[&slot]), [Some(Ok(TxnReply::IsOpen(true))), None, None]);
    rig.commit();
    rig.reject();
    assert_eq!(rig.replies[&slots[1]], Some(Ok(TxnReply::IsOpen(false))));
    assert_eq!(rig.replies[&slots[2]], Some(Err(ErrorCode::CoordinatorNotAvailable)));
}

fn coordinator_state(rig: &Rig, producer: Producer, index: i32) -> TxnCoordinatorState {
    rig.coordinator.coordinator_state(producer.id, &partition(index)).unwrap()
}

#[test]
fn the_last_abort_outlasts_a_new_epoch_and_a_new_coordinator() {
    let (mut rig, first) = ongoing(3);
    assert_eq!(coordinator_state(&rig, first, 0).aborted_until, Some(ProducerEpoch::NONE));
    assert!(coordinator_state(&rig, first, 0).is_open && !coordinator_state(&rig, first, 1).is_open);
    assert_eq!(rig.coordinator.coordinator_state(ProducerId(0), &partition(0)), None);
    ask(&mut rig, end(first, false, 1)).unwrap();
    let second = ask(&mut rig, init(None)).unwrap();
    ask(&mut rig, add(second, 0)).unwrap();
    rig.send(end(second, true, 2));
    rig.write_all();
    rig.fail_over(0, true);

    let aborted_until = Some(first.epoch);
    assert_eq!(
        coordinator_state(&rig, first, 0),
        TxnCoordinatorState {
            is_open: true,
            epoch: Some(second.epoch),
            has_own_epoch: true,
            aborted_until,
            begun_until: Some(second.epoch)
        }
    );
    assert!(coordinator_state(&rig, first, 1).aborted_until < aborted_until, "it aborted nothing there");
}

#[test]
fn a_new_producer_id_inherits_no_aborts() {
    for version in [1, 2] {
        let (mut rig, first) = ongoing(LAST_EPOCH.0);
        ask(&mut rig, end(first, false, version)).unwrap();
        let second = ask(&mut rig, init(None)).unwrap();
        assert_ne!(second.id, first.id);
        assert_eq!(coordinator_state(&rig, second, 0).aborted_until, Some(ProducerEpoch::NONE));
    }
}

#[test]
fn a_leader_has_only_the_ongoing_transaction_of_its_epoch_aborted() {
    let (mut rig, first) = ongoing(3);
    assert_eq!(rig.coordinator.ongoing_id(producer(1, 2)), None);
    ask(&mut rig, Request::Abort { producer: producer(1, 2) }).unwrap();
    assert!(rig.coordinator.ongoing_id(first).is_some());

    let second = ask(&mut rig, Request::Abort { producer: first }).unwrap();
    assert_eq!((state(&rig), second), (Some(State::CompleteAbort), producer(1, 4)));
    assert_eq!(ask(&mut rig, end(first, true, 1)), Err(ErrorCode::ProducerFenced));
    assert_eq!(ask(&mut rig, init(Some(first))), Ok(second));
    assert_eq!(
        coordinator_state(&rig, second, 0).aborted_until,
        Some(first.epoch),
        "the new epoch is not in doubt"
    );

    ask(&mut rig, add(second, 0)).unwrap();
    rig.send(end(second, true, 1));
    rig.write_all();
    assert_eq!(rig.coordinator.ongoing_id(second), None);
    ask(&mut rig, Request::Abort { producer: second }).unwrap();
    assert_eq!(state(&rig), Some(State::CompleteCommit));
}
