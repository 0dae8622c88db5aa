//! Checks the requests for share groups, and passes them to their group.

use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::event::{JOIN, ShareEvent, ShareHeartbeat, ShareResponse};
use super::group::ShareGroup;
use super::state::ShareState;
use super::storage::{Client, Command};
use crate::group::context::StepContext;
use crate::group::groups::{Group, Groups};
use crate::group::{NAME_LEN_MAX, Refusal, Response, Slot};

pub(in crate::group) fn step(groups: &mut Groups, event: ShareEvent, ctx: &mut StepContext) {
    match event {
        ShareEvent::Heartbeat { slot, request } => heartbeat(groups, slot, *request, ctx),
        ShareEvent::AlterOffsets { slot, group, offsets } => {
            let client = Client { slot, deletes_group: false };
            command(groups, &group, client, Command::AlterOffsets(offsets), ctx);
        }
        ShareEvent::DeleteOffsets { slot, group, topics } => {
            let client = Client { slot, deletes_group: false };
            command(groups, &group, client, Command::DeleteOffsets(topics), ctx);
        }
        ShareEvent::Assigned { group, job, target } => {
            if let Some(Group::Share(share)) = groups.get_mut(&group) {
                share.assigned(job, target, ctx);
            }
        }
        ShareEvent::StatesChanged { group, job, failures } => {
            let Some(Group::Share(share)) = groups.get_mut(&group) else { return };
            if let Some(slot) = share.states_changed(job, failures, ctx) {
                ctx.write_deletion(groups, slot, &group);
            }
        }
    }
}

/// Deletes the state of the group's partitions, and then the group.
pub(in crate::group) fn delete_group(
    groups: &mut Groups,
    slot: Slot,
    group_id: Arc<str>,
    ctx: &mut StepContext,
) {
    command(groups, &group_id, Client { slot, deletes_group: true }, Command::DeleteGroup, ctx);
}

fn heartbeat(groups: &mut Groups, slot: Slot, request: ShareHeartbeat, ctx: &mut StepContext) {
    let id = request.group_id.clone();
    let joins = request.member_epoch == JOIN;
    match request.validate().and_then(|()| find(groups, &id, joins, ctx)) {
        Ok(group) => group.heartbeat(slot, request, ctx),
        Err(mut refusal) => {
            // The member may come from a mirror's source. This error makes it join again, while GROUP_ID_NOT_FOUND would end it.
            if refusal.code == ErrorCode::GroupIdNotFound && !joins && ctx.topics.has_had_mirror() {
                refusal = ErrorCode::UnknownMemberId.into();
            }
            ctx.reply(slot, Response::Share(ShareResponse::Heartbeat(Err(refusal))));
        }
    }
    remove_if_unused(groups, &id);
}

fn command(groups: &mut Groups, id: &Arc<str>, client: Client, command: Command, ctx: &mut StepContext) {
    if id.is_empty() || id.len() > NAME_LEN_MAX {
        return client.refuse(ErrorCode::InvalidGroupId, ctx.actions);
    }
    let creates = matches!(command, Command::AlterOffsets(_));
    let is_void = matches!(&command, Command::AlterOffsets(offsets) if offsets.is_empty());
    match find(groups, id, creates, ctx) {
        Ok(group) if is_void && group.is_empty() => {
            ctx.reply(client.slot, Response::Share(ShareResponse::Offsets(Ok(Default::default()))))
        }
        Ok(group) => group.command(client, command, ctx),
        Err(refusal) => client.refuse(refusal, ctx.actions),
    }
    remove_if_unused(groups, id);
}

/// The share group of this id. With `creates`, a free id gets one.
fn find<'a>(
    groups: &'a mut Groups,
    id: &Arc<str>,
    creates: bool,
    ctx: &StepContext,
) -> Result<&'a mut ShareGroup, Refusal> {
    if creates && groups.get(id).is_none() && !ctx.offsets.has_any(id) {
        groups.insert(id.clone(), Group::Share(Box::new(ShareGroup::new(id.clone(), ShareState::default()))));
    }
    match groups.get_mut(id) {
        Some(Group::Share(group)) => Ok(&mut **group),
        other => Err(not_found(id, creates || other.is_some())),
    }
}

/// Kafka's error for an id that is free, or that a group of another kind has.
pub(super) fn not_found(id: &str, is_taken: bool) -> Refusal {
    let message =
        if is_taken { format!("Group {id} is not a share group.") } else { format!("Group {id} not found.") };
    Refusal::new(ErrorCode::GroupIdNotFound, message)
}

/// A rejected request leaves no group behind.
fn remove_if_unused(groups: &mut Groups, id: &str) {
    if matches!(groups.get(id), Some(Group::Share(group)) if !group.exists()) {
        groups.remove(id);
    }
}
