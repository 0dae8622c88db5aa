//! Handles the requests of members other than JoinGroup: SyncGroup, Heartbeat and LeaveGroup.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::ErrorCode;

use super::action::{LeftMember, Response, SyncResponse};
use super::append::FollowUp;
use super::context::StepContext;
use super::event::{AppendToken, HeartbeatRequest, LeavingMember, Slot, SyncRequest};
use super::state::{AssignmentAppend, ClassicGroup, State};
use super::timers::Timer;

impl ClassicGroup {
    /// Handles SyncGroup: the leader sends the assignment, and all members get theirs once it is in the log.
    pub(super) fn sync(&mut self, slot: Slot, request: SyncRequest, ctx: &mut StepContext) {
        if let Err(error) = self.validate_sync(&request) {
            return ctx.reject_sync(slot, error);
        }
        match &self.state {
            State::Empty => ctx.reject_sync(slot, ErrorCode::UnknownMemberId),
            State::Dead => ctx.reject_sync(slot, ErrorCode::CoordinatorNotAvailable),
            State::PreparingRebalance(_) => ctx.reject_sync(slot, ErrorCode::RebalanceInProgress),
            State::CompletingRebalance { assignment } => {
                let assignment = *assignment;
                self.synced(&request.member_id, ctx);
                self.await_assignment(slot, request, assignment, ctx);
            }
            State::Stable => {
                self.synced(&request.member_id, ctx);
                self.keep_session(&request.member_id, ctx);
                let response = self.sync_response(&request.member_id);
                ctx.reply(slot, Response::Sync(response));
            }
        }
    }

    fn validate_sync(&self, request: &SyncRequest) -> Result<(), ErrorCode> {
        if self.is_dead() {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        self.validate_member(&request.member_id, request.instance_id.as_deref())?;
        if request.generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }

        let differs = |requested: &Option<Arc<str>>, ours: &Option<Arc<str>>| {
            requested.is_some() && ours.is_some() && requested != ours
        };
        if differs(&request.protocol_type, &self.protocol_type)
            || differs(&request.protocol_name, &self.protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    fn synced(&mut self, member_id: &str, ctx: &mut StepContext) {
        self.pending_sync.remove(member_id);
        if self.pending_sync.is_empty() {
            ctx.timers.cancel(&Timer::Sync { group: self.id.clone() });
        }
    }

    fn await_assignment(
        &mut self,
        slot: Slot,
        request: SyncRequest,
        assignment: Option<AssignmentAppend>,
        ctx: &mut StepContext,
    ) {
        if assignment.is_some_and(|append| append.timed_out) {
            return ctx.reject_sync(slot, ErrorCode::CoordinatorNotAvailable);
        }
        let earlier = self.members.update(&request.member_id, |member| member.awaiting_sync.replace(slot));
        if let Some(earlier) = earlier.expect("validated") {
            // The member has sent the request again, most likely on another connection, and does not read this reply.
            ctx.reject_sync(earlier, ErrorCode::RebalanceInProgress);
        }
        // Only the first assignment of a generation is written: a leader that syncs again gets that one.
        if self.is_leader(&request.member_id) && assignment.is_none() {
            let given: BTreeMap<Arc<str>, Bytes> = request.assignments.into_iter().collect();
            let of = |id: &Arc<str>| given.get(id).cloned().unwrap_or_default();
            let assignments: BTreeMap<_, _> =
                self.members.iter().map(|member| (member.id.clone(), of(&member.id))).collect();
            let record = self.record(&assignments);
            let follow_up = FollowUp::Assignment { group: self.id.clone(), assignments };
            let token = ctx.append(vec![record], None, follow_up);
            let assignment = Some(AssignmentAppend { token, timed_out: false });
            self.state = State::CompletingRebalance { assignment };
        }
    }

    fn sync_response(&self, member_id: &str) -> SyncResponse {
        SyncResponse {
            error: None,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            assignment: self
                .members
                .get(member_id)
                .map(|member| member.assignment.clone())
                .unwrap_or_default(),
        }
    }

    /// The append of this generation's assignment, if it has this token.
    pub(super) fn assignment_append(&mut self, token: AppendToken) -> Option<&mut AssignmentAppend> {
        match &mut self.state {
            State::CompletingRebalance { assignment } => {
                assignment.as_mut().filter(|append| append.token == token)
            }
            _ => None,
        }
    }

    /// Handles the outcome of writing an assignment. It is ignored if the group has begun another rebalance.
    pub(super) fn assignment_written(
        &mut self,
        token: AppendToken,
        assignments: BTreeMap<Arc<str>, Bytes>,
        result: Result<(), ErrorCode>,
        ctx: &mut StepContext,
    ) {
        if self.assignment_append(token).is_none() {
            return;
        }
        if let Err(error) = result {
            self.fail_syncs(error, ctx);
            self.state = State::CompletingRebalance { assignment: None };
            return self.rebalance(ctx);
        }
        self.enter(State::Stable, ctx.wall);
        for (member_id, assignment) in assignments {
            self.members.update(&member_id, |member| member.assignment = assignment);
        }

        let mut waiting = Vec::new();
        self.members.update_all(|member| {
            if let Some(slot) = member.awaiting_sync.take() {
                waiting.push((member.id.clone(), slot));
            }
        });
        for (member_id, slot) in waiting {
            self.keep_session(&member_id, ctx);
            ctx.reply(slot, Response::Sync(self.sync_response(&member_id)));
        }
    }

    /// Handles a timeout of the assignment's append. The assignment may still be committed, and then takes effect. No second
    /// assignment is written, since it would be unclear which of the two a later coordinator loads.
    pub(super) fn assignment_timed_out(
        &mut self,
        token: AppendToken,
        error: ErrorCode,
        ctx: &mut StepContext,
    ) {
        if let Some(append) = self.assignment_append(token) {
            append.timed_out = true;
            self.fail_syncs(error, ctx);
        }
    }

    /// Handles Heartbeat: renews the session, and informs the member of a rebalance.
    pub(super) fn heartbeat(
        &mut self,
        request: &HeartbeatRequest,
        ctx: &mut StepContext,
    ) -> Result<(), ErrorCode> {
        if self.is_dead() {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        self.validate_member(&request.member_id, request.instance_id.as_deref())?;
        if request.generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.keep_session(&request.member_id, ctx);
        match &self.state {
            State::PreparingRebalance(_) => Err(ErrorCode::RebalanceInProgress),
            // Members send heartbeats as soon as they have the response to their JoinGroup.
            State::CompletingRebalance { .. } | State::Stable => Ok(()),
            State::Empty | State::Dead => Err(ErrorCode::UnknownMemberId),
        }
    }

    /// Renews the member's session.
    pub(super) fn keep_session(&self, member_id: &str, ctx: &mut StepContext) {
        if let Some(member) = self.members.get(member_id) {
            ctx.set_session(&self.id, &member.id, member.session_timeout());
        }
    }

    /// Handles LeaveGroup: removes these members, then rebalances the others.
    pub(super) fn leave(&mut self, slot: Slot, leaving: Vec<LeavingMember>, ctx: &mut StepContext) {
        if self.is_dead() {
            return ctx.reply(slot, Response::Leave(Err(ErrorCode::CoordinatorNotAvailable)));
        }
        let mut left = Vec::with_capacity(leaving.len());
        for member in leaving {
            let error = self.remove_leaving(&member, ctx).err();
            left.push(LeftMember { member_id: member.member_id, instance_id: member.instance_id, error });
        }
        if left.iter().any(|member| member.error.is_none()) {
            self.rebalance_after_removal(ctx);
        }
        ctx.reply_when_written(slot, Response::Leave(Ok(left)));
    }

    fn remove_leaving(&mut self, leaving: &LeavingMember, ctx: &mut StepContext) -> Result<(), ErrorCode> {
        let instance_id = leaving.instance_id.as_deref();
        let member_id = if leaving.member_id.is_empty() {
            let by_instance = instance_id.and_then(|instance_id| self.static_members.get(instance_id));
            by_instance.ok_or(ErrorCode::UnknownMemberId)?.clone()
        } else {
            if !self.pending_join.contains(&leaving.member_id) {
                self.validate_member(&leaving.member_id, instance_id)?;
            }
            leaving.member_id.clone()
        };
        self.drop_member(&member_id, ctx);
        Ok(())
    }
}
