//! Invariants of how one step may change a consumer group, and of the responses that it sends.

use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::group::ConsumerGroup;
use super::reconcile::partitions;
use super::request::{AWAY_EPOCH, Computed, ConsumerHeartbeat, HeartbeatReply, JOIN_EPOCH};
use super::state::{Member, State};
use crate::group::groups::Group;
use crate::group::invariants::{ENTRIES_MAX, Step, displaces, session};
use crate::group::member::millis;
use crate::group::records::{MemberMetadata, MemberState};
use crate::group::timers::{ConsumerTimer, Timer};
use crate::group::{Event, HeartbeatRequest, Note, Response, Slot, SyncRequest};

/// A consumer group at the beginning of a step that completes no append.
pub(in crate::group) struct FormerConsumer {
    id: Arc<str>,
    head: State,
}

impl FormerConsumer {
    /// Captures the group before a step. Returns `None` if the group's change is not checked.
    pub(in crate::group) fn new(group: &ConsumerGroup) -> Option<FormerConsumer> {
        let head = group.state.head();
        let is_checked = !group.is_closing() && head.members.len() <= ENTRIES_MAX;
        is_checked.then(|| FormerConsumer { id: group.id.clone(), head: head.clone() })
    }

    pub(in crate::group) fn assert_change(&self, event: &Event, step: &Step) {
        let Some(Group::Consumer(group)) = step.coordinator.groups.get(&self.id) else { return };
        if group.is_closing() {
            return;
        }
        let change = Change { old: &self.head, new: group.state.head(), group, event, step };
        change.assert_epochs();
        change.assert_members();
        match event {
            Event::ConsumerHeartbeat { slot, request } => change.assert_heartbeat(*slot, request),
            Event::Heartbeat { slot, request } => change.assert_classic_heartbeat(*slot, request),
            Event::Sync { slot, request } => change.assert_classic_sync(*slot, request),
            _ => {}
        }
    }
}

struct Change<'a> {
    old: &'a State,
    new: &'a State,
    group: &'a ConsumerGroup,
    event: &'a Event,
    step: &'a Step<'a>,
}

impl Change<'_> {
    fn check(&self, holds: bool, rule: &str) {
        assert!(holds, "{rule}\n{:?} {:?}\n{:?}\n{:?}", self.event, self.step.due, self.old, self.group);
    }

    /// Whether the input of the assignor has changed. A static member that returns takes over a current target.
    fn has_other_subscriptions(&self) -> bool {
        let Change { old, new, .. } = *self;
        let is_unchanged = |(id, member): (&Arc<str>, &Member)| match old.members.get(id) {
            Some(former) => is_alike(&former.metadata, &member.metadata),
            None => {
                let holder = member.metadata.instance_id.as_ref().and_then(|named| old.instance(named));
                !old.needs_target()
                    && holder.is_some_and(|(_, former)| is_alike(&former.metadata, &member.metadata))
            }
        };
        old.members.len() != new.members.len() || !new.members.iter().all(is_unchanged)
    }

    fn assert_epochs(&self) {
        let Change { old, new, group, event, step } = *self;
        self.check(new.group.epoch >= old.group.epoch && new.target.epoch >= old.target.epoch, "epochs rise");
        let has_risen = new.group.epoch > old.group.epoch;
        let reads_topics = step.reads_topics(&group.id);
        let is_planned = !group.planner.is_paused();
        if self.has_other_subscriptions()
            || new.resolved.iter().any(|(pattern, resolved)| old.resolved.get(pattern) != Some(resolved))
        {
            self.check(
                has_risen || old.group.epoch == i32::MAX,
                "a change of subscriptions must raise the group epoch",
            );
            self.check(
                !is_planned || !new.members.is_empty() || !new.needs_target(),
                "an empty group needs no assignor",
            );
            assert_counts(new);
        } else {
            self.check(!has_risen || reads_topics, "the group epoch rises only for a cause");
        }
        if reads_topics && is_planned && !new.members.is_empty() && old.resolved.len() == new.resolved.len() {
            let is_current = new.group.metadata_hash == new.subscribed.hash(step.topics);
            self.check(
                is_current || new.needs_target(),
                "a change of topic metadata must trigger a new target assignment",
            );
        }
        if let Event::Computed { result: Computed::Target { epoch, metadata_hash, changed, .. }, .. } = event
            && new.target.epoch != old.target.epoch
            && !new.members.is_empty()
        {
            let has_targets = changed
                .iter()
                .all(|(id, target)| new.members.get(id).is_none_or(|member| member.target == *target));
            let has_input = new.target.epoch == *epoch && new.group.metadata_hash == *metadata_hash;
            self.check(
                has_targets && has_input,
                "a target assignment must be stored with the group epoch and metadata hash it was \
                     computed from",
            );
            self.check(
                step.has_note(|note| matches!(note, Note::Assigned { .. })),
                "a new target assignment must be reported in a note",
            );
        }
    }

    fn assert_members(&self) {
        let Change { old, new, group, event, step } = *self;
        let release = Timer::Consumer { group: group.id.clone(), timer: ConsumerTimer::Release };
        if let Some(due) = group.held.next_due(new.target.epoch, step.now) {
            let wait_max = due.saturating_duration_since(step.now);
            self.check(
                step.wait(&release).is_some_and(|wait| wait <= wait_max),
                "a held request must have a release timer within the maximum wait",
            );
        }
        if step.due.is_empty() && old.members.ptr_eq(&new.members) {
            return;
        }
        let members_max = step.coordinator.config.consumer.members_max;
        self.check(new.members.len() <= members_max.max(old.members.len()), "a full group does not grow");

        for (id, former) in &old.members {
            let session = session(&group.id, id);
            let rebalance = group.rebalance_timer(id);
            let has_expired = step.due.contains(&session);
            let is_late = step.due.contains(&rebalance);
            let Some(member) = new.members.get(id) else {
                let has_cause = has_expired || is_late || displaces(event, id, &former.metadata.instance_id);
                self.check(has_cause, "a member is removed only for a cause");
                self.check(
                    step.wait(&session).is_none() && step.wait(&rebalance).is_none(),
                    "a removed member must have no timers",
                );
                let is_reported =
                    step.has_note(|note| matches!(note, Note::Removed { member, .. } if member == id));
                self.check(is_reported, "a member's removal must be reported in a note");
                continue;
            };

            self.check(!has_expired, "a member must be removed when its session expires");
            let must_act = member.is_classic() || member.current.state == MemberState::Unrevoked;
            if Arc::ptr_eq(&member.current, &former.current) {
                self.check(
                    !is_late || !must_act || step.due.contains(&release),
                    "a member must be removed when its rebalance timeout expires",
                );
            } else {
                let has_deadline = must_act && member.current.epoch != AWAY_EPOCH;
                let timeout = has_deadline.then_some(millis(member.metadata.rebalance_timeout_ms));
                self.check(
                    step.wait(&rebalance) == timeout,
                    "a member must get its full rebalance timeout to revoke partitions or send SyncGroup",
                );
            }
        }
    }

    fn assert_heartbeat(&self, slot: Slot, request: &ConsumerHeartbeat) {
        let Change { old, new, group, step, .. } = *self;
        let id = &request.member_id;
        let epoch = request.member_epoch;
        let former = sender(old, id, &request.instance_id);
        let is_current = former.is_some_and(|member| has_valid_epoch(member, request));
        let response = match step.reply(slot) {
            Some(Response::ConsumerHeartbeat(Err(refusal))) => {
                let is_fenced = matches!(
                    refusal.code,
                    ErrorCode::FencedMemberEpoch | ErrorCode::FencedInstanceId | ErrorCode::UnknownMemberId
                );
                return self.check(
                    epoch <= JOIN_EPOCH || !is_current || !is_fenced,
                    "a member with the current epoch must not be fenced",
                );
            }
            Some(Response::ConsumerHeartbeat(Ok(response))) => Some(response),
            _ => None,
        };

        self.check(epoch == JOIN_EPOCH || is_current, "a heartbeat with a wrong member epoch must be fenced");
        let stays = epoch >= JOIN_EPOCH || (epoch == AWAY_EPOCH && request.instance_id.is_some());
        self.check(
            new.members.contains_key(id) == stays,
            "a member must stay in the group unless it leaves permanently",
        );
        let Some(member) = new.members.get(id) else { return };
        if epoch == AWAY_EPOCH {
            let keeps = former.is_some_and(|former| former.current.assigned == member.current.assigned);
            return self.check(
                keeps && member.current.epoch == AWAY_EPOCH,
                "a static member that leaves temporarily must keep its partitions",
            );
        }
        if let Some((holder, held)) = request.instance_id.as_ref().and_then(|named| old.instance(named)) {
            let is_released = held.current.epoch == AWAY_EPOCH || held.is_classic();
            let is_replaced =
                is_released && !new.members.contains_key(holder) && member.target == held.target;
            self.check(
                holder == id || is_replaced,
                "a new static member must replace the released one and inherit its target assignment",
            );
        }

        let known = if epoch == JOIN_EPOCH { None } else { former.map(|former| &*former.metadata) };
        self.check(
            has_fields(&member.metadata, known, request),
            "a member's metadata must match the fields that it last sent",
        );
        let timeout = step.settings(&group.id).consumer_session_timeout;
        self.check(step.wait(&session(&group.id, id)) == Some(timeout), "a heartbeat renews the session");
        if let Some(response) = response {
            self.assert_response(member, request, response);
        }
    }

    /// Checks a response that was sent without waiting.
    fn assert_response(&self, member: &Member, request: &ConsumerHeartbeat, response: &HeartbeatReply) {
        let Change { new, group, step, .. } = *self;
        let id = &request.member_id;
        let current = &member.current;
        let is_committed =
            group.state.committed().members.get(id).is_some_and(|stored| stored.current == *current);
        self.check(
            is_committed && response.member_epoch == current.epoch,
            "a response must contain only a committed member epoch",
        );

        let is_unconfirmed = group.unconfirmed.contains(id);
        let may_lack = is_unconfirmed || request.is_full() || request.member_epoch != current.epoch;
        self.check(
            response.assignment.is_some() == may_lack,
            "a response must contain the assignment exactly if the member may not have it",
        );
        if let Some(assignment) = &response.assignment {
            self.check(
                partitions(assignment).eq(current.assigned.keys().copied()),
                "a response must contain the member's current assignment",
            );
            self.check(
                !is_unconfirmed
                    || request.member_epoch == JOIN_EPOCH
                    || request.owned.as_ref() != Some(&**assignment),
                "a heartbeat that reports the assigned partitions as owned must confirm the assignment",
            );
        }

        let usual = step.settings(&group.id).consumer_heartbeat_interval;
        let waits = group.waiting_since.contains_key(id);
        if new.needs_target() || !new.has_its_target(member) {
            self.check(
                waits && response.interval <= usual,
                "a member that waits for partitions must not get a longer heartbeat interval than usual",
            );
        } else if member.metadata.pattern.is_none() {
            self.check(
                !waits && response.interval == usual,
                "a member with its target assignment must get the usual heartbeat interval",
            );
        }
    }

    /// The sender of a classic request, unless it is fenced.
    fn classic_sender(
        &self,
        id: &Arc<str>,
        instance_id: &Option<Arc<str>>,
        generation: i32,
    ) -> Option<&Member> {
        sender(self.new, id, instance_id)
            .filter(|member| member.is_classic() && member.current.epoch == generation)
    }

    fn assert_classic_session(&self, id: &Arc<str>, member: &Member) {
        let timeout = member.metadata.classic.as_ref().map(|classic| millis(classic.session_timeout_ms));
        self.check(
            self.step.wait(&session(&self.group.id, id)) == timeout,
            "a classic member has its own session timeout",
        );
    }

    fn assert_classic_heartbeat(&self, slot: Slot, request: &HeartbeatRequest) {
        let Change { new, group, step, .. } = *self;
        let id = &request.member_id;
        let Some(Response::Heartbeat(result)) = step.reply(slot) else { return };
        let must_join = *result == Err(ErrorCode::RebalanceInProgress);
        let member = self.classic_sender(id, &request.instance_id, request.generation);
        self.check(
            member.is_some() == (must_join || result.is_ok()),
            "a classic member must be accepted exactly if its generation is current",
        );
        let Some(member) = member else { return };

        self.assert_classic_session(id, member);
        if must_join {
            self.check(
                !new.has_its_target(member),
                "a member with its target assignment must not be told to rejoin",
            );
            self.check(
                step.wait(&group.rebalance_timer(id)).is_some(),
                "a member that has to rejoin must have a rebalance timer",
            );
        } else {
            let is_behind =
                member.current.epoch < new.target.epoch && !new.needs_target() && group.is_stored();
            self.check(
                !is_behind && member.current.state != MemberState::Unrevoked,
                "a heartbeat must tell the member about a rebalance",
            );
        }
    }

    fn assert_classic_sync(&self, slot: Slot, request: &SyncRequest) {
        let id = &request.member_id;
        if matches!(self.step.reply(slot), Some(Response::Sync(response)) if response.error.is_some()) {
            return;
        }
        let Some(member) = self.classic_sender(id, &request.instance_id, request.generation) else {
            return self.check(
                false,
                "SyncGroup from a classic member must succeed only with its current generation",
            );
        };
        self.assert_classic_session(id, member);
        self.check(
            self.step.wait(&self.group.rebalance_timer(id)).is_none(),
            "SyncGroup must cancel the rebalance timer",
        );
    }
}

/// The member with this id, if it also has the instance id that its request names.
fn sender<'a>(state: &'a State, id: &Arc<str>, instance_id: &Option<Arc<str>>) -> Option<&'a Member> {
    match instance_id {
        Some(named) => state.instance(named).filter(|(holder, _)| *holder == id).map(|(_, member)| member),
        None => state.members.get(id),
    }
}

fn is_alike(one: &MemberMetadata, other: &MemberMetadata) -> bool {
    one.topic_names == other.topic_names && one.pattern == other.pattern && one.assignor == other.assignor
}

/// A member may leave in any epoch. After a lost response it has its previous one, and only partitions that are still its own.
fn has_valid_epoch(member: &Member, request: &ConsumerHeartbeat) -> bool {
    let current = &member.current;
    let epoch = request.member_epoch;
    if epoch < JOIN_EPOCH || epoch == current.epoch {
        return true;
    }
    let Some(owned) = &request.owned else { return false };
    epoch < current.epoch
        && epoch == current.previous_epoch
        && partitions(owned).all(|partition| current.assigned.contains_key(&partition))
}

/// Whether each field is the request's, or else the `known` one.
fn has_fields(stored: &MemberMetadata, known: Option<&MemberMetadata>, request: &ConsumerHeartbeat) -> bool {
    let has_topics = match &request.topic_names {
        Some(names) => *names == *stored.topic_names,
        None => known.is_none_or(|known| known.topic_names == stored.topic_names),
    };
    let has_timeout = match request.rebalance_timeout_ms {
        ..0 => known.is_none_or(|known| known.rebalance_timeout_ms == stored.rebalance_timeout_ms),
        ms => ms == stored.rebalance_timeout_ms,
    };
    let pattern = request.pattern.as_deref().or(known.and_then(|known| known.pattern.as_deref()));
    let rack_id = request.rack_id.as_deref().or(known.and_then(|known| known.rack_id.as_deref()));
    let instance_id = request.instance_id.as_deref().or(known.and_then(|known| known.instance_id.as_deref()));
    has_topics
        && has_timeout
        && stored.pattern.as_deref() == pattern.filter(|pattern| !pattern.is_empty())
        && stored.rack_id.as_deref() == rack_id
        && stored.instance_id.as_deref() == instance_id
        && stored.client_id == request.client_id
        && stored.client_host == request.client_host
        && stored.classic.is_none()
}

fn assert_counts(state: &State) {
    let members = || state.members.values();
    let named = members().flat_map(|member| member.metadata.topic_names.iter());
    let matched = state.resolved.values().flat_map(|resolved| &resolved.topics);
    state.subscribed.assert_counts(named.chain(matched));
    state.patterns.assert_counts(members().filter_map(|member| member.metadata.pattern.as_ref()));
    let classic = members().filter(|member| member.is_classic()).count();
    assert_eq!(state.classic_members, classic, "the count of classic members must match the members");
}
