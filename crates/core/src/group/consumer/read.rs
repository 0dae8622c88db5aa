//! Reads the committed state of consumer groups: for ConsumerGroupDescribe and ListGroups, and for the simulator's checks.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::group::{ConsumerGroup, Origin};
use super::state::{Member, State};
use super::target::preferred_assignor;
use crate::assignor::{Assignment, Assignor};
use crate::group::action::Refusal;
use crate::group::coordinator::Coordinator;
use crate::group::groups::Group;
use crate::group::read::{ASSIGNING, DEAD, EMPTY, RECONCILING, STABLE};
use crate::group::records::{partitions_of, Record};

/// A group as ConsumerGroupDescribe shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedConsumerGroup {
    pub group_id: Arc<str>,
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub assignor: Assignor,
    pub members: Vec<DescribedConsumer>,
}

/// A member as ConsumerGroupDescribe shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedConsumer {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub epoch: i32,
    pub topic_names: Arc<BTreeSet<Arc<str>>>,
    pub pattern: Option<Arc<str>>,
    pub assigned: Arc<Assignment>,
    pub target: Arc<Assignment>,
    pub is_classic: bool,
}

/// The persistent state of a consumer group, with its index of partition owners. Cloning is cheap.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupSnapshot(Box<State>);

/// A member of a [`GroupSnapshot`]. It owns its assigned partitions, and those that it is revoking.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSnapshot {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub epoch: i32,
    pub assigned: Arc<Assignment>,
    pub revoking: Arc<Assignment>,
    pub target: Arc<Assignment>,
    pub is_classic: bool,
}

impl GroupSnapshot {
    pub fn epoch(&self) -> i32 {
        self.0.group.epoch
    }

    pub fn assignment_epoch(&self) -> i32 {
        self.0.target.epoch
    }

    pub fn members(&self) -> Vec<MemberSnapshot> {
        let snapshot = |(id, member): (&Arc<str>, &Member)| MemberSnapshot {
            member_id: id.clone(),
            instance_id: member.metadata.instance_id.clone(),
            epoch: member.current.epoch,
            assigned: Arc::new(partitions_of(&member.current.assigned)),
            revoking: Arc::new(partitions_of(&member.current.revoking)),
            target: member.target.clone(),
            is_classic: member.is_classic(),
        };
        self.0.members.iter().map(snapshot).collect()
    }

    /// The records from which a coordinator loads this state.
    pub fn records(&self, group: &str) -> Vec<Record> {
        Record::from_consumer_group(&Arc::from(group), self.0.records())
    }
}

impl Coordinator {
    pub fn describe_consumer_group(&self, group_id: &str) -> Result<DescribedConsumerGroup, Refusal> {
        let text = match self.groups.get(group_id).and_then(Group::visible) {
            Some(Group::Consumer(group)) => return Ok(group.describe(&self.config.consumer.assignors)),
            Some(_) => format!("Group {group_id} is not a consumer group."),
            None => format!("Group {group_id} not found."),
        };
        Err(Refusal::new(ErrorCode::GroupIdNotFound, text))
    }

    pub fn consumer_group(&self, group_id: &str) -> Option<GroupSnapshot> {
        match self.groups.get(group_id)?.visible()? {
            Group::Consumer(group) => Some(group.snapshot()),
            _ => None,
        }
    }

    #[cfg(test)]
    pub(crate) fn consumer_groups(&self) -> Vec<(Arc<str>, GroupSnapshot)> {
        let all = self.groups.starting_at(std::ops::Bound::Unbounded);
        all.filter_map(|(id, _)| Some((id.clone(), self.consumer_group(id)?))).collect()
    }
}

impl ConsumerGroup {
    pub(super) fn snapshot(&self) -> GroupSnapshot {
        GroupSnapshot(Box::new(self.state.committed().clone()))
    }

    /// Describes the first difference from the group that the log gives. See [`crate::reload`].
    pub(in crate::group) fn compare(&self, loaded: &ConsumerGroup) -> Result<(), String> {
        let ConsumerGroup {
            id,
            state,
            planner: _,
            held: _,
            waiting_since: _,
            unconfirmed: _,
            origin: _,
            closing: _,
            is_too_large_to_downgrade: _,
            is_dead: _,
        } = self;
        crate::reload::same("a consumer group", id, state.head(), loaded.state.committed())
    }

    pub(in crate::group) fn is_stored(&self) -> bool {
        !matches!(self.origin, Origin::New(_))
    }

    /// The classic group that this one replaces, until that is committed.
    pub(in crate::group) fn predecessor(&self) -> Option<&Group> {
        match &self.origin {
            Origin::New(predecessor) => predecessor.as_ref(),
            Origin::Loaded | Origin::Stored => None,
        }
    }

    pub(in crate::group) fn is_empty(&self) -> bool {
        self.state.head().members.is_empty()
    }

    pub(in crate::group) fn is_idle(&self) -> bool {
        self.state.is_idle()
    }

    /// The state's name in Kafka's responses.
    pub(in crate::group) fn state_name(&self) -> &'static str {
        let state = self.state.committed();
        if self.is_dead {
            DEAD
        } else if state.members.is_empty() {
            EMPTY
        } else if state.needs_target() {
            ASSIGNING
        } else if state.members.values().all(|member| state.has_its_target(member)) {
            STABLE
        } else {
            RECONCILING
        }
    }

    fn describe(&self, assignors: &[Assignor]) -> DescribedConsumerGroup {
        let state = self.state.committed();
        let described = |(id, member): (&Arc<str>, &Member)| DescribedConsumer {
            member_id: id.clone(),
            instance_id: member.metadata.instance_id.clone(),
            rack_id: member.metadata.rack_id.clone(),
            client_id: member.metadata.client_id.clone(),
            client_host: member.metadata.client_host.clone(),
            epoch: member.current.epoch,
            topic_names: member.metadata.topic_names.clone(),
            pattern: member.metadata.pattern.clone(),
            assigned: Arc::new(partitions_of(&member.current.assigned)),
            target: member.target.clone(),
            is_classic: member.is_classic(),
        };
        DescribedConsumerGroup {
            group_id: self.id.clone(),
            state: self.state_name(),
            epoch: state.group.epoch,
            assignment_epoch: state.target.epoch,
            assignor: preferred_assignor(state, assignors),
            members: state.members.iter().map(described).collect(),
        }
    }
}
