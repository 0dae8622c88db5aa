//! The state of one partition's records for one share group.
//!
//! Offsets from `end` on were never delivered. Each offset below it is available again, locked by a member, or finished. The first
//! two are *in flight*, and only they take memory. So a record that stays locked does not hold up those behind it.

mod invariants;

use std::time::Instant;

use norn_protocol::types::Offset;

use super::{
    acks::{AckError, AckType, Acks},
    handout::{AcquireRequest, Handout, Restriction, together_max},
    runs::{Offsets, Runs, count},
};
use crate::{
    metadata::GroupSettings,
    share_state::{BATCHES_MAX, DeliveryState, Progress, StateBatch},
};

/// The maximum number of offsets in flight, even if the rest of a batch exceeds `share.partition.max.record.locks`. Each needs at
/// most two stored batches: its own, and one for the finished offsets behind it.
pub const IN_FLIGHT_MAX: usize = BATCHES_MAX / 2;

/// The owner of locks: one share session on one partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Holder(pub u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Lock {
    holder: Holder,
    /// The number of deliveries, including the present one.
    deliveries: i16,
    /// Whether the locked records have reached the delivery limit.
    is_last: bool,
    until: Instant,
}

/// How a lock ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Accepted,
    /// A member has rejected the records, or the offsets have no records.
    Rejected,
    /// The records are available again.
    Released,
    /// The records were released after their last delivery, and are archived.
    Exhausted,
}

/// A change that has to be stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    Unlocked(Offsets, Outcome),
    /// The offsets are archived without a delivery.
    Skipped(Offsets),
    /// All offsets below this one are finished.
    Start(Offset),
}

/// The offsets to read from the log for a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The ranges to read, in ascending order. There is at least one.
    pub ranges: Vec<Offsets>,
    /// The number of records within the ranges after which the read may end.
    pub records_max: usize,
}

/// One batch of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    pub offsets: Offsets,
    /// False for markers, for empty batches, and under `read_committed` for aborted ones.
    pub has_records: bool,
}

/// The records that a member has acquired.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Acquisition {
    /// The acquired ranges in ascending order, each with its delivery count.
    pub ranges: Vec<(Offsets, i16)>,
    /// The indexes of the spans that contain them.
    pub spans: Vec<usize>,
}

impl Acquisition {
    /// Appends offsets of the span with this index.
    fn add(&mut self, span: usize, offsets: Offsets, deliveries: i16, batch_size: usize) {
        let begins_span = self.spans.last() != Some(&span);
        if begins_span {
            self.spans.push(span);
        }
        let goes_on = |(before, its): &&mut (Offsets, i16)| {
            before.end == offsets.start && *its == deliveries && !(begins_span && count(before) >= batch_size)
        };
        match self.ranges.last_mut().filter(goes_on) {
            Some((before, _)) => before.end = offsets.end,
            None => self.ranges.push((offsets, deliveries)),
        }
    }
}

/// The delivery state of one partition's records for one share group.
#[derive(Clone, Debug)]
pub struct SharePartition {
    /// The first offset in flight, or else `end`.
    start: Offset,
    end: Offset,
    log_start: Offset,
    /// The offsets that may be delivered again, with the number of their deliveries so far.
    available: Runs<i16>,
    locked: Runs<Lock>,
    changes: Vec<Change>,
}

impl SharePartition {
    /// Restores a stored state. After an unclean election, offsets from `unchanged_below` on may name other records
    /// than when the state was written, so their states are dropped.
    pub fn restore(start: Offset, batches: &[StateBatch], unchanged_below: Offset) -> Self {
        let mut end = start.min(unchanged_below);
        let mut available = Runs::new();
        for batch in batches {
            let valid_end = batch.last.plus(1).min(unchanged_below);
            let offsets = batch.first.max(end)..valid_end;
            if offsets.is_empty() {
                continue;
            }
            available.insert(end..offsets.start, 0);
            end = offsets.end;
            if batch.state == DeliveryState::Available {
                available.insert(offsets, batch.delivery_count);
            }
        }
        let start = available.first().unwrap_or(end);
        SharePartition {
            start,
            end,
            log_start: Offset::ZERO,
            available,
            locked: Runs::new(),
            changes: vec![],
        }
    }

    /// The state to store. Locks are not part of it: their records count as available, without the current delivery.
    pub fn progress(&self) -> Progress {
        let locked = self.locked.iter().map(|(offsets, lock)| (offsets, lock.deliveries - 1));
        let mut in_flight: Vec<_> = self.available.iter().chain(locked).collect();
        in_flight.sort_by_key(|(offsets, _)| offsets.start);
        let mut batches = vec![];
        let mut at = self.start;
        let mut add = |offsets: Offsets, state, delivery_count| {
            if !offsets.is_empty() {
                batches.push(StateBatch {
                    first: offsets.start,
                    last: offsets.end.plus(-1),
                    state,
                    delivery_count,
                });
            }
        };
        for (offsets, deliveries) in in_flight {
            debug_assert!(at <= offsets.start, "an offset in flight is either available or locked: {self:?}");
            debug_assert!(
                offsets.end <= self.end,
                "an in-flight offset must be below the share-partition's end offset: {self:?}"
            );
            add(at..offsets.start, DeliveryState::Archived, 0);
            at = offsets.end;
            if deliveries > 0 {
                add(offsets, DeliveryState::Available, deliveries);
            }
        }
        add(at..self.end, DeliveryState::Archived, 0);
        Progress { start_offset: Some(self.start), batches }
    }

    pub fn start(&self) -> Offset {
        self.start
    }

    /// The number of offsets that wait for another delivery.
    pub fn available(&self) -> usize {
        self.available.count()
    }

    pub fn in_flight(&self) -> usize {
        self.available.count() + self.locked.count()
    }

    /// The changes since the last call, in their order.
    pub fn take_changes(&mut self) -> Vec<Change> {
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        std::mem::take(&mut self.changes)
    }

    /// How many more offsets may be delivered for the first time.
    fn capacity(&self, settings: &GroupSettings) -> usize {
        settings.share_record_locks_max.min(IN_FLIGHT_MAX).saturating_sub(self.in_flight())
    }

    /// Whether a member could acquire offsets below `readable_end`.
    pub fn has_records(&self, readable_end: Offset, settings: &GroupSettings) -> bool {
        self.available.first().is_some_and(|first| first < readable_end)
            || (self.end < readable_end && self.capacity(settings) > 0)
    }

    /// The next offsets below `readable_end` for a member that wants `records_max` records. Released ones come first.
    pub fn plan(&self, readable_end: Offset, records_max: usize, settings: &GroupSettings) -> Option<Plan> {
        let mut ranges = vec![];
        let mut records = 0;
        let mut available = self.available.within(self.start..readable_end).peekable();
        let limit = settings.share_delivery_count_limit;
        let most = available.peek().and_then(|(_, earlier)| together_max(*earlier, limit));
        let records_max = most.map_or(records_max, |most| most.min(records_max));
        for (offsets, _) in available {
            if records >= records_max {
                break;
            }
            records += count(&offsets);
            ranges.push(offsets);
        }
        if records < records_max && self.end < readable_end && self.capacity(settings) > 0 {
            records += self.capacity(settings);
            ranges.push(self.end..readable_end);
        }
        if ranges.is_empty() {
            return None;
        }
        Some(Plan { ranges, records_max: records.min(records_max) })
    }

    /// As [`lock_records`](Self::lock_records), for a response that has only this partition.
    pub fn acquire(
        &mut self,
        holder: Holder,
        spans: &[Span],
        settings: &GroupSettings,
        now: Instant,
    ) -> Acquisition {
        self.lock_records(
            AcquireRequest { holder, is_first: true, batch_size: usize::MAX },
            spans,
            settings,
            now,
        )
        .0
    }

    /// Locks the available records of these batches for a member, and archives batches without records. The spans must be
    /// ascending. They may have been read for an earlier state.
    pub fn lock_records(
        &mut self,
        request: AcquireRequest,
        spans: &[Span],
        settings: &GroupSettings,
        now: Instant,
    ) -> (Acquisition, Restriction) {
        self.lock_at_most(usize::MAX, request, spans, settings, now)
    }

    /// As [`request`](Self::lock_records), for a member that takes no more than `record_limit` offsets, even if that splits a batch (KIP-1206).
    pub fn lock_at_most(
        &mut self,
        record_limit: usize,
        request: AcquireRequest,
        spans: &[Span],
        settings: &GroupSettings,
        now: Instant,
    ) -> (Acquisition, Restriction) {
        let mut handout = Handout::new(request, settings.share_delivery_count_limit, record_limit);
        let mut acquisition = Acquisition::default();
        let in_flight = self.in_flight();
        let until = now + settings.share_record_lock_duration;
        'spans: for (index, span) in spans.iter().enumerate() {
            if !span.has_records {
                let fresh = self.take_fresh(span, usize::MAX, settings);
                let released = self.available.take(span.offsets.clone()).into_iter().map(|(part, _)| part);
                self.changes.extend(released.chain(fresh).map(Change::Skipped));
                continue;
            }
            let mut lock = |locked: &mut Runs<Lock>, offsets: Offsets, earlier: i16| {
                let deliveries = earlier.saturating_add(1);
                let is_last = deliveries >= settings.share_delivery_count_limit;
                locked.insert(offsets.clone(), Lock { holder: request.holder, deliveries, is_last, until });
                acquisition.add(index, offsets, deliveries, request.batch_size);
            };
            for (offsets, earlier) in self.available.within(span.offsets.clone()).collect::<Vec<_>>() {
                let holds_locks = || self.locked.iter().any(|(_, lock)| lock.holder == request.holder);
                let Some(offsets) = handout.admit(offsets, earlier, holds_locks) else { break 'spans };
                self.available.take(offsets.clone());
                lock(&mut self.locked, offsets, earlier);
            }
            if let Some(offsets) = self.take_fresh(span, handout.fresh_max(), settings) {
                handout.add_fresh(&offsets);
                lock(&mut self.locked, offsets, 0);
            }
        }
        self.advance_start();
        if cfg!(debug_assertions) {
            self.check_acquisition(&acquisition, request, record_limit, settings, now);
            self.check_growth(in_flight, spans, settings);
        }
        (acquisition, handout.restriction)
    }

    /// Moves `end` over the offsets of the batch that were never delivered, as far as the limits allow.
    fn take_fresh(&mut self, span: &Span, most: usize, settings: &GroupSettings) -> Option<Offsets> {
        if !span.offsets.contains(&self.end) || (span.has_records && most.min(self.capacity(settings)) == 0) {
            return None;
        }
        let mut fresh = self.end..span.offsets.end;
        if span.has_records {
            let allowed = most.min(IN_FLIGHT_MAX - self.in_flight());
            fresh.end = fresh.end.min(self.end.plus(allowed as i64));
        }
        self.end = fresh.end;
        Some(fresh)
    }

    /// Acknowledges as [`acknowledge`](Self::acknowledge) does. Renewed locks then expire at `until`. Returns the
    /// number of their offsets.
    pub fn acknowledge_and_renew(
        &mut self,
        holder: Holder,
        acks: &Acks,
        until: Instant,
    ) -> Result<usize, AckError> {
        self.acknowledge(holder, acks)?;
        let mut renewed = 0;
        for offsets in acks.renewals() {
            for (part, lock) in self.locked.take(offsets) {
                renewed += count(&part);
                self.locked.insert(part, Lock { until, ..lock });
            }
        }
        Ok(renewed)
    }

    /// Applies the acknowledgements atomically. Records that the log has deleted are ignored.
    pub fn acknowledge(&mut self, holder: Holder, acks: &Acks) -> Result<(), AckError> {
        for offsets in acks.ranges() {
            let mut at = offsets.start.max(self.log_start);
            for (part, lock) in self.locked.within(at..offsets.end) {
                if part.start != at || lock.holder != holder {
                    break;
                }
                at = part.end;
            }
            if at < offsets.end {
                return Err(AckError::NotLocked(at));
            }
        }
        for (offsets, kind) in acks.iter() {
            self.unlock(offsets, kind);
        }
        self.advance_start();
        Ok(())
    }

    /// When the next lock expires.
    pub fn next_expiry(&self) -> Option<Instant> {
        self.locked.iter().map(|(_, lock)| lock.until).min()
    }

    /// Releases the locks that have expired. Returns the number of their offsets.
    pub fn expire(&mut self, now: Instant) -> usize {
        self.release_if(|lock| lock.until <= now)
    }

    /// Releases the locks of a session that has ended.
    pub fn release_all(&mut self, holder: Holder) {
        self.release_if(|lock| lock.holder == holder);
    }

    fn release_if(&mut self, is_over: impl Fn(&Lock) -> bool) -> usize {
        let before = self.locked.count();
        let over: Vec<_> = self.locked.iter().filter(|(_, lock)| is_over(lock)).collect();
        for (offsets, _) in over {
            self.unlock(offsets, AckType::Release);
        }
        self.advance_start();
        before - self.locked.count()
    }

    fn unlock(&mut self, offsets: Offsets, kind: AckType) {
        for (part, lock) in self.locked.take(offsets) {
            let outcome = match kind {
                AckType::Accept => Outcome::Accepted,
                AckType::Reject | AckType::Gap => Outcome::Rejected,
                AckType::Release if lock.is_last => Outcome::Exhausted,
                AckType::Release => Outcome::Released,
            };
            if outcome == Outcome::Released {
                self.available.insert(part.clone(), lock.deliveries);
            }
            self.changes.push(Change::Unlocked(part, outcome));
        }
    }

    /// Finishes all offsets that the log has deleted, also locked ones.
    pub fn set_log_start(&mut self, log_start: Offset) {
        self.log_start = self.log_start.max(log_start);
        if log_start > self.start {
            self.available.take(self.start..log_start);
            self.locked.take(self.start..log_start);
            self.end = self.end.max(log_start);
            self.advance_start();
        }
    }

    fn advance_start(&mut self) {
        let start = self.available.first().into_iter().chain(self.locked.first()).min().unwrap_or(self.end);
        assert!(start >= self.start, "the share-partition's start offset must not decrease");
        if std::mem::replace(&mut self.start, start) != start {
            self.changes.push(Change::Start(start));
        }
    }
}
