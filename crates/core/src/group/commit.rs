//! Commits and deletes offsets on request (Kafka's `OffsetMetadataManager`).

use std::sync::Arc;

use norn_protocol::{ErrorCode, PartitionIndex, TopicId};

use super::action::{OffsetsResponse, PartitionOutcome, Response};
use super::append::FollowUp;
use super::config::NAME_LEN_MAX;
use super::context::StepContext;
use super::event::{CommitRequest, DeleteOffsetsRequest, PartitionCommit, Slot};
use super::groups::{Group, Groups};
use super::offsets;
use super::records::{OffsetValue, Record};
use super::state::ClassicGroup;
use super::topics::is_same;
use super::transaction::TransactionWrite;
use crate::Millis;
use crate::producer::Ending;
use crate::state_limit::Priority;

impl StepContext<'_> {
    /// Handles OffsetCommit: from a member of the generation, or from any client while the group has no members.
    pub(super) fn commit_offsets(&mut self, groups: &mut Groups, slot: Slot, request: CommitRequest) {
        if let Err(error) = self.validate_commit(groups, &request) {
            let response = OffsetsResponse::for_commit(&request, error);
            return self.reply(slot, Response::CommitOffsets(response));
        }

        // An explicit retention (OffsetCommit 2 to 4) counts from now.
        let expires_at = request.retention_ms.map(|ms| Millis(self.wall.0.saturating_add(ms)));
        let mut records = Vec::new();
        let mut response = OffsetsResponse { topics: Vec::with_capacity(request.topics.len()) };
        for topic in request.topics {
            let mut outcomes = Vec::with_capacity(topic.partitions.len());
            // The topic was deleted after the request arrived: nothing would ever remove an offset committed now.
            let is_gone = !is_same(topic.topic_id, self.topics.id_of(&topic.topic));
            for commit in topic.partitions {
                let error = match self.validate_partition(&topic.topic, &commit) {
                    Ok(()) if is_gone => Some(ErrorCode::UnknownTopicOrPartition),
                    Ok(()) => {
                        let in_transaction = request.transaction.is_some();
                        self.check_memory(&request.group_id, &topic.topic, &commit, in_transaction).err()
                    }
                    Err(error) => Some(error),
                };
                outcomes.push(PartitionOutcome { partition: commit.partition, error });
                if error.is_none() {
                    records.push(Record::Offset {
                        group: request.group_id.clone(),
                        topic: topic.topic.clone(),
                        partition: commit.partition,
                        value: Some(self.value(commit, expires_at, topic.topic_id)),
                    });
                }
            }
            response.topics.push((topic.topic, outcomes));
        }

        let response = Response::CommitOffsets(response);
        if records.is_empty() {
            self.reply(slot, response);
        } else {
            let write = request.transaction.map(TransactionWrite::Offsets);
            self.append(
                records,
                Some((slot, response)),
                write.map_or(FollowUp::Nothing, FollowUp::Transaction),
            );
        }
    }

    /// Appends a transaction marker. Only the partition knows whether the marker is a duplicate, so the pending offsets are
    /// resolved once it is committed.
    pub(super) fn end_transaction(&mut self, slot: Slot, ending: Ending) {
        let reply = Some((slot, Response::EndTransaction(Ok(()))));
        self.append(Vec::new(), reply, FollowUp::Transaction(TransactionWrite::Marker(ending)));
    }

    pub(super) fn value(
        &self,
        commit: PartitionCommit,
        expires_at: Option<Millis>,
        topic_id: TopicId,
    ) -> OffsetValue {
        OffsetValue {
            offset: commit.offset,
            leader_epoch: commit.leader_epoch,
            metadata: commit.metadata.unwrap_or_else(|| Arc::from("")),
            committed_at: self.wall,
            expires_at,
            topic_id,
        }
    }

    pub(super) fn validate_partition(&self, topic: &str, commit: &PartitionCommit) -> Result<(), ErrorCode> {
        if topic.len() > NAME_LEN_MAX {
            return Err(ErrorCode::InvalidTopicException);
        }
        // Despite the setting's name, Kafka counts the characters of a Java string. The record limits the bytes.
        let metadata = commit.metadata.as_deref().unwrap_or_default();
        if metadata.len() > NAME_LEN_MAX
            || metadata.encode_utf16().count() > self.config.offset_metadata_len_max
        {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }
        Ok(())
    }

    /// Refuses an offset that needs memory, if the node has none.
    fn check_memory(
        &self,
        group: &str,
        topic: &Arc<str>,
        commit: &PartitionCommit,
        in_transaction: bool,
    ) -> Result<(), ErrorCode> {
        if self.may_grow
            || self.offsets.growth(group, topic, commit, in_transaction, Priority::New).bytes == 0
        {
            return Ok(());
        }
        // A producer treats Kafka's error for an oversized commit as fatal, and could not even abort its transaction.
        Err(if in_transaction {
            ErrorCode::CoordinatorNotAvailable
        } else {
            ErrorCode::InvalidCommitOffsetSize
        })
    }

    fn validate_commit(&mut self, groups: &Groups, request: &CommitRequest) -> Result<(), ErrorCode> {
        if request.group_id.len() > NAME_LEN_MAX {
            return Err(ErrorCode::InvalidGroupId);
        }

        let Some(group) = groups.get(&request.group_id) else {
            // A consumer that assigns its own partitions creates the group with its first commit.
            return match request.generation {
                ..0 => Ok(()),
                // The member may come from a mirror's source. It joins again after this error, as if its offsets had been copied.
                _ if request.knows_group_id_not_found && self.topics.has_had_mirror() => {
                    Err(ErrorCode::UnknownMemberId)
                }
                _ if request.knows_group_id_not_found => Err(ErrorCode::GroupIdNotFound),
                _ => Err(ErrorCode::IllegalGeneration),
            };
        };
        let group = match group {
            Group::Classic(group) => group,
            Group::Consumer(group) => return group.validate_commit(request),
            Group::Share(_) => return Err(ErrorCode::GroupIdNotFound),
        };
        group.validate_commit(request)?;

        // A producer sends the offsets of a transaction, so they do not show that the member is alive.
        if request.transaction.is_none() && (group.is_stable() || group.is_preparing()) {
            group.keep_session(&request.member_id, self);
        }
        Ok(())
    }

    /// Handles OffsetDelete, for topics that no member is subscribed to.
    pub(super) fn delete_offsets(&mut self, groups: &mut Groups, slot: Slot, request: DeleteOffsetsRequest) {
        let group = match groups.get(&request.group_id) {
            None | Some(Group::Share(_)) => {
                return self.reply(slot, Response::DeleteOffsets(Err(ErrorCode::GroupIdNotFound)));
            }
            Some(group) => group,
        };
        if group.is_dead() {
            return self.reply(slot, Response::DeleteOffsets(Err(ErrorCode::CoordinatorNotAvailable)));
        }
        if matches!(group, Group::Classic(group) if !group.is_empty() && !group.uses_consumer_protocol()) {
            return self.reply(slot, Response::DeleteOffsets(Err(ErrorCode::NonEmptyGroup)));
        }

        let mut records = Vec::new();
        let mut outcome = |topic: &Arc<str>, partition: PartitionIndex| {
            let error = group.is_subscribed_to(topic).then_some(ErrorCode::GroupSubscribedToTopic);
            let key = (topic.clone(), partition);
            if error.is_none() && self.offsets.is_written(&request.group_id, &key) {
                records.push(offsets::tombstone(&request.group_id, key));
            }
            PartitionOutcome { partition, error }
        };
        let topics = request.topics.into_iter().map(|(topic, partitions)| {
            let outcomes = partitions.into_iter().map(|partition| outcome(&topic, partition)).collect();
            (topic, outcomes)
        });
        let response = Response::DeleteOffsets(Ok(OffsetsResponse { topics: topics.collect() }));
        if records.is_empty() {
            self.reply(slot, response);
        } else {
            self.append(records, Some((slot, response)), FollowUp::Nothing);
        }
    }
}

impl ClassicGroup {
    /// Checks that the sender may commit offsets, as Kafka's `ClassicGroup.validateOffsetCommit` does.
    fn validate_commit(&self, request: &CommitRequest) -> Result<(), ErrorCode> {
        if self.is_dead() {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        if request.generation < 0 && self.is_empty() {
            return Ok(());
        }
        if request.generation < 0 && request.member_id.is_empty() && request.instance_id.is_none() {
            // An administrator, or a consumer without a group protocol, must not commit while the group has members. A
            // producer may, since TxnOffsetCommit names no member before version 3.
            return request.transaction.map(drop).ok_or(ErrorCode::UnknownMemberId);
        }
        self.validate_member(&request.member_id, request.instance_id.as_deref())?;
        if request.generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if self.is_completing() && request.transaction.is_none() {
            // The member has joined the new generation, but does not know yet whether it keeps the partition. The
            // offsets of a transaction are safe, since the next owner waits for their outcome.
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }
}
