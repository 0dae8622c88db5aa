//! ConsumerGroupHeartbeat (Kafka's `GroupMetadataManager.consumerGroupHeartbeat`).

use std::sync::Arc;
use std::time::Duration;

use norn_protocol::ErrorCode;

use super::group::ConsumerGroup;
use super::held::{Api, AssignmentRequest, Respond};
use super::reconcile::partitions;
use super::request::{AWAY_EPOCH, ConsumerHeartbeat, HeartbeatReply, JOIN_EPOCH, RemovalCause};
use crate::group::action::{Refusal, Response};
use crate::group::config::{METADATA_BYTES_MAX, NAME_LEN_MAX};
use crate::group::context::StepContext;
use crate::group::event::Slot;
use crate::group::records::{ConsumerRecord, CurrentAssignment, MemberMetadata, MemberState, Owned};

/// Checks that the group's records can store what the request names.
pub(super) fn validate_lengths(request: &ConsumerHeartbeat) -> Result<(), Refusal> {
    let invalid = |text: String| Err(Refusal::new(ErrorCode::InvalidRequest, text));
    if request.group_id.is_empty() || request.member_id.is_empty() {
        return invalid("GroupId and MemberId can't be empty.".to_owned());
    }

    let fields = [
        ("GroupId", Some(&request.group_id)),
        ("MemberId", Some(&request.member_id)),
        ("InstanceId", request.instance_id.as_ref()),
        ("RackId", request.rack_id.as_ref()),
        ("SubscribedTopicRegex", request.pattern.as_ref()),
    ];
    if let Some((field, _)) =
        fields.iter().find(|(_, text)| text.is_some_and(|text| text.len() > NAME_LEN_MAX))
    {
        return invalid(format!("{field} can't be longer than {NAME_LEN_MAX} bytes."));
    }
    if request.topic_names.iter().flatten().map(|name| name.len() + 2).sum::<usize>() > METADATA_BYTES_MAX {
        return invalid(format!(
            "SubscribedTopicNames can't be longer than {METADATA_BYTES_MAX} bytes in all."
        ));
    }
    Ok(())
}

impl ConsumerGroup {
    pub(super) fn heartbeat(&mut self, slot: Slot, request: ConsumerHeartbeat, ctx: &mut StepContext) {
        let replaced = match self.admit(&request, ctx) {
            Ok(replaced) => replaced,
            Err(refusal) => return ctx.reply(slot, Response::ConsumerHeartbeat(Err(refusal))),
        };
        if !self.state.accepts() {
            if let Some(member) = self.state.head().members.get(&request.member_id) {
                self.keep_session(&request.member_id, member, ctx);
            }
            let refusal = ErrorCode::CoordinatorNotAvailable.into();
            ctx.reply(slot, Response::ConsumerHeartbeat(Err(refusal)));
        } else if request.member_epoch < JOIN_EPOCH {
            self.leave(slot, &request, ctx);
        } else {
            self.stay(slot, request, replaced, ctx);
        }
    }

    /// Checks a heartbeat against the members. Returns the static member that it replaces.
    pub(super) fn admit(
        &self,
        request: &ConsumerHeartbeat,
        ctx: &StepContext,
    ) -> Result<Option<Arc<str>>, Refusal> {
        if self.is_dead {
            return Err(ErrorCode::CoordinatorNotAvailable.into());
        }

        let head = self.state.head();
        let id = &request.member_id;
        if request.member_epoch != JOIN_EPOCH {
            let member = self
                .member(id, request.instance_id.as_deref())
                .map_err(|code| self.unknown(code, request))?;
            return validate_epoch(&member.current, request).map(|()| None);
        }

        let is_member = head.members.contains_key(id);
        let members_max = ctx.config.consumer.members_max;
        match request.instance_id.as_ref().and_then(|instance| Some((instance, head.instance(instance)?))) {
            Some((instance, (holder, member))) if holder != id => {
                // A classic static member sends no leave request when it stops, so it may be replaced at any time.
                if !is_member && (member.current.epoch == AWAY_EPOCH || member.is_classic()) {
                    return Ok(Some(holder.clone()));
                }
                let text = format!(
                    "Static member {id} with instance id {instance} cannot join the group because the instance id is \
                     owned by member {holder}."
                );
                Err(Refusal::new(ErrorCode::UnreleasedInstanceId, text))
            }
            _ if !is_member && head.members.len() >= members_max => {
                let text =
                    format!("The consumer group has reached its maximum capacity of {members_max} members.");
                Err(Refusal::new(ErrorCode::GroupMaxSizeReached, text))
            }
            _ => Ok(None),
        }
    }

    fn unknown(&self, code: ErrorCode, request: &ConsumerHeartbeat) -> Refusal {
        let group = &self.id;
        let id = &request.member_id;
        let text = match &request.instance_id {
            None => format!("Member {id} is not a member of group {group}."),
            Some(instance) if code == ErrorCode::UnknownMemberId => {
                format!("Instance id {instance} is unknown.")
            }
            Some(instance) => {
                format!("Static member {id} with instance id {instance} was fenced by another member.")
            }
        };
        Refusal::new(code, text)
    }

    fn stay(
        &mut self,
        slot: Slot,
        mut request: ConsumerHeartbeat,
        replaced: Option<Arc<str>>,
        ctx: &mut StepContext,
    ) {
        let id = request.member_id.clone();
        let joins = request.member_epoch == JOIN_EPOCH;
        // A member that joins sends all fields.
        let known = if joins { None } else { self.state.head().members.get(&id) };
        let has_missed_epoch = known.is_none_or(|member| member.current.epoch != request.member_epoch);
        let api = Api::Heartbeat { needs_assignment: has_missed_epoch || request.is_full() };
        let old = known.map(|member| member.metadata.clone()).unwrap_or_default();
        let metadata = updated(&old, &mut request);
        let pattern = metadata.pattern.clone();
        let needs_target = match self.update_member(&id, metadata, replaced.as_ref(), ctx) {
            Ok(needs_target) => needs_target,
            Err(refusal) => return ctx.reply(slot, Response::ConsumerHeartbeat(Err(refusal))),
        };
        let is_new = pattern != old.pattern;
        let needs_match = pattern.is_some_and(|pattern| {
            let session_timeout = ctx.settings(&self.id).consumer_session_timeout;
            self.planner.patterns.seen(&pattern, request.describer, is_new, ctx.now, session_timeout)
        });
        let claimed = if joins { Some(Default::default()) } else { request.owned };
        let respond = if joins || needs_target { Respond::WithTarget } else { Respond::AtOnce };
        self.respond_or_hold(&id, AssignmentRequest { slot, api, claimed }, respond, ctx);
        if joins || needs_target || needs_match {
            self.advance(ctx);
        } else {
            self.state.flush(ctx);
        }
    }

    fn leave(&mut self, slot: Slot, request: &ConsumerHeartbeat, ctx: &mut StepContext) {
        let id = &request.member_id;
        let returns = request.member_epoch == AWAY_EPOCH && request.instance_id.is_some();
        let returning = if returns { self.state.head().members.get(id) } else { None };
        match returning {
            Some(member) => {
                let epoch = AWAY_EPOCH;
                let state = MemberState::Stable;
                let revoking = Owned::new();
                let away = CurrentAssignment { epoch, state, revoking, ..(*member.current).clone() };
                self.stage(id, [ConsumerRecord::Current(id.clone(), Some(Arc::new(away)))]);
                self.held.reject(id, ErrorCode::FencedMemberEpoch, ctx.actions);
                ctx.timers.cancel(&self.rebalance_timer(id));
            }
            None => self.remove_member(id, RemovalCause::Left, ctx),
        }

        debug_assert!(
            self.held.members().all(|held| held != id),
            "a member that has left must not have a held request"
        );
        let response = HeartbeatReply {
            member_id: id.clone(),
            member_epoch: request.member_epoch,
            interval: Duration::ZERO,
            assignment: None,
        };
        self.state.reply_for(id, slot, Response::ConsumerHeartbeat(Ok(response)), ctx);
        self.advance(ctx);
    }
}

/// The member's metadata after a heartbeat. It takes the names of the topics out of the request.
pub(super) fn updated(old: &MemberMetadata, request: &mut ConsumerHeartbeat) -> MemberMetadata {
    let either = |new: &Option<Arc<str>>, old: &Option<Arc<str>>| new.as_ref().or(old.as_ref()).cloned();
    MemberMetadata {
        instance_id: either(&request.instance_id, &old.instance_id),
        rack_id: either(&request.rack_id, &old.rack_id),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topic_names: request.topic_names.take().map_or_else(|| old.topic_names.clone(), Arc::new),
        pattern: either(&request.pattern, &old.pattern).filter(|pattern| !pattern.is_empty()),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            ..0 => old.rebalance_timeout_ms,
            ms => ms,
        },
        assignor: either(&request.assignor.map(|assignor| Arc::from(assignor.name())), &old.assignor),
        classic: None,
    }
}

/// Checks a heartbeat's member epoch. The previous epoch is accepted from a member that reports only assigned partitions as
/// owned, since a response may have been lost.
fn validate_epoch(current: &CurrentAssignment, request: &ConsumerHeartbeat) -> Result<(), Refusal> {
    let received = request.member_epoch;
    let known = current.epoch;
    if received < JOIN_EPOCH || received == known {
        return Ok(());
    }

    let claims_assigned = (request.owned.as_ref())
        .is_some_and(|owned| partitions(owned).all(|partition| current.assigned.contains_key(&partition)));
    if received < known && received == current.previous_epoch && claims_assigned {
        return Ok(());
    }

    let relation = if received > known { "greater" } else { "smaller" };
    let text = format!(
        "The consumer group member has a {relation} member epoch ({received}) than the one known by the group coordinator \
         ({known}). The member must abandon all its partitions and rejoin."
    );
    Err(Refusal::new(ErrorCode::FencedMemberEpoch, text))
}
