//! Reads from a coordinator: committed offsets, and groups for ListGroups and DescribeGroups.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex};

use super::coordinator::Coordinator;
use super::group_type::GroupType;
use super::groups::Group;
use super::records::OffsetValue;
use super::state::{ClassicGroup, State};
use super::subscription::CONSUMER_PROTOCOL;
use super::topics::Topics;

/// A committed offset as OffsetFetch returns it; `Offset::NONE` if there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedOffset {
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: Arc<str>,
    /// UNSTABLE_OFFSET_COMMIT, if the client requires stable offsets and an open transaction has one.
    pub error: Option<ErrorCode>,
}

/// The committed offsets of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedTopic {
    pub topic: Arc<str>,
    pub partitions: Vec<FetchedOffset>,
}

/// One page of a group's committed offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedPart {
    pub topics: Vec<FetchedTopic>,
    /// The last examined partition, to continue after; `None` if no partition was left.
    pub last: Option<(Arc<str>, PartitionIndex)>,
}

/// A group as ListGroups shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    pub group_id: Arc<str>,
    /// Empty for a group that only commits offsets.
    pub protocol_type: Arc<str>,
    pub state: &'static str,
    pub kind: GroupType,
}

/// A group as DescribeGroups shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedGroup {
    pub group_id: Arc<str>,
    pub state: &'static str,
    pub protocol_type: Arc<str>,
    /// The chosen protocol; empty unless the group is Stable.
    pub protocol: Arc<str>,
    pub members: Vec<DescribedMember>,
}

/// A member as DescribeGroups shows it. The metadata is empty unless the group is Stable. During a rebalance the assignment is the last
/// one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub metadata: Bytes,
    pub assignment: Bytes,
}

/// The states and types that a ListGroups request selects, in any case; all if it names none. A request may name very
/// many.
#[derive(Clone, Debug, Default)]
pub struct StateFilter {
    names_any: bool,
    wanted: BTreeSet<&'static str>,
    types: Option<BTreeSet<GroupType>>,
}

impl StateFilter {
    /// Adds a state by its name in the request.
    pub fn add(&mut self, name: &str) {
        self.names_any = true;
        self.wanted.extend(STATE_NAMES.into_iter().find(|state| state.eq_ignore_ascii_case(name)));
    }

    /// Adds a type by its name in the request.
    pub fn add_type(&mut self, name: &str) {
        let kind = GroupType::ALL.into_iter().find(|kind| kind.name().eq_ignore_ascii_case(name));
        self.types.get_or_insert_default().extend(kind);
    }

    fn has_type(&self, kind: GroupType) -> bool {
        self.types.as_ref().is_none_or(|types| types.contains(&kind))
    }

    fn has(&self, state: &'static str) -> bool {
        !self.names_any || self.wanted.contains(state)
    }
}

impl Coordinator {
    /// Checks the member that OffsetFetch names from version 9 on. Only consumer groups validate it.
    pub fn validate_fetch(
        &self,
        group_id: &str,
        member_id: &str,
        member_epoch: i32,
    ) -> Result<(), ErrorCode> {
        match self.groups.get(group_id).and_then(Group::visible) {
            Some(Group::Consumer(group)) => group.validate_fetch(member_id, member_epoch),
            _ => Ok(()),
        }
    }

    /// The type of a group; `None` if it does not exist.
    pub fn group_type(&self, group_id: &str) -> Option<GroupType> {
        self.groups.get(group_id).and_then(Group::visible).map(Group::kind)
    }

    /// OffsetFetch for these partitions. A missing group has no offsets, which is no error. Offsets of deleted topics
    /// are not returned, even if a topic with the same name exists among `topics`.
    pub fn fetch_offsets(
        &self,
        group_id: &str,
        requested: &[(Arc<str>, Vec<PartitionIndex>)],
        require_stable: bool,
        now: &dyn Topics,
    ) -> Vec<FetchedTopic> {
        let fetch_topic = |(topic, partitions): &(Arc<str>, Vec<PartitionIndex>)| {
            let id = now.id_of(topic);
            let fetch = |partition: &PartitionIndex| {
                if require_stable && self.offsets.is_unstable(group_id, &(topic.clone(), *partition), id) {
                    return FetchedOffset::unstable(*partition);
                }
                let value = self.offsets.get(group_id, topic, *partition).filter(|value| value.is_of(id));
                FetchedOffset::new(*partition, value)
            };
            FetchedTopic { topic: topic.clone(), partitions: partitions.iter().map(fetch).collect() }
        };
        requested.iter().map(fetch_topic).collect()
    }

    /// OffsetFetch for the first `most` partitions after `after` that the group has offsets for. Callers find out
    /// whether there are more by asking again after the last.
    pub fn fetch_all_offsets(
        &self,
        group_id: &str,
        after: Option<&(Arc<str>, PartitionIndex)>,
        most: usize,
        require_stable: bool,
        now: &dyn Topics,
    ) -> FetchedPart {
        let mut part = FetchedPart { topics: Vec::new(), last: None };
        let mut id = (None, None);
        for (key, value) in self.offsets.for_group(group_id, after).take(most) {
            let (topic, partition) = key;
            part.last = Some(key.clone());
            if id.0 != Some(topic) {
                id = (Some(topic), now.id_of(topic));
            }
            if !value.is_of(id.1) {
                continue;
            }

            let fetched = if require_stable && self.offsets.is_unstable(group_id, key, id.1) {
                FetchedOffset::unstable(*partition)
            } else {
                FetchedOffset::new(*partition, Some(value))
            };
            match part.topics.last_mut() {
                Some(last) if last.topic == *topic => last.partitions.push(fetched),
                _ => part.topics.push(FetchedTopic { topic: topic.clone(), partitions: vec![fetched] }),
            }
        }
        part
    }

    /// Examines the first `most` groups after `after`, in the order of their ids. Returns those in the selected
    /// states, and the last examined group, or `None` if no group was left.
    pub fn list_groups(
        &self,
        wanted: &StateFilter,
        after: Option<&Arc<str>>,
        most: usize,
    ) -> (Vec<ListedGroup>, Option<Arc<str>>) {
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = None;
        let mut listed = Vec::new();
        for (id, group) in self.groups.starting_at(after).take(most) {
            last = Some(id.clone());
            let Some(group) = group.visible().filter(|group| wanted.has_type(group.kind())) else { continue };
            let (protocol_type, state) = match group {
                Group::Classic(group) => {
                    (group.protocol_type.clone().unwrap_or_else(nothing), group.state_name())
                }
                Group::Consumer(group) => (Arc::from(CONSUMER_PROTOCOL), group.state_name()),
                Group::Share(group) => (Arc::from(GroupType::Share.name()), group.state_name()),
            };
            if wanted.has(state) {
                listed.push(ListedGroup { group_id: id.clone(), protocol_type, state, kind: group.kind() });
            }
        }
        (listed, last)
    }

    /// Describes a classic group; `None` if there is none. DescribeGroups returns GROUP_ID_NOT_FOUND then from version 6
    /// on, and a group in state "Dead" before.
    pub fn describe_group(&self, group_id: &str) -> Option<DescribedGroup> {
        let Group::Classic(group) = self.groups.get(group_id)?.visible()? else { return None };
        let stable = group.is_stable();
        let protocol = match &group.protocol {
            Some(protocol) if stable => protocol.clone(),
            _ => nothing(),
        };
        let members = group.members.iter().map(|member| DescribedMember {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: if stable { member.metadata(&protocol) } else { Bytes::new() },
            assignment: member.assignment.clone(),
        });
        Some(DescribedGroup {
            group_id: group.id.clone(),
            state: group.state_name(),
            protocol_type: group.protocol_type.clone().unwrap_or_else(nothing),
            members: members.collect(),
            protocol,
        })
    }
}

impl FetchedOffset {
    fn new(partition: PartitionIndex, value: Option<&OffsetValue>) -> FetchedOffset {
        FetchedOffset {
            partition,
            offset: value.map_or(Offset::NONE, |value| value.offset),
            leader_epoch: value.map_or(LeaderEpoch::NONE, |value| value.leader_epoch),
            metadata: value.map_or_else(nothing, |value| value.metadata.clone()),
            error: None,
        }
    }

    fn unstable(partition: PartitionIndex) -> FetchedOffset {
        FetchedOffset { error: Some(ErrorCode::UnstableOffsetCommit), ..FetchedOffset::new(partition, None) }
    }
}

pub(super) const EMPTY: &str = "Empty";
const PREPARING: &str = "PreparingRebalance";
const COMPLETING: &str = "CompletingRebalance";
pub(super) const ASSIGNING: &str = "Assigning";
pub(super) const RECONCILING: &str = "Reconciling";
pub(super) const STABLE: &str = "Stable";
pub(super) const DEAD: &str = "Dead";
const STATE_NAMES: [&str; 7] = [EMPTY, PREPARING, COMPLETING, ASSIGNING, RECONCILING, STABLE, DEAD];

impl ClassicGroup {
    /// The state's name in Kafka's responses.
    pub(super) fn state_name(&self) -> &'static str {
        match self.state {
            State::Empty => EMPTY,
            State::PreparingRebalance(_) => PREPARING,
            State::CompletingRebalance { .. } => COMPLETING,
            State::Stable => STABLE,
            State::Dead => DEAD,
        }
    }
}

fn nothing() -> Arc<str> {
    Arc::from("")
}
