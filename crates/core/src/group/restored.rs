//! Restores the offsets that a group had in a topic that was restored from the object store. A restored offset never replaces an
//! existing one.

use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::config::NAME_LEN_MAX;
use super::context::StepContext;
use super::event::{CopyRequest, PartitionCommit, Slot, TopicCommits};
use super::groups::{Group, Groups};
use super::records::{CopyMark, Record};

/// The mark that identifies a restore request. No mirror reaches this value, and it is never stored.
const RESTORE_MARK: CopyMark = CopyMark { epoch: u64::MAX, round: u64::MAX };

impl CopyRequest {
    /// Offsets from a restore. They are stored as commits, and only where the group has none.
    pub fn of_restore(group_id: Arc<str>, topics: Vec<TopicCommits>) -> CopyRequest {
        CopyRequest { group_id, mark: RESTORE_MARK, is_last: false, topics }
    }

    pub(super) fn is_of_restore(&self) -> bool {
        self.mark == RESTORE_MARK
    }
}

impl StepContext<'_> {
    /// The response omits the offsets that the group has already.
    pub(super) fn restore_offsets(&mut self, groups: &Groups, slot: Slot, request: &CopyRequest) {
        self.store_needed(slot, request, |step, topic, commit| {
            if !step.lacks_offset(groups, &request.group_id, topic, commit)? {
                return Ok(None);
            }
            Ok(Some(Record::Offset {
                group: request.group_id.clone(),
                topic: topic.topic.clone(),
                partition: commit.partition,
                value: Some(step.value(commit.clone(), None, topic.topic_id)),
            }))
        });
    }

    fn lacks_offset(
        &self,
        groups: &Groups,
        id: &Arc<str>,
        topic: &TopicCommits,
        commit: &PartitionCommit,
    ) -> Result<bool, ErrorCode> {
        let group = groups.get(id);
        if id.len() > NAME_LEN_MAX || matches!(group, Some(Group::Share(_))) {
            return Err(ErrorCode::InvalidGroupId);
        }
        if self.topics.id_of(&topic.topic) != Some(topic.topic_id) {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        self.validate_partition(&topic.topic, commit)?;

        let key = (topic.topic.clone(), commit.partition);
        match self.offsets.get(id, &key.0, key.1).filter(|value| value.is_of(Some(topic.topic_id))) {
            Some(stored) if stored.offset == commit.offset => return Ok(false),
            Some(_) => return Err(CopyRequest::COMMITTED_HERE),
            None => {}
        }

        // Members that read the topic have chosen their positions, and would overwrite the offset.
        if group.is_some_and(|group| !group.is_empty() && group.is_subscribed_to(&topic.topic)) {
            return Err(ErrorCode::NonEmptyGroup);
        }
        let is_pending = !self.offsets.in_flight(id, &key).is_empty()
            || !self.offsets.pending.for_key(id, &key).is_empty();
        if is_pending || group.is_some_and(Group::is_dead) {
            return Err(ErrorCode::UnstableOffsetCommit);
        }
        Ok(true)
    }
}
