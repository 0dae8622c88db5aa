//! Estimates how much memory a request would add to a group coordinator, and refuses requests for which the node has none.
//!
//! The offsets of a mirror or a restore are never refused, since they are stored state.
//!
//! No request announces the topics of a pattern or the partitions of an assignment. A group takes their memory from the [`Capacity`]
//! of its step. Without capacity it keeps what it has, and tries again later.

use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;

use super::action::{Action, Refusal, Response};
use super::coordinator::Coordinator;
use super::event::{CommitRequest, Event, JoinRequest, SyncRequest};
use super::footprint;
use super::groups::Group;
use super::share::{ShareEvent, ShareResponse};
use super::topics::Topics;
use crate::Millis;
use crate::state_limit::{Growth, Priority};

/// A larger new member gets none of the reserve, so that a few of them cannot use it up.
const ORDINARY_MEMBER_BYTES_MAX: usize = 64 << 10;

const FULL: &str = "The coordinator has no memory for more group state. Delete unused groups, or raise \
                    coordinator.state.max.bytes.";

/// The interval at which a group that lacks memory checks for it again.
pub(super) const CAPACITY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The memory that one step may add for the topics and partitions of groups.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    /// `None` if there is no limit.
    free: Option<usize>,
    is_exceeded: bool,
}

impl Capacity {
    /// Takes `bytes` of the capacity. Returns false, and takes nothing, if they do not fit.
    pub(super) fn reserve(&mut self, bytes: usize) -> bool {
        let Some(free) = self.free else { return true };
        if bytes > free {
            self.is_exceeded = true;
            return false;
        }
        self.free = Some(free - bytes);
        true
    }
}

/// The growth by a new member of an existing group.
pub(super) fn of_new_member(bytes: usize) -> Growth {
    let priority = if bytes <= ORDINARY_MEMBER_BYTES_MAX { Priority::Addition } else { Priority::New };
    Growth::new(bytes, priority)
}

impl Coordinator {
    /// Returns the estimated memory of all groups and offsets.
    pub fn memory_bytes(&self) -> usize {
        self.groups.bytes() + self.offsets.bytes()
    }

    /// Sets the memory that the next step may add for the topics and partitions of groups. `None` is no limit.
    pub fn limit_capacity(&mut self, free: Option<usize>) {
        self.capacity = Capacity { free, is_exceeded: false };
    }

    /// Returns whether a group has lacked memory since [`Coordinator::limit_capacity`].
    pub fn is_capacity_exceeded(&self) -> bool {
        self.capacity.is_exceeded
    }

    /// Returns the memory that the event would add.
    pub fn growth(&self, event: &Event) -> Growth {
        match event {
            Event::Join { request, .. } => self.join_growth(request),
            Event::Sync { request, .. } => self.sync_growth(request),
            Event::CommitOffsets { request, .. } => self.commit_growth(request),
            Event::ConsumerHeartbeat { request, .. } => match self.groups.get(&request.group_id) {
                Some(Group::Consumer(group)) => group.heartbeat_growth(request),
                Some(Group::Share(_)) => Growth::NONE,
                Some(Group::Classic(_)) => of_new_member(request.first_member_bytes()),
                None => Growth::new(request.first_member_bytes(), Priority::New),
            },
            Event::Share(ShareEvent::Heartbeat { request, .. }) => match self.groups.get(&request.group_id) {
                Some(Group::Share(group)) => group.heartbeat_growth(request),
                Some(Group::Classic(_) | Group::Consumer(_)) => Growth::NONE,
                None => Growth::new(request.first_member_bytes(), Priority::New),
            },
            Event::Share(ShareEvent::AlterOffsets { group, offsets, .. }) => {
                let bytes = offsets.len() * footprint::ASSIGNED_PARTITION_BYTES;
                match self.groups.get(group) {
                    Some(_) => Growth::new(bytes, Priority::Change),
                    None => Growth::new(footprint::staged_group(group) + bytes, Priority::New),
                }
            }
            Event::Heartbeat { .. }
            | Event::Leave { .. }
            | Event::Computed { .. }
            | Event::Share(_)
            | Event::CopyOffsets { .. }
            | Event::DeleteOffsets { .. }
            | Event::DeleteGroup { .. }
            | Event::EndTransaction { .. }
            | Event::TopicsDeleted(_)
            | Event::Screened(_)
            | Event::TopicsChanged(_)
            | Event::Appended { .. }
            | Event::DeadlineReached => Growth::NONE,
        }
    }

    /// Handles a request in place of [`Coordinator::step`], if the node has no memory for its [growth](Self::growth). A commit
    /// still stores the offsets that need no more memory.
    ///
    /// A new member gets the error for a full group, which its application sees. An existing member gets an error that it retries.
    pub fn refuse(
        &mut self,
        event: Event,
        now: Instant,
        wall: Millis,
        topics: &dyn Topics,
        actions: &mut Vec<Action>,
    ) {
        let code = match self.growth(&event).priority {
            Priority::New | Priority::Addition => ErrorCode::GroupMaxSizeReached,
            Priority::Change => ErrorCode::CoordinatorNotAvailable,
        };
        let (groups, ctx) = &mut self.context(now, wall, topics, actions);
        match event {
            Event::CommitOffsets { slot, request } => {
                ctx.may_grow = false;
                ctx.commit_offsets(groups, slot, request);
            }
            Event::ConsumerHeartbeat { slot, .. } => {
                ctx.reply(slot, Response::ConsumerHeartbeat(Err(Refusal::new(code, FULL))));
            }
            Event::Share(ShareEvent::Heartbeat { slot, .. }) => {
                ctx.reply(slot, Response::Share(ShareResponse::Heartbeat(Err(Refusal::new(code, FULL)))));
            }
            Event::Share(ShareEvent::AlterOffsets { slot, .. }) => {
                let refusal = Refusal::new(ErrorCode::CoordinatorNotAvailable, FULL);
                ctx.reply(slot, Response::Share(ShareResponse::Offsets(Err(refusal))));
            }
            other => {
                let (slot, response) = other.rejected(code).expect("only a request has a growth");
                ctx.reply(slot, response);
            }
        }
    }

    /// Asserts that the running totals equal a new count.
    pub(super) fn assert_memory_is_counted(&self) {
        self.groups.assert_counted();
        self.offsets.assert_counted(self.appends.iter().map(|(_, append)| append.records.as_slice()));
    }

    fn join_growth(&self, request: &JoinRequest) -> Growth {
        match self.groups.get(&request.group_id) {
            Some(Group::Classic(group)) => group.join_growth(request),
            Some(Group::Consumer(group)) => group.classic_join_growth(request),
            None if request.member_id.is_empty() => {
                let group = footprint::classic_group(&request.group_id) + footprint::CLASSIC_MAPS_BYTES;
                let member = request.member_bytes() + footprint::classic_protocols(&request.protocols);
                Growth::new(group + member, Priority::New)
            }
            Some(Group::Share(_)) | None => Growth::NONE,
        }
    }

    fn sync_growth(&self, request: &SyncRequest) -> Growth {
        let Some(Group::Classic(group)) = self.groups.get(&request.group_id) else { return Growth::NONE };
        if !group.is_completing() || !group.is_leader(&request.member_id) {
            return Growth::NONE;
        }
        let before = group.members.iter().map(|member| member.assignment.len()).sum();
        let after = request.assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        Growth::of_change(before, after)
    }

    fn commit_growth(&self, request: &CommitRequest) -> Growth {
        let id = &request.group_id;
        let group = self.groups.get(id);
        let has_members = group.is_some_and(|group| !group.is_empty());
        let priority = if has_members { Priority::Addition } else { Priority::New };

        let mut growth = Growth::NONE;
        for topic in &request.topics {
            if !topic.partitions.is_empty() && !self.offsets.has_topic(id, &topic.topic) {
                growth = growth.plus(Growth::new(footprint::OFFSET_TOPIC_BYTES, priority));
            }
            for commit in &topic.partitions {
                let in_transaction = request.transaction.is_some();
                growth = growth.plus(self.offsets.growth(id, &topic.topic, commit, in_transaction, priority));
            }
        }
        if group.is_none() && growth.bytes > 0 {
            growth.bytes += footprint::classic_group(id) + footprint::offset_map(id);
        }
        growth
    }
}
