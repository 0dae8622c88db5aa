//! What holds for a leader's view of one follower after each step. Production does not check it.

use std::time::Instant;

use super::{Progress, State, APPENDS_MAX};
use crate::replica::shared::Shared;

impl Progress {
    pub fn check_invariants(&self, shared: &Shared, is_awaited: bool, now: Instant) {
        let connection = shared.connections.get(&self.node).copied();
        assert_eq!(self.broker_epoch, connection, "a leader knows of each change of a connection");
        assert_eq!(self.rounds.is_some(), is_awaited, "rounds count while a move waits for the follower");
        assert!(self.flushed <= Some(shared.log.end), "a follower counts only for the leader's records");
        assert!(!self.has_caught_up || self.caught_up_at.is_some(), "a stalled follower is not caught up");

        if connection.is_none() {
            assert!(matches!(self.state, State::Idle), "an exchange ends with its connection");
            assert_eq!(self.retry_at, None, "no retry is scheduled without a connection");
        } else if self.flushed.is_some() {
            assert_eq!(self.acked_by, connection, "acknowledgements of a former process do not count");
        }

        match self.state {
            State::Idle => {}
            State::Opening => assert!(self.retry_at.is_some(), "an unanswered Open is repeated"),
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
        assert!(*confirmed >= log.start, "no follower copies deleted records: {self:?}");
        assert!(
            unacknowledged.front().is_none_or(|oldest| oldest > confirmed),
            "no acknowledged Append takes a place in the window: {self:?}"
        );
        let newest = unacknowledged.back().unwrap_or(confirmed);
        assert_eq!(*newest, next.end, "each sent record is confirmed, or in the window");

        let lacks_news = self.flushed < Some(log.end) || self.log_start < log.start;
        assert!(!lacks_news || self.retry_at.is_some(), "a lost message is repeated: {self:?}");
    }

    fn check_all_sent(&self, shared: &Shared, now: Instant) {
        let State::Replicating { next, unacknowledged, bounds, bounds_due, .. } = &self.state else { return };
        let log = &shared.log;
        assert!(unacknowledged.len() <= APPENDS_MAX, "the window is bounded");
        if next.end < log.end {
            assert_eq!(unacknowledged.len(), APPENDS_MAX, "only a full window holds records back");
            return;
        }

        let sent = bounds.map(|sent| (sent.log_start, sent.cleaned));
        assert_eq!(sent, Some((log.start, log.cleaned.for_followers())), "only a high watermark may wait");
        let is_unsent = bounds.is_some_and(|sent| sent.high_watermark != log.high_watermark);
        assert_eq!(bounds_due.is_some(), is_unsent, "an unsent high watermark has a deadline");
        assert!(
            bounds_due.is_none_or(|due| now < due && due <= now + shared.high_watermark_delay),
            "a high watermark waits at most for its delay"
        );
    }
}
