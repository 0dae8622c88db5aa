//! What a group must reach after the faults: a new commit for each partition of a member's topics, and an owner for each partition that
//! any member subscribes to.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;
use kafka_protocol::messages::{ConsumerGroupDescribeRequest, GroupId};
use norn_env::clock::Duration;

use crate::check::{Event, GroupEvent, ListedTopic, TopicPartition};
use crate::client::{ANY_VERSION, CallError, Connection};
use crate::workload::actor::Actor;
use crate::workload::admin::list_topics;
use crate::workload::commits::fetch_committed;
use crate::workload::subscription::{Subscription, WITH_IDS};

/// The goal of one member.
pub struct Goal {
    group: Arc<str>,
    partitions: Vec<TopicPartition>,
    /// The offset that the commits must reach. Only commits sent after the goal was set have such an offset.
    offset: i64,
    has_commits: bool,
}

impl Goal {
    pub fn set(actor: &Actor, group: Arc<str>, partitions: Vec<TopicPartition>, session: Duration) -> Self {
        let offset = actor.history().next_id() as i64;
        let at = actor.history().now();
        let ends = partitions.iter().map(|tp| (tp.clone(), offset)).collect();
        actor.record(Event::GroupGoal { group: group.clone(), ends, session, at });
        Self { group, has_commits: partitions.is_empty(), partitions, offset }
    }

    pub async fn is_reached(
        &mut self,
        actor: &mut Actor,
        connection: &Connection,
    ) -> Result<bool, CallError> {
        if !self.has_commits {
            let committed = fetch_committed(actor, connection, &self.group, &self.partitions).await?;
            self.has_commits = committed.is_some_and(|all| all.values().all(|offset| *offset >= self.offset));
        }
        Ok(self.is_stable(actor, connection).await? && self.has_commits)
    }

    /// Whether the group is a classic one, or stable with the right partitions.
    async fn is_stable(&self, actor: &mut Actor, connection: &Connection) -> Result<bool, CallError> {
        let request = ConsumerGroupDescribeRequest::default()
            .with_group_ids(vec![GroupId(self.group.to_string().into())]);
        let (response, span) = actor.cluster.call(connection, ANY_VERSION, |_| request).await?;
        let Some(described) = response.groups.first() else {
            actor.unexpected(format!("{} is not described", self.group));
            return Ok(true);
        };
        let lack = match ResponseError::try_from_code(described.error_code) {
            None => lack(described, &list_topics(actor, connection, WITH_IDS).await?),
            Some(GroupIdNotFound) => None,
            Some(error) => Some(format!("its description has the error {error:?}")),
        };
        let is_stable = lack.is_none();
        actor.record(Event::Group(GroupEvent::Described { group: self.group.clone(), lack, at: span.done }));
        Ok(is_stable)
    }
}

/// Returns why the group is not stable with exactly one subscribed owner for each subscribed partition, or `None` if it is.
fn lack(group: &DescribedGroup, topics: &[ListedTopic]) -> Option<String> {
    let mut owned = BTreeSet::new();
    let mut wanted = BTreeSet::new();
    for member in &group.members {
        let subscription = Subscription {
            names: member.subscribed_topic_names.iter().map(|name| name.to_string()).collect(),
            pattern: member.subscribed_topic_regex.as_deref().unwrap_or_default().to_owned(),
        };
        for topic in topics.iter().filter(|topic| subscription.has(&topic.name)) {
            wanted.extend(topic.partitions.iter().map(|partition| (&*topic.name, topic.id, *partition)));
        }
        for topic in &member.assignment.topic_partitions {
            let name = topic.topic_name.as_str();
            if !subscription.has(name) {
                return Some(format!("{} has {name} without a subscription", &*member.member_id));
            }
            if let Some(index) =
                topic.partitions.iter().find(|index| !owned.insert((name, topic.topic_id, **index)))
            {
                return Some(format!("{name}-{index} has two owners"));
            }
        }
    }
    if let Some((name, _, partition)) = wanted.difference(&owned).next() {
        return Some(format!("{name}-{partition} has no owner"));
    }
    (&*group.group_state != "Stable").then(|| format!("its state is {}", &*group.group_state))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::consumer_group_describe_response::{Assignment, Member, TopicPartitions};
    use uuid::Uuid;

    use super::*;
    use crate::client::topic_name;

    #[test]
    fn a_stable_group_has_one_subscribed_owner_for_each_partition() {
        let member = |(pattern, partitions): &(&'static str, &[i32])| {
            let topic = TopicPartitions::default()
                .with_topic_name(topic_name("sub-a"))
                .with_partitions(partitions.to_vec());
            Member::default()
                .with_subscribed_topic_regex(Some((*pattern).into()))
                .with_assignment(Assignment::default().with_topic_partitions(vec![topic]))
        };
        let lack_of = |state: &'static str, members: &[(&'static str, &[i32])]| {
            let group = DescribedGroup::default().with_group_state(state.into());
            let topic = ListedTopic { name: "sub-a".into(), id: Uuid::nil(), partitions: vec![0, 1] };
            lack(&group.with_members(members.iter().map(member).collect()), &[topic]).unwrap_or_default()
        };
        assert_eq!(lack_of("Stable", &[("sub-.*", &[0]), ("sub-[ax]", &[1])]), "");
        assert_eq!(lack_of("Reconciling", &[("sub-.*", &[0, 1])]), "its state is Reconciling");
        assert_eq!(lack_of("Stable", &[("sub-.*", &[0])]), "sub-a-1 has no owner");
        assert_eq!(lack_of("Stable", &[("sub-.*", &[0, 1]), ("sub-.*", &[1])]), "sub-a-1 has two owners");
        assert!(lack_of("Stable", &[("ub-.", &[0, 1])]).ends_with("without a subscription"));
    }
}
