//! Stores the offsets that a mirror copies from its source. A copy replaces only an older copy, and only in a group without
//! members. So a consumer that has moved here is never rewound.

use std::sync::Arc;

use norn_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};

use super::action::{OffsetsResponse, PartitionOutcome, Response};
use super::append::FollowUp;
use super::config::NAME_LEN_MAX;
use super::context::StepContext;
use super::coordinator::Coordinator;
use super::event::{CopyRequest, PartitionCommit, Slot, TopicCommits};
use super::groups::{Group, Groups};
use super::records::Record;

/// The number of times per retention period that an unchanged copied offset is rewritten. An offset therefore expires only if the
/// source no longer has it.
const RENEWALS_PER_RETENTION: u32 = 8;

/// The offset that a group has in a mirrored partition of this cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LocalOffset {
    Missing,
    Copied(Offset),
    /// A client of this cluster has set the offset, so no copy replaces it.
    Own(Offset),
}

impl Coordinator {
    /// Returns a group's committed offset, and whether a mirror or a local client set it.
    pub fn local_offset(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        topic_id: TopicId,
        partition: PartitionIndex,
    ) -> LocalOffset {
        let stored = self.offsets.get(group, topic, partition).filter(|value| value.is_of(Some(topic_id)));
        match (stored, self.offsets.mark(group, &(topic.clone(), partition))) {
            (None, _) => LocalOffset::Missing,
            (Some(value), Some(_)) => LocalOffset::Copied(value.offset),
            (Some(value), None) => LocalOffset::Own(value.offset),
        }
    }
}

impl StepContext<'_> {
    /// Stores copied offsets. The response omits the offsets that need no write.
    pub(super) fn copy_offsets(&mut self, groups: &Groups, slot: Slot, request: &CopyRequest) {
        self.store_needed(slot, request, |step, topic, commit| {
            if !step.needs_copy(groups.get(&request.group_id), request, topic, commit)? {
                return Ok(None);
            }
            // Drop the source's leader epoch. If it exceeded the partition's epoch here, the Java consumer would read nothing.
            let commit = PartitionCommit { leader_epoch: LeaderEpoch::NONE, ..commit.clone() };
            Ok(Some(Record::CopiedOffset {
                group: request.group_id.clone(),
                topic: topic.topic.clone(),
                partition: commit.partition,
                value: step.value(commit, None, topic.topic_id),
                mark: request.mark,
            }))
        });
    }

    /// Appends the record of each offset that needs one, and responds with those offsets and the rejected ones.
    pub(super) fn store_needed(
        &mut self,
        slot: Slot,
        request: &CopyRequest,
        record_of: impl Fn(&Self, &TopicCommits, &PartitionCommit) -> Result<Option<Record>, ErrorCode>,
    ) {
        let mut records = vec![];
        let mut topics = vec![];
        for topic in &request.topics {
            let mut outcomes = vec![];
            for commit in &topic.partitions {
                let error = match record_of(self, topic, commit) {
                    Ok(None) => continue,
                    Ok(Some(record)) => {
                        records.push(record);
                        None
                    }
                    Err(error) => Some(error),
                };
                outcomes.push(PartitionOutcome { partition: commit.partition, error });
            }
            topics.push((Arc::clone(&topic.topic), outcomes));
        }
        if !records.is_empty() {
            self.append(records, None, FollowUp::Nothing);
        }
        self.reply_when_written(slot, Response::CommitOffsets(OffsetsResponse { topics }));
    }

    fn needs_copy(
        &self,
        group: Option<&Group>,
        request: &CopyRequest,
        topic: &TopicCommits,
        commit: &PartitionCommit,
    ) -> Result<bool, ErrorCode> {
        let id = &request.group_id;
        let key = (topic.topic.clone(), commit.partition);
        if id.len() > NAME_LEN_MAX || matches!(group, Some(Group::Share(_))) {
            return Err(ErrorCode::InvalidGroupId);
        }
        if !self.topics.is_mirrored(topic.topic_id) {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        self.validate_partition(&topic.topic, commit)?;

        let stored = self.offsets.get(id, &key.0, key.1).filter(|value| value.is_of(Some(topic.topic_id)));
        if stored.is_some() {
            let Some(mark) = self.offsets.mark(id, &key) else { return Err(CopyRequest::COMMITTED_HERE) };
            if mark > request.mark {
                return Err(CopyRequest::OUTDATED);
            }
        }

        // A pending append or an open transaction may become a commit of a consumer here.
        let is_pending = !self.offsets.in_flight(id, &key).is_empty()
            || !self.offsets.pending.for_key(id, &key).is_empty();
        if is_pending || group.is_some_and(Group::is_dead) {
            return Err(ErrorCode::UnstableOffsetCommit);
        }

        let metadata = commit.metadata.as_deref().unwrap_or_default();
        let same = stored.filter(|value| value.offset == commit.offset && &*value.metadata == metadata);
        if group.is_some_and(|group| !group.is_empty()) {
            return if same.is_some() { Ok(false) } else { Err(ErrorCode::NonEmptyGroup) };
        }
        let renewal_ms = (self.config.offsets_retention / RENEWALS_PER_RETENTION).as_millis() as i64;
        Ok(request.is_last || same.is_none_or(|value| self.wall.since(value.committed_at) >= renewal_ms))
    }
}
