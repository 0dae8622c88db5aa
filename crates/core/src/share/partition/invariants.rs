//! Invariants of a share-partition's records, and of each acquisition. Only debug builds check them.

use std::time::Instant;

use norn_protocol::types::Offset;

use super::{
    AcquireRequest, Acquisition, GroupSettings, Holder, Runs, SharePartition, Span, count, together_max,
};

/// Longer lists of runs are not checked as a whole.
const RUNS_MAX: usize = 64;

impl SharePartition {
    /// Asserts that locks belong only to the holders for which `is_member` is true.
    pub fn assert_holders(&self, is_member: impl Fn(Holder) -> bool) {
        for (offsets, lock) in self.locked.iter().take(RUNS_MAX) {
            assert!(
                is_member(lock.holder),
                "a record lock must be released when its share session ends: {offsets:?} has {lock:?}"
            );
        }
    }

    pub(super) fn check_invariants(&self) {
        let firsts = [self.available.first(), self.locked.first(), Some(self.end)];
        assert_eq!(firsts.into_iter().flatten().min(), Some(self.start), "the start passes finished offsets");
        assert!(
            self.log_start <= self.start.max(Offset::ZERO),
            "the share-partition's start offset must not be below the log start offset: {self:?}"
        );
        check_runs(&self.available);
        check_runs(&self.locked);
    }

    pub(super) fn check_acquisition(
        &self,
        acquisition: &Acquisition,
        request: AcquireRequest,
        record_limit: usize,
        settings: &GroupSettings,
        now: Instant,
    ) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}: {request:?} gets {acquisition:?}");
        let limit = settings.share_delivery_count_limit;
        let acquired: usize = acquisition.ranges.iter().map(|(offsets, _)| count(offsets)).sum();
        check(acquired <= record_limit, "a member gets no more records than its limit");
        check(acquisition.spans.is_sorted_by(|one, next| one < next), "each batch is sent once");

        for (offsets, deliveries) in acquisition.ranges.iter().take(RUNS_MAX) {
            let mut locked = 0;
            for (part, lock) in self.locked.within(offsets.clone()) {
                check(
                    lock.holder == request.holder && lock.deliveries == *deliveries,
                    "the acquired ranges must match the record locks",
                );
                check(
                    lock.until == now + settings.share_record_lock_duration,
                    "a record lock must last for the full lock duration",
                );
                check(
                    lock.is_last == (*deliveries >= limit),
                    "a delivery must be marked as the last exactly at the delivery count limit",
                );
                locked += count(&part);
            }
            check(locked > 0 && locked == count(offsets), "each delivered record is locked");

            let Some(most) = together_max(deliveries - 1, limit) else { continue };
            check(
                request.is_first && acquired <= most,
                "records near the delivery count limit must be delivered in smaller sets",
            );
            if *deliveries >= limit {
                let held = self.locked.iter().filter(|(_, lock)| lock.holder == request.holder).count();
                check(
                    held == 1,
                    "a record on its last delivery attempt must be the only one that its member has locked",
                );
            }
        }
        for ((one, its), (next, others)) in acquisition.ranges.iter().zip(acquisition.ranges.iter().skip(1)) {
            let is_split = one.end == next.start && its == others;
            check(!is_split || count(one) >= request.batch_size, "a range is split only at the batch size");
        }
    }

    /// Checks a claim of these spans, which has begun with `before` offsets in flight.
    pub(super) fn check_growth(&self, before: usize, spans: &[Span], settings: &GroupSettings) {
        let longest = spans.iter().map(|span| count(&span.offsets)).max().unwrap_or_default();
        let is_within = self.in_flight().saturating_sub(longest) < settings.share_record_locks_max;
        assert!(
            self.in_flight() <= before || is_within,
            "the limit on record locks may be exceeded only to complete a batch"
        );
    }
}

fn check_runs<T: Copy + PartialEq>(runs: &Runs<T>) {
    let mut total = 0;
    let mut last = None;
    for (index, (offsets, value)) in runs.iter().enumerate() {
        if index == RUNS_MAX {
            return;
        }
        assert!(!offsets.is_empty(), "a run of offsets must not be empty");
        assert!(
            last != Some((offsets.start, value)),
            "adjacent offsets with the same state must be merged into one run"
        );
        total += count(&offsets);
        last = Some((offsets.end, value));
    }
    assert_eq!(runs.count(), total, "each offset in flight counts against the limit");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "the start passes finished offsets"]
    fn a_start_that_stays_behind_is_noticed() {
        let mut partition = SharePartition::restore(Offset(0), &[], Offset(9));
        partition.end = Offset(3);
        partition.check_invariants();
    }
}
