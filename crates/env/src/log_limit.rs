//! Keeps a recurring event from filling the log.

use crate::clock::{Duration, Instant};

/// Allows at most one log line in each interval.
#[derive(Debug)]
pub struct LogLimit {
    interval: Duration,
    logged_at: Option<Instant>,
}

impl LogLimit {
    /// Allows the first line at once.
    pub const fn new(interval: Duration) -> Self {
        Self { interval, logged_at: None }
    }

    /// Allows the first line one interval after `now`.
    pub const fn delayed(interval: Duration, now: Instant) -> Self {
        Self { interval, logged_at: Some(now) }
    }

    /// Returns whether a line may be logged now. If so, the next interval begins.
    #[must_use]
    pub fn admit(&mut self, now: Instant) -> bool {
        let is_due = self.logged_at.is_none_or(|logged_at| now >= logged_at + self.interval);
        if is_due {
            self.logged_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    const INTERVAL: Duration = Duration::from_secs(10);

    #[test]
    fn an_interval_begins_with_each_admitted_line() {
        let start = clock::now();
        let mut limit = LogLimit::new(INTERVAL);

        let mut seconds = vec![0, 0, 9, 10, 19, 35, 40, 45];
        seconds.retain(|second| limit.admit(start + Duration::from_secs(*second)));
        assert_eq!(seconds, [0, 10, 35, 45]);
    }

    #[test]
    fn a_delayed_limit_admits_nothing_in_its_first_interval() {
        let start = clock::now();
        let mut limit = LogLimit::delayed(INTERVAL, start);

        assert!(!limit.admit(start + INTERVAL / 2));
        assert!(limit.admit(start + INTERVAL));
    }
}
