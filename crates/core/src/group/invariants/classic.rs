//! Invariants of a classic group after each step, and of how a step may change it.

use std::sync::Arc;
use std::time::Instant;

use norn_protocol::ErrorCode;

use super::{Step, displaces, session};
use crate::group::append::FollowUp;
use crate::group::groups::Group;
use crate::group::join::member_id_for;
use crate::group::member::Member;
use crate::group::state::{ClassicGroup, Initial, Joining, State};
use crate::group::timers::{Timer, Timers};
use crate::group::{
    Coordinator, Event, HeartbeatRequest, JoinRequest, PENDING_MEMBERS_MAX, Record, Response, Slot,
    SyncRequest,
};

pub(super) fn assert_valid(group: &ClassicGroup, coordinator: &Coordinator) {
    let Coordinator { timers, appends, .. } = coordinator;
    let ClassicGroup { id, members, .. } = group;
    let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{group:?}");
    match &group.state {
        State::Empty | State::Dead => check(members.is_empty(), "an empty group has no members"),
        State::PreparingRebalance(Joining { initial }) => {
            check(
                initial.is_some() || !group.has_all_joined(),
                "the join phase must end once all members have joined",
            );
            check(timers.is_set(&Timer::Join { group: id.clone() }), "a join phase has a deadline");
        }
        State::CompletingRebalance { assignment: None } => {
            let is_awaited = group.leader.as_ref().is_some_and(|leader| group.pending_sync.contains(leader));
            check(
                is_awaited,
                "the group must be waiting for the leader's SyncGroup, or be writing its assignment",
            );
        }
        State::CompletingRebalance { assignment: Some(append) } => {
            check(
                appends.get(append.token).is_some(),
                "the append of a completing rebalance's assignment must be pending",
            );
            check(
                append.timed_out != timers.is_set(&Timer::Append(append.token)),
                "the append of an assignment must have a timer until it times out",
            );
            let is_awaited = members.iter().any(|member| member.awaiting_sync.is_some());
            check(
                is_awaited != append.timed_out,
                "SyncGroup requests must wait exactly until the assignment's append times out",
            );
        }
        State::Stable => check(group.leader.is_some(), "a generation has a leader"),
    }

    members.assert_valid();
    group.pending_join.assert_valid();
    check(group.leader.as_ref().is_none_or(|leader| members.contains(leader)), "the leader is a member");
    for (instance_id, holder) in &group.static_members {
        let held = members.get(holder).and_then(|member| member.instance_id.as_ref());
        check(held == Some(instance_id), "a static instance id must map to the member that has this id");
    }
    for member in &group.pending_sync {
        let is_awaited = members.get(member).is_some_and(|member| member.awaiting_sync.is_none());
        check(
            is_awaited && has_generation(group),
            "a pending sync must belong to a member of the generation that has not sent SyncGroup",
        );
        check(timers.is_set(&Timer::Sync { group: id.clone() }), "pending syncs must have a timer");
    }
    for member in group.pending_join.iter() {
        check(timers.has_session(id, member), "an assigned id expires");
        check(
            !members.contains(member) && !group.is_dead(),
            "a pending member id must be dropped when the member joins or the group is deleted",
        );
    }
    for member in members.iter() {
        check(
            !member.is_expired_by_silence() || timers.has_session(id, &member.id),
            "a member must have a session timer",
        );
        check(
            member.awaiting_sync.is_none() || group.is_completing(),
            "SyncGroup may wait only in the state CompletingRebalance",
        );
        check(
            !member.is_new || group.is_preparing(),
            "a member may be marked new only in the state PreparingRebalance",
        );
        if member.awaiting_join.is_some() && !group.is_preparing() {
            let is_written = appends.iter().any(|(token, append)| {
                matches!(&append.follow_up, FollowUp::StaticMember { replaced, .. } if replaced.new_id == member.id)
                    && timers.is_set(&Timer::Append(*token))
            });
            check(
                group.is_stable() && is_written,
                "JoinGroup may wait only for a rebalance or for the append of its record",
            );
        }
    }
}

/// Whether a request with these ids comes from a member that is not fenced.
pub(super) fn is_member(group: &ClassicGroup, id: &Arc<str>, instance_id: &Option<Arc<str>>) -> bool {
    group.members.contains(id)
        && instance_id.as_ref().is_none_or(|named| group.static_members.get(named) == Some(id))
}

fn has_generation(group: &ClassicGroup) -> bool {
    group.is_stable() || group.is_completing()
}

fn initial_delay(group: &ClassicGroup) -> Option<&Initial> {
    match &group.state {
        State::PreparingRebalance(joining) => joining.initial.as_ref(),
        _ => None,
    }
}

fn is_silent(member: &Member) -> bool {
    member.is_new || (member.awaiting_join.is_none() && member.awaiting_sync.is_none())
}

fn has_full_session(group: &ClassicGroup, id: &Arc<str>, step: &Step) -> bool {
    step.wait(&session(&group.id, id)) == group.members.get(id).map(Member::session_timeout)
}

pub(super) fn assert_heartbeat(group: &ClassicGroup, slot: Slot, request: &HeartbeatRequest, step: &Step) {
    let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{request:?}\n{group:?}");
    let Some(Response::Heartbeat(result)) = step.reply(slot) else {
        return check(false, "a heartbeat is answered at once");
    };
    let is_current =
        is_member(group, &request.member_id, &request.instance_id) && request.generation == group.generation;
    let must_join = is_current && group.is_preparing();
    check(
        result.is_ok() == (is_current && !must_join),
        "a heartbeat must succeed exactly in the current generation, outside the join phase",
    );
    check(
        (*result == Err(ErrorCode::RebalanceInProgress)) == must_join,
        "a heartbeat must tell the member about a rebalance",
    );
    check(
        !must_join || has_full_session(group, &request.member_id, step),
        "a member that is told to rejoin must get a full session timeout",
    );
}

/// A classic group at the beginning of a step.
pub(super) struct FormerClassic {
    group: ClassicGroup,
    join_deadline: Option<Instant>,
}

impl FormerClassic {
    pub(super) fn new(group: ClassicGroup, timers: &Timers) -> FormerClassic {
        let join_deadline = timers.deadline(&Timer::Join { group: group.id.clone() });
        FormerClassic { group, join_deadline }
    }

    pub(super) fn assert_change(&self, event: &Event, step: &Step) {
        let Some(Group::Classic(new)) = step.coordinator.groups.get(&self.group.id) else { return };
        if self.group.is_dead() || new.is_dead() {
            return;
        }
        let change = Change { old: &self.group, new, event, step };
        change.assert_removals();
        change.assert_rebalance();
        change.assert_phase(self.join_deadline);
        match event {
            Event::Join { slot, request } => change.assert_join(*slot, request),
            Event::Sync { slot, request } => change.assert_sync(*slot, request),
            _ => {}
        }
        for member in self.group.members.iter() {
            for slot in member.awaiting_join.map(|join| join.slot).into_iter().chain(member.awaiting_sync) {
                change.assert_reply(slot, &member.id);
            }
        }
    }
}

struct Change<'a> {
    old: &'a ClassicGroup,
    new: &'a ClassicGroup,
    event: &'a Event,
    step: &'a Step<'a>,
}

impl Change<'_> {
    fn check(&self, holds: bool, rule: &str) {
        assert!(holds, "{rule}\n{:?} {:?}\n{:?}\n{:?}", self.event, self.step.due, self.old, self.new);
    }

    fn join_error(&self, slot: Slot) -> Option<ErrorCode> {
        match self.step.reply(slot) {
            Some(Response::Join(response)) => response.error,
            _ => None,
        }
    }

    fn assert_removals(&self) {
        let Change { old, new, event, step } = *self;
        let join_ends = step.due.contains(&Timer::Join { group: old.id.clone() });
        let sync_ends = step.due.contains(&Timer::Sync { group: old.id.clone() });
        self.check(
            !sync_ends || new.members.len() < old.members.len(),
            "a member that does not send SyncGroup in time must be removed",
        );
        for member in old.members.iter() {
            let timer = session(&old.id, &member.id);
            let has_expired = step.due.contains(&timer) && is_silent(member);
            if new.members.contains(&member.id) {
                self.check(
                    !has_expired || new.generation != old.generation,
                    "a member must be removed when its session expires",
                );
                continue;
            }
            let has_cause = match event {
                Event::DeadlineReached => {
                    has_expired
                        || (join_ends && member.awaiting_join.is_none() && !member.is_static())
                        || (sync_ends && old.pending_sync.contains(&member.id))
                }
                // A static member returns to its former id.
                Event::Appended { result, .. } => result.is_err() && member.is_static(),
                Event::Join { slot, request } if request.member_id == member.id => {
                    self.join_error(*slot) == Some(ErrorCode::GroupMaxSizeReached)
                }
                _ => displaces(event, &member.id, &member.instance_id),
            };
            self.check(has_cause, "a member is removed only for a cause");
            self.check(step.wait(&timer).is_none(), "a removed member must have no session timer");
        }
        if let Event::Leave { request, .. } = event {
            for leaving in &request.members {
                let id = &leaving.member_id;
                let stays = is_member(new, id, &leaving.instance_id) || new.pending_join.contains(id);
                self.check(!stays, "a member that leaves is removed");
            }
        }
    }

    fn assert_rebalance(&self) {
        let Change { old, new, event, .. } = *self;
        if !has_generation(old) {
            return;
        }
        let has_shrunk = new.members.len() < old.members.len();
        let has_cause = match event {
            Event::Join { slot, .. } if self.join_error(*slot).is_some() => false,
            Event::Join { request, .. } => match old.members.get(&request.member_id) {
                Some(member) => {
                    member.protocols != request.protocols || (old.is_stable() && old.is_leader(&member.id))
                }
                None => {
                    let returns = request
                        .instance_id
                        .as_ref()
                        .is_some_and(|named| old.static_members.contains_key(named));
                    !returns || old.is_completing() || new.select_protocol() != old.protocol
                }
            },
            Event::Leave { .. } => has_shrunk || new.pending_join.len() < old.pending_join.len(),
            Event::Appended { token, result: Err(_) } => {
                matches!(&old.state, State::CompletingRebalance { assignment: Some(append) } if append.token == *token)
            }
            _ => has_shrunk,
        };
        let rebalances = new.is_preparing() || new.generation != old.generation;
        self.check(rebalances == has_cause, "a group rebalances exactly if it has a cause");
    }

    fn assert_phase(&self, join_deadline: Option<Instant>) {
        let Change { old, new, step, .. } = *self;
        let timer = Timer::Join { group: old.id.clone() };
        let is_due = step.due.contains(&timer);
        if let Some(initial) = initial_delay(old) {
            let continues = !is_due || (initial.member_added && !initial.remaining.is_zero());
            self.check(
                initial_delay(new).is_some() == continues,
                "the initial rebalance delay must continue exactly while new members arrive",
            );
        }
        if let (Some(_), Some(initial)) = (initial_delay(old), initial_delay(new)) {
            self.check(
                !is_due || !initial.member_added,
                "a new member may extend the initial rebalance delay only once",
            );
            self.check(
                new.members.len() <= old.members.len() || initial.member_added,
                "a new member must extend the initial rebalance delay",
            );
        }
        if new.generation != old.generation || new.state_name() != old.state_name() {
            self.check(new.state_since == Some(step.wall), "a state change must record its timestamp");
        }

        if new.generation != old.generation {
            self.assert_generation();
        } else if old.is_preparing() {
            let deadline = step.coordinator.timers.deadline(&timer);
            self.check(is_due || deadline == join_deadline, "nothing postpones the end of a join phase");
        } else if new.is_preparing() && old.is_empty() {
            let delay = step.coordinator.config.initial_rebalance_delay;
            self.check(
                step.wait(&timer) == Some(delay),
                "the first member's join must wait for the initial rebalance delay",
            );
        } else if new.is_preparing() {
            let timeouts = new.rebalance_timeout()..=new.rebalance_timeout().max(old.rebalance_timeout());
            let is_timely = step.wait(&timer).is_some_and(|wait| timeouts.contains(&wait));
            self.check(is_timely, "the join phase must last for the members' rebalance timeout");
        }
    }

    fn assert_generation(&self) {
        let Change { old, new, event, step } = *self;
        self.check(new.generation > old.generation || old.generation == i32::MAX, "generations rise");
        self.check(
            new.subscribed_topics == new.compute_subscribed_topics(),
            "a generation's subscribed topics must match those of its members",
        );
        self.check(new.protocol == new.select_protocol(), "a generation has the protocol of its members");
        if new.members.is_empty() {
            let is_stored = step
                .records()
                .any(|record| matches!(record, Record::Group { group, .. } if *group == new.id));
            return self
                .check(new.is_empty() && is_stored, "a group that becomes empty must write its record");
        }

        let sync_wait = step.wait(&Timer::Sync { group: new.id.clone() });
        self.check(
            sync_wait == Some(new.rebalance_timeout()),
            "the sync phase must last for the members' rebalance timeout",
        );
        self.check(new.pending_sync.len() == new.members.len(), "each member of a generation has to sync");
        for member in new.members.iter() {
            let has_joined = old.members.get(&member.id).is_none_or(|former| former.awaiting_join.is_some())
                || matches!(event, Event::Join { request, .. } if request.member_id == member.id);
            let may_be_away = member.is_static() && !new.is_leader(&member.id) && !step.due.is_empty();
            self.check(
                has_joined || may_be_away,
                "only static members other than the group leader may miss a join phase",
            );
            self.check(has_full_session(new, &member.id, step), "a new generation must renew all sessions");
        }
    }

    fn assert_join(&self, slot: Slot, request: &JoinRequest) {
        let Change { old, new, step, .. } = *self;
        let members_max = step.coordinator.config.members_max;
        let mut id = request.member_id.clone();
        let is_known = id.is_empty()
            || is_member(old, &id, &request.instance_id)
            || (old.pending_join.contains(&id) && request.instance_id.is_none());
        let needs_id = id.is_empty() && request.instance_id.is_none() && request.requires_known_member_id;
        if id.is_empty() {
            id = member_id_for(request.instance_id.as_ref().unwrap_or(&request.client_id), request.fresh_id);
        }
        if let Some(error) = self.join_error(slot) {
            let has_cause = match error {
                ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => !is_known,
                ErrorCode::MemberIdRequired => needs_id && new.pending_join.contains(&id),
                ErrorCode::GroupMaxSizeReached => {
                    old.members.len() >= members_max
                        || old.pending_join.len() >= members_max.min(PENDING_MEMBERS_MAX)
                }
                _ => true,
            };
            return self.check(has_cause, "JoinGroup must not be rejected without a reason");
        }

        self.check(is_known && !needs_id, "a member joins only with an id that the group has assigned");
        self.check(
            is_member(new, &id, &request.instance_id),
            "an accepted JoinGroup must add its sender to the group",
        );
        self.check(
            new.protocol_type.as_ref() == Some(&request.protocol_type),
            "all members have one protocol type",
        );
        if has_generation(old) {
            self.check(new.members.len() <= members_max.max(old.members.len()), "a full group does not grow");
        }
        let Some(member) = new.members.get(&id) else { return };
        self.check(member.protocols == request.protocols, "a member has the protocols of its last join");
        if member.awaiting_join.is_some() || new.generation != old.generation {
            let rebalance_ms = match request.rebalance_timeout_ms {
                ..0 => request.session_timeout_ms,
                ms => ms,
            };
            self.check(
                member.session_timeout_ms == request.session_timeout_ms
                    && member.rebalance_timeout_ms == rebalance_ms,
                "a member has the timeouts with which it has joined",
            );
        }
        self.assert_reply(slot, &id);
    }

    fn assert_sync(&self, slot: Slot, request: &SyncRequest) {
        let Change { old, new, step, .. } = *self;
        let id = &request.member_id;
        let is_current = is_member(old, id, &request.instance_id)
            && request.generation == old.generation
            && has_generation(old);
        let error = match step.reply(slot) {
            Some(Response::Sync(response)) => response.error,
            _ => None,
        };
        match error {
            None => {
                self.check(is_current, "SyncGroup may succeed only for members of the current generation");
                self.check(!new.pending_sync.contains(id), "SyncGroup must clear the member's pending sync");
                self.check(
                    new.state == old.state || old.is_leader(id),
                    "only the group leader's SyncGroup may change the group's state",
                );
            }
            Some(ErrorCode::CoordinatorNotAvailable | ErrorCode::InconsistentGroupProtocol) => {}
            Some(_) => self.check(!is_current, "a member of the generation is not fenced"),
        }
        self.assert_reply(slot, id);
    }

    /// Asserts that a successful reply to this request, if the step has one, describes the group to the member.
    fn assert_reply(&self, slot: Slot, id: &Arc<str>) {
        let Change { new, step, .. } = *self;
        let describes = match step.reply(slot) {
            Some(Response::Join(joined)) if joined.error.is_none() => {
                let leads = joined.leader == *id;
                joined.member_id == *id
                    && joined.generation == new.generation
                    && joined.protocol_type == new.protocol_type
                    && joined.protocol_name == new.protocol
                    && (new.is_stable() || new.is_leader(&joined.leader))
                    && joined.members.len() == usize::from(leads) * new.members.len()
                    && joined.skip_assignment == (leads && new.is_stable())
            }
            Some(Response::Sync(synced)) if synced.error.is_none() => {
                new.is_stable()
                    && synced.protocol_type == new.protocol_type
                    && synced.protocol_name == new.protocol
                    && new.members.get(id).is_some_and(|member| member.assignment == synced.assignment)
            }
            _ => return,
        };
        self.check(describes, "a response must describe the current generation");
        self.check(has_full_session(new, id, step), "a response renews the session");
    }
}
