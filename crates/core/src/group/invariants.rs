//! What holds after each step of a group coordinator, in builds with debug assertions.
//!
//! Clients hide a lost timer or reply by their retries, and never see a leaked entry. The state shows each at once.

use std::ops::Bound;
use std::time::{Duration, Instant};

use super::action::Action;
use super::append::FollowUp;
use super::coordinator::Coordinator;
use super::event::Event;
use super::groups::Group;
use super::share::ShareEvent;
use super::state::{ClassicGroup, Joining, State};
use super::timers::{Timer, Timers};
use super::{cleanup, staged};

/// A coordinator with more groups or timers is not checked, since each check reads all of them.
const GROUPS_MAX: usize = 32;
const TIMERS_MAX: usize = 256;

/// The facts from the beginning of a step that its end is compared with.
pub(super) struct Before {
    /// The requests without a reply, including the step's own.
    requests: usize,
    actions: usize,
    expires_offsets: bool,
}

impl Before {
    /// `None` if this step is not checked.
    pub(super) fn of(coordinator: &Coordinator, event: &Event, actions: &[Action]) -> Option<Before> {
        let is_checked = cfg!(debug_assertions)
            && coordinator.timers.count() <= TIMERS_MAX
            && coordinator.groups.starting_at(Bound::Unbounded).nth(GROUPS_MAX).is_none();
        is_checked.then(|| Before {
            requests: unanswered(coordinator) + usize::from(is_request(event)),
            actions: actions.len(),
            expires_offsets: coordinator.timers.is_set(&Timer::Retention),
        })
    }

    pub(super) fn assert_step(&self, coordinator: &Coordinator, actions: &[Action]) {
        let Coordinator { groups, offsets, timers, subscribers, .. } = coordinator;
        let replies = actions[self.actions..].iter().filter(|action| matches!(action, Action::Reply { .. }));
        assert_eq!(
            self.requests,
            replies.count() + unanswered(coordinator),
            "a request is kept until its only reply"
        );
        assert_eq!(self.expires_offsets, timers.is_set(&Timer::Retention), "offsets keep expiring");

        timers.assert_valid();
        offsets.assert_valid();
        subscribers.assert_valid(|id| matches!(groups.get(id), Some(Group::Consumer(_) | Group::Share(_))));
        assert_appends(coordinator);
        for id in offsets.groups_from("") {
            assert!(groups.get(id).is_some(), "committed offsets have a group\n{id}");
        }
        for (_, group) in groups.starting_at(Bound::Unbounded) {
            match group {
                Group::Classic(group) => assert_classic(group, timers),
                Group::Consumer(group) => group.assert_valid(timers, subscribers),
                Group::Share(group) => group.assert_valid(timers, subscribers),
            }
        }
    }
}

/// A deadline that is too late often lies beyond the end of a test.
pub(super) fn assert_timely(coordinator: &Coordinator, now: Instant) {
    for (at, timer) in coordinator.timers.iter() {
        let wait = at.saturating_duration_since(now);
        assert!(
            wait_max(coordinator, timer).is_none_or(|limit| wait <= limit),
            "a timer waits no longer than the state permits\n{timer:?} waits for {wait:?}"
        );
    }
}

/// `None` if the timer's length comes from a setting or a member that may have changed since.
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
            | Event::TopicsDeleted
            | Event::TopicsChanged(_)
            | Event::Appended { .. }
            | Event::DeadlineReached
    )
}

fn unanswered(coordinator: &Coordinator) -> usize {
    let mut count = coordinator.appends.iter().filter(|(_, append)| append.reply.is_some()).count();
    for (_, group) in coordinator.groups.starting_at(Bound::Unbounded) {
        count += match group {
            Group::Classic(group) => {
                group.awaiting_join()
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
            "a reply has a deadline\n{append:?}"
        );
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
            "a group is dead while its tombstones are pending\n{id}"
        );
    }

    assert!(appends.count() > 0 || offsets.groups_in_flight() == 0, "an offset in flight has an append");
    assert_eq!(cleanup.appends, cleaning, "the cleanup counts its appends");
    if cleanup.pass.is_some() || cleanup.again.is_some() {
        assert!(cleaning > 0 || timers.is_set(&Timer::Cleanup), "a cleanup continues\n{cleanup:?}");
    }
}

fn assert_classic(group: &ClassicGroup, timers: &Timers) {
    let ClassicGroup { id, members, .. } = group;
    let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{group:?}");
    match &group.state {
        State::Empty | State::Dead => check(members.is_empty(), "an empty group has no members"),
        State::PreparingRebalance(Joining { initial }) => {
            check(initial.is_some() || !group.has_all_joined(), "a join phase ends with the last join");
        }
        State::CompletingRebalance { .. } | State::Stable => {
            check(members.iter().any(|member| group.is_leader(&member.id)), "a generation has a leader");
        }
    }
    let has_deadline = timers.is_set(&Timer::Join { group: id.clone() });
    check(has_deadline == group.is_preparing(), "the join timer runs during the join phase");

    for member in &group.pending_sync {
        check(members.contains(member), "only members have to sync");
        check(timers.is_set(&Timer::Sync { group: id.clone() }), "a missing sync has a deadline");
    }
    for member in &group.pending_join {
        check(timers.has_session(id, member), "an assigned id expires");
    }
    for member in members.iter() {
        check(
            !member.is_expired_by_silence() || timers.has_session(id, &member.id),
            "a silent member expires",
        );
        check(
            member.awaiting_sync.is_none() || group.is_completing(),
            "a sync waits only for the assignment",
        );
        check(member.awaiting_join.is_none() || !group.is_completing(), "a new generation answers all joins");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "an assigned id expires")]
    fn a_lost_timer_is_found() {
        let mut group = ClassicGroup::new("g".into());
        group.pending_join.insert("m".into());
        assert_classic(&group, &Timers::default());
    }

    #[test]
    #[should_panic(expected = "a timer waits no longer than the state permits")]
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    fn a_late_timer_is_found() {
        let now = Instant::now();
        let mut coordinator = Coordinator::default();
        coordinator.timers.set(Timer::Retention, now + 2 * coordinator.config.retention_check_interval);
        assert_timely(&coordinator, now);
    }

    #[test]
    #[should_panic(expected = "a request is kept until its only reply")]
    fn a_lost_request_is_found() {
        let before = Before { requests: 1, actions: 0, expires_offsets: false };
        before.assert_step(&Coordinator::default(), &[]);
    }
}
