//! Invariants that a topic's settings impose on each planned compaction pass. Production builds do not check them.

use norn_protocol::types::Offset;

use super::due::{CompactionScan, LogFacts, Plan, Rules, SegmentFacts, Work};
use crate::Millis;

impl CompactionScan {
    pub(super) fn check_invariants(&self, log: &LogFacts<'_>, rules: &Rules, now: Millis) {
        assert!(
            !self.should_roll || log.active.base < log.wanted,
            "the cleaner may roll a segment only if another replica needs it cleaned"
        );
        assert!(
            !self.waits_for_replicas || log.first_removable.is_some(),
            "the cleaner may wait for replicas only if the log has something to remove"
        );

        let is_due = self.dirty_ratio > rules.min_dirty_ratio || self.delay_ms > 0;
        let Some(Plan { end, work, .. }) = &self.plan else {
            assert!(
                self.dirty_bytes == 0 || !is_due,
                "a cleaning pass must be planned for a dirty or overdue log: {self:?}"
            );
            return;
        };
        match work {
            Work::Note(passed) => {
                let known = log.passed.last().map(|(offset, _)| *offset);
                let noted = passed.last().map(|(offset, _)| *offset);
                assert!(
                    noted > known && noted > log.first_removable,
                    "a newly recorded cleaned offset must start the retention period of a tombstone: \
                     {self:?}"
                );
                assert!(
                    noted <= Some(log.cleaned.min(log.cleaned_everywhere)),
                    "the recorded offset must not exceed the offset that all replicas have cleaned"
                );
            }
            Work::Clean { first_dirty, dirty_end, horizon } => {
                assert!(
                    *end <= log.stable,
                    "a cleaning pass must end at or below the last stable offset: {self:?}"
                );
                let is_needed = is_due || *first_dirty < log.wanted.max(log.reach);
                let removes = log.first_removable.is_some_and(|first| first < *horizon);
                assert!(
                    is_needed || removes,
                    "a cleaning pass must be due, or have tombstones to remove: {self:?}"
                );
                check_minimum_lag(log, rules, now, *first_dirty, *dirty_end);
                check_horizon(log, rules, now, *horizon);
            }
        }
    }
}

fn check_minimum_lag(log: &LogFacts<'_>, rules: &Rules, now: Millis, from: Offset, to: Offset) {
    let is_young = |segment: &SegmentFacts| now.since(segment.max_timestamp) < rules.min_lag_ms;
    let mut mapped = log.closed.iter().filter(|segment| from < segment.next && segment.base < to);
    if rules.min_lag_ms > 0 && from < to {
        assert!(!mapped.any(is_young), "no record replaces another within min.compaction.lag.ms");
    }
}

fn check_horizon(log: &LogFacts<'_>, rules: &Rules, now: Millis, horizon: Offset) {
    let mut covering = log.passed.iter().filter(|(offset, _)| *offset >= horizon);
    let has_expired = covering.any(|(_, at)| now.since(Millis(*at)) >= rules.delete_retention_ms);
    assert!(horizon <= Offset::ZERO || has_expired, "a tombstone must be kept for delete.retention.ms");
    assert!(horizon < log.stable, "the last stable record must not be removed");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cleaner::scan;

    #[test]
    #[should_panic = "within min.compaction.lag.ms"]
    fn a_plan_that_ignores_the_minimum_lag_is_noticed() {
        let now = Millis(1000);
        let young = SegmentFacts { base: Offset(0), next: Offset(10), bytes: 100, max_timestamp: now };
        let log = LogFacts {
            closed: &[young],
            active: SegmentFacts { base: young.next, bytes: 0, ..young },
            stable: young.next,
            cleaned: Offset::ZERO,
            reach: Offset::ZERO,
            first_removable: None,
            passed: &[],
            cleaned_everywhere: Offset::ZERO,
            wanted: Offset::ZERO,
            first_dirty_timestamp: None,
            first_active_timestamp: None,
        };
        let rules =
            Rules { min_dirty_ratio: 0.5, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 };
        scan(&log, &rules, now).check_invariants(&log, &Rules { min_lag_ms: 1, ..rules }, now);
    }
}
