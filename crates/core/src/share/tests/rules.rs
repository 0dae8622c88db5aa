//! Single rules, at sizes and with inputs that the random histories do not have.

use norn_protocol::types::Offset;

use super::some_instant;
use crate::{metadata::GroupSettings, share::*};

const MEMBER: Holder = Holder(1);

fn offsets(first: i64, end: i64) -> Offsets {
    Offset(first)..Offset(end)
}

fn acquire(partition: &mut SharePartition, first: i64, end: i64) -> Vec<(Offsets, i16)> {
    let settings = GroupSettings { share_record_locks_max: 100, ..GroupSettings::default() };
    let spans = [Span { offsets: offsets(first, end), has_records: true }];
    partition.acquire(MEMBER, &spans, &settings, some_instant()).ranges
}

fn acks(first: i64, last: i64, types: &[i8]) -> Acks {
    Acks::parse([(first, last, types)]).unwrap()
}

#[test]
fn malformed_acknowledgements_are_rejected() {
    let one: &[i8] = &[1];
    assert_eq!(Acks::parse([(5, 4, one)]), Err(AckError::Offsets));
    assert_eq!(Acks::parse([(-1, 4, one)]), Err(AckError::Offsets));
    assert_eq!(Acks::parse([(0, i64::MAX, one)]), Err(AckError::Offsets));
    assert_eq!(Acks::parse([(0, 4, one), (4, 5, one)]), Err(AckError::Offsets));
    assert_eq!(Acks::parse([(0, 4, &[][..])]), Err(AckError::Count));
    assert_eq!(Acks::parse([(0, 4, &[1, 1][..])]), Err(AckError::Count));
    assert_eq!(Acks::parse([(0, 1, &[1, 4][..])]), Err(AckError::Type(4)));
    assert_eq!(Acks::parse([(0, 1, &[1, 1][..]), (2, 9, one)]), Ok(acks(0, 9, one)));
}

#[test]
fn an_acknowledgement_of_nearly_all_offsets_costs_no_time() {
    let mut partition = SharePartition::restore(Offset(0), &[], Offset(10));
    acquire(&mut partition, 0, 10);
    assert_eq!(
        partition.acknowledge(MEMBER, &acks(0, i64::MAX - 1, &[1])),
        Err(AckError::NotLocked(Offset(10)))
    );
}

#[test]
fn a_start_offset_inside_a_batch_hides_the_records_before_it() {
    let mut partition = SharePartition::restore(Offset(4), &[], Offset(10));
    assert_eq!(acquire(&mut partition, 0, 10), [(offsets(4, 10), 1)]);
    assert_eq!(acquire(&mut partition, 0, 10), []);
}

#[test]
fn a_locked_record_does_not_hold_up_those_behind_it() {
    let mut partition = SharePartition::restore(Offset(0), &[], Offset(10_000));
    acquire(&mut partition, 0, 1);
    for first in (1..5000).step_by(100) {
        assert_eq!(acquire(&mut partition, first, first + 100), [(offsets(first, first + 100), 1)]);
        assert_eq!(acquire(&mut partition, first + 100, first + 200), [], "the limit is reached");
        partition.acknowledge(MEMBER, &acks(first, first + 99, &[1])).unwrap();
    }
    assert_eq!((partition.start(), partition.progress().batches.len()), (Offset(0), 1));
}

#[test]
fn the_most_scattered_state_of_a_huge_batch_can_be_stored() {
    let mut partition = SharePartition::restore(Offset(0), &[], Offset(1_000_000));
    let mut next = 0;
    while partition.in_flight() < IN_FLIGHT_MAX {
        let settings = GroupSettings { share_record_locks_max: usize::MAX, ..GroupSettings::default() };
        let spans = [Span { offsets: offsets(0, 1_000_000), has_records: true }];
        let acquired = partition.acquire(MEMBER, &spans, &settings, some_instant()).ranges;
        let end = acquired.last().unwrap().0.end.0;
        // The odd offsets are accepted, and the others stay locked.
        let odd = (next..end).filter(|at| at % 2 == 1).map(|at| (at, at, &[1_i8][..]));
        partition.acknowledge(MEMBER, &Acks::parse(odd).unwrap()).unwrap();
        next = end;
    }
    partition.release_all(MEMBER);
    assert_eq!(partition.in_flight(), IN_FLIGHT_MAX);
    assert!(partition.progress().is_valid());
}
