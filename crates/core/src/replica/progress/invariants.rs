//! Invariants of a leader's view of one follower after each step. Production builds do not check them.

use std::time::Instant;

use super::{APPENDS_MAX, Progress, State};
use crate::replica::shared::Shared;

impl Progress {
    pub fn check_invariants(&self, shared: &Shared, is_awaited: bool, now: Instant) {
        let connection = shared.connections.get(&self.node).copied();
        assert_eq!(
            self.broker_epoch, connection,
            "a follower's progress must have the broker epoch of its current connection"
        );
        assert_eq!(
            self.rounds.is_some(),
            is_awaited,
            "catch-up rounds must be counted exactly while a reassignment waits for the follower"
        );
        assert!(
            self.flushed <= Some(shared.log.end),
            "a follower's flushed offset must not exceed the leader's log end"
        );
        assert!(!self.has_caught_up || self.caught_up_at.is_some(), "a stalled follower is not caught up");

        if connection.is_none() {
            assert!(matches!(self.state, State::Idle), "a replication session must end with its connection");
            assert_eq!(self.retry_at, None, "no retry is scheduled without a connection");
        } else if self.flushed.is_some() {
            assert_eq!(
                self.acked_by, connection,
                "acknowledgements from an earlier broker epoch must not count"
            );
        }

        match self.state {
            State::Idle => {}
            State::Opening => assert!(self.retry_at.is_some(), "an unanswered Open must have a retry timer"),
            State::Replicating { .. } => {
                self.check_window(shared);
                self.check_all_sent(shared, now);
            }
        }
    }

    fn check_window(&self, shared: &Shared) {
        let State::Replicating { next, confirmed, unacknowledged, .. } = &self.state else { return };
        let log = &shared.log;
        assert!(!self.is_offline, "a follower that replicates is not offline");
        assert!(
            *confirmed >= log.start,
            "a follower's confirmed offset must not be below the log start offset: {self:?}"
        );
        assert!(
            unacknowledged.front().is_none_or(|oldest| oldest > confirmed),
            "an acknowledged Append must leave the send window: {self:?}"
        );
        let newest = unacknowledged.back().unwrap_or(confirmed);
        assert_eq!(*newest, next.end, "each sent record must be confirmed or in the send window");

        let lacks_news = self.flushed < Some(log.end) || self.log_start < log.start_for_followers();
        assert!(
            !lacks_news || self.retry_at.is_some(),
            "a follower that is behind must have a retry timer: {self:?}"
        );
    }

    fn check_all_sent(&self, shared: &Shared, now: Instant) {
        let State::Replicating { next, unacknowledged, bounds, bounds_due, .. } = &self.state else { return };
        let log = &shared.log;
        assert!(unacknowledged.len() <= APPENDS_MAX, "the send window must not exceed its limit");
        if next.end < log.end {
            assert_eq!(
                unacknowledged.len(),
                APPENDS_MAX,
                "records may stay unsent only while the send window is full"
            );
            return;
        }

        let sent = bounds.map(|sent| (sent.log_start, sent.cleaned));
        assert_eq!(
            sent,
            Some((log.start_for_followers(), log.cleaned.for_followers())),
            "changes of the log start and cleaned offsets must be sent without delay"
        );
        let is_unsent = bounds.is_some_and(|sent| sent.high_watermark != log.high_watermark);
        assert_eq!(bounds_due.is_some(), is_unsent, "an unsent high watermark has a deadline");
        assert!(
            bounds_due.is_none_or(|due| now < due && due <= now + shared.high_watermark_delay),
            "an unsent high watermark must be due within the configured delay"
        );
    }
}
