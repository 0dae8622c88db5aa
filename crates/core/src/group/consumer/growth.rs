//! Estimates the memory of a consumer group, and how much a member's request would add.

use super::group::{ConsumerGroup, Origin};
use super::request::{ConsumerHeartbeat, JOIN_EPOCH};
use super::state::Member;
use crate::group::event::JoinRequest;
use crate::group::footprint;
use crate::group::growth::of_new_member;
use crate::group::records::MemberMetadata;
use crate::state_limit::Growth;

pub(super) fn metadata_bytes(metadata: &MemberMetadata) -> usize {
    let protocols =
        metadata.classic.as_ref().map_or(0, |classic| footprint::classic_protocols(&classic.protocols));
    text_bytes(metadata) + footprint::subscription(&metadata.topic_names) + protocols
}

fn text_bytes(metadata: &MemberMetadata) -> usize {
    let optional = [&metadata.instance_id, &metadata.rack_id, &metadata.pattern].into_iter().flatten();
    footprint::texts(optional.chain([&metadata.client_id, &metadata.client_host]))
}

impl ConsumerHeartbeat {
    /// The memory of a new consumer group with this member. 0 unless the member joins.
    pub(in crate::group) fn first_member_bytes(&self) -> usize {
        if self.member_epoch != JOIN_EPOCH {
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
        let optional = [
            self.instance_id.as_ref().or(old.instance_id.as_ref()),
            self.rack_id.as_ref().or(old.rack_id.as_ref()),
            self.pattern.as_ref().or(old.pattern.as_ref()),
        ];
        footprint::texts(optional.into_iter().flatten().chain([&self.client_id, &self.client_host]))
    }
}

impl ConsumerGroup {
    /// The estimated memory of the group.
    pub(in crate::group) fn bytes(&self) -> usize {
        let predecessor = match &self.origin {
            Origin::New(Some(classic)) => classic.bytes(),
            Origin::New(None) | Origin::Stored => 0,
        };
        let state = self.state.head().bytes.max(self.state.committed().bytes);
        let reserved =
            self.planner.allowance.reserved_bytes(self.state.head()) + self.planner.patterns.bytes();
        footprint::staged_group(&self.id) + state + reserved + self.state.queue_bytes() + predecessor
    }

    pub(in crate::group) fn assert_counted(&self) {
        self.state.head().assert_counted();
        self.state.committed().assert_counted();
    }

    /// The memory that a heartbeat would add. It reads no topic names unless the heartbeat has some.
    pub(in crate::group) fn heartbeat_growth(&self, request: &ConsumerHeartbeat) -> Growth {
        if request.member_epoch < JOIN_EPOCH {
            return Growth::NONE;
        }
        let Some(member) = self.known(&request.member_id, request.instance_id.as_deref()) else {
            let joins = request.member_epoch == JOIN_EPOCH;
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

    /// The memory that a classic member's JoinGroup would add.
    pub(in crate::group) fn classic_join_growth(&self, request: &JoinRequest) -> Growth {
        let protocols = footprint::converted_protocols(&request.protocols);
        match self.known(&request.member_id, request.instance_id.as_deref()) {
            Some(member) => Growth::of_change(footprint::converted_protocols(member.protocols()), protocols),
            None => of_new_member(request.member_bytes() + protocols),
        }
    }

    /// The member that a request comes from, or the static member that its sender replaces.
    fn known(&self, id: &str, instance_id: Option<&str>) -> Option<&Member> {
        let head = self.state.head();
        head.members.get(id).or_else(|| Some(head.instance(instance_id?)?.1))
    }
}
