//! The requests of classic members in a consumer group.
//!
//! A classic member is reconciled with its JoinGroup, which names the partitions that it owns. Its SyncGroup returns the
//! assignment. Its heartbeats report a rebalance whenever another JoinGroup would change something.

use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::classic_format;
use super::group::ConsumerGroup;
use super::held::{Api, AssignmentRequest, Respond};
use super::reconcile::can_acquire;
use super::request::RemovalCause;
use super::state::Member;
use crate::group::action::{LeftMember, Response, SyncResponse};
use crate::group::context::StepContext;
use crate::group::event::{Event, HeartbeatRequest, JoinRequest, LeavingMember, Slot, SyncRequest};
use crate::group::join::member_id_for;
use crate::group::records::{ClassicMetadata, MemberMetadata, MemberState, partitions_of};
use crate::group::subscription::CONSUMER_PROTOCOL;
use crate::metadata::MigrationPolicy;

/// The longest string of a record's key.
const MEMBER_ID_LEN_MAX: usize = i16::MAX as usize;

impl ConsumerGroup {
    pub(in crate::group) fn classic_join(&mut self, slot: Slot, request: JoinRequest, ctx: &mut StepContext) {
        if self.is_dead || !self.state.accepts() {
            return ctx.reject_join(slot, request.member_id, ErrorCode::CoordinatorNotAvailable);
        }
        if self.is_empty() {
            return self.yield_to_classic(slot, request, ctx);
        }

        let subscription = match classic_format::subscription(&request.protocols, ctx.topics) {
            Ok(subscription) if self.supports(&request) => subscription,
            _ => return ctx.reject_join(slot, request.member_id, ErrorCode::InconsistentGroupProtocol),
        };
        let replaced = match self.admit_classic(&request, ctx) {
            Ok(replaced) => replaced,
            Err(error) => return ctx.reject_join(slot, request.member_id, error),
        };
        let mut id = request.member_id.clone();
        if id.is_empty() {
            id = member_id_for(request.instance_id.as_ref().unwrap_or(&request.client_id), request.fresh_id);
            if request.instance_id.is_none() && request.requires_known_member_id {
                return ctx.reject_join(slot, id, ErrorCode::MemberIdRequired);
            }
        }

        let metadata = MemberMetadata {
            rebalance_timeout_ms: request.rebalance_timeout_ms(),
            instance_id: request.instance_id,
            rack_id: subscription.rack_id,
            client_id: request.client_id,
            client_host: request.client_host,
            topic_names: Arc::new(subscription.topic_names),
            pattern: None,
            assignor: None,
            classic: Some(ClassicMetadata {
                session_timeout_ms: request.session_timeout_ms,
                protocols: request.protocols,
            }),
        };
        if let Err(refusal) = self.update_member(&id, metadata, replaced.as_ref(), ctx) {
            return ctx.reject_join(slot, request.member_id, refusal.code);
        }
        ctx.timers.cancel(&self.rebalance_timer(&id));

        let requested = AssignmentRequest { slot, api: Api::ClassicJoin, claimed: Some(subscription.owned) };
        self.respond_or_hold(&id, requested, Respond::WithTarget, ctx);
        self.advance(ctx);
    }

    /// Converts an empty group to a classic group, which then handles the request. The group keeps its offsets.
    fn yield_to_classic(&mut self, slot: Slot, request: JoinRequest, ctx: &mut StepContext) {
        if !request.member_id.is_empty() {
            return ctx.reject_join(slot, request.member_id, ErrorCode::UnknownMemberId);
        }
        if request.protocol_type.is_empty() || request.protocols.is_empty() {
            return ctx.reject_join(slot, request.member_id, ErrorCode::InconsistentGroupProtocol);
        }
        self.close(None, ctx);
        if let Some(closing) = &mut self.closing {
            closing.deferred.push(Event::Join { slot, request });
        }
        self.advance(ctx);
    }

    /// Whether the request shares a protocol with all classic members. The group needs one to become a classic group.
    fn supports(&self, request: &JoinRequest) -> bool {
        let head = self.state.head();
        &*request.protocol_type == CONSUMER_PROTOCOL
            && request
                .protocols
                .iter()
                .any(|protocol| head.protocols.count(&protocol.name) == head.classic_members)
    }

    /// Checks that a classic member may join. Returns the static member that it replaces.
    fn admit_classic(&self, request: &JoinRequest, ctx: &StepContext) -> Result<Option<Arc<str>>, ErrorCode> {
        let head = self.state.head();
        let config = &ctx.config.consumer;
        let id = &request.member_id;
        let instance_id = request.instance_id.as_deref();
        let holder = instance_id.and_then(|instance_id| head.instance(instance_id));
        // A dynamic member with an unknown id may have got it with MEMBER_ID_REQUIRED.
        let existing = match instance_id {
            _ if id.is_empty() => holder.map(|(_, member)| member),
            Some(_) => Some(self.member(id, instance_id)?),
            None => head.members.get(id),
        };
        if id.len() > MEMBER_ID_LEN_MAX {
            return Err(ErrorCode::InvalidRequest);
        }
        if config.migration == MigrationPolicy::Disabled && !existing.is_some_and(Member::is_classic) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if existing.is_none() && head.members.len() >= config.members_max {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        Ok(holder.map(|(holder, _)| holder.clone()).filter(|holder| holder != id))
    }

    pub(in crate::group) fn classic_sync(
        &mut self,
        slot: Slot,
        request: &SyncRequest,
        ctx: &mut StepContext,
    ) {
        let id = &request.member_id;
        let member = match self.validate_sync(request) {
            Ok(member) => member,
            Err(error) => return ctx.reject_sync(slot, error),
        };
        self.keep_session(id, member, ctx);

        // A member that must revoke partitions needs to get its new assignment first.
        if member.current.epoch < self.state.head().target.epoch
            && member.current.state != MemberState::Unrevoked
        {
            return ctx.reject_sync(slot, ErrorCode::RebalanceInProgress);
        }
        ctx.timers.cancel(&self.rebalance_timer(id));

        let assigned = partitions_of(&member.current.assigned);
        let response = SyncResponse {
            error: None,
            protocol_type: Some(Arc::from(CONSUMER_PROTOCOL)),
            protocol_name: member.protocols().first().map(|protocol| protocol.name.clone()),
            assignment: classic_format::encode_assignment(&assigned, member.protocols(), ctx.topics),
        };
        self.state.reply_for(id, slot, Response::Sync(response), ctx);
    }

    fn validate_sync(&self, request: &SyncRequest) -> Result<&Member, ErrorCode> {
        let member =
            self.classic_member(&request.member_id, request.instance_id.as_deref(), request.generation)?;
        let protocol = member.protocols().first().map(|protocol| &protocol.name);
        if request.protocol_type.as_deref().is_some_and(|kind| kind != CONSUMER_PROTOCOL)
            || request.protocol_name.as_ref().is_some_and(|name| Some(name) != protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(member)
    }

    pub(in crate::group) fn classic_heartbeat(
        &self,
        request: &HeartbeatRequest,
        ctx: &mut StepContext,
    ) -> Result<(), ErrorCode> {
        let head = self.state.head();
        let id = &request.member_id;
        let member = self.classic_member(id, request.instance_id.as_deref(), request.generation)?;
        self.keep_session(id, member, ctx);
        let must_join = match member.current.state {
            MemberState::Unrevoked => true,
            // An upgrade that is rejected must not have begun a rebalance.
            _ if self.planner.is_target_incomplete() || !self.is_stored() => false,
            _ if member.current.epoch < head.target.epoch => true,
            MemberState::Unreleased => can_acquire(head, member),
            MemberState::Stable => false,
        };
        if must_join {
            self.expect_rebalance(id, member, ctx);
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }

    fn classic_member(
        &self,
        id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<&Member, ErrorCode> {
        match self.member(id, instance_id)? {
            member if !member.is_classic() => Err(ErrorCode::UnknownMemberId),
            member if member.current.epoch != generation => Err(ErrorCode::IllegalGeneration),
            member => Ok(member),
        }
    }

    /// LeaveGroup. An administrator removes members of both protocols with it.
    pub(in crate::group) fn classic_leave(
        &mut self,
        slot: Slot,
        leaving: Vec<LeavingMember>,
        ctx: &mut StepContext,
    ) {
        if self.is_dead || !self.state.accepts() {
            return ctx.reply(slot, Response::Leave(Err(ErrorCode::CoordinatorNotAvailable)));
        }
        let mut left = Vec::with_capacity(leaving.len());
        for LeavingMember { member_id, instance_id } in leaving {
            let holder =
                instance_id.as_deref().and_then(|instance_id| self.state.head().instance(instance_id));
            let id = match holder {
                Some((holder, _)) if member_id.is_empty() => holder.clone(),
                _ => member_id.clone(),
            };
            let error = self.member(&id, instance_id.as_deref()).err();
            if error.is_none() {
                self.remove_member(&id, RemovalCause::Left, ctx);
            }
            left.push(LeftMember { member_id, instance_id, error });
        }
        self.state.reply_after_all(slot, Response::Leave(Ok(left)), ctx);
        self.advance(ctx);
    }
}
