//! Decides whether a log needs a compaction pass, how far the pass goes, and its priority (Kafka's `LogCleanerManager`).

use norn_protocol::types::Offset;

use super::horizon::{Passed, horizon, with_passed};
use crate::Millis;

/// The urgency value that corresponds to a dirty ratio of 1.
const URGENCY_OF_RATIO: u64 = 1_000_000;

/// A topic's settings for compaction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rules {
    /// `min.cleanable.dirty.ratio`.
    pub min_dirty_ratio: f64,
    /// `min.compaction.lag.ms`.
    pub min_lag_ms: i64,
    /// `max.compaction.lag.ms`; `i64::MAX` is without limit.
    pub max_lag_ms: i64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
}

/// One segment of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentFacts {
    pub base: Offset,
    /// The offset after its last batch.
    pub next: Offset,
    pub bytes: u64,
    /// The time of its newest record, from which the minimum lag counts; -1 if no lag applies to it.
    pub max_timestamp: Millis,
}

impl SegmentFacts {
    /// Whether `min.compaction.lag.ms` lets a pass clean this segment. Without a lag, timestamps in the future delay nothing.
    pub fn is_old_enough(&self, min_lag_ms: i64, now: Millis) -> bool {
        min_lag_ms == 0 || now.since(self.max_timestamp) >= min_lag_ms
    }
}

/// The facts about a log from which the cleaner plans a pass.
#[derive(Clone, Copy, Debug)]
pub struct LogFacts<'a> {
    /// All segments but the active one, oldest first.
    pub closed: &'a [SegmentFacts],
    pub active: SegmentFacts,
    /// The last stable offset. Records below it are committed, and their transactions have ended.
    pub stable: Offset,
    /// The cleaned offset: Kafka's first dirty offset.
    pub cleaned: Offset,
    /// The highest end offset of any pass that has started. If it is above the cleaned offset, that pass is unfinished.
    pub reach: Offset,
    /// The first tombstone or marker that the last pass has kept only because of the delete horizon.
    pub first_removable: Option<Offset>,
    pub passed: &'a [Passed],
    /// The lowest cleaned offset of all replicas.
    pub cleaned_everywhere: Offset,
    /// An offset that another replica needs this one to clean up to, whatever the dirty ratio.
    pub wanted: Offset,
    /// The timestamp of the first batch above the cleaned offset. Needed only with a maximum lag.
    pub first_dirty_timestamp: Option<Millis>,
    /// The timestamp of the first batch in the active segment. Needed only with a maximum lag.
    pub first_active_timestamp: Option<Millis>,
}

/// The state of a log's compaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CompactionScan {
    /// The work that is due, if any.
    pub plan: Option<Plan>,
    /// The active segment has records that another replica needs cleaned.
    pub should_roll: bool,
    /// Whether the active segment has records older than the maximum lag, and no earlier segment blocks their compaction.
    pub is_active_overdue: bool,
    /// The share of `dirty_bytes` in the bytes that a pass would rewrite.
    pub dirty_ratio: f64,
    /// Bytes above the cleaned offset that a pass may clean.
    pub dirty_bytes: u64,
    /// The bytes that no pass may clean yet: in the active segment, within the minimum lag, or not stable.
    pub uncleanable_bytes: u64,
    /// How long the oldest dirty record has waited beyond the maximum lag, in ms.
    pub delay_ms: i64,
    /// Tombstones or markers stay because another replica has not cleaned past them.
    pub waits_for_replicas: bool,
}

/// The work that is due for a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The end of the segments that the pass may rewrite; 0 if it rewrites none.
    pub end: Offset,
    pub work: Work,
    urgency: u64,
}

/// The kinds of [`Plan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Save these offsets and times in the checkpoint, since all replicas have cleaned further.
    Note(Vec<Passed>),
    /// Map the keys from `first_dirty` up to `dirty_end`, and rewrite the segments that begin below the mapped end.
    Clean { first_dirty: Offset, dirty_end: Offset, horizon: Offset },
}

impl Plan {
    /// The plan's priority. Among the logs that are due, the one with the highest value goes first.
    pub fn urgency(&self) -> u64 {
        self.urgency
    }
}

/// Computes the compaction state of a log, and plans the work that is due.
pub fn scan(log: &LogFacts<'_>, rules: &Rules, now: Millis) -> CompactionScan {
    let first_dirty = log.cleaned.max(log.closed.first().unwrap_or(&log.active).base);
    let clean_count = log.closed.partition_point(|segment| segment.next <= first_dirty);
    let (clean, rest) = log.closed.split_at(clean_count);
    let is_old = |segment: &SegmentFacts| segment.is_old_enough(rules.min_lag_ms, now);
    let cleanable = rest.iter().take_while(|segment| segment.next <= log.stable && is_old(segment)).count();
    let (dirty, uncleanable) = rest.split_at(cleanable);
    let bytes = |segments: &[SegmentFacts]| segments.iter().map(|segment| segment.bytes).sum::<u64>();
    let dirty_bytes = bytes(dirty);
    let total = bytes(clean) + bytes(dirty);

    // Also use each segment's largest timestamp, in case the first record's timestamp is in the future.
    let timestamps = rest.iter().map(|segment| segment.max_timestamp).filter(|at| at.0 >= 0);
    let delay =
        |oldest: Option<Millis>| oldest.map_or(0, |at| now.since(at).saturating_sub(rules.max_lag_ms).max(0));
    let delay_ms = delay(timestamps.chain(log.first_dirty_timestamp).min());
    // Wait until the wanted offset is stable. A replica that is catching up would otherwise roll and clean after each chunk that
    // it receives.
    let is_wanted = first_dirty < log.wanted && log.wanted <= log.stable;
    let everywhere = log.cleaned_everywhere.min(log.cleaned);
    let noted = log.passed.last().map_or(Offset::ZERO, |(offset, _)| *offset);
    let mut scan = CompactionScan {
        plan: None,
        should_roll: is_wanted && log.active.base < log.wanted,
        is_active_overdue: uncleanable.is_empty() && delay(log.first_active_timestamp) > 0,
        dirty_ratio: dirty_bytes as f64 / total.max(1) as f64,
        dirty_bytes,
        uncleanable_bytes: bytes(uncleanable) + log.active.bytes,
        delay_ms,
        waits_for_replicas: log.first_removable.is_some() && everywhere.max(noted) < log.cleaned,
    };

    let is_removable_below = |offset| log.first_removable.is_some_and(|first| first < offset);
    // Keep the last record until another follows it. Some consumers advance only when they get a record, and would never reach
    // the log end.
    let last_record = log.stable.plus(-1);
    let expired_below = horizon(log.passed, now, rules.delete_retention_ms);
    let horizon = expired_below.min(log.cleaned).min(last_record);

    let is_forced = is_wanted || delay_ms > 0 || first_dirty < log.reach;
    let is_due = is_forced || scan.dirty_ratio > rules.min_dirty_ratio;
    let last_due = if is_due { dirty.last() } else { None };
    scan.plan = if noted < everywhere && is_removable_below(everywhere) {
        let work = Work::Note(with_passed(log.passed, everywhere, now, rules.delete_retention_ms));
        Some(Plan { end: Offset::ZERO, work, urgency: u64::MAX })
    } else if let Some(last) = last_due {
        let weight = if is_forced { 1.0 + scan.dirty_ratio } else { scan.dirty_ratio };
        let urgency = (weight * URGENCY_OF_RATIO as f64) as u64;
        Some(Plan {
            end: last.next,
            work: Work::Clean { first_dirty, dirty_end: last.next, horizon },
            urgency,
        })
    } else {
        // This pass maps no keys. It must not advance the cleaned offset, since that would trigger another such pass.
        let end = match rest.first() {
            Some(partly_clean) if partly_clean.base < first_dirty => partly_clean.next,
            _ => first_dirty,
        };
        let work = Work::Clean { first_dirty, dirty_end: first_dirty, horizon };
        let can_remove = is_removable_below(horizon) && end <= log.stable;
        can_remove.then_some(Plan { end, work, urgency: 0 })
    };
    if cfg!(debug_assertions) {
        scan.check_invariants(log, rules, now);
    }
    scan
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: Rules =
        Rules { min_dirty_ratio: 0.5, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 100 };
    const NOW: Millis = Millis(1000);
    const CLOSED: [SegmentFacts; 4] = [segment(0), segment(1), segment(2), segment(3)];

    /// Ten offsets, 100 bytes and 100 ms each.
    const fn segment(number: i64) -> SegmentFacts {
        let base = Offset(number * 10);
        let next = Offset(number * 10 + 10);
        SegmentFacts { base, next, bytes: 100, max_timestamp: Millis(number * 100 + 100) }
    }

    fn log(cleaned: i64) -> LogFacts<'static> {
        LogFacts {
            closed: &CLOSED,
            active: segment(4),
            stable: Offset(50),
            cleaned: Offset(cleaned),
            reach: Offset(cleaned),
            first_removable: None,
            passed: &[],
            cleaned_everywhere: Offset::ZERO,
            wanted: Offset::ZERO,
            first_dirty_timestamp: None,
            first_active_timestamp: None,
        }
    }

    fn end(log: LogFacts<'_>, rules: Rules) -> Option<i64> {
        scan(&log, &rules, NOW).plan.map(|plan| plan.end.0)
    }

    #[test]
    fn a_pass_takes_closed_stable_segments_that_are_older_than_the_minimum_lag() {
        assert_eq!(end(log(0), RULES), Some(40));
        assert_eq!(end(LogFacts { stable: Offset(39), ..log(0) }, RULES), Some(30));
        assert_eq!(end(LogFacts { stable: Offset(9), ..log(0) }, RULES), None);
        assert_eq!(end(log(0), Rules { min_lag_ms: 750, ..RULES }), Some(20));
    }

    #[test]
    fn a_log_below_the_dirty_ratio_is_due_only_if_something_forces_it() {
        assert_eq!((end(log(10), RULES), end(log(20), RULES)), (Some(40), None));
        assert_eq!(end(LogFacts { reach: Offset(40), ..log(35) }, RULES), Some(40));
        assert_eq!(end(LogFacts { wanted: Offset(40), ..log(30) }, RULES), Some(40));
        assert_eq!(end(LogFacts { wanted: Offset(60), ..log(30) }, RULES), None);
        let late = LogFacts { first_dirty_timestamp: Some(Millis(310)), ..log(30) };
        assert_eq!(end(late, Rules { max_lag_ms: 690, ..RULES }), None);
        assert_eq!(end(late, Rules { max_lag_ms: 689, ..RULES }), Some(40));
    }

    #[test]
    fn the_active_segment_rolls_for_the_maximum_lag_and_for_other_replicas() {
        let found = |log, max_lag_ms| scan(&log, &Rules { max_lag_ms, ..RULES }, NOW);
        let idle = LogFacts { first_active_timestamp: Some(Millis(410)), ..log(40) };
        assert_eq!([590, 589].map(|lag| found(idle, lag).is_active_overdue), [false, true]);
        let held_back = LogFacts { first_active_timestamp: Some(Millis(410)), stable: Offset(35), ..log(30) };
        assert!(!found(held_back, 589).is_active_overdue);
        let wanted = [40, 45, 55]
            .map(|wanted| found(LogFacts { wanted: Offset(wanted), ..idle }, i64::MAX).should_roll);
        assert_eq!(wanted, [false, true, false]);
    }

    #[test]
    fn tombstones_wait_for_all_replicas_and_then_for_their_retention() {
        let waiting =
            LogFacts { first_removable: Some(Offset(15)), cleaned_everywhere: Offset(10), ..log(30) };
        let found = scan(&waiting, &RULES, NOW);
        assert_eq!((found.plan, found.waits_for_replicas), (None, true));
        let passed = LogFacts { cleaned_everywhere: Offset(90), ..waiting };
        let work = |log, now| scan(&log, &RULES, Millis(now)).plan.map(|plan| plan.work);
        let times = [(Offset(30), 1000)];
        assert_eq!(work(passed, 1000), Some(Work::Note(times.to_vec())));

        let noted = LogFacts { passed: &times, ..passed };
        let first_dirty = Offset(30);
        let dirty_end = Offset(30);
        let horizon = Offset(30);
        assert_eq!(work(noted, 1099), None);
        assert_eq!(work(noted, 1100), Some(Work::Clean { first_dirty, dirty_end, horizon }));
    }

    #[test]
    fn the_last_stable_record_stays_until_another_follows_it() {
        let horizon = |first_removable, stable| {
            let first_removable = Some(Offset(first_removable));
            let passed = &[(Offset(40), 0)];
            let log = LogFacts { first_removable, passed, stable: Offset(stable), ..log(40) };
            scan(&log, &RULES, NOW).plan.map(|plan| match plan.work {
                Work::Clean { horizon, .. } => horizon.0,
                Work::Note(_) => panic!("all is noted"),
            })
        };
        assert_eq!([horizon(38, 40), horizon(39, 40), horizon(39, 41)], [Some(39), None, Some(40)]);
    }
}
