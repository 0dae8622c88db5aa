//! Finds the groups that have members at the source, for which a planned promotion waits.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId,
    consumer_group_describe_response::DescribedGroup as ConsumerGroup,
    describe_groups_response::DescribedGroup as ClassicGroup, list_groups_response::ListedGroup,
};
use norn_client::assignment::subscribed_topics;
use norn_protocol::{ErrorCode, types::NodeId};

use super::{
    error::RoundError,
    findings::Findings,
    groups::{GROUPS_AT_ONCE, check, kind_of},
    reader::Reader,
};

/// The epoch of a static member that has left, and whose partitions are kept for its return (KIP-848).
const STATIC_MEMBER_LEFT: i32 = -2;

/// The members of one group. They also count as readers of each topic in which the group has offsets.
#[derive(Default)]
pub(super) struct Members {
    pub topics: BTreeSet<String>,
    /// Whether a rebalance hides their subscriptions.
    pub are_hidden: bool,
    /// Whether all are static members of the classic protocol, which do not leave when they stop.
    are_static: bool,
}

impl Members {
    fn from_consumer_group(group: &ConsumerGroup) -> Option<Members> {
        let mut found: Option<Members> = None;
        for member in group.members.iter().filter(|member| member.member_epoch != STATIC_MEMBER_LEFT) {
            let assigned = member.assignment.topic_partitions.iter().map(|topic| &topic.topic_name);
            let names = assigned.chain(&member.subscribed_topic_names).map(|name| name.as_str().to_owned());
            found.get_or_insert_default().topics.extend(names);
        }
        found
    }

    fn from_classic_group(group: &ClassicGroup) -> Option<Members> {
        if group.members.is_empty() {
            return None;
        }
        let are_static = group.members.iter().all(|member| member.group_instance_id.is_some());
        let mut members = Members { are_static, ..Members::default() };
        if group.protocol_type.as_str() == "consumer" {
            for member in &group.members {
                members.are_hidden |= member.member_metadata.is_empty();
                members.topics.extend(subscribed_topics(&member.member_metadata));
            }
        }
        Some(members)
    }

    /// Returns the message that a promotion shows while it waits for these members.
    pub fn obstacle(&self, group: &str) -> String {
        if self.are_static {
            format!(
                "group {group} has static members at the source, which remain members for \
                 session.timeout.ms after they stop"
            )
        } else {
            format!("group {group} has members at the source: stop them")
        }
    }
}

/// Returns those of a broker's groups that have members.
pub(super) async fn read(
    reader: &mut Reader,
    broker: NodeId,
    groups: &[ListedGroup],
    findings: &mut Findings,
) -> Result<BTreeMap<GroupId, Members>, RoundError> {
    let mut active = BTreeMap::new();
    let mut classic = vec![];
    let mut consumer = vec![];
    for group in groups.iter().filter(|group| !matches!(group.group_state.as_str(), "Empty" | "Dead")) {
        active.insert(group.group_id.clone(), Members::default());
        match kind_of(group).as_str() {
            "classic" => classic.push(group.group_id.clone()),
            "consumer" => consumer.push(group.group_id.clone()),
            // A share group lists a topic among its offsets before any member gets a partition of it.
            _ => {}
        }
    }

    let mut described = |id: &GroupId, code: i16, members: Option<Members>| {
        // The source does not describe a group that also reads topics which the mirror's user may not see. The group's offsets
        // show whether it matters.
        if code == ErrorCode::TopicAuthorizationFailed.code() || !check(findings, id, code) {
            return;
        }
        if let (Some((id, _)), Some(members)) = (active.remove_entry(id), members) {
            active.insert(id, members);
        }
    };
    for ids in consumer.chunks(GROUPS_AT_ONCE) {
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids.to_vec());
        for group in reader.call(Some(broker), &request).await?.groups {
            described(&group.group_id, group.error_code, Members::from_consumer_group(&group));
        }
    }
    for ids in classic.chunks(GROUPS_AT_ONCE) {
        let request = DescribeGroupsRequest::default().with_groups(ids.to_vec());
        for group in reader.call(Some(broker), &request).await?.groups {
            described(&group.group_id, group.error_code, Members::from_classic_group(&group));
        }
    }
    Ok(active)
}
