//! The coordinator of all groups that belong to one partition of `__consumer_offsets`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::{ErrorCode, ProducerId};

use super::action::{Action, LeftMember, Response};
use super::append::{Appends, FollowUp, PendingAppend};
use super::cleanup::BatchOutcome;
use super::cleanup_state::Cleanup;
use super::config::{GroupConfig, METADATA_BYTES_MAX, NAME_LEN_MAX};
use super::consumer;
use super::context::StepContext;
use super::error;
use super::event::{
    AppendToken, Event, HeartbeatRequest, JobId, JoinRequest, LeaveRequest, LeavingMember, Slot, SyncRequest,
};
use super::groups::{Group, Groups};
use super::growth::Capacity;
use super::invariants::{self, Before};
use super::offsets::Offsets;
use super::records::Record;
use super::shapes::TopicChanges;
use super::share;
use super::subscribed::Subscribers;
use super::timers::{Timer, Timers};
use super::topics::Topics;
use super::transaction::TransactionWrite;
use crate::Millis;

/// The loaded groups of one partition. A [`Loader`](super::Loader) creates the coordinator.
///
/// The coordinator does no I/O. It requests appends, and holds the replies that depend on them until the records are committed.
/// The caller must pass requests and perform appends in order.
#[derive(Debug, Default)]
pub struct Coordinator {
    pub(super) config: GroupConfig,
    pub(super) groups: Groups,
    pub(super) offsets: Offsets,
    pub(super) timers: Timers,
    pub(super) appends: Appends,
    pub(super) cleanup: Cleanup,
    pub(super) subscribers: Subscribers,
    pub(super) last_job: JobId,
    pub(super) capacity: Capacity,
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
        let before = Before::new(self, &event, now, actions);
        let (groups, ctx) = &mut self.context(now, wall, topics, actions);
        handle(groups, event, ctx);
        self.groups.measure_changed();
        if let Some(before) = before {
            before.assert_step(self, now, wall, topics, actions);
            if self.memory_bytes() <= invariants::RECOUNTED_BYTES_MAX {
                self.assert_memory_is_counted();
            }
        }
    }

    /// Sets the size of the largest batch that the partition accepts, which may change between steps.
    pub fn limit_batches(&mut self, bytes_max: usize) {
        self.config.batch_bytes_max = bytes_max;
    }

    /// The time of the next [`Event::DeadlineReached`].
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Returns the number of pending appends plus the number of groups with offsets in such appends.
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
        for (_, group) in self.groups.iter_mut() {
            match group {
                Group::Classic(group) => group.reject_all(error, actions),
                Group::Consumer(group) => group.reject_all(error, actions),
                Group::Share(group) => group.reject_all(error, actions),
            }
        }
        debug_assert_eq!(
            invariants::unanswered(&self),
            0,
            "a coordinator must answer all requests before it unloads"
        );
    }

    pub(super) fn context<'a>(
        &'a mut self,
        now: Instant,
        wall: Millis,
        topics: &'a dyn Topics,
        actions: &'a mut Vec<Action>,
    ) -> (&'a mut Groups, StepContext<'a>) {
        let Coordinator {
            config,
            groups,
            offsets,
            timers,
            appends,
            cleanup,
            subscribers,
            last_job,
            capacity,
        } = self;
        let ctx = StepContext {
            now,
            wall,
            config,
            timers,
            appends,
            offsets,
            cleanup,
            subscribers,
            last_job,
            capacity,
            topics,
            actions,
            appended: None,
            may_grow: true,
        };
        (groups, ctx)
    }
}

fn handle(groups: &mut Groups, event: Event, ctx: &mut StepContext) {
    let Some(event) = consumer::defer(groups, event, ctx) else { return };
    match event {
        Event::Join { slot, request } => join(groups, slot, request, ctx),
        Event::Sync { slot, request } => sync(groups, slot, request, ctx),
        Event::Heartbeat { slot, request } => heartbeat(groups, slot, &request, ctx),
        Event::Leave { slot, request } => leave(groups, slot, request, ctx),
        Event::ConsumerHeartbeat { slot, request } => consumer::heartbeat(groups, slot, *request, ctx),
        Event::Computed { group, job, result } => {
            if let Some(group) = groups.consumer_mut(&group) {
                group.computed(job, result, ctx);
            }
        }
        Event::Share(event) => share::step(groups, event, ctx),
        Event::CommitOffsets { slot, request } => ctx.commit_offsets(groups, slot, request),
        Event::CopyOffsets { slot, request } if request.is_of_restore() => {
            ctx.restore_offsets(groups, slot, &request)
        }
        Event::CopyOffsets { slot, request } => ctx.copy_offsets(groups, slot, &request),
        Event::DeleteOffsets { slot, request } => ctx.delete_offsets(groups, slot, request),
        Event::DeleteGroup { slot, group_id } => ctx.delete_group(groups, slot, group_id),
        Event::EndTransaction { slot, ending } => ctx.end_transaction(slot, ending),
        Event::TopicsDeleted(topics) => ctx.topics_deleted(&topics),
        Event::TopicsChanged(changes) => topics_changed(groups, &changes, ctx),
        Event::Screened(matches) => consumer::screened(groups, matches, ctx),
        Event::Appended { token, result } => appended(groups, token, result, ctx),
        Event::DeadlineReached => deadline_reached(groups, ctx),
    }
}

fn join(groups: &mut Groups, slot: Slot, request: JoinRequest, ctx: &mut StepContext) {
    if let Err(error) = validate_join(&request, ctx.config) {
        return ctx.reject_join(slot, request.member_id, error);
    }

    let group_id = request.group_id.clone();
    if request.member_id.is_empty() {
        groups.ensure(&group_id);
    }

    let group = match groups.get_mut(&group_id) {
        Some(Group::Classic(group)) => group,
        Some(Group::Consumer(group)) => return group.classic_join(slot, request, ctx),
        Some(Group::Share(_)) => {
            return ctx.reject_join(slot, request.member_id, ErrorCode::InconsistentGroupProtocol);
        }
        None => return ctx.reject_join(slot, request.member_id, ErrorCode::UnknownMemberId),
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

    // The group's record contains metadata of each member, and would be too large to write.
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
        Ok(Group::Classic(group)) => group.sync(slot, request, ctx),
        Ok(Group::Consumer(group)) => group.classic_sync(slot, &request, ctx),
        Ok(Group::Share(_)) => ctx.reject_sync(slot, ErrorCode::UnknownMemberId),
        Err(error) => ctx.reject_sync(slot, error),
    }
}

fn heartbeat(groups: &mut Groups, slot: Slot, request: &HeartbeatRequest, ctx: &mut StepContext) {
    let result = find(groups, &request.group_id).and_then(|group| match group {
        Group::Classic(group) => group.heartbeat(request, ctx),
        Group::Consumer(group) => group.classic_heartbeat(request, ctx),
        Group::Share(_) => Err(ErrorCode::UnknownMemberId),
    });
    ctx.reply(slot, Response::Heartbeat(result));
}

fn leave(groups: &mut Groups, slot: Slot, request: LeaveRequest, ctx: &mut StepContext) {
    match find(groups, &request.group_id) {
        Ok(Group::Classic(group)) => group.leave(slot, request.members, ctx),
        Ok(Group::Consumer(group)) => group.classic_leave(slot, request.members, ctx),
        // For a missing group, each member gets its own error, as in Kafka's `GroupCoordinatorService.leaveGroup`.
        Ok(Group::Share(_)) | Err(ErrorCode::UnknownMemberId) => {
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

/// Makes the groups that are concerned handle the changes, a bounded number of them in each step.
fn topics_changed(groups: &Groups, changes: &TopicChanges, ctx: &mut StepContext) {
    let subscribers = changes.names.iter().flat_map(|name| ctx.subscribers.for_topic(name));
    let timers: BTreeSet<Timer> = subscribers.map(|group| Timer::Topics { group: group.clone() }).collect();
    for timer in timers {
        if !ctx.timers.is_set(&timer) {
            ctx.set(timer, Duration::ZERO);
        }
    }
    consumer::screen(groups, &changes.for_patterns, ctx);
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
                    groups.ensure(&group);
                }
                ctx.offsets.apply(group, (topic, partition), value);
            } else if let Record::CopiedOffset { group, topic, partition, value, mark } = record {
                groups.ensure(&group);
                ctx.offsets.apply_copy(group, (topic, partition), value, mark);
            }
        }
    }

    let result = appended.map_err(error::from_append);
    match follow_up {
        FollowUp::Nothing | FollowUp::Transaction(_) => {}
        FollowUp::Assignment { group, assignments } => {
            if let Some(group) = groups.classic_mut(&group) {
                group.assignment_written(token, assignments, result, ctx);
            }
        }
        FollowUp::StaticMember { group, replaced } => {
            if let Some(group) = groups.classic_mut(&group) {
                group.static_member_written(*replaced, result, ctx);
            }
        }
        FollowUp::GroupDeleted { group, is_last } => {
            let outcome = BatchOutcome { records: count, result: appended };
            ctx.group_deleted(groups, outcome, group, is_last, &mut reply)
        }
        FollowUp::Cleaned { expires, vacant } => {
            let outcome = BatchOutcome { records: count, result: appended };
            ctx.cleaned(groups, outcome, expires, vacant)
        }
        FollowUp::Staged { group } => staged_written(groups, &group, token, appended, ctx),
    }

    if let Some((slot, response)) = reply {
        let response = match result {
            Ok(()) => response,
            Err(error) => response.failed(error),
        };
        ctx.reply(slot, response);
    }
}

fn staged_written(
    groups: &mut Groups,
    id: &Arc<str>,
    token: AppendToken,
    result: Result<(), ErrorCode>,
    ctx: &mut StepContext,
) {
    if let Some(Group::Share(group)) = groups.get_mut(id) {
        group.written(token, result, ctx);
        if !group.exists() {
            ctx.subscribers.forget(id);
            groups.remove(id);
        }
        return;
    }
    for deferred in consumer::written(groups, id, token, result, ctx) {
        // This request's reply must not wait for the append of another request.
        ctx.appended = None;
        handle(groups, deferred, ctx);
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
        groups.ensure(&group);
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
            Timer::Session { group, member } => match groups.get_mut(&group) {
                Some(Group::Classic(group)) => group.session_deadline(&member, ctx),
                Some(Group::Consumer(group)) => group.session_deadline(&member, ctx),
                Some(Group::Share(group)) => group.session_deadline(&member, ctx),
                None => {}
            },
            Timer::Resume { group } => match groups.get_mut(&group) {
                Some(Group::Consumer(group)) => group.resume(ctx),
                Some(Group::Share(group)) => group.resume(ctx),
                Some(Group::Classic(_)) | None => {}
            },
            Timer::Topics { group } => match groups.get_mut(&group) {
                Some(Group::Consumer(group)) => group.topics_changed(ctx),
                Some(Group::Share(group)) => group.topics_changed(ctx),
                Some(Group::Classic(_)) | None => {}
            },
            Timer::Consumer { group, timer } => {
                if let Some(group) = groups.consumer_mut(&group) {
                    group.deadline(timer, ctx);
                }
            }
            Timer::Share { group, timer } => {
                if let Some(Group::Share(group)) = groups.get_mut(&group) {
                    group.deadline(timer, ctx);
                }
            }
            Timer::Join { group } => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.join_deadline(ctx);
                }
            }
            Timer::Sync { group } => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.sync_deadline(ctx);
                }
            }
        }
    }
}

/// Answers the requests of an append that has missed its deadline. Its records may still be committed, and are
/// applied then.
fn append_deadline(groups: &mut Groups, token: AppendToken, ctx: &mut StepContext) {
    let error = error::from_append(ErrorCode::RequestTimedOut);
    let Some(append) = ctx.appends.get_mut(token) else { return };
    let reply = append.reply.take();
    match &append.follow_up {
        FollowUp::Assignment { group, .. } => {
            if let Some(group) = groups.classic_mut(group) {
                group.assignment_timed_out(token, error, ctx);
            }
        }
        FollowUp::StaticMember { group, replaced } => {
            if let Some(group) = groups.classic_mut(group) {
                let member_id = replaced.new_id.clone();
                group.static_member_timed_out(&member_id, error, ctx);
            }
        }
        FollowUp::Staged { group } => match groups.get_mut(group) {
            Some(Group::Consumer(group)) => group.append_timed_out(ctx),
            Some(Group::Share(group)) => group.append_timed_out(ctx),
            Some(Group::Classic(_)) | None => {}
        },
        FollowUp::Nothing
        | FollowUp::Transaction(_)
        | FollowUp::GroupDeleted { .. }
        | FollowUp::Cleaned { .. } => {}
    }
    if let Some((slot, response)) = reply {
        ctx.reply(slot, response.failed(error));
    }
}
