//! Members that fail or leave, and the records that they take with them.

use std::{collections::BTreeSet, time::Duration};

use norn_protocol::types::Offset;

use super::some_instant;
use crate::{metadata::GroupSettings, share::*};

const RECORDS: i64 = 100;

/// A log of five batches, and a group that has read none.
struct Queue {
    partition: SharePartition,
    settings: GroupSettings,
    accepted: BTreeSet<i64>,
}

impl Queue {
    fn new(share_delivery_count_limit: i16) -> Queue {
        let settings = GroupSettings { share_delivery_count_limit, ..GroupSettings::default() };
        let partition = SharePartition::restore(Offset::ZERO, &[], Offset(RECORDS));
        Queue { partition, settings, accepted: BTreeSet::new() }
    }

    fn lock_records(&mut self, request: AcquireRequest) -> (Vec<Offsets>, Restriction) {
        let span = |first| Span { offsets: Offset(first)..Offset(first + 20), has_records: true };
        let spans: Vec<_> = (0..RECORDS).step_by(20).map(span).collect();
        let (acquisition, restriction) =
            self.partition.lock_records(request, &spans, &self.settings, some_instant());
        (acquisition.ranges.into_iter().map(|(offsets, _)| offsets).collect(), restriction)
    }

    fn fetch(&mut self, holder: Holder) -> Vec<i64> {
        let (ranges, _) =
            self.lock_records(AcquireRequest { holder, is_first: true, batch_size: usize::MAX });
        ranges.into_iter().flat_map(|offsets| offsets.start.0..offsets.end.0).collect()
    }

    fn accept(&mut self, holder: Holder, offsets: &[i64]) {
        let acks = Acks::parse(offsets.iter().map(|at| (*at, *at, &[1_i8][..]))).unwrap();
        self.partition.acknowledge(holder, &acks).unwrap();
        self.accepted.extend(offsets);
    }

    /// Runs one member after another until all records are finished. Returns those that none has accepted.
    fn dropped(mut self, mut member: impl FnMut(&mut Queue, Holder)) -> Vec<i64> {
        for holder in (0..1000).map(Holder) {
            member(&mut self, holder);
            self.partition.expire(some_instant() + Duration::from_secs(3600));
            if self.partition.start() == Offset(RECORDS) {
                return (0..RECORDS).filter(|at| !self.accepted.contains(at)).collect();
            }
        }
        panic!("the group stays at {}", self.partition.start());
    }
}

#[test]
fn only_the_record_that_crashes_its_members_is_dropped_although_they_fetch_ahead() {
    for (limit, bad) in (2..=10).flat_map(|limit| [0, 7, 99].map(|bad| (limit, bad))) {
        let member = |queue: &mut Queue, holder: Holder| {
            let polled = [queue.fetch(holder), queue.fetch(holder)];
            for good in polled.iter().take_while(|offsets| !offsets.contains(&bad)) {
                queue.accept(holder, good);
            }
        };
        assert_eq!(Queue::new(limit).dropped(member), [bad], "with the limit {limit}");
    }
}

#[test]
fn workers_that_take_one_record_and_leave_drop_none() {
    for limit in 2..=10 {
        let worker = |queue: &mut Queue, holder: Holder| {
            let polled = queue.fetch(holder);
            queue.accept(holder, &polled[..1]);
        };
        assert_eq!(Queue::new(limit).dropped(worker), [0_i64; 0], "with the limit {limit}");
    }
}

#[test]
fn records_near_the_limit_need_a_response_of_their_own() {
    let mut queue = Queue::new(5);
    let sizes = [0, 1, 2, 3].map(|holder| {
        let size = queue.fetch(Holder(holder)).len();
        queue.partition.release_all(Holder(holder));
        size
    });
    assert_eq!(sizes, [100, 100, 32, 1]);
    let later = AcquireRequest { holder: Holder(4), is_first: false, batch_size: 1 };
    assert_eq!(queue.lock_records(later), (vec![], Restriction::Apart));
    assert_eq!(queue.fetch(Holder(4)), [0]);
}

#[test]
fn a_range_ends_with_the_batch_in_which_it_reaches_the_batch_size() {
    let (ranges, _) =
        Queue::new(5).lock_records(AcquireRequest { holder: Holder(0), is_first: true, batch_size: 30 });
    assert_eq!(ranges, [(0, 40), (40, 80), (80, 100)].map(|(first, end)| Offset(first)..Offset(end)));
}
