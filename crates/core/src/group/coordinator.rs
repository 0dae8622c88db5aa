//! The coordinator of all groups that belong to one partition of `__consumer_offsets`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use norn_protocol::{ErrorCode, ProducerId};

use super::action::{Action, LeftMember, Response};
use super::append::{Appends, FollowUp, PendingAppend};
use super::cleanup::Cleanup;
use super::config::{GroupConfig, METADATA_BYTES_MAX, NAME_LEN_MAX};
use super::context::StepContext;
use super::error;
use super::event::{
    AppendToken, Event, HeartbeatRequest, JoinRequest, LeaveRequest, LeavingMember, Slot, SyncRequest,
};
use super::offsets::Offsets;
use super::records::Record;
use super::state::Group;
use super::timers::{Timer, Timers};
use super::topics::Topics;
use super::transaction::TransactionWrite;
use crate::Millis;

/// The loaded groups of one partition. A [`Loader`](super::Loader) creates the coordinator.
///
/// It never writes itself: it orders appends, and keeps the replies that depend on them until the records are
/// committed. The caller must pass requests and perform appends in order.
#[derive(Debug, Default)]
pub struct Coordinator {
    pub(super) config: GroupConfig,
    pub(super) groups: BTreeMap<Arc<str>, Group>,
    pub(super) offsets: Offsets,
    pub(super) timers: Timers,
    pub(super) appends: Appends,
    pub(super) cleanup: Cleanup,
}

impl Coordinator {
    /// Handles one event at `now`, given the existing topics. `wall` is the commit time of records. Adds to
    /// `actions`.
    pub fn step(
        &mut self,
        event: Event,
        now: Instant,
        wall: Millis,
        topics: &dyn Topics,
        actions: &mut Vec<Action>,
    ) {
        let (groups, ctx) = &mut self.context(now, wall, topics, actions);
        match event {
            Event::Join { slot, request } => join(groups, slot, request, ctx),
            Event::Sync { slot, request } => sync(groups, slot, request, ctx),
            Event::Heartbeat { slot, request } => heartbeat(groups, slot, &request, ctx),
            Event::Leave { slot, request } => leave(groups, slot, request, ctx),
            Event::CommitOffsets { slot, request } => ctx.commit_offsets(groups, slot, request),
            Event::DeleteOffsets { slot, request } => ctx.delete_offsets(groups, slot, request),
            Event::DeleteGroup { slot, group_id } => ctx.delete_group(groups, slot, &group_id),
            Event::EndTransaction { slot, ending } => ctx.end_transaction(slot, ending),
            Event::TopicsDeleted => ctx.begin_cleanup(false),
            Event::Appended { token, result } => appended(groups, token, result, ctx),
            Event::DeadlineReached => deadline_reached(groups, ctx),
        }
    }

    /// The time of the next [`Event::DeadlineReached`].
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// The number of appends without an outcome, and of groups with offsets in such appends.
    pub fn uncommitted(&self) -> usize {
        self.appends.count() + self.offsets.groups_in_flight()
    }

    /// Ends the coordinator, since its partition has another leader or its log has failed. All pending requests are
    /// answered with NOT_COORDINATOR.
    pub fn unload(mut self, actions: &mut Vec<Action>) {
        let error = ErrorCode::NotCoordinator;
        for append in self.appends.drain() {
            if let Some((slot, response)) = append.reply {
                actions.push(Action::Reply { slot, response: response.failed(error) });
            }
        }
        for group in self.groups.values_mut() {
            group.reject_all(error, actions);
        }
    }

    pub(super) fn context<'a>(
        &'a mut self,
        now: Instant,
        wall: Millis,
        topics: &'a dyn Topics,
        actions: &'a mut Vec<Action>,
    ) -> (&'a mut Groups, StepContext<'a>) {
        let Coordinator { config, groups, offsets, timers, appends, cleanup } = self;
        let ctx = StepContext {
            now,
            wall,
            config,
            timers,
            appends,
            offsets,
            cleanup,
            topics,
            actions,
            appended: None,
        };
        (groups, ctx)
    }
}

pub(super) type Groups = BTreeMap<Arc<str>, Group>;

fn join(groups: &mut Groups, slot: Slot, request: JoinRequest, ctx: &mut StepContext) {
    if let Err(error) = validate_join(&request, ctx.config) {
        return ctx.reject_join(slot, request.member_id, error);
    }
    let group_id = request.group_id.clone();
    if request.member_id.is_empty() {
        groups.entry(group_id.clone()).or_insert_with(|| Group::new(group_id.clone()));
    }
    let Some(group) = groups.get_mut(&group_id) else {
        return ctx.reject_join(slot, request.member_id, ErrorCode::UnknownMemberId);
    };
    group.join(slot, request, ctx);
    if group.is_untouched() && !ctx.offsets.has_any(&group_id) {
        groups.remove(&group_id);
    }
}

fn validate_join(request: &JoinRequest, config: &GroupConfig) -> Result<(), ErrorCode> {
    let valid_session = config.session_timeout_ms_min..=config.session_timeout_ms_max;
    if !is_valid_group_id(&request.group_id) {
        return Err(ErrorCode::InvalidGroupId);
    }
    if !valid_session.contains(&request.session_timeout_ms) {
        return Err(ErrorCode::InvalidSessionTimeout);
    }
    let names = [&request.client_id, &request.client_host, &request.protocol_type];
    let names = names.into_iter().chain(&request.instance_id);
    let names = names.chain(request.protocols.iter().map(|protocol| &protocol.name));
    if names.into_iter().any(|name| name.len() > NAME_LEN_MAX) {
        return Err(ErrorCode::InvalidRequest);
    }
    // The group's record, which has one of them for each member, could not be written.
    if request.protocols.iter().map(|protocol| protocol.metadata.len()).sum::<usize>() > METADATA_BYTES_MAX {
        return Err(ErrorCode::InvalidRequest);
    }
    Ok(())
}

/// Whether a group with members may have this id. Groups that only commit offsets may have an empty one.
fn is_valid_group_id(group_id: &str) -> bool {
    !group_id.is_empty() && group_id.len() <= NAME_LEN_MAX
}

fn sync(groups: &mut Groups, slot: Slot, request: SyncRequest, ctx: &mut StepContext) {
    match find(groups, &request.group_id) {
        Ok(group) => group.sync(slot, request, ctx),
        Err(error) => ctx.reject_sync(slot, error),
    }
}

fn heartbeat(groups: &mut Groups, slot: Slot, request: &HeartbeatRequest, ctx: &mut StepContext) {
    let result = find(groups, &request.group_id).and_then(|group| group.heartbeat(request, ctx));
    ctx.reply(slot, Response::Heartbeat(result));
}

fn leave(groups: &mut Groups, slot: Slot, request: LeaveRequest, ctx: &mut StepContext) {
    match find(groups, &request.group_id) {
        Ok(group) => group.leave(slot, request.members, ctx),
        // For a missing group, each member gets its own error, as in Kafka's `GroupCoordinatorService.leaveGroup`.
        Err(ErrorCode::UnknownMemberId) => {
            let unknown = |member: LeavingMember| LeftMember {
                member_id: member.member_id,
                instance_id: member.instance_id,
                error: Some(ErrorCode::UnknownMemberId),
            };
            let members = request.members.into_iter().map(unknown).collect();
            ctx.reply(slot, Response::Leave(Ok(members)));
        }
        Err(error) => ctx.reply(slot, Response::Leave(Err(error))),
    }
}

/// The group of a member. The members of a missing group are unknown.
fn find<'a>(groups: &'a mut Groups, group_id: &str) -> Result<&'a mut Group, ErrorCode> {
    if !is_valid_group_id(group_id) {
        return Err(ErrorCode::InvalidGroupId);
    }
    groups.get_mut(group_id).ok_or(ErrorCode::UnknownMemberId)
}

fn appended(groups: &mut Groups, token: AppendToken, result: Result<(), ErrorCode>, ctx: &mut StepContext) {
    ctx.appends.ended(token, result);
    while let Some((ended, append, result)) = ctx.appends.next_ended(token) {
        ctx.timers.cancel(&Timer::Append(ended));
        ctx.offsets.end(ended, &append.records);
        complete_append(groups, ended, append, result, ctx);
    }
}

/// Completes an append: applies its records, if they were committed, and sends the replies that depend on them.
fn complete_append(
    groups: &mut Groups,
    token: AppendToken,
    append: PendingAppend,
    appended: Result<(), ErrorCode>,
    ctx: &mut StepContext,
) {
    let PendingAppend { records, mut reply, follow_up, .. } = append;
    let count = records.len();
    if let (Ok(()), Some(write)) = (appended, follow_up.transaction()) {
        apply_in_transaction(groups, ctx.offsets, write, records);
    } else if appended.is_ok() {
        for record in records {
            if let Record::Offset { group, topic, partition, value } = record {
                if value.is_some() {
                    groups.entry(group.clone()).or_insert_with(|| Group::new(group.clone()));
                }
                ctx.offsets.apply(group, (topic, partition), value);
            }
        }
    }
    let result = appended.map_err(error::of_append);
    match follow_up {
        FollowUp::Nothing | FollowUp::Transaction(_) => {}
        FollowUp::Assignment { group, assignments } => {
            if let Some(group) = groups.get_mut(&group) {
                group.assignment_written(token, assignments, result, ctx);
            }
        }
        FollowUp::StaticMember { group, replaced } => {
            if let Some(group) = groups.get_mut(&group) {
                group.static_member_written(*replaced, result, ctx);
            }
        }
        FollowUp::GroupDeleted { group, is_last } => {
            ctx.group_deleted(groups, count, appended, (group, is_last), &mut reply)
        }
        FollowUp::Cleaned { expires, vacant } => ctx.cleaned(groups, count, appended, (expires, vacant)),
    }
    if let Some((slot, response)) = reply {
        let response = match result {
            Ok(()) => response,
            Err(error) => response.failed(error),
        };
        ctx.reply(slot, response);
    }
}

fn apply_in_transaction(
    groups: &mut Groups,
    offsets: &mut Offsets,
    write: TransactionWrite,
    records: Vec<Record>,
) {
    match write {
        TransactionWrite::Offsets(transaction) => {
            for record in records {
                add_pending(groups, offsets, transaction.producer_id, record);
            }
        }
        TransactionWrite::Marker(ending) => {
            offsets.end_transaction(ending.marker.producer_id, ending.marker.is_commit)
        }
    }
}

/// Applies a record of a transaction, which can only be an offset. It creates its group, like any offset.
pub(super) fn add_pending(groups: &mut Groups, offsets: &mut Offsets, producer: ProducerId, record: Record) {
    if let Record::Offset { group, topic, partition, value: Some(value) } = record {
        groups.entry(group.clone()).or_insert_with(|| Group::new(group.clone()));
        offsets.pending.add(producer, group, (topic, partition), value);
    }
}

fn deadline_reached(groups: &mut Groups, ctx: &mut StepContext) {
    for timer in ctx.timers.due(ctx.now) {
        if !ctx.timers.take_due(&timer, ctx.now) {
            continue;
        }
        match timer {
            Timer::Append(token) => append_deadline(groups, token, ctx),
            Timer::Retention => {
                ctx.set(Timer::Retention, ctx.config.retention_check_interval);
                ctx.begin_cleanup(true);
            }
            Timer::Cleanup => ctx.continue_cleanup(groups),
            Timer::Session { group, member } => {
                if let Some(group) = groups.get_mut(&group) {
                    group.session_deadline(&member, ctx);
                }
            }
            Timer::Join { group } => {
                if let Some(group) = groups.get_mut(&group) {
                    group.join_deadline(ctx);
                }
            }
            Timer::Sync { group } => {
                if let Some(group) = groups.get_mut(&group) {
                    group.sync_deadline(ctx);
                }
            }
        }
    }
}

/// Answers the requests of an append that has missed its deadline. Its records may still be committed, and are
/// applied then.
fn append_deadline(groups: &mut Groups, token: AppendToken, ctx: &mut StepContext) {
    let error = error::of_append(ErrorCode::RequestTimedOut);
    let Some(append) = ctx.appends.get_mut(token) else { return };
    let reply = append.reply.take();
    match &append.follow_up {
        FollowUp::Assignment { group, .. } => {
            if let Some(group) = groups.get_mut(group) {
                group.assignment_timed_out(token, error, ctx);
            }
        }
        FollowUp::StaticMember { group, replaced } => {
            if let Some(group) = groups.get_mut(group) {
                let member_id = replaced.new_id.clone();
                group.static_member_timed_out(&member_id, error, ctx);
            }
        }
        FollowUp::Nothing
        | FollowUp::Transaction(_)
        | FollowUp::GroupDeleted { .. }
        | FollowUp::Cleaned { .. } => {}
    }
    if let Some((slot, response)) = reply {
        ctx.reply(slot, response.failed(error));
    }
}
