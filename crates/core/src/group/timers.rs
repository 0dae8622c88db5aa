//! The deadlines of a coordinator: at most one per timer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use super::affected::AffectedTopics;
use super::event::AppendToken;
use super::share::ShareTimer;

/// The maximum number of timers that one step handles, since each may remove a member and start a rebalance.
const DUE_AT_ONCE_MAX: usize = 256;

/// Identifies a timer by the event that happens at its deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// The session of a member, or of an assigned id, expires.
    Session {
        group: Arc<str>,
        member: Arc<str>,
    },
    /// The join phase of a rebalance ends.
    Join {
        group: Arc<str>,
    },
    /// The members of a new generation must have synced.
    Sync {
        group: Arc<str>,
    },
    /// A reply does not wait any longer for its records to be committed.
    Append(AppendToken),
    /// The next search for expired offsets begins.
    Retention,
    /// The cleanup continues.
    Cleanup,
    /// A consumer or share group continues after a load, or after a rejected append.
    Resume {
        group: Arc<str>,
    },
    /// A topic of a consumer or share group has changed. One change may concern more groups than a step can handle.
    Topics {
        group: Arc<str>,
    },
    Consumer {
        group: Arc<str>,
        timer: ConsumerTimer,
    },
    Share {
        group: Arc<str>,
        timer: ShareTimer,
    },
}

/// A deadline of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConsumerTimer {
    /// This member must have revoked its partitions by now. A classic member must have sent JoinGroup or SyncGroup.
    Rebalance(Arc<str>),
    /// Requests that wait for a target assignment are answered.
    Release,
    /// The group's patterns must be matched again, since they may gain or lose these topics.
    Patterns(AffectedTopics),
    /// The group checks whether there is memory for the topics or partitions that it lacks.
    Capacity,
}

/// All active timers.
#[derive(Debug, Default)]
pub(super) struct Timers {
    by_time: BTreeSet<(Instant, Timer)>,
    set_for: BTreeMap<Timer, Instant>,
}

impl Timers {
    /// Sets a timer, and replaces an earlier deadline of it.
    pub(super) fn set(&mut self, timer: Timer, at: Instant) {
        self.cancel(&timer);
        self.set_for.insert(timer.clone(), at);
        self.by_time.insert((at, timer));
    }

    pub(super) fn cancel(&mut self, timer: &Timer) {
        if let Some(at) = self.set_for.remove(timer) {
            self.by_time.remove(&(at, timer.clone()));
        }
    }

    pub(super) fn is_set(&self, timer: &Timer) -> bool {
        self.set_for.contains_key(timer)
    }

    pub(super) fn deadline(&self, timer: &Timer) -> Option<Instant> {
        self.set_for.get(timer).copied()
    }

    pub(super) fn has_session(&self, group: &Arc<str>, member: &Arc<str>) -> bool {
        self.is_set(&Timer::Session { group: group.clone(), member: member.clone() })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Instant, Timer)> {
        self.by_time.iter()
    }

    pub(super) fn count(&self) -> usize {
        self.set_for.len()
    }

    pub(super) fn assert_valid(&self) {
        assert_eq!(self.by_time.len(), self.set_for.len(), "a timer has one deadline");
    }

    /// The earliest deadline.
    pub(super) fn next(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// The expired timers, earliest first, but not more than one step handles. They stay active until
    /// [`Timers::take_due`], since handling one may cancel the next.
    pub(super) fn due(&self, now: Instant) -> Vec<Timer> {
        let due = self.by_time.iter().take_while(|(at, _)| *at <= now).take(DUE_AT_ONCE_MAX);
        due.map(|(_, timer)| timer.clone()).collect()
    }

    /// Deactivates an expired timer. Returns false if it was cancelled or set again meanwhile.
    pub(super) fn take_due(&mut self, timer: &Timer, now: Instant) -> bool {
        let due = self.set_for.get(timer).is_some_and(|at| *at <= now);
        if due {
            self.cancel(timer);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn append(token: u64) -> Timer {
        Timer::Append(AppendToken(token))
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    fn a_timer_that_is_set_again_expires_only_at_its_last_time() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut timers = Timers::default();
        timers.set(append(1), at(10));
        timers.set(append(2), at(20));
        timers.set(append(1), at(30));
        assert_eq!(timers.next(), Some(at(20)));
        assert_eq!(timers.due(at(30)), [append(2), append(1)]);
        timers.set(append(2), at(40));
        assert!(!timers.take_due(&append(2), at(30)));
        assert!(timers.take_due(&append(1), at(30)));
        assert!(!timers.take_due(&append(1), at(30)));
        timers.cancel(&append(2));
        assert_eq!(timers.next(), None);
    }
}
