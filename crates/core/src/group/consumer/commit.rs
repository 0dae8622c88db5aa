//! Decides which senders may commit and fetch the offsets of a consumer group, and when the offsets expire.

use std::sync::Arc;

use norn_protocol::{ErrorCode, PartitionId};

use super::group::ConsumerGroup;
use crate::Millis;
use crate::group::event::CommitRequest;
use crate::group::records::OffsetValue;

impl ConsumerGroup {
    /// Checks that the sender may commit offsets (Kafka's `ConsumerGroup.validateOffsetCommit`). A member may commit a partition
    /// with any epoch since the partition was assigned to it (KIP-1251), so that an unrelated rebalance aborts no transaction.
    pub(in crate::group) fn validate_commit(&self, request: &CommitRequest) -> Result<(), ErrorCode> {
        if self.is_dead {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }

        // The staged state of a closing group has only tombstones, so use the committed state.
        let state = if self.closing.is_some() { self.state.committed() } else { self.state.head() };
        let epoch = request.generation;
        let in_transaction = request.transaction.is_some();
        // TxnOffsetCommit names no member before version 3.
        let is_anonymous = in_transaction && request.member_id.is_empty() && request.instance_id.is_none();
        if epoch < 0 && (state.members.is_empty() || is_anonymous) {
            return Ok(());
        }

        let member = state.members.get(&request.member_id).ok_or(ErrorCode::UnknownMemberId)?;
        // OffsetCommit 9 introduces both GROUP_ID_NOT_FOUND and member epochs.
        if !in_transaction && !member.is_classic() && !request.knows_group_id_not_found {
            return Err(ErrorCode::UnsupportedVersion);
        }

        let current = &member.current;
        let mut partitions = (request.topics.iter()).flat_map(|topic| {
            topic.partitions.iter().map(|commit| PartitionId::new(topic.topic_id, commit.partition))
        });
        let is_owner_since =
            |partition| current.assignment_epoch(&partition).is_some_and(|since| since <= epoch);
        if epoch == current.epoch
            || (!member.is_classic() && epoch < current.epoch && partitions.all(is_owner_since))
        {
            Ok(())
        } else if in_transaction || member.is_classic() {
            Err(ErrorCode::IllegalGeneration)
        } else {
            Err(ErrorCode::StaleMemberEpoch)
        }
    }

    /// Checks that the sender may fetch offsets (Kafka's `ConsumerGroup.validateOffsetFetch`). An administrator names no member.
    pub(in crate::group) fn validate_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        if member_id.is_empty() && epoch < 0 {
            return Ok(());
        }
        match self.state.committed().members.get(member_id) {
            None => Err(ErrorCode::UnknownMemberId),
            Some(member) if member.current.epoch == epoch => Ok(()),
            Some(member) if member.is_classic() => Err(ErrorCode::IllegalGeneration),
            Some(_) => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    pub(in crate::group) fn is_subscribed_to(&self, topic: &Arc<str>) -> bool {
        [self.state.head(), self.state.committed()].iter().any(|state| state.subscribed.contains(topic))
    }

    pub(in crate::group) fn subscribed_topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.state.committed().subscribed.names()
    }

    /// The time since when an offset is unused; `None` while that is not known.
    pub(in crate::group) fn unused_since(&self, value: &OffsetValue) -> Option<Millis> {
        let state = self.state.committed();
        if self.is_dead || !self.is_idle() || state.needs_target() {
            None
        } else if state.members.is_empty() {
            // Kafka counts from the commit, and so removes the offset of a quiet partition as soon as the last member
            // leaves. Norn also counts from that moment, as for a classic group.
            Some(value.committed_at.max(state.target.assigned_at))
        } else {
            Some(value.committed_at)
        }
    }
}
