//! What holds for the records of a share-partition, and for each acquisition. Only debug builds check this.

use std::time::Instant;

use norn_protocol::types::Offset;

use super::{count, together_max, Acquisition, Claim, GroupSettings, Holder, Runs, SharePartition, Span};

/// Longer lists of runs are not checked as a whole.
const RUNS_MAX: usize = 64;

impl SharePartition {
    /// Asserts that locks belong only to the holders for which `is_member` is true.
    pub fn assert_holders(&self, is_member: impl Fn(Holder) -> bool) {
        for (offsets, lock) in self.locked.iter().take(RUNS_MAX) {
            assert!(is_member(lock.holder), "a lock ends with its session: {offsets:?} has {lock:?}");
        }
    }

    pub(super) fn check_invariants(&self) {
        let firsts = [self.available.first(), self.locked.first(), Some(self.end)];
        assert_eq!(firsts.into_iter().flatten().min(), Some(self.start), "the start passes finished offsets");
        assert!(self.log_start <= self.start.max(Offset::ZERO), "deleted records are finished: {self:?}");
        check_runs(&self.available);
        check_runs(&self.locked);
    }

    pub(super) fn check_acquisition(
        &self,
        acquisition: &Acquisition,
        claim: Claim,
        record_limit: usize,
        settings: &GroupSettings,
        now: Instant,
    ) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}: {claim:?} gets {acquisition:?}");
        let limit = settings.share_delivery_count_limit;
        let acquired: usize = acquisition.ranges.iter().map(|(offsets, _)| count(offsets)).sum();
        check(acquired <= record_limit, "a member gets no more records than its limit");
        check(acquisition.spans.is_sorted_by(|one, next| one < next), "each batch is sent once");

        for (offsets, deliveries) in acquisition.ranges.iter().take(RUNS_MAX) {
            let mut locked = 0;
            for (part, lock) in self.locked.within(offsets.clone()) {
                check(
                    lock.holder == claim.holder && lock.deliveries == *deliveries,
                    "a response names its locks",
                );
                check(lock.until == now + settings.share_record_lock_duration, "a lock gets its whole time");
                check(lock.is_last == (*deliveries >= limit), "deliveries end at their limit");
                locked += count(&part);
            }
            check(locked > 0 && locked == count(offsets), "each delivered record is locked");

            let Some(most) = together_max(deliveries - 1, limit) else { continue };
            check(claim.is_first && acquired <= most, "records near the delivery limit travel apart");
            if *deliveries >= limit {
                let held = self.locked.iter().filter(|(_, lock)| lock.holder == claim.holder).count();
                check(held == 1, "a last delivery shares the fate of no other record");
            }
        }
        for ((one, its), (next, others)) in acquisition.ranges.iter().zip(acquisition.ranges.iter().skip(1)) {
            let is_split = one.end == next.start && its == others;
            check(!is_split || count(one) >= claim.batch_size, "a range is split only at the batch size");
        }
    }

    /// Checks a claim of these spans, which has begun with `before` offsets in flight.
    pub(super) fn check_growth(&self, before: usize, spans: &[Span], settings: &GroupSettings) {
        let longest = spans.iter().map(|span| count(&span.offsets)).max().unwrap_or_default();
        let is_within = self.in_flight().saturating_sub(longest) < settings.share_record_locks_max;
        assert!(
            self.in_flight() <= before || is_within,
            "only the rest of a batch exceeds the limit on locks"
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
        assert!(!offsets.is_empty(), "a run has offsets");
        assert!(last != Some((offsets.start, value)), "adjacent offsets with one state share a run");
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
