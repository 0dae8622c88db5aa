//! Creates consumer groups, and replaces a group by one of the other type.
//!
//! The tombstones of the old group and the records of the new one are one change. An upgrade takes effect at once, and is
//! undone if that change is rejected. A downgrade takes effect with its commit, and requests wait until then.

use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::allowance::Allowance;
use super::group::{ConsumerGroup, Origin};
use super::heartbeat::{updated, validate_lengths};
use super::migration;
use super::request::{ConsumerHeartbeat, JOIN_EPOCH};
use super::state::State;
use crate::group::action::{Note, Refusal, Response};
use crate::group::context::StepContext;
use crate::group::error;
use crate::group::event::{AppendToken, Event, Slot};
use crate::group::group_type::GroupType;
use crate::group::groups::{Group, Groups};
use crate::group::records::{MemberMetadata, Record};
use crate::group::size::check_fits;
use crate::group::staged::RETRY;
use crate::group::timers::Timer;

/// The maximum number of requests that wait for a downgrade.
const DEFERRED_MAX: usize = 10_000;

/// Handles ConsumerGroupHeartbeat.
pub(in crate::group) fn heartbeat(
    groups: &mut Groups,
    slot: Slot,
    request: ConsumerHeartbeat,
    ctx: &mut StepContext,
) {
    if let Err(refusal) = validate_lengths(&request).and_then(|()| ensure_group(groups, &request, ctx)) {
        return ctx.reply(slot, Response::ConsumerHeartbeat(Err(refusal)));
    }
    groups.consumer_mut(&request.group_id).expect("ensured above").heartbeat(slot, request, ctx);
}

/// Creates the group for a member that joins. A refusal changes nothing.
fn ensure_group(
    groups: &mut Groups,
    request: &ConsumerHeartbeat,
    ctx: &mut StepContext,
) -> Result<(), Refusal> {
    let id = &request.group_id;
    let joins = request.member_epoch == JOIN_EPOCH;
    let classic = match groups.get(id) {
        Some(Group::Consumer(_)) => return Ok(()),
        Some(group) if group.is_dead() => return Err(ErrorCode::CoordinatorNotAvailable.into()),
        Some(Group::Classic(classic)) if joins => Some(&**classic),
        None if joins => None,
        // The member may come from a mirror's source. This error makes it join again, while GROUP_ID_NOT_FOUND would be fatal for
        // it.
        Some(Group::Classic(_)) | None if ctx.topics.has_had_mirror() || ctx.offsets.has_copies(id) => {
            return Err(ErrorCode::UnknownMemberId.into());
        }
        Some(_) => {
            return Err(Refusal::new(
                ErrorCode::GroupIdNotFound,
                format!("Group {id} is not a consumer group."),
            ));
        }
        None => {
            return Err(Refusal::new(ErrorCode::GroupIdNotFound, format!("Consumer group {id} not found.")));
        }
    };
    let mut records: Vec<_> =
        classic.map(|_| Record::Group { group: id.clone(), value: None }).into_iter().collect();
    records.extend(Record::from_consumer_group(id, migration::upgraded(classic, ctx)?));
    check_fits(&records, "the group", ctx.config)?;

    let mut group = ConsumerGroup::new(id.clone(), State::default(), Origin::New(None));
    group.state.stage(None, records);
    group.planner.allowance = Allowance::of(group.state.head());
    let replaced = group.admit(request, ctx)?;
    let metadata = updated(&MemberMetadata::default(), &mut request.clone());
    group.member_change(&request.member_id, metadata, replaced.as_ref(), ctx)?;
    if let Some(classic) = groups.classic_mut(id) {
        classic.suspend(ctx);
    }
    for (member_id, member) in &group.state.head().members {
        group.keep_session(member_id, member, ctx);
        ctx.timers.cancel(&group.rebalance_timer(member_id));
    }
    group.origin = Origin::New(groups.remove(id));
    groups.insert(id.clone(), Group::Consumer(Box::new(group)));
    Ok(())
}

/// Keeps a member's request while its group becomes a classic one. Returns any other event.
pub(in crate::group) fn defer(groups: &mut Groups, event: Event, ctx: &mut StepContext) -> Option<Event> {
    let is_of_member = matches!(
        event,
        Event::Join { .. }
            | Event::Sync { .. }
            | Event::Heartbeat { .. }
            | Event::Leave { .. }
            | Event::ConsumerHeartbeat { .. }
    );
    if !is_of_member {
        return Some(event);
    }

    let group = event.group().and_then(|id| groups.consumer_mut(id));
    let Some(ConsumerGroup { closing: Some(closing), state, .. }) = group else { return Some(event) };
    if state.accepts() && closing.deferred.len() < DEFERRED_MAX {
        closing.deferred.push(event);
    } else if let Some((slot, response)) = event.rejected(ErrorCode::CoordinatorNotAvailable) {
        ctx.reply(slot, response);
    }
    None
}

/// Handles the outcome of a consumer group's append. Returns the requests that have waited for a downgrade.
pub(in crate::group) fn written(
    groups: &mut Groups,
    id: &Arc<str>,
    token: AppendToken,
    result: Result<(), ErrorCode>,
    ctx: &mut StepContext,
) -> Vec<Event> {
    let Some(group) = groups.consumer_mut(id) else { return Vec::new() };
    match (group.state.written(token, result, ctx), result) {
        (true, Err(cause)) => roll_back(groups, id, cause, ctx),
        // The changes of the rejected append follow in smaller batches.
        (false, Err(_)) => group.state.flush(ctx),
        (_, Ok(())) => {
            let closed = if group.state.is_idle() { group.closing.take() } else { None };
            let origin = std::mem::replace(&mut group.origin, Origin::Stored);
            if matches!(origin, Origin::New(Some(old)) if !old.is_empty()) {
                ctx.note(id, Note::Migrated { to: GroupType::Consumer });
            }
            group.state.flush(ctx);
            if let Some(closed) = closed {
                if closed.successor.is_some() {
                    ctx.note(id, Note::Migrated { to: GroupType::Classic });
                }
                replace(groups, id, closed.successor, ctx);
                return closed.deferred;
            }
        }
    }
    Vec::new()
}

/// Rolls the group back to its committed state. If it has none, the classic group that it replaced is restored.
fn roll_back(groups: &mut Groups, id: &Arc<str>, cause: ErrorCode, ctx: &mut StepContext) {
    let Some(group) = groups.consumer_mut(id) else { return };
    ctx.note(id, Note::RolledBack { cause });
    group.reject_all(error::from_append(cause), ctx.actions);
    if let Origin::New(predecessor) = &mut group.origin {
        let predecessor = predecessor.take();
        return replace(groups, id, predecessor, ctx);
    }
    group.is_too_large_to_downgrade |= group.closing.take().is_some() && error::is_too_large(cause);
    group.pause();

    let resume = Timer::Resume { group: id.clone() };
    if !ctx.timers.is_set(&resume) {
        ctx.set(resume, RETRY);
    }
}

/// Replaces a consumer group by a classic one. Even without a successor, an empty group remains to own the offsets.
fn replace(groups: &mut Groups, id: &Arc<str>, successor: Option<Group>, ctx: &mut StepContext) {
    ctx.subscribers.forget(id);
    groups.remove(id);
    match successor {
        Some(successor) => groups.insert(id.clone(), successor),
        None if ctx.offsets.has_stored(id) => groups.ensure(id),
        None => {}
    }
    if let Some(classic) = groups.classic_mut(id) {
        classic.resume(ctx);
    }
}
