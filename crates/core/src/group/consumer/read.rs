//! Reads the committed state of consumer groups for ConsumerGroupDescribe and ListGroups.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::group::{ConsumerGroup, Origin};
use super::state::Member;
use super::target::preferred_assignor;
use crate::assignor::{Assignment, Assignor};
use crate::group::action::Refusal;
use crate::group::coordinator::Coordinator;
use crate::group::groups::Group;
use crate::group::read::{ASSIGNING, DEAD, EMPTY, RECONCILING, STABLE};
use crate::group::records::partitions_of;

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

impl Coordinator {
    pub fn describe_consumer_group(&self, group_id: &str) -> Result<DescribedConsumerGroup, Refusal> {
        let text = match self.groups.get(group_id).and_then(Group::visible) {
            Some(Group::Consumer(group)) => return Ok(group.describe(&self.config.consumer.assignors)),
            Some(_) => format!("Group {group_id} is not a consumer group."),
            None => format!("Group {group_id} not found."),
        };
        Err(Refusal::new(ErrorCode::GroupIdNotFound, text))
    }

    /// The committed state of each consumer group.
    #[cfg(test)]
    pub(crate) fn consumer_groups(&self) -> Vec<impl PartialEq + std::fmt::Debug + use<>> {
        let all = self.groups.starting_at(std::ops::Bound::Unbounded);
        all.filter_map(|(id, group)| match group.visible()? {
            Group::Consumer(group) => Some((id.clone(), group.state.committed().clone())),
            _ => None,
        })
        .collect()
    }
}

impl ConsumerGroup {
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
            Origin::Stored => None,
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
