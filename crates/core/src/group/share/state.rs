//! The persistent state of a share group. Cloning is cheap.

use std::sync::Arc;

use imbl::OrdMap;

use super::growth;
use super::records::{MemberAssignment, MemberMetadata, ShareRecord};
use super::stored::StoredPartitions;
use crate::group::footprint;
use crate::group::records::Record;
use crate::group::staged::Replay;
use crate::group::subscribed::Subscribed;
use crate::group::topics::Topics;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Member {
    pub metadata: Arc<MemberMetadata>,
    pub current: MemberAssignment,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ShareState {
    /// The group epoch, which rises with each change that needs a new assignment. It is 0 until the group has a record.
    pub epoch: i32,
    /// The metadata hash of the subscribed topics, when the epoch rose.
    pub hash: i64,
    pub members: OrdMap<Arc<str>, Member>,
    pub subscribed: Subscribed,
    pub stored: Arc<StoredPartitions>,
    /// The estimated memory of the members and the stored partitions.
    pub bytes: usize,
}

impl ShareState {
    /// The state of these records, which may be any subset of those that the group has written.
    pub fn new(records: &[ShareRecord]) -> ShareState {
        let mut state = ShareState::default();
        for record in records {
            state.replay(record);
        }
        let epochs = state.members.values().map(|member| member.current.epoch);
        state.epoch = epochs.fold(state.epoch.max(1), i32::max);
        state
    }

    pub fn exists(&self) -> bool {
        self.epoch > 0
    }

    /// The record that raises the epoch, for a change that consists of it and of `others`. As in Kafka, an empty group has the
    /// epoch 1.
    pub fn next_epoch(&self, others: &[ShareRecord], topics: &dyn Topics) -> ShareRecord {
        ShareRecord::Epoch(Some((
            self.epoch.max(1).saturating_add(1),
            self.after(others).subscribed.hash(topics),
        )))
    }

    pub fn after(&self, records: &[ShareRecord]) -> ShareState {
        let mut next = self.clone();
        for record in records {
            next.replay(record);
        }
        next
    }

    /// Asserts that the running total equals a new count.
    pub fn assert_counted(&self) {
        let members: usize = self.members.keys().map(|id| self.member_bytes(id)).sum();
        assert_eq!(
            self.bytes,
            members + self.stored_bytes(),
            "a share group's memory must be the sum of its parts"
        );
    }

    /// The member's assignment counts twice, since the target assignment has it too.
    fn member_bytes(&self, id: &str) -> usize {
        let Some(Member { metadata, current }) = self.members.get(id) else { return 0 };
        let subscription = growth::text_bytes(metadata) + footprint::subscription(&metadata.topic_names);
        footprint::member(id) + subscription + 2 * footprint::assignment(&current.partitions)
    }

    fn stored_bytes(&self) -> usize {
        let stored = &self.stored;
        let partitions =
            footprint::assignment(&stored.initializing) + footprint::assignment(&stored.initialized);
        partitions + footprint::texts(stored.names.values())
    }

    /// The estimated memory of the part of the state that a record changes.
    fn bytes_of(&self, record: &ShareRecord) -> usize {
        match record {
            ShareRecord::Member { id, .. } | ShareRecord::Assignment { id, .. } => self.member_bytes(id),
            ShareRecord::Epoch(_) => 0,
            ShareRecord::Stored(_) => self.stored_bytes(),
        }
    }

    fn replay(&mut self, record: &ShareRecord) {
        self.bytes -= self.bytes_of(record);
        self.replace(record);
        self.bytes += self.bytes_of(record);
    }

    fn replace(&mut self, record: &ShareRecord) {
        match record {
            ShareRecord::Member { id, value: Some(metadata) } => {
                let member = self.members.entry(id.clone()).or_default();
                let before = std::mem::replace(&mut member.metadata, metadata.clone());
                self.subscribed.add(metadata.topic_names.iter());
                self.subscribed.remove(before.topic_names.iter());
            }
            ShareRecord::Assignment { id, value: Some(current) } => {
                self.members.entry(id.clone()).or_default().current = current.clone();
            }
            // Both tombstones of a member are in one batch.
            ShareRecord::Member { id, value: None } | ShareRecord::Assignment { id, value: None } => {
                if let Some(member) = self.members.remove(id) {
                    self.subscribed.remove(member.metadata.topic_names.iter());
                }
            }
            ShareRecord::Epoch(value) => (self.epoch, self.hash) = value.unwrap_or_default(),
            ShareRecord::Stored(value) => self.stored = value.clone().unwrap_or_default(),
        }
    }
}

impl Replay for ShareState {
    fn apply(&mut self, record: &Record) {
        if let Record::Share { record, .. } = record {
            self.replay(record);
        }
    }
}

/// Wraps the records of one share group as records of the log.
pub(super) fn records_of(group: &Arc<str>, records: impl IntoIterator<Item = ShareRecord>) -> Vec<Record> {
    records.into_iter().map(|record| Record::Share { group: group.clone(), record }).collect()
}
