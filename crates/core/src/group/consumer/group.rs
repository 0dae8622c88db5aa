//! One consumer group: its staged state, and the timers and requests of its members. Both protocols use these operations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;

use super::held::{Api, AssignmentRequest, HeldRequests, Respond};
use super::migration;
use super::planner::Planner;
use super::reconcile;
use super::request::{Computed, HeartbeatReply, JOIN_EPOCH, RemovalCause};
use super::state::{Member, State};
use crate::group::action::{Action, JoinResponse, Note, Refusal, Response};
use crate::group::context::StepContext;
use crate::group::event::{Event, JobId};
use crate::group::groups::Group;
use crate::group::member::millis;
use crate::group::pacing::waiting_interval;
use crate::group::records::{
    ConsumerRecord, CurrentAssignment, MemberMetadata, MemberState, Record, partitions_of,
};
use crate::group::size::check_fits;
use crate::group::staged::Staged;
use crate::group::subscription::CONSUMER_PROTOCOL;
use crate::group::timers::{ConsumerTimer, Timer};

/// A group of the consumer protocol. It may have members of the classic protocol too.
#[derive(Debug)]
pub(in crate::group) struct ConsumerGroup {
    pub(super) id: Arc<str>,
    pub(super) state: Staged<State>,
    pub(super) planner: Planner,
    pub(super) held: HeldRequests,
    /// For each member without its full target assignment, the time since which it has been waiting.
    pub(super) waiting_since: BTreeMap<Arc<str>, Instant>,
    /// The members whose assignment may have changed within their epoch, and that have not reported it as owned since. Only that
    /// report proves that the response arrived, since librdkafka sends no full heartbeat after a timeout.
    pub(super) unconfirmed: BTreeSet<Arc<str>>,
    pub(super) origin: Origin,
    pub(super) closing: Option<Closing>,
    /// Whether the records of a downgrade did not fit into a batch. The downgrade is retried once a member leaves.
    pub(super) is_too_large_to_downgrade: bool,
    /// The group is being deleted.
    pub(in crate::group) is_dead: bool,
}

#[derive(Debug)]
pub(super) enum Origin {
    /// No record of the group is committed. If the first ones are rejected, this classic group takes its place again.
    New(Option<Group>),
    Stored,
}

/// The group's tombstones are staged. With their commit, a classic group takes its place.
#[derive(Debug)]
pub(super) struct Closing {
    /// The classic group that takes over. `None` if the group has no members.
    pub(super) successor: Option<Group>,
    /// Requests of members, which the successor handles.
    pub(super) deferred: Vec<Event>,
}

impl ConsumerGroup {
    pub(super) fn new(id: Arc<str>, state: State, origin: Origin) -> ConsumerGroup {
        ConsumerGroup {
            state: Staged::new(id.clone(), state),
            planner: Planner::new(id.clone()),
            id,
            held: HeldRequests::default(),
            waiting_since: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            origin,
            closing: None,
            is_too_large_to_downgrade: false,
            is_dead: false,
        }
    }

    /// The group from the last value of each of its keys. It needs [`ConsumerGroup::resume`].
    pub(in crate::group) fn loaded(id: Arc<str>, records: &[ConsumerRecord]) -> ConsumerGroup {
        let mut group = ConsumerGroup::new(id, State::loaded(records), Origin::Stored);
        group.pause();
        group
    }

    /// Reverts to the committed state, after a load or a rollback. That state does not show which responses arrived, so each
    /// member is sent its assignment until it confirms it.
    pub(super) fn pause(&mut self) {
        let head = self.state.head();
        self.waiting_since.clear();
        self.unconfirmed = head.members.keys().cloned().collect();
        self.planner.pause(head);
    }

    /// Continues after a load or a rollback. Members without a timer get a full timeout.
    pub(in crate::group) fn resume(&mut self, ctx: &mut StepContext) {
        for (id, member) in &self.state.head().members {
            if !ctx.timers.is_set(&Timer::Session { group: self.id.clone(), member: id.clone() }) {
                self.keep_session(id, member, ctx);
            }
            if member.current.state == MemberState::Unrevoked {
                self.expect_rebalance(id, member, ctx);
            }
        }
        self.planner.resume(&mut self.state, ctx.topics);
        self.advance(ctx);
    }

    /// Performs the work that the changes so far require, and appends the staged changes.
    pub(super) fn advance(&mut self, ctx: &mut StepContext) {
        if self.closing.is_none() && !self.is_dead && !self.downgrade(ctx) {
            self.planner.plan(&mut self.state, ctx);
        }
        ctx.subscribers.follow(&self.id, &self.state.head().subscribed);
        if self.planner.patterns.is_any_used() {
            ctx.subscribers.with_patterns.insert(self.id.clone());
        } else {
            ctx.subscribers.with_patterns.remove(&self.id);
        }
        self.state.flush(ctx);
    }

    /// Begins to become a classic group, if only classic members are left. Returns whether it does.
    fn downgrade(&mut self, ctx: &mut StepContext) -> bool {
        if self.planner.is_paused() || self.is_too_large_to_downgrade {
            return false;
        }
        let Some((group, record)) = migration::downgraded(&self.id, self.state.head(), ctx) else {
            return false;
        };
        self.close(Some((Group::Classic(Box::new(group)), record)), ctx);
        true
    }

    /// Stages the group's tombstones and the record of its successor, as one change.
    pub(super) fn close(&mut self, successor: Option<(Group, Record)>, ctx: &mut StepContext) {
        let (successor, record) = successor.unzip();
        self.held.reject_all(ErrorCode::RebalanceInProgress, ctx.actions);
        let mut records = self.tombstones();
        records.extend(record);
        self.state.stage(None, records);
        self.closing = Some(Closing { successor, deferred: Vec::new() });
    }

    /// The tombstones of the group's records, in the order that Kafka's loader expects: members first, and the group epoch last.
    pub(in crate::group) fn tombstones(&self) -> Vec<Record> {
        let records = self.state.head().records().into_iter().rev().map(ConsumerRecord::into_tombstone);
        Record::from_consumer_group(&self.id, records)
    }

    pub(in crate::group) fn computed(&mut self, job: JobId, result: Computed, ctx: &mut StepContext) {
        if self.planner.end_job(job) && self.closing.is_none() && !self.is_dead {
            self.planner.apply(result, &mut self.state, ctx);
            self.schedule_release(ctx);
            self.advance(ctx);
        }
    }

    /// A subscribed topic was created, deleted or replaced, or has more partitions.
    pub(in crate::group) fn topics_changed(&mut self, ctx: &mut StepContext) {
        self.planner.topics_changed(&mut self.state);
        self.advance(ctx);
    }

    pub(in crate::group) fn deadline(&mut self, timer: ConsumerTimer, ctx: &mut StepContext) {
        match timer {
            ConsumerTimer::Release => {
                for (id, requested) in self.held.release(self.state.head().target.epoch, ctx.now) {
                    self.respond(&id, requested, ctx);
                }
                self.schedule_release(ctx);
            }
            ConsumerTimer::Patterns(topics) => self.planner.patterns.invalidate(&topics),
            ConsumerTimer::Capacity => self.planner.check_capacity(ctx),
            ConsumerTimer::Rebalance(id) => {
                let is_late =
                    |member: &Member| member.is_classic() || member.current.state == MemberState::Unrevoked;
                if self.state.head().members.get(&id).is_some_and(is_late) {
                    self.remove_member(&id, RemovalCause::RebalanceTimeout, ctx);
                }
            }
        }
        self.advance(ctx);
    }

    pub(in crate::group) fn session_deadline(&mut self, id: &Arc<str>, ctx: &mut StepContext) {
        if self.state.head().members.contains_key(id) {
            self.remove_member(id, RemovalCause::SessionTimeout, ctx);
            self.advance(ctx);
        }
    }

    pub(in crate::group) fn append_timed_out(&mut self, ctx: &mut StepContext) {
        self.reject_all(ErrorCode::CoordinatorNotAvailable, ctx.actions);
        self.state.timed_out(ctx);
    }

    /// Rejects all pending requests.
    pub(in crate::group) fn reject_all(&mut self, error: ErrorCode, actions: &mut Vec<Action>) {
        self.state.reject_all(error, actions);
        self.held.reject_all(error, actions);
        let deferred = self.closing.iter_mut().flat_map(|closing| closing.deferred.drain(..));
        let rejected = deferred.filter_map(|event| event.rejected(error));
        actions.extend(rejected.map(|(slot, response)| Action::Reply { slot, response }));
    }

    /// The member that has sent a request.
    pub(super) fn member(&self, id: &str, instance_id: Option<&str>) -> Result<&Member, ErrorCode> {
        let head = self.state.head();
        match instance_id.map(|instance_id| head.instance(instance_id)) {
            None => head.members.get(id).ok_or(ErrorCode::UnknownMemberId),
            Some(None) => Err(ErrorCode::UnknownMemberId),
            Some(Some((holder, member))) if &**holder == id => Ok(member),
            Some(Some(_)) => Err(ErrorCode::FencedInstanceId),
        }
    }

    /// Adds or changes a member. A static one takes over the partitions of the `replaced` member. Returns whether the group
    /// needs another target because of it. A refusal changes nothing.
    pub(super) fn update_member(
        &mut self,
        id: &Arc<str>,
        metadata: MemberMetadata,
        replaced: Option<&Arc<str>>,
        ctx: &mut StepContext,
    ) -> Result<bool, Refusal> {
        let (records, needs_target) = self.member_change(id, metadata, replaced, ctx)?;
        self.state.stage(Some(id), records);
        if let Some(replaced) = replaced {
            self.forget(replaced, RemovalCause::Replaced, ctx);
        }
        Ok(needs_target)
    }

    /// The records and the result of [`ConsumerGroup::update_member`], unless a batch cannot hold them.
    pub(super) fn member_change(
        &self,
        id: &Arc<str>,
        metadata: MemberMetadata,
        replaced: Option<&Arc<str>>,
        ctx: &StepContext,
    ) -> Result<(Vec<Record>, bool), Refusal> {
        let head = self.state.head();
        let old = head.members.get(replaced.unwrap_or(id));
        let is_alike = |old: &MemberMetadata| {
            (&old.topic_names, &old.pattern, &old.assignor)
                == (&metadata.topic_names, &metadata.pattern, &metadata.assignor)
        };

        // A running assignor job knows only the replaced member's id.
        let needs_target =
            !old.is_some_and(|old| is_alike(&old.metadata)) || (replaced.is_some() && head.needs_target());
        let mut records = Vec::new();
        if let Some((replaced, old)) = replaced.zip(old) {
            let current =
                CurrentAssignment { epoch: JOIN_EPOCH, previous_epoch: JOIN_EPOCH, ..(*old.current).clone() };
            let new = Member {
                metadata: Arc::new(metadata),
                target: old.target.clone(),
                current: Arc::new(current),
            };
            records.extend(Member::tombstones(replaced).into_iter().chain(new.records(id)));
        } else if old.is_none_or(|old| *old.metadata != metadata) {
            records.push(ConsumerRecord::Member(id.clone(), Some(Arc::new(metadata))));
        }
        if needs_target {
            records.push(head.next_epoch());
        }

        let records = Record::from_consumer_group(&self.id, records);
        if !records.is_empty() {
            check_fits(&records, "the member", ctx.config)?;
        }
        Ok((records, needs_target))
    }

    pub(super) fn remove_member(&mut self, id: &Arc<str>, cause: RemovalCause, ctx: &mut StepContext) {
        let next_epoch = self.state.head().next_epoch();
        self.stage(id, Member::tombstones(id).into_iter().chain([next_epoch]));
        self.forget(id, cause, ctx);
    }

    fn forget(&mut self, id: &Arc<str>, cause: RemovalCause, ctx: &mut StepContext) {
        let error = match cause {
            RemovalCause::Replaced => ErrorCode::FencedInstanceId,
            _ => ErrorCode::UnknownMemberId,
        };
        self.held.reject(id, error, ctx.actions);
        self.waiting_since.remove(id);
        self.unconfirmed.remove(id);
        self.is_too_large_to_downgrade = false;
        ctx.cancel_session(&self.id, id);
        ctx.timers.cancel(&self.rebalance_timer(id));
        ctx.note(&self.id, Note::Removed { member: id.clone(), cause });
    }

    /// Stages a change of one member.
    pub(super) fn stage(&mut self, member: &Arc<str>, records: impl IntoIterator<Item = ConsumerRecord>) {
        self.state.stage(Some(member), Record::from_consumer_group(&self.id, records));
    }

    /// Responds to a member, or holds its request.
    pub(super) fn respond_or_hold(
        &mut self,
        id: &Arc<str>,
        request: AssignmentRequest,
        respond: Respond,
        ctx: &mut StepContext,
    ) {
        // The member's earlier request reports outdated partitions, and the client no longer waits for its response.
        self.held.reject(id, ErrorCode::CoordinatorNotAvailable, ctx.actions);
        let head = self.state.head();
        if let Some(member) = head.members.get(id) {
            self.keep_session(id, member, ctx);
        }

        // After a rollback, no target assignment is being computed, so there is nothing to wait for.
        if respond == Respond::AtOnce || !head.needs_target() || self.planner.is_paused() {
            return self.respond(id, request, ctx);
        }

        let until = self.held.hold(id.clone(), request, head.group.epoch, ctx.now);
        let timer = self.timer(ConsumerTimer::Release);
        if !ctx.timers.is_set(&timer) {
            ctx.timers.set(timer, until);
        }
    }

    fn schedule_release(&self, ctx: &mut StepContext) {
        let timer = self.timer(ConsumerTimer::Release);
        match self.held.next_due(self.state.head().target.epoch, ctx.now) {
            Some(at) => ctx.timers.set(timer, at),
            None => ctx.timers.cancel(&timer),
        }
    }

    /// Reconciles a member, and replies once its assignment is committed.
    fn respond(&mut self, id: &Arc<str>, request: AssignmentRequest, ctx: &mut StepContext) {
        let head = self.state.head();
        let Some(mut member) = head.members.get(id).cloned() else {
            return ctx.actions.push(request.rejected(id, ErrorCode::UnknownMemberId));
        };
        let next = if self.planner.is_target_incomplete() {
            reconcile::provisional(head, &member, request.claimed.as_ref())
        } else {
            reconcile::next(head, &member, request.claimed.as_ref())
        };
        if cfg!(debug_assertions) {
            self.assert_reconciled(&member, next.as_ref(), request.claimed.as_ref());
        }
        let is_reassigned =
            next.as_ref().is_some_and(|next| !next.assigned.keys().eq(member.current.assigned.keys()));
        let former_epoch = member.current.epoch;
        if let Some(next) = next {
            member.current = Arc::new(next);
            self.stage(id, [ConsumerRecord::Current(id.clone(), Some(member.current.clone()))]);
            ctx.timers.cancel(&self.rebalance_timer(id));
        }

        let response = match request.api {
            Api::Heartbeat { needs_assignment } => {
                if member.current.state == MemberState::Unrevoked {
                    self.expect_rebalance(id, &member, ctx);
                }
                let assigned = member.current.assigned.keys().copied();
                if request.claimed.as_ref().is_some_and(|claimed| reconcile::partitions(claimed).eq(assigned))
                {
                    self.unconfirmed.remove(id);
                } else if is_reassigned && member.current.epoch == former_epoch {
                    self.unconfirmed.insert(id.clone());
                }
                debug_assert!(
                    !is_reassigned
                        || self.survives_lost_response(
                            id,
                            former_epoch,
                            &member.current,
                            request.claimed.as_ref()
                        ),
                    "an assignment must be resent until the member confirms it"
                );
                let sends = needs_assignment || is_reassigned || self.unconfirmed.contains(id);
                Response::ConsumerHeartbeat(Ok(HeartbeatReply {
                    member_id: id.clone(),
                    member_epoch: member.current.epoch,
                    interval: self.interval(id, &member, ctx),
                    assignment: sends.then(|| Arc::new(partitions_of(&member.current.assigned))),
                }))
            }
            Api::ClassicJoin => {
                // The member must send SyncGroup within its rebalance timeout.
                ctx.set(self.rebalance_timer(id), millis(member.metadata.rebalance_timeout_ms));
                Response::Join(join_response(id, &member))
            }
        };
        self.state.reply_for(id, request.slot, response, ctx);
    }

    fn interval(&mut self, id: &Arc<str>, member: &Member, ctx: &StepContext) -> Duration {
        let head = self.state.head();
        let usual = ctx.settings(&self.id).consumer_heartbeat_interval;
        let pattern = member.metadata.pattern.as_deref();
        let awaits_topics = pattern.is_some_and(|pattern| self.planner.patterns.is_unfinished(pattern));
        if head.has_its_target(member) && !head.needs_target() && !awaits_topics {
            self.waiting_since.remove(id);
            return usual;
        }
        let since = *self.waiting_since.entry(id.clone()).or_insert(ctx.now);
        waiting_interval(ctx.now.saturating_duration_since(since), usual)
    }

    pub(super) fn keep_session(&self, id: &Arc<str>, member: &Member, ctx: &mut StepContext) {
        let timeout = match &member.metadata.classic {
            Some(classic) => millis(classic.session_timeout_ms),
            None => ctx.settings(&self.id).consumer_session_timeout,
        };
        ctx.set_session(&self.id, id, timeout);
    }

    /// Starts the member's rebalance timeout, unless it runs already.
    pub(super) fn expect_rebalance(&self, id: &Arc<str>, member: &Member, ctx: &mut StepContext) {
        let timer = self.rebalance_timer(id);
        if !ctx.timers.is_set(&timer) {
            ctx.set(timer, millis(member.metadata.rebalance_timeout_ms));
        }
    }

    pub(super) fn rebalance_timer(&self, member: &Arc<str>) -> Timer {
        self.timer(ConsumerTimer::Rebalance(member.clone()))
    }

    fn timer(&self, timer: ConsumerTimer) -> Timer {
        Timer::Consumer { group: self.id.clone(), timer }
    }
}

/// The JoinGroup response for a classic member, with its epoch as the generation. The group has no leader, so that
/// no client assigns.
fn join_response(id: &Arc<str>, member: &Member) -> JoinResponse {
    JoinResponse {
        error: None,
        generation: member.current.epoch,
        protocol_type: Some(Arc::from(CONSUMER_PROTOCOL)),
        protocol_name: member.protocols().first().map(|protocol| protocol.name.clone()),
        leader: Arc::from(""),
        skip_assignment: false,
        member_id: id.clone(),
        members: Vec::new(),
    }
}
