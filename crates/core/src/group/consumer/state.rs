//! The persistent state of a consumer group, with the indexes derived from it.
//!
//! The state depends only on the last value of each key, not on their order, since compaction leaves any subset of the older
//! ones. All maps are persistent, so a clone is cheap.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use norn_protocol::types::PartitionId;

use super::growth;
use super::owners::Owners;
use crate::assignor::Assignment;
use crate::group::event::Protocol;
use crate::group::footprint;
use crate::group::records::{
    ConsumerRecord, CurrentAssignment, GroupEpoch, MemberMetadata, MemberState, Record, ResolvedPattern,
    TargetEpoch,
};
use crate::group::staged::Replay;
use crate::group::subscribed::{Counted, Subscribed};

/// The epoch of a new group, whose target assignment is empty. A member has an epoch of 0 only while it joins.
pub(super) const FIRST_EPOCH: i32 = 1;

/// The three records of a member. A missing one has its default.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Member {
    pub(super) metadata: Arc<MemberMetadata>,
    pub(super) target: Arc<Assignment>,
    pub(super) current: Arc<CurrentAssignment>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    pub(super) group: GroupEpoch,
    pub(super) target: TargetEpoch,
    pub(super) members: OrdMap<Arc<str>, Member>,
    pub(super) resolved: OrdMap<Arc<str>, Arc<ResolvedPattern>>,
    owners: Owners,
    /// The number of partitions that the members own.
    pub(super) owned_partitions: usize,
    /// Member ids by instance id.
    instances: OrdMap<Arc<str>, Arc<str>>,
    /// The topics that members name, and those of resolved patterns.
    pub(super) subscribed: Subscribed,
    pub(super) patterns: Counted,
    /// The protocols of the classic members, and the number of those members.
    pub(super) protocols: Counted,
    pub(super) classic_members: usize,
    /// The estimated memory of the members and the resolved patterns.
    pub(super) bytes: usize,
}

impl Member {
    pub(super) fn is_classic(&self) -> bool {
        self.metadata.classic.is_some()
    }

    /// The protocols that the member supports. Empty unless the member uses the classic protocol.
    pub(super) fn protocols(&self) -> &[Protocol] {
        self.metadata.classic.as_ref().map_or(&[], |classic| classic.protocols.as_slice())
    }

    /// The records that store the member under this id.
    pub(super) fn records(&self, id: &Arc<str>) -> [ConsumerRecord; 3] {
        [
            ConsumerRecord::Member(id.clone(), Some(self.metadata.clone())),
            ConsumerRecord::Target(id.clone(), Some(self.target.clone())),
            ConsumerRecord::Current(id.clone(), Some(self.current.clone())),
        ]
    }

    /// The tombstones of a member, in the order that Kafka's loader expects.
    pub(super) fn tombstones(id: &Arc<str>) -> [ConsumerRecord; 3] {
        [
            ConsumerRecord::Current(id.clone(), None),
            ConsumerRecord::Target(id.clone(), None),
            ConsumerRecord::Member(id.clone(), None),
        ]
    }
}

impl CurrentAssignment {
    /// The epoch in which the member got a partition that it owns.
    pub(super) fn assignment_epoch(&self, partition: &PartitionId) -> Option<i32> {
        self.assigned.get(partition).or_else(|| self.revoking.get(partition)).copied()
    }
}

impl Replay for State {
    fn apply(&mut self, record: &Record) {
        if let Record::Consumer { record, .. } = record {
            self.set(record);
        }
    }
}

impl State {
    /// The state from the last value of each key.
    pub(super) fn loaded(records: &[ConsumerRecord]) -> State {
        let mut state = State::default();
        for record in records {
            state.set(record);
        }
        // A member epoch can exceed the target epoch, or the target epoch the group epoch, only if the log has lost records.
        let epochs = state.members.values().map(|member| member.current.epoch);
        let highest = epochs.max().unwrap_or(0).max(FIRST_EPOCH);
        if highest > state.target.epoch || state.target.epoch > state.group.epoch {
            state.target.epoch = state.target.epoch.max(highest);
            state.group.epoch = state.group.epoch.max(state.target.epoch.saturating_add(1));
        }
        state
    }

    /// One record for each key.
    pub(super) fn records(&self) -> Vec<ConsumerRecord> {
        let epochs =
            [ConsumerRecord::Epoch(Some(self.group)), ConsumerRecord::TargetEpoch(Some(self.target))];
        let pattern = |(pattern, resolved): (&Arc<str>, &Arc<ResolvedPattern>)| {
            ConsumerRecord::Pattern(pattern.clone(), Some(resolved.clone()))
        };
        let members = self.members.iter().flat_map(|(id, member)| member.records(id));
        epochs.into_iter().chain(self.resolved.iter().map(pattern)).chain(members).collect()
    }

    pub(super) fn is_owned(&self, partition: &PartitionId) -> bool {
        self.owners.contains(partition)
    }

    /// The static member with this instance id.
    pub(super) fn instance(&self, instance_id: &str) -> Option<(&Arc<str>, &Member)> {
        let id = self.instances.get(instance_id)?;
        Some((id, self.members.get(id)?))
    }

    /// Whether the target assignment is older than the group epoch.
    pub(super) fn needs_target(&self) -> bool {
        self.target.epoch < self.group.epoch
    }

    pub(super) fn has_its_target(&self, member: &Member) -> bool {
        member.current.state == MemberState::Stable && member.current.epoch == self.target.epoch
    }

    /// The record that raises the group epoch.
    pub(super) fn next_epoch(&self) -> ConsumerRecord {
        ConsumerRecord::Epoch(Some(GroupEpoch { epoch: self.group.epoch.saturating_add(1), ..self.group }))
    }

    /// Asserts that the running total equals a new count.
    pub(super) fn assert_counted(&self) {
        let members: usize = self.members.keys().map(|id| self.member_bytes(id)).sum();
        let patterns: usize = self.resolved.keys().map(|pattern| self.pattern_bytes(pattern)).sum();
        assert_eq!(self.bytes, members + patterns, "a consumer group's memory must be the sum of its parts");
    }

    fn member_bytes(&self, id: &str) -> usize {
        let Some(Member { metadata, target, current }) = self.members.get(id) else { return 0 };
        let owned = (current.assigned.len() + current.revoking.len()) * footprint::OWNED_PARTITION_BYTES;
        footprint::member(id) + growth::metadata_bytes(metadata) + footprint::assignment(target) + owned
    }

    fn pattern_bytes(&self, pattern: &str) -> usize {
        self.resolved
            .get(pattern)
            .map_or(0, |resolved| pattern.len() + footprint::subscription(&resolved.topics))
    }

    /// The estimated memory of the member or pattern that a record changes.
    fn bytes_of(&self, record: &ConsumerRecord) -> usize {
        match record {
            ConsumerRecord::Epoch(_) | ConsumerRecord::TargetEpoch(_) => 0,
            ConsumerRecord::Member(id, _)
            | ConsumerRecord::Target(id, _)
            | ConsumerRecord::Current(id, _) => self.member_bytes(id),
            ConsumerRecord::Pattern(pattern, _) => self.pattern_bytes(pattern),
        }
    }

    fn set(&mut self, record: &ConsumerRecord) {
        self.bytes -= self.bytes_of(record);
        self.replace(record);
        self.bytes += self.bytes_of(record);
    }

    fn replace(&mut self, record: &ConsumerRecord) {
        match record {
            ConsumerRecord::Epoch(epoch) => self.group = epoch.unwrap_or_default(),
            ConsumerRecord::TargetEpoch(epoch) => self.target = epoch.unwrap_or_default(),
            ConsumerRecord::Member(id, Some(metadata)) => self.set_metadata(id, metadata.clone()),
            ConsumerRecord::Member(id, None) => {
                self.set_current(id, Arc::default());
                self.set_metadata(id, Arc::default());
                self.members.remove(id);
            }
            ConsumerRecord::Target(id, target) => self.member(id).target = target.clone().unwrap_or_default(),
            ConsumerRecord::Current(id, current) => self.set_current(id, current.clone().unwrap_or_default()),
            ConsumerRecord::Pattern(pattern, resolved) => {
                let before = match resolved {
                    Some(resolved) => self.resolved.insert(pattern.clone(), resolved.clone()),
                    None => self.resolved.remove(pattern),
                };
                let none = BTreeSet::new();
                let before = before.as_ref().map_or(&none, |before| &before.topics);
                self.resubscribe(before, resolved.as_ref().map_or(&none, |resolved| &resolved.topics));
            }
        }
    }

    fn member(&mut self, id: &Arc<str>) -> &mut Member {
        if !self.members.contains_key(id) {
            self.members.insert(id.clone(), Member::default());
        }
        self.members.get_mut(id).expect("inserted above")
    }

    fn set_metadata(&mut self, id: &Arc<str>, new: Arc<MemberMetadata>) {
        let old = std::mem::replace(&mut self.member(id).metadata, new.clone());
        let held = old.instance_id.as_ref().filter(|instance| self.instances.get(*instance) == Some(id));
        if let Some(instance_id) = held {
            self.instances.remove(instance_id);
        }
        if let Some(instance_id) = &new.instance_id {
            self.instances.insert(instance_id.clone(), id.clone());
        }
        self.resubscribe(&old.topic_names, &new.topic_names);
        self.patterns.remove(&old.pattern);
        self.patterns.add(&new.pattern);
        self.protocols.remove(protocol_names(&old));
        self.protocols.add(protocol_names(&new));
        self.classic_members += usize::from(new.classic.is_some());
        self.classic_members -= usize::from(old.classic.is_some());
    }

    fn resubscribe(&mut self, old: &BTreeSet<Arc<str>>, new: &BTreeSet<Arc<str>>) {
        self.subscribed.remove(old.difference(new));
        self.subscribed.add(new.difference(old));
    }

    fn set_current(&mut self, id: &Arc<str>, new: Arc<CurrentAssignment>) {
        let old = std::mem::replace(&mut self.member(id).current, new.clone());
        self.owners.release(&old.assigned);
        self.owners.release(&old.revoking);
        self.owners.acquire(&new.assigned);
        self.owners.acquire(&new.revoking);
        self.owned_partitions -= old.assigned.len() + old.revoking.len();
        self.owned_partitions += new.assigned.len() + new.revoking.len();
    }
}

/// The protocols of a classic member, each once.
fn protocol_names(metadata: &MemberMetadata) -> BTreeSet<&Arc<str>> {
    metadata.classic.iter().flat_map(|classic| &classic.protocols).map(|protocol| &protocol.name).collect()
}
