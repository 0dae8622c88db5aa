//! Measures how long due work has waited, and decides whether that is too long. This module performs no I/O.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use norn_protocol::types::{LeaderEpoch, PartitionId};

/// Each bound includes this time, for the short pauses and retries of a healthy broker.
pub const SLACK: Duration = Duration::from_millis(2_500);

/// One background job on one node or partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Work {
    pub job: &'static str,
    pub host: usize,
    pub partition: Option<PartitionId>,
    /// The host of the partition's leader, and its epoch. Each leader gets the whole bound.
    pub leader: Option<(usize, LeaderEpoch)>,
    /// Distinguishes work with the same name, such as the tasks of two data directories, or the deletions of two segments.
    pub serial: usize,
}

/// Work that is due in one sample.
#[derive(Clone, Copy, Debug)]
pub struct Lag {
    pub work: Work,
    /// The job's progress, in a job-specific unit.
    pub position: i64,
    /// The position at which this wait ends.
    pub goal: i64,
    /// The offset or index at which no work would be left, if the job has one.
    pub wanted: Option<i64>,
}

impl Work {
    /// The job must finish its present step, which `position` identifies.
    pub fn must_leave(self, position: i64) -> Lag {
        Lag { work: self, position, goal: position + 1, wanted: None }
    }

    /// The job must make progress. The time for all its work depends on the amount.
    pub fn must_approach(self, position: i64, wanted: i64) -> Option<Lag> {
        (position < wanted).then_some(Lag { work: self, position, goal: position + 1, wanted: Some(wanted) })
    }

    /// The job must do all that is due now.
    pub fn must_reach(self, position: i64, wanted: i64) -> Option<Lag> {
        (position < wanted).then_some(Lag { work: self, position, goal: wanted, wanted: Some(wanted) })
    }
}

/// Work that was waiting in each sample from `since` to `until`.
#[derive(Clone, Copy, Debug)]
pub struct Stall {
    pub lag: Lag,
    pub since: Duration,
    pub until: Duration,
}

impl Stall {
    /// Returns whether the end of the wait has a span that is longer than `bound` plus the delay tolerated for faults in that
    /// span.
    pub fn exceeds(&self, bound: Duration, tolerated: impl Fn(RangeInclusive<Duration>) -> Duration) -> bool {
        let mut allowed = bound;
        while allowed <= self.until - self.since {
            let with_faults = bound.saturating_add(tolerated(self.until - allowed..=self.until));
            if with_faults <= allowed {
                return true;
            }
            allowed = with_faults;
        }
        false
    }
}

/// Tracks how long the due work of one world has waited.
#[derive(Default)]
pub struct StallHistory {
    open: BTreeMap<Work, Stall>,
    /// The long waits in recent samples, kept until the disruptions of their time are known.
    undecided: Vec<Stall>,
}

impl StallHistory {
    /// Records all work that is due in one sample. Any other wait has ended.
    pub fn record(&mut self, lags: Vec<Lag>, now: Duration) {
        let former = std::mem::take(&mut self.open);
        for lag in lags {
            let stall = match former.get(&lag.work) {
                Some(known) if (known.lag.position..known.lag.goal).contains(&lag.position) => {
                    Stall { until: now, ..*known }
                }
                _ => Stall { lag, since: now, until: now },
            };
            if now - stall.since >= SLACK {
                self.undecided.push(stall);
            }
            self.open.insert(lag.work, stall);
        }
    }

    /// Removes and returns the waits that may exceed a bound, from the samples up to `known_until`.
    pub fn take_stalls(&mut self, known_until: Duration) -> Vec<Stall> {
        self.undecided.extract_if(.., |stall| stall.until <= known_until).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The history after a look in each of the seconds 0 to 10.
    fn history(lag_at: impl Fn(Work, i64) -> Option<Lag>) -> StallHistory {
        let mut history = StallHistory::default();
        for second in 0..=10 {
            history.record(lag_at(Work::default(), second).into_iter().collect(), SECOND * second as u32);
        }
        history
    }

    fn fires(lag_at: impl Fn(Work, i64) -> Option<Lag>) -> bool {
        let stalls = history(lag_at).take_stalls(Duration::MAX);
        stalls.iter().any(|stall| stall.exceeds(5 * SECOND, |_| Duration::ZERO))
    }

    #[test]
    fn a_frozen_job_is_found_and_a_busy_or_idle_one_is_not() {
        assert!(fires(|work, second| work.must_approach(0, second)));
        assert!(!fires(|work, second| work.must_reach(second, second + 2)));
        assert!(!fires(|work, _| work.must_reach(7, 7)));
    }

    #[test]
    fn slow_progress_is_enough_only_for_bulk_work() {
        assert!(!fires(|work, second| work.must_approach(second, 100)));
        assert!(fires(|work, second| work.must_reach(second, 100)));
    }

    #[test]
    fn a_wait_that_has_ended_is_kept_until_its_disruptions_are_known() {
        let mut recorded = history(|work, second| work.must_reach(second / 4, 1));
        assert!(recorded.take_stalls(2 * SECOND).is_empty());
        assert_eq!(recorded.take_stalls(3 * SECOND).len(), 1);
    }

    #[test]
    fn an_outage_restarts_the_bound_and_a_delay_extends_it() {
        let stall = Stall { lag: Work::default().must_leave(0), since: Duration::ZERO, until: 10 * SECOND };
        let exceeds = |delay: Duration, fault_end: Duration| {
            stall.exceeds(5 * SECOND, |span| if *span.start() <= fault_end { delay } else { Duration::ZERO })
        };
        assert!(exceeds(Duration::MAX, 4 * SECOND));
        assert!(!exceeds(Duration::MAX, 6 * SECOND));
        assert!(exceeds(4 * SECOND, 10 * SECOND));
        assert!(!exceeds(6 * SECOND, 10 * SECOND));
    }
}
