//! Invariants that are checked after each step of a group coordinator, in builds with debug assertions.
//!
//! Client retries mask a lost timer or reply, and clients never see a leaked entry. Checking the state detects these bugs at
//! once.

mod classic;
mod offsets;
mod step;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::{Duration, Instant};

use classic::FormerClassic;
pub(super) use step::{Step, displaces, session};

use super::action::{Action, Note};
use super::affected::AffectedTopics;
use super::append::FollowUp;
use super::cleanup_state::{Pass, Progress};
use super::consumer::FormerConsumer;
use super::coordinator::Coordinator;
use super::event::{Event, Slot};
use super::groups::Group;
use super::share::{FormerShare, ShareEvent};
use super::state::{ClassicGroup, Joining, State};
use super::timers::{ConsumerTimer, Timer};
use super::topics::Topics;
use super::{cleanup, staged};
use crate::Millis;

/// A coordinator with more groups or timers is not checked, since each check reads all of them.
const GROUPS_MAX: usize = 32;
const TIMERS_MAX: usize = 256;
/// The maximum number of members, names or offsets that one check reads.
pub(super) const ENTRIES_MAX: usize = 64;
/// The memory of a larger coordinator is not counted again after each step.
pub(super) const RECOUNTED_BYTES_MAX: usize = 128 << 10;

/// The facts from the beginning of a step that its end is compared with.
#[derive(Default)]
pub(super) struct Before {
    /// The requests without a reply, including the step's own.
    requests: usize,
    actions: usize,
    expires_offsets: bool,
    /// The event, unless it writes offsets.
    event: Option<Event>,
    due: Vec<Timer>,
    /// The slot of an offset commit, and whether its sender is allowed to commit.
    commit: Option<(Slot, bool)>,
    /// Set if the step only begins a cleanup pass, without pending appends: whether the pass expires offsets.
    pass_expires: Option<bool>,
    classic: Vec<FormerClassic>,
    consumer: Vec<FormerConsumer>,
    share: Vec<FormerShare>,
}

impl Before {
    /// Captures the coordinator before a step. Returns `None` if this step is not checked.
    pub(super) fn new(
        coordinator: &Coordinator,
        event: &Event,
        now: Instant,
        actions: &[Action],
    ) -> Option<Before> {
        let is_checked = cfg!(debug_assertions)
            && coordinator.timers.count() <= TIMERS_MAX
            && coordinator.groups.starting_at(Bound::Unbounded).nth(GROUPS_MAX).is_none();
        if !is_checked {
            return None;
        }
        let mut before = Before {
            requests: unanswered(coordinator) + usize::from(is_request(event)),
            actions: actions.len(),
            expires_offsets: coordinator.timers.is_set(&Timer::Retention),
            ..Before::default()
        };
        match event {
            Event::CommitOffsets { slot, request } => {
                before.commit =
                    offsets::may_commit(coordinator, request).map(|may_commit| (*slot, may_commit));
            }
            Event::CopyOffsets { .. } | Event::DeleteOffsets { .. } | Event::EndTransaction { .. } => {}
            _ => before.remember(coordinator, event, now),
        }
        Some(before)
    }

    /// Remembers the event, and the groups that it concerns.
    fn remember(&mut self, coordinator: &Coordinator, event: &Event, now: Instant) {
        let Coordinator { timers, appends, cleanup, .. } = coordinator;
        self.event = Some(event.clone());
        if let Some(id) = event.group() {
            self.remember_group(coordinator, id, event);
        } else if let Event::Appended { token, .. } = event {
            let follow_up = appends.get(*token).map(|append| &append.follow_up);
            if let Some(FollowUp::Assignment { group, .. } | FollowUp::StaticMember { group, .. }) = follow_up
            {
                self.remember_group(coordinator, group, event);
            }
        } else if matches!(event, Event::DeadlineReached) {
            let expired = timers.iter().take_while(|(at, _)| *at <= now);
            let due: Vec<Timer> = expired.map(|(_, timer)| timer.clone()).collect();
            for id in due.iter().filter_map(group_of).collect::<BTreeSet<_>>() {
                self.remember_group(coordinator, id, event);
            }
            if let Some(Pass { expires, is_partial: false, progress: Progress::Start }) = &cleanup.pass {
                self.pass_expires = (due == [Timer::Cleanup] && appends.count() == 0).then_some(*expires);
            }
            self.due = due;
        }
    }

    fn remember_group(&mut self, coordinator: &Coordinator, id: &str, event: &Event) {
        let timers = &coordinator.timers;
        match (coordinator.groups.get(id), event) {
            (Some(Group::Classic(_)), Event::Heartbeat { .. }) => {}
            (Some(Group::Classic(group)), _) if group.members.len() <= ENTRIES_MAX => {
                self.classic.push(FormerClassic::new(ClassicGroup::clone(group), timers));
            }
            (None, Event::Join { .. }) => {
                self.classic.push(FormerClassic::new(ClassicGroup::new(id.into()), timers))
            }
            (_, Event::Appended { .. }) => {}
            (Some(Group::Consumer(group)), _) => self.consumer.extend(FormerConsumer::new(group)),
            (Some(Group::Share(group)), _) => self.share.extend(FormerShare::new(group)),
            _ => {}
        }
    }

    pub(super) fn assert_step(
        &self,
        coordinator: &Coordinator,
        now: Instant,
        wall: Millis,
        topics: &dyn Topics,
        actions: &[Action],
    ) {
        let actions = actions.get(self.actions..).unwrap_or_default();
        self.assert_state(coordinator, actions);
        assert_timely(coordinator, now);

        let step = &Step { coordinator, now, wall, topics, actions, due: &self.due };
        assert_actions(step);
        if let Some((slot, may_commit)) = self.commit {
            offsets::assert_commit(slot, may_commit, step);
        }
        if let (Some(expires), None) = (self.pass_expires, &coordinator.cleanup.pass) {
            offsets::assert_clean(expires, step);
        }
        let Some(event) = &self.event else { return };
        offsets::assert_cleanup(event, step);
        assert_handled(event, step);
        for former in &self.classic {
            former.assert_change(event, step);
        }
        for former in &self.consumer {
            former.assert_change(event, step);
        }
        for former in &self.share {
            former.assert_change(event, step);
        }
    }

    fn assert_state(&self, coordinator: &Coordinator, actions: &[Action]) {
        let Coordinator { groups, offsets, timers, subscribers, .. } = coordinator;
        let replies = actions.iter().filter(|action| matches!(action, Action::Reply { .. }));
        assert_eq!(
            self.requests,
            replies.count() + unanswered(coordinator),
            "a request is kept until its only reply"
        );
        assert_eq!(
            self.expires_offsets,
            timers.is_set(&Timer::Retention),
            "the offset retention timer must stay set"
        );

        timers.assert_valid();
        offsets.assert_valid(|token| coordinator.appends.get(token).is_some());
        subscribers.assert_valid(|id| matches!(groups.get(id), Some(Group::Consumer(_) | Group::Share(_))));
        assert_appends(coordinator);
        for id in offsets.groups_from("") {
            assert!(groups.get(id).is_some(), "committed offsets have a group\n{id}");
        }
        for (_, group) in groups.starting_at(Bound::Unbounded) {
            match group {
                Group::Classic(group) => classic::assert_valid(group, coordinator),
                Group::Consumer(group) => group.assert_valid(coordinator),
                Group::Share(group) => group.assert_valid(timers, subscribers),
            }
        }
    }
}

fn assert_actions(step: &Step) {
    let Coordinator { config, groups, .. } = step.coordinator;
    for action in step.actions {
        match action {
            Action::Append { token, records, transaction } => {
                assert!(
                    !records.is_empty() || transaction.is_some(),
                    "an append must contain records or a transaction marker"
                );
                assert_eq!(
                    step.wait(&Timer::Append(*token)),
                    Some(config.append_timeout),
                    "an append has its timeout"
                );
            }
            Action::Note { group, note: Note::RolledBack { .. } }
                if let Some(Group::Consumer(group)) = groups.get(group) =>
            {
                group.assert_rolled_back();
            }
            _ => {}
        }
    }
}

/// Checks the events whose outcome follows from the state after the step alone.
fn assert_handled(event: &Event, step: &Step) {
    let Coordinator { groups, timers, subscribers, .. } = step.coordinator;
    match event {
        Event::Heartbeat { slot, request } => {
            if let Some(Group::Classic(group)) = groups.get(&request.group_id) {
                classic::assert_heartbeat(group, *slot, request, step);
            }
        }
        Event::TopicsChanged(changes) => {
            for group in changes.names.iter().take(ENTRIES_MAX).flat_map(|name| subscribers.for_topic(name)) {
                assert!(
                    timers.is_set(&Timer::Topics { group: group.clone() }),
                    "a topic change must schedule an update of each subscribed group\n{group}"
                );
            }
            for group in &subscribers.with_patterns {
                let timer = Timer::Consumer {
                    group: group.clone(),
                    timer: ConsumerTimer::Patterns(AffectedTopics::All),
                };
                assert!(
                    changes.for_patterns.is_empty()
                        || subscribers.screening.has_job()
                        || timers.is_set(&timer),
                    "a topic change must schedule a new match of the subscription regexes\n{group}"
                );
            }
        }
        _ => {}
    }
}

fn group_of(timer: &Timer) -> Option<&str> {
    match timer {
        Timer::Session { group, .. }
        | Timer::Join { group }
        | Timer::Sync { group }
        | Timer::Resume { group }
        | Timer::Topics { group }
        | Timer::Consumer { group, .. }
        | Timer::Share { group, .. } => Some(group),
        Timer::Append(_) | Timer::Retention | Timer::Cleanup => None,
    }
}

/// Whether anything waits for the timer. A rollback leaves timers of members behind, which expire without an effect.
fn is_needed(coordinator: &Coordinator, timer: &Timer) -> bool {
    let Coordinator { groups, appends, .. } = coordinator;
    match timer {
        Timer::Append(token) => appends.get(*token).is_some(),
        Timer::Join { group } => {
            matches!(groups.get(group), Some(Group::Classic(group)) if group.is_preparing())
        }
        Timer::Sync { group } => {
            matches!(groups.get(group), Some(Group::Classic(group)) if !group.pending_sync.is_empty())
        }
        _ => true,
    }
}

/// Asserts that no timer is set too late. A test would often end before such a timer expires.
fn assert_timely(coordinator: &Coordinator, now: Instant) {
    for (at, timer) in coordinator.timers.iter() {
        assert!(
            is_needed(coordinator, timer),
            "a timer must be cancelled once it is no longer needed\n{timer:?}"
        );
        let wait = at.saturating_duration_since(now);
        assert!(
            wait_max(coordinator, timer).is_none_or(|limit| wait <= limit),
            "a timer waits no longer than the state permits\n{timer:?} waits for {wait:?}"
        );
    }
}

/// Returns the longest valid wait of a timer, or `None` if its length comes from a setting or a member that may have changed
/// since.
fn wait_max(coordinator: &Coordinator, timer: &Timer) -> Option<Duration> {
    let Coordinator { config, groups, .. } = coordinator;
    match timer {
        Timer::Append(_) => Some(config.append_timeout),
        Timer::Retention => Some(config.retention_check_interval),
        Timer::Cleanup => Some(cleanup::RETRY),
        Timer::Resume { .. } | Timer::Topics { .. } => Some(staged::RETRY),
        Timer::Session { group, member } => {
            let Group::Classic(group) = groups.get(group)? else { return None };
            let member = group.members.get(member)?;
            (!member.is_new && member.is_expired_by_silence()).then(|| member.session_timeout())
        }
        Timer::Join { group } => {
            let Group::Classic(group) = groups.get(group)? else { return None };
            let is_initial = matches!(group.state, State::PreparingRebalance(Joining { initial: Some(_) }));
            is_initial.then_some(config.initial_rebalance_delay)
        }
        Timer::Sync { .. } | Timer::Consumer { .. } | Timer::Share { .. } => None,
    }
}

fn is_request(event: &Event) -> bool {
    !matches!(
        event,
        Event::Computed { .. }
            | Event::Share(ShareEvent::Assigned { .. } | ShareEvent::StatesChanged { .. })
            | Event::TopicsDeleted(_)
            | Event::Screened(_)
            | Event::TopicsChanged(_)
            | Event::Appended { .. }
            | Event::DeadlineReached
    )
}

pub(super) fn unanswered(coordinator: &Coordinator) -> usize {
    let mut count = coordinator.appends.iter().filter(|(_, append)| append.reply.is_some()).count();
    for (_, group) in coordinator.groups.starting_at(Bound::Unbounded) {
        count += match group {
            Group::Classic(group) => {
                group.members.awaiting_join()
                    + group.members.iter().filter(|member| member.awaiting_sync.is_some()).count()
            }
            Group::Consumer(group) => group.unanswered(),
            Group::Share(group) => group.unanswered(),
        };
    }
    count
}

fn assert_appends(coordinator: &Coordinator) {
    let Coordinator { groups, offsets, timers, appends, cleanup, .. } = coordinator;
    let mut cleaning = 0;
    let mut deleted = Vec::new();
    for (token, append) in appends.iter() {
        assert!(
            append.reply.is_none() || timers.is_set(&Timer::Append(*token)),
            "an append with a waiting reply must have a timer\n{append:?}"
        );
        offsets.assert_in_flight(*token, &append.records, append.follow_up.transaction().is_some());
        match &append.follow_up {
            FollowUp::Cleaned { vacant, .. } => {
                cleaning += 1;
                deleted.extend(vacant.as_ref());
            }
            FollowUp::GroupDeleted { group, .. } => deleted.push(group),
            _ => {}
        }
    }
    for (id, group) in groups.starting_at(Bound::Unbounded) {
        assert_eq!(
            group.is_dead(),
            deleted.contains(&id),
            "a group must be dead exactly while its tombstones are pending\n{id}"
        );
    }

    assert!(
        cleaning <= cleanup.limits.appends,
        "the offset cleanup must not exceed its limit of pending appends"
    );
    assert_eq!(cleanup.appends, cleaning, "the offset cleanup's count must match its pending appends");
    if cleanup.pass.is_some() || cleanup.again.is_some() || !cleanup.affected.is_empty() {
        assert!(
            cleaning > 0 || timers.is_set(&Timer::Cleanup),
            "an unfinished offset cleanup must have a pending append or a timer\n{cleanup:?}"
        );
    }
}
