//! Invariants of a replica after each step. Production builds check only the offsets of its log.

use std::time::{Duration, Instant};

use norn_protocol::types::LeaderEpoch;

use super::bounds::Bounds;
use super::cleaned::Cleaned;
use super::message::{Action, Event};
use super::peer::Body;
use super::state::{Replica, Role};

/// Steps that occur for each batch run the expensive checks only at one in this number of log end offsets.
const SAMPLED_ENDS: i64 = 32;
/// The expensive checks are skipped for a replica with more waiting requests than this.
const SAMPLED_REQUESTS_MAX: usize = 64;
/// How far a check looks ahead for a replica without a deadline.
const HORIZON: Duration = Duration::from_secs(3600);

/// The facts about a replica before its step that the checks need.
pub(super) struct Before {
    bounds: Bounds,
    cleaned: Cleaned,
    led_in: Option<LeaderEpoch>,
    /// The unanswered requests, with the one that the event brings.
    requests: usize,
    was_stalled: bool,
    was_offline: bool,
    /// Whether the step gets the costly checks.
    is_sampled: bool,
}

impl Replica {
    /// Records the state before a step. `None` in production.
    pub(super) fn before_step(&self, event: &Event) -> Option<Before> {
        let is_request = matches!(event, Event::Await { .. } | Event::AwaitLogStart { .. });
        cfg!(debug_assertions).then(|| Before {
            bounds: self.bounds(),
            cleaned: self.cleaned(),
            led_in: self.leads_in(),
            requests: self.waiting() + usize::from(is_request),
            was_stalled: matches!(&self.role, Role::Follower(follower) if follower.is_stalled()),
            was_offline: matches!(self.role, Role::Offline(_)),
            is_sampled: self.is_sampled(event),
        })
    }

    fn is_sampled(&self, event: &Event) -> bool {
        let is_rare = matches!(
            event,
            Event::Assigned(_)
                | Event::ElectedWithTier { .. }
                | Event::Connected { .. }
                | Event::Disconnected { .. }
                | Event::HandOver(_)
                | Event::AlterPartitionAnswered { .. }
        );
        let is_at_sample = self.shared.log.end.0 % SAMPLED_ENDS == SAMPLED_ENDS - 1;
        (is_rare || is_at_sample) && self.waiting() <= SAMPLED_REQUESTS_MAX
    }

    /// Asserts the invariants of a step that has produced `actions`.
    pub(super) fn assert_step(&self, before: Option<Before>, now: Instant, actions: &[Action]) {
        let log = &self.shared.log;
        assert!(log.start <= log.high_watermark, "log start <= high watermark: {log:?}");
        assert!(log.high_watermark <= log.end, "high watermark <= log end: {log:?}");
        assert!(log.flushed <= log.end, "flushed offset <= log end: {log:?}");
        let Some(before) = before else { return };

        let removes = |action: &Action| matches!(action, Action::Truncate { .. } | Action::Restart { .. });
        if !actions.iter().any(removes) {
            assert!(log.end >= before.bounds.end, "only a truncation lowers the log end: {log:?}");
            assert!(
                log.high_watermark >= before.bounds.high_watermark,
                "only a truncation may lower the high watermark: {log:?}"
            );
            assert!(
                log.start >= before.bounds.start,
                "only a truncation may lower the log start offset: {log:?}"
            );
            self.assert_high_watermark(&before, actions);
        }
        if let Some(epoch) = self.leads_in() {
            let follows = |action: &Action| removes(action) || matches!(action, Action::AppendReceived);
            assert!(
                !actions.iter().any(follows),
                "a leader must not truncate its log or append replicated records"
            );
            self.assert_leader(epoch, before.led_in);
            self.assert_cleaned(&before);
        }
        for action in actions {
            self.assert_message(action);
        }

        let responses = actions.iter().filter(|action| matches!(action, Action::Respond { .. })).count();
        assert_eq!(self.waiting() + responses, before.requests, "each request waits, or is answered once");
        self.assert_role(&before, now, actions);
        if before.is_sampled {
            self.assert_deadline(now);
            for follower in self.awaited_followers() {
                assert!(
                    !self.is_catching_up(follower, now),
                    "a follower that the high watermark waits for must not be throttled"
                );
            }
        }
    }

    /// Advances the time for a copy of the replica, and asserts that it has nothing to do before its next deadline.
    fn assert_deadline(&self, now: Instant) {
        // The slow-disk classification of the replica's own disk expires without a tick.
        if self.shared.disk.is_slow(now) {
            return;
        }
        let mut copy = self.clone();
        if !copy.orders_at(now).is_empty() {
            return;
        }

        let deadline = copy.next_deadline().unwrap_or(now + HORIZON);
        let pause = deadline.saturating_duration_since(now).saturating_sub(Duration::from_micros(1));
        if !pause.is_zero() {
            let orders = copy.orders_at(now + pause);
            assert!(
                orders.is_empty(),
                "no action may become due before the next deadline: {orders:?} after {pause:?}"
            );
        }
    }

    /// Returns the actions of a tick, without running the checks of a step.
    fn orders_at(&mut self, now: Instant) -> Vec<Action> {
        let mut actions = vec![];
        if let Role::Leader(leader) = &mut self.role {
            leader.tick(&self.shared, now, &mut actions);
        }
        self.advance(now, &mut actions);
        actions
    }

    fn assert_high_watermark(&self, before: &Before, actions: &[Action]) {
        let mut announced = before.bounds.high_watermark;
        for action in actions {
            if let Action::AdvanceHighWatermark(to) = action {
                assert!(*to > announced, "only a higher high watermark is announced");
                announced = *to;
            }
        }
        assert_eq!(announced, self.shared.log.high_watermark, "each new high watermark is announced");
    }

    fn assert_cleaned(&self, before: &Before) {
        let Some(leader) = self.leader() else { return };
        let Cleaned { offset, sparse_end, everywhere, unclean_epoch } = self.cleaned();
        if everywhere > before.cleaned.everywhere {
            let known = leader.cleaned_offsets().filter_map(|(_, cleaned)| cleaned);
            assert!(
                everywhere <= known.fold(offset, Ord::min),
                "the offset cleaned on all replicas must not exceed any replica's cleaned offset"
            );
        }
        if before.led_in != Some(leader.epoch()) {
            let last_unclean = self.partition().map(|partition| partition.last_unclean_epoch);
            assert!(
                sparse_end <= leader.epoch_start,
                "the compacted part of the log must end before the start of the current leader epoch"
            );
            assert_eq!(
                Some(unclean_epoch),
                last_unclean,
                "a leader's log must record the partition's last unclean epoch"
            );
        }
    }

    /// Checks the state of the role, and that others learn of its changes.
    fn assert_role(&self, before: &Before, now: Instant, actions: &[Action]) {
        let is_offline = matches!(self.role, Role::Offline(_));
        assert!(is_offline || !before.was_offline, "a replica stays offline until its log is opened again");
        match &self.role {
            Role::Leader(leader) => {
                let starts = actions.iter().any(|action| matches!(action, Action::StartEpoch { .. }));
                assert_eq!(
                    starts,
                    before.led_in != Some(leader.epoch()),
                    "each leader epoch must be started exactly once"
                );
                leader.check_invariants(&self.shared, now, actions);
            }
            Role::Follower(follower) => {
                let reports = |action: &Action| matches!(action, Action::Send { message, .. } if message.body == Body::Stalled);
                if follower.is_stalled() && !before.was_stalled {
                    assert!(actions.iter().any(reports), "a follower reports its stalled disk");
                }
                follower.check_invariants(&self.shared);
            }
            Role::Offline(_) => {
                let is_elected = self.partition().is_some_and(|known| known.leader == Some(self.shared.node));
                let resigns = actions.iter().any(|action| matches!(action, Action::Resign { .. }));
                assert!(is_elected || !resigns, "only the elected replica resigns");
                assert!(before.was_offline || resigns == is_elected, "a leader resigns when its log fails");
            }
        }
    }

    fn assert_leader(&self, epoch: LeaderEpoch, led_in: Option<LeaderEpoch>) {
        let node = self.shared.node;
        let log = &self.shared.log;
        let partition = self.partition().expect("a leader has an assignment");
        assert_eq!(partition.leader_epoch, epoch, "a replica leads only in the newest epoch that it knows");
        assert!(self.epoch_start() <= Some(log.end), "a leader keeps the records before its epoch: {log:?}");
        if led_in != Some(epoch) {
            assert_eq!(partition.leader, Some(node), "a replica leads only once it is elected");
            assert!(led_in < Some(epoch), "leader epochs rise");
            assert!(!self.is_writing(), "an epoch begins when no write is in progress");
            assert_eq!(self.epoch_start(), Some(log.end), "an epoch begins at the log end");
            assert_eq!(self.waiting(), 0, "no request of an earlier leader epoch may still be waiting");
        }
    }

    fn assert_message(&self, action: &Action) {
        let (Action::Send { to, message }, log) = (action, &self.shared.log) else { return };
        match &message.body {
            Body::Append(append) => {
                assert_eq!(self.leads_in(), Some(message.id.leader_epoch), "only the leader sends records");
                assert_ne!(*to, self.shared.node, "a leader is not its own follower");
                assert!(append.end <= log.end, "a leader sends only written records: {append:?}");
                assert!(
                    append.high_watermark <= log.high_watermark,
                    "an Append must not carry a high watermark above the leader's: {append:?}"
                );
            }
            Body::Ack { flushed, .. } => {
                let durable = self.shared.flushed_offset().max(log.start);
                assert!(*flushed <= durable, "a follower acknowledges only flushed records: {log:?}");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{NodeId, Offset};

    use super::*;
    use crate::metadata::FlushMode;
    use crate::replica::{OpenedLog, Settings};

    /// Checks a step without orders, before which the replica differed by `change`.
    fn check_step(change: impl FnOnce(&mut Before)) {
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let now = Instant::now();
        let log = OpenedLog { start: Offset(0), end: Offset(9), high_watermark: Offset(5), epochs: vec![] };
        let replica = Replica::new(NodeId(1), Settings::new(FlushMode::Sync, 1), log);
        let mut before = replica.before_step(&Event::Tick).unwrap();
        change(&mut before);
        replica.assert_step(Some(before), now, &[]);
    }

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "production does not check this")]
    #[should_panic = "only a truncation lowers the log end"]
    fn a_log_that_shrinks_without_a_truncation_is_noticed() {
        check_step(|before| before.bounds.end = Offset(10));
    }

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "production does not check this")]
    #[should_panic = "each new high watermark is announced"]
    fn a_high_watermark_that_rises_in_silence_is_noticed() {
        check_step(|before| before.bounds.high_watermark = Offset(4));
    }

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "production does not check this")]
    #[should_panic = "each request waits, or is answered once"]
    fn a_forgotten_request_is_noticed() {
        check_step(|before| before.requests = 1);
    }
}
