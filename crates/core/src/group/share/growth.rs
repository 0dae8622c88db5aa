//! Estimates the memory of a share group, and how much a member's heartbeat would add.

use super::event::{JOIN, LEAVE, ShareHeartbeat};
use super::group::ShareGroup;
use super::records::MemberMetadata;
use crate::group::footprint;
use crate::group::growth::of_new_member;
use crate::state_limit::Growth;

pub(super) fn text_bytes(metadata: &MemberMetadata) -> usize {
    footprint::texts([&metadata.client_id, &metadata.client_host].into_iter().chain(&metadata.rack_id))
}

impl ShareHeartbeat {
    /// The memory of a new share group with this member. 0 unless the member joins.
    pub(in crate::group) fn first_member_bytes(&self) -> usize {
        if self.member_epoch != JOIN {
            return 0;
        }
        footprint::staged_group(&self.group_id) + self.member_bytes()
    }

    fn member_bytes(&self) -> usize {
        let topics = self.topic_names.as_ref().map_or(0, footprint::subscription);
        footprint::member(&self.member_id) + self.text_bytes(&MemberMetadata::default()) + topics
    }

    /// The memory of the member's texts after this heartbeat.
    fn text_bytes(&self, old: &MemberMetadata) -> usize {
        let rack_id = self.rack_id.as_ref().or(old.rack_id.as_ref());
        footprint::texts([&self.client_id, &self.client_host].into_iter().chain(rack_id))
    }
}

impl ShareGroup {
    /// The estimated memory of the group.
    pub(in crate::group) fn bytes(&self) -> usize {
        let state = self.staged.head().bytes.max(self.committed().bytes);
        footprint::staged_group(&self.id) + state + self.staged.queue_bytes()
    }

    pub(in crate::group) fn assert_counted(&self) {
        self.staged.head().assert_counted();
        self.committed().assert_counted();
    }

    /// The memory that a heartbeat would add. It reads no topic names unless the heartbeat has some.
    pub(in crate::group) fn heartbeat_growth(&self, request: &ShareHeartbeat) -> Growth {
        if request.member_epoch == LEAVE {
            return Growth::NONE;
        }
        let Some(member) = self.staged.head().members.get(&request.member_id) else {
            let joins = request.member_epoch == JOIN;
            return if joins { of_new_member(request.member_bytes()) } else { Growth::NONE };
        };

        let mut before = text_bytes(&member.metadata);
        let mut after = request.text_bytes(&member.metadata);
        if let Some(topics) = &request.topic_names {
            before += footprint::subscription(&member.metadata.topic_names);
            after += footprint::subscription(topics);
        }
        Growth::of_change(before, after)
    }
}
