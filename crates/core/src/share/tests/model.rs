//! Random histories of a share-partition, compared after each step with a model that keeps one state for each offset.

use std::time::{Duration, Instant};

use norn_protocol::types::Offset;
use proptest::prelude::*;

use super::some_instant;
use crate::{metadata::GroupSettings, share::*};

const LOCK: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Record {
    Available { deliveries: i16 },
    Locked { holder: Holder, deliveries: i16, until: Instant },
    Finished,
}

#[derive(Clone, Debug)]
enum Step {
    Append {
        len: i64,
        has_records: bool,
    },
    Fetch {
        holder: u64,
        records_max: usize,
        is_limit: bool,
    },
    /// Of the holder's locked offsets, from the n-th on. `shift` moves them, mostly to offsets that it does not hold.
    Acknowledge {
        holder: u64,
        from: usize,
        types: Vec<i8>,
        shift: i64,
    },
    Wait {
        seconds: u64,
    },
    Leave {
        holder: u64,
    },
    DeleteRecords {
        count: i64,
    },
    Compact {
        batch: usize,
    },
    /// The next leader lacks the last `lost` batches.
    Failover {
        lost: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let types = prop::collection::vec(
        prop_oneof![1 => Just(0_i8), 4 => Just(1), 4 => Just(2), 1 => Just(3), 3 => Just(4)],
        1..8,
    );
    let shift = prop_oneof![8 => Just(0), 1 => -3..4_i64];
    prop_oneof![
        6 => (1..7_i64, prop::bool::weighted(0.8)).prop_map(|(len, has_records)| Step::Append { len, has_records }),
        8 => (0..3_u64, 1..9_usize, any::<bool>())
            .prop_map(|(holder, records_max, is_limit)| Step::Fetch { holder, records_max, is_limit }),
        10 => (0..3_u64, 0..4_usize, types, shift)
            .prop_map(|(holder, from, types, shift)| Step::Acknowledge { holder, from, types, shift }),
        2 => (1..8_u64).prop_map(|seconds| Step::Wait { seconds }),
        1 => (0..3_u64).prop_map(|holder| Step::Leave { holder }),
        1 => (1..5_i64).prop_map(|count| Step::DeleteRecords { count }),
        1 => (0..20_usize).prop_map(|batch| Step::Compact { batch }),
        1 => prop_oneof![3 => Just(0), 1 => 1..4_usize].prop_map(|lost| Step::Failover { lost }),
    ]
}

struct World {
    real: SharePartition,
    settings: GroupSettings,
    now: Instant,
    log: Vec<Span>,
    log_start: i64,
    /// The model: one for each offset of the log.
    records: Vec<Record>,
}

fn each(offsets: &Offsets) -> std::ops::Range<usize> {
    offsets.start.0 as usize..offsets.end.0 as usize
}

impl World {
    fn new(share_record_locks_max: usize, share_delivery_count_limit: i16) -> World {
        let settings = GroupSettings {
            share_record_locks_max,
            share_delivery_count_limit,
            share_record_lock_duration: LOCK,
            ..GroupSettings::default()
        };
        let real = SharePartition::restore(Offset::ZERO, &[], Offset::ZERO);
        World { real, settings, now: some_instant(), log: vec![], log_start: 0, records: vec![] }
    }

    fn end(&self) -> Offset {
        Offset(self.records.len() as i64)
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Append { len, has_records } => {
                self.log.push(Span { offsets: self.end()..self.end().plus(len), has_records });
                self.records.extend((0..len).map(|_| Record::Available { deliveries: 0 }));
            }
            Step::Fetch { holder, records_max, is_limit } => {
                self.fetch(Holder(holder), records_max, is_limit)
            }
            Step::Acknowledge { holder, from, types, shift } => {
                self.acknowledge(Holder(holder), from, &types, shift)
            }
            Step::Wait { seconds } => {
                self.now += Duration::from_secs(seconds);
                let now = self.now;
                let expired = self.release(|_, until| until <= now);
                assert_eq!(self.real.expire(now), expired);
            }
            Step::Leave { holder } => {
                self.release(|its, _| its == Holder(holder));
                self.real.release_all(Holder(holder));
            }
            Step::DeleteRecords { count } => {
                self.log_start = self.end().0.min(self.log_start + count);
                self.records[..self.log_start as usize].fill(Record::Finished);
                self.real.set_log_start(Offset(self.log_start));
            }
            Step::Compact { batch } => {
                if let Some(span) = self.log.get_mut(batch) {
                    span.has_records = false;
                }
            }
            Step::Failover { lost } => self.fail_over(lost),
        }
        self.compare();
    }

    /// Reads as the broker does: the batches within the plan's ranges, until they have enough records.
    fn read(&self, plan: &Plan) -> Vec<Span> {
        let mut spans = vec![];
        let mut records = 0;
        for span in &self.log {
            let overlap = |range: &Offsets| {
                count(&(range.start.max(span.offsets.start)..range.end.min(span.offsets.end)))
            };
            let wanted: usize = plan.ranges.iter().map(overlap).sum();
            if wanted > 0 && records < plan.records_max {
                records += if span.has_records { wanted } else { 0 };
                spans.push(span.clone());
            }
        }
        spans
    }

    fn fetch(&mut self, holder: Holder, records_max: usize, is_limit: bool) {
        let plan = self.real.plan(self.end(), records_max, &self.settings);
        assert_eq!(plan.is_some(), self.real.has_records(self.end(), &self.settings));
        let first = self.records.iter().position(|record| matches!(record, Record::Available { .. }));
        let Some(plan) = plan else {
            assert!(first.is_none() || self.real.in_flight() >= self.settings.share_record_locks_max);
            return;
        };
        assert_eq!(Some(plan.ranges[0].start.0 as usize), first, "the lowest available offset comes first");

        let spans = self.read(&plan);
        let is_busy = (0..self.end().0).any(|at| self.holds(holder, at));
        let request = AcquireRequest { holder, is_first: true, batch_size: 4 };
        let limit = if is_limit { records_max } else { usize::MAX };
        let (acquisition, restriction) =
            self.real.lock_at_most(limit, request, &spans, &self.settings, self.now);
        let acquired: usize = acquisition.ranges.iter().map(|(offsets, _)| count(offsets)).sum();
        assert!(acquired <= limit);
        if acquisition.ranges.iter().any(|(_, count)| *count == self.settings.share_delivery_count_limit) {
            assert!(acquired == 1 && !is_busy, "a last delivery shares the fate of no other record");
        }
        assert!(acquisition.ranges.array_windows().all(|[one, next]| one.0.end <= next.0.start));
        for (offsets, deliveries) in acquisition.ranges {
            for at in each(&offsets) {
                let mut sent = acquisition.spans.iter().map(|index| &spans[*index]);
                assert!(sent.any(|span| span.has_records && each(&span.offsets).contains(&at)));
                assert_eq!(self.records[at], Record::Available { deliveries: deliveries - 1 });
                assert!(deliveries <= self.settings.share_delivery_count_limit);
                self.records[at] = Record::Locked { holder, deliveries, until: self.now + LOCK };
            }
        }
        for change in self.real.take_changes() {
            let Change::Skipped(offsets) = change else { continue };
            for at in each(&offsets) {
                assert!(self.log.iter().any(|span| !span.has_records && each(&span.offsets).contains(&at)));
                assert!(matches!(self.records[at], Record::Available { .. }));
                self.records[at] = Record::Finished;
            }
        }
        assert!(
            !matches!(self.records[first.unwrap()], Record::Available { .. })
                || (restriction == Restriction::Withheld && is_busy),
            "each fetch makes progress"
        );
    }

    fn holds(&self, holder: Holder, at: i64) -> bool {
        matches!(self.records.get(at as usize), Some(Record::Locked { holder: its, .. }) if *its == holder)
    }

    fn acknowledge(&mut self, holder: Holder, from: usize, types: &[i8], shift: i64) {
        let held = (0..self.end().0).filter(|at| self.holds(holder, *at)).skip(from);
        let acked: Vec<(i64, &[i8])> =
            held.map(|at| at + shift).filter(|at| *at >= 0).zip(types.chunks(1)).collect();
        let acks = Acks::parse_with_renewals(acked.iter().map(|(at, kind)| (*at, *at, *kind))).unwrap();
        let kept: Vec<_> = acked.into_iter().filter(|(at, _)| *at >= self.log_start).collect();
        let foreign = kept.iter().find(|(at, _)| !self.holds(holder, *at));
        let expected = foreign.map_or(Ok(()), |(at, _)| Err(AckError::NotLocked(Offset(*at))));
        assert_eq!(self.real.acknowledge_and_renew(holder, &acks, self.now + LOCK).map(drop), expected);
        if expected.is_err() {
            return;
        }
        for (at, kind) in kept {
            match &mut self.records[at as usize] {
                Record::Locked { until, .. } if kind == [4] => *until = self.now + LOCK,
                _ => self.unlock(at as usize, kind == [2]),
            }
        }
    }

    fn unlock(&mut self, at: usize, is_release: bool) {
        self.records[at] = match self.records[at] {
            Record::Locked { deliveries, .. }
                if is_release && deliveries < self.settings.share_delivery_count_limit =>
            {
                Record::Available { deliveries }
            }
            _ => Record::Finished,
        };
    }

    fn release(&mut self, is_over: impl Fn(Holder, Instant) -> bool) -> usize {
        let over = |at: &usize| matches!(self.records[*at], Record::Locked { holder, until, .. } if is_over(holder, until));
        let released: Vec<usize> = (0..self.records.len()).filter(over).collect();
        for at in &released {
            self.unlock(*at, true);
        }
        released.len()
    }

    fn fail_over(&mut self, lost: usize) {
        let progress = self.real.progress();
        self.log.truncate(self.log.len().saturating_sub(lost));
        self.records.truncate(self.log.last().map_or(0, |span| span.offsets.end.0 as usize));
        self.log_start = self.log_start.min(self.end().0);
        for record in &mut self.records {
            if let Record::Locked { deliveries, .. } = *record {
                *record = Record::Available { deliveries: deliveries - 1 };
            }
        }
        self.real = SharePartition::restore(progress.start_offset.unwrap(), &progress.batches, self.end());
        self.real.set_log_start(Offset(self.log_start));
    }

    fn compare(&mut self) {
        self.real.take_changes();
        let start = self.records.iter().position(|record| *record != Record::Finished);
        assert_eq!(self.real.start().0 as usize, start.unwrap_or(self.records.len()));
        let expiry =
            |record: &Record| if let Record::Locked { until, .. } = record { Some(*until) } else { None };
        assert_eq!(self.real.next_expiry(), self.records.iter().filter_map(expiry).min());

        // The last batch may begin just below the limit.
        assert!(self.real.in_flight() < self.settings.share_record_locks_max + 6);
        let progress = self.real.progress();
        assert!(progress.is_valid() && progress.batches.len() <= 2 * self.real.in_flight(), "{progress:?}");

        // The log may have changed at both ends since the state was stored.
        for margin in [0, 3] {
            let readable = Offset(self.log_start + margin)..self.end().plus(-margin).max(Offset::ZERO);
            let open = each(&readable).filter(|at| self.records[*at] != Record::Finished);
            assert_eq!(progress.lag(&readable), Some(open.count() as i64));
        }
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

    #[test]
    fn each_record_has_one_holder_and_is_delivered_until_it_is_finished(
        locks_max in 1..30_usize,
        delivery_limit in 2..5_i16,
        steps in prop::collection::vec(step(), 0..120),
    ) {
        let mut world = World::new(locks_max, delivery_limit);
        for step in steps {
            world.step(step);
        }
        // A member that never acknowledges gets each record up to the limit.
        world.step(Step::Wait { seconds: LOCK.as_secs() });
        while world.real.start() < world.end() {
            world.step(Step::Fetch { holder: 0, records_max: 8, is_limit: false });
            world.step(Step::Wait { seconds: LOCK.as_secs() });
        }
        prop_assert_eq!(world.real.in_flight(), 0);
    }
}
