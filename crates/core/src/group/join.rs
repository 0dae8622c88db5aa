//! JoinGroup (Kafka's `GroupMetadataManager.classicGroupJoin`).

use std::sync::Arc;

use norn_protocol::ErrorCode;
use uuid::Uuid;

use super::action::{JoinResponse, Response};
use super::append::{FollowUp, Replaced};
use super::config::{NEW_MEMBER_JOIN_TIMEOUT, PENDING_MEMBERS_MAX};
use super::context::StepContext;
use super::event::{JoinRequest, Slot};
use super::member::{Member, millis};
use super::state::{ClassicGroup, State};
use super::timers::Timer;

impl ClassicGroup {
    /// Handles JoinGroup: the member joins the next generation, or gets the current one if nothing has changed.
    pub(super) fn join(&mut self, slot: Slot, request: JoinRequest, ctx: &mut StepContext) {
        if self.is_dead() {
            return ctx.reject_join(slot, request.member_id, ErrorCode::CoordinatorNotAvailable);
        }
        if !self.has_space_for(&request.member_id, ctx) {
            self.drop_member(&request.member_id, ctx);
            ctx.reject_join(slot, no_member(), ErrorCode::GroupMaxSizeReached);
            return self.maybe_complete_join(ctx);
        }
        if !self.supports(&request.protocol_type, &request.protocols) {
            return ctx.reject_join(slot, request.member_id, ErrorCode::InconsistentGroupProtocol);
        }
        if request.member_id.is_empty() {
            self.join_unknown(slot, request, ctx);
        } else if self.pending_join.contains(&request.member_id) && request.instance_id.is_none() {
            let member_id = request.member_id.clone();
            self.add_and_rebalance(slot, member_id, request, ctx);
        } else {
            match self.validate_member(&request.member_id, request.instance_id.as_deref()) {
                Ok(()) => self.rejoin(slot, request, ctx),
                Err(error) => ctx.reject_join(slot, request.member_id, error),
            }
        }
    }

    /// Whether the group is below its maximum size. During a rebalance only members that have joined count, so that
    /// the last to rejoin are rejected; otherwise all members do.
    fn has_space_for(&self, member_id: &str, ctx: &StepContext) -> bool {
        match &self.state {
            State::Empty | State::Dead => true,
            State::PreparingRebalance(_) => {
                let waits = self.members.get(member_id).is_some_and(|member| member.awaiting_join.is_some());
                waits || self.members.awaiting_join() < ctx.config.members_max
            }
            State::CompletingRebalance { .. } | State::Stable => {
                self.members.contains(member_id) || self.members.len() < ctx.config.members_max
            }
        }
    }

    fn join_unknown(&mut self, slot: Slot, request: JoinRequest, ctx: &mut StepContext) {
        let new_id =
            member_id_for(request.instance_id.as_ref().unwrap_or(&request.client_id), request.fresh_id);
        let existing = request.instance_id.as_ref().and_then(|instance| self.static_members.get(instance));
        if let Some(old_id) = existing.cloned() {
            self.replace_static(slot, old_id, new_id, request, ctx);
        } else if request.instance_id.is_none() && request.requires_known_member_id {
            if self.pending_join.len() >= ctx.config.members_max.min(PENDING_MEMBERS_MAX) {
                return ctx.reject_join(slot, no_member(), ErrorCode::GroupMaxSizeReached);
            }
            self.pending_join.insert(new_id.clone());
            let session_timeout = request.session_timeout();
            ctx.set_session(&self.id, &new_id, session_timeout);
            ctx.reject_join(slot, new_id, ErrorCode::MemberIdRequired);
        } else {
            self.add_and_rebalance(slot, new_id, request, ctx);
        }
    }

    fn add_and_rebalance(
        &mut self,
        slot: Slot,
        member_id: Arc<str>,
        mut request: JoinRequest,
        ctx: &mut StepContext,
    ) {
        if let State::PreparingRebalance(joining) = &mut self.state
            && let Some(initial) = &mut joining.initial
        {
            initial.member_added = true;
        }
        let protocol_type = std::mem::replace(&mut request.protocol_type, no_member());
        self.add(Member::new(member_id.clone(), slot, request), protocol_type);
        ctx.set_session(&self.id, &member_id, NEW_MEMBER_JOIN_TIMEOUT);
        self.rebalance(ctx);
    }

    /// A member joins again. Whether that causes a rebalance depends on the group's state.
    fn rejoin(&mut self, slot: Slot, request: JoinRequest, ctx: &mut StepContext) {
        let member = self.members.get(&request.member_id).expect("validated");
        let unchanged = member.protocols == request.protocols;
        let keeps_generation = match &self.state {
            // The first response may have been lost.
            State::CompletingRebalance { .. } => unchanged,
            // A leader that joins again requests a rebalance, since topics may have changed.
            State::Stable => unchanged && !self.is_leader(&request.member_id),
            State::PreparingRebalance(_) => false,
            State::Empty | State::Dead => {
                return ctx.reject_join(slot, request.member_id, ErrorCode::UnknownMemberId);
            }
        };
        if keeps_generation {
            self.keep_session(&request.member_id, ctx);
            let response = self.join_response(&request.member_id);
            ctx.reply(slot, Response::Join(response));
        } else {
            self.await_rebalance(slot, request, ctx);
            self.rebalance(ctx);
        }
    }

    /// Stores a member's new settings and protocols. Its JoinGroup stays pending until the rebalance ends.
    fn await_rebalance(&mut self, slot: Slot, request: JoinRequest, ctx: &mut StepContext) {
        let pending = request.pending_at(slot);
        let earlier = self.members.update(&request.member_id, |member| {
            member.rebalance_timeout_ms = request.rebalance_timeout_ms();
            member.session_timeout_ms = request.session_timeout_ms;
            member.awaiting_join.replace(pending)
        });
        self.members.set_protocols(&request.member_id, request.protocols);
        if let Some(earlier) = earlier.expect("the caller has looked it up") {
            // The member has retried its JoinGroup, most likely on another connection, so the client will not read this reply.
            ctx.reject_join(earlier.slot, request.member_id, ErrorCode::RebalanceInProgress);
        }
    }

    /// A static member joins without its id, as after a restart. It keeps its place under a new id, and requests with
    /// the old one are fenced (KIP-345).
    fn replace_static(
        &mut self,
        slot: Slot,
        old_id: Arc<str>,
        new_id: Arc<str>,
        mut request: JoinRequest,
        ctx: &mut StepContext,
    ) {
        let leader = self.leader.clone();
        self.rename_static(&old_id, &new_id, ctx);
        let member = self.members.get(&new_id).expect("just renamed");
        let replaced = Replaced {
            generation: self.generation,
            new_id: new_id.clone(),
            old_id,
            leader,
            protocols: member.protocols.clone(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
        };
        request.member_id = new_id.clone();
        self.await_rebalance(slot, request, ctx);

        let session_timeout = self.members.get(&new_id).expect("just renamed").session_timeout();
        ctx.set_session(&self.id, &new_id, session_timeout);
        match &self.state {
            State::Stable if self.select_protocol() == self.protocol => {
                let assignments = self
                    .members
                    .iter()
                    .map(|member| (member.id.clone(), member.assignment.clone()))
                    .collect();
                let record = self.record(&assignments);
                let follow_up =
                    FollowUp::StaticMember { group: self.id.clone(), replaced: Box::new(replaced) };
                ctx.append(vec![record], None, follow_up);
            }
            // In CompletingRebalance, the leader's assignment may use the old id already: all members have to rejoin.
            _ => self.rebalance(ctx),
        }
    }

    /// Changes the id of a static member. Pending requests with the old id are fenced.
    fn rename_static(&mut self, old_id: &Arc<str>, new_id: &Arc<str>, ctx: &mut StepContext) {
        if !self.members.rename(old_id, new_id) {
            return;
        }
        let pending = self.members.update(new_id, |member| {
            if let Some(instance_id) = &member.instance_id {
                self.static_members.insert(instance_id.clone(), new_id.clone());
            }
            member.is_new = false;
            (member.awaiting_join.take(), member.awaiting_sync.take())
        });
        let (join, sync) = pending.expect("just renamed");
        if self.is_leader(old_id) {
            self.leader = Some(new_id.clone());
        }
        if self.pending_sync.remove(old_id) {
            self.pending_sync.insert(new_id.clone());
        }
        ctx.cancel_session(&self.id, old_id);
        if let Some(pending) = join {
            ctx.reject_join(pending.slot, old_id.clone(), ErrorCode::FencedInstanceId);
        }
        if let Some(slot) = sync {
            ctx.reject_sync(slot, ErrorCode::FencedInstanceId);
        }
    }

    /// Handles the outcome of writing a static member's new id.
    pub(super) fn static_member_written(
        &mut self,
        replaced: Replaced,
        result: Result<(), ErrorCode>,
        ctx: &mut StepContext,
    ) {
        if result.is_err() {
            ctx.appends.rebase_replacements(&replaced);
        }

        let Some(session_timeout) = self.members.get(&replaced.new_id).map(Member::session_timeout) else {
            return;
        };
        // A rebalance that has begun meanwhile answers the join itself.
        if self.state != State::Stable || self.generation != replaced.generation {
            return;
        }

        // In a Stable group, a member's join is only pending because of this record.
        let pending = self.members.update(&replaced.new_id, |member| member.awaiting_join.take()).flatten();
        if let Err(error) = result {
            if let Some(pending) = pending {
                ctx.reject_join(pending.slot, no_member(), error);
            }
            self.members.set_protocols(&replaced.new_id, replaced.protocols);
            self.members.update(&replaced.new_id, |member| {
                member.session_timeout_ms = replaced.session_timeout_ms;
                member.rebalance_timeout_ms = replaced.rebalance_timeout_ms;
            });
            self.rename_static(&replaced.new_id, &replaced.old_id, ctx);
            return ctx.set_session(&self.id, &replaced.old_id, millis(replaced.session_timeout_ms));
        }
        ctx.set_session(&self.id, &replaced.new_id, session_timeout);
        if let Some(pending) = pending {
            let response = if pending.knows_skip_assignment {
                let skip_assignment = self.is_leader(&replaced.new_id);
                JoinResponse { skip_assignment, ..self.join_response(&replaced.new_id) }
            } else {
                // An older client would compute an assignment if the response named it as the leader, and a Stable
                // group does not accept one.
                let leader = replaced.leader.unwrap_or_else(no_member);
                JoinResponse { leader, members: Vec::new(), ..self.join_response(&replaced.new_id) }
            };
            ctx.reply(pending.slot, Response::Join(response));
        }
    }

    /// Handles a timeout of the append that stores a static member's new id. The member keeps the id, and may join again.
    pub(super) fn static_member_timed_out(
        &mut self,
        member_id: &str,
        error: ErrorCode,
        ctx: &mut StepContext,
    ) {
        // If the group is no longer Stable, the rebalance answers the join.
        if !self.is_stable() {
            return;
        }
        if let Some(pending) = self.members.update(member_id, |member| member.awaiting_join.take()).flatten()
        {
            self.keep_session(member_id, ctx);
            ctx.reject_join(pending.slot, no_member(), error);
        }
    }

    /// The response that describes the current generation to a member.
    pub(super) fn join_response(&self, member_id: &Arc<str>) -> JoinResponse {
        let leads = self.is_leader(member_id);
        JoinResponse {
            error: None,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_else(no_member),
            skip_assignment: false,
            member_id: member_id.clone(),
            members: if leads { self.joined_members() } else { Vec::new() },
        }
    }

    /// Removes a member without a rebalance. Its pending requests are rejected.
    pub(super) fn drop_member(&mut self, member_id: &Arc<str>, ctx: &mut StepContext) {
        ctx.cancel_session(&self.id, member_id);
        let Some(member) = self.remove(member_id) else { return };
        if let Some(pending) = member.awaiting_join {
            ctx.reject_join(pending.slot, no_member(), ErrorCode::UnknownMemberId);
        }
        if let Some(slot) = member.awaiting_sync {
            ctx.reject_sync(slot, ErrorCode::UnknownMemberId);
        }
        if self.pending_sync.is_empty() {
            ctx.timers.cancel(&Timer::Sync { group: self.id.clone() });
        }
    }
}

/// The empty id, which makes a client drop its own.
fn no_member() -> Arc<str> {
    Arc::from("")
}

pub(super) fn member_id_for(name: &str, fresh: Uuid) -> Arc<str> {
    Arc::from(format!("{name}-{fresh}"))
}
