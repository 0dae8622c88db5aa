//! Reads the groups of a source: their offsets, and before a promotion whether they have members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    offset_fetch_request::OffsetFetchRequestGroup, ConsumerGroupDescribeRequest, DescribeGroupsRequest,
    GroupId, ListGroupsRequest, OffsetFetchRequest,
};
use norn_core::{
    acl::Operation,
    mirror::{
        definition::Selection,
        progress::{Commit, Reading},
    },
};
use norn_protocol::{
    types::{NodeId, Offset, PartitionIndex},
    ErrorCode, StrBytes,
};

use super::{findings::Findings, reader::Reader};
use crate::client::assignment::subscribed_topics;

/// From this version on, OffsetFetch takes several groups.
const BATCHED_SINCE: i16 = 8;
const GROUPS_AT_ONCE: usize = 50;
/// The memory for the offsets of one round: more than half a million.
const COMMIT_BYTES_MAX: usize = 48 << 20;

/// Adds the offsets of groups to the readings of their topics.
pub(super) struct GroupReader<'a> {
    reader: &'a mut Reader,
    readings: &'a mut BTreeMap<String, Reading>,
    findings: &'a mut Findings,
    /// Whether a promotion depends on the result.
    is_strict: bool,
    /// The groups of the present broker that have members.
    active: BTreeSet<GroupId>,
    /// The active groups that may read any topic: a rebalance hides their subscriptions, and they have no offsets.
    unknown: BTreeSet<GroupId>,
    bytes: usize,
}

impl<'a> GroupReader<'a> {
    pub fn new(
        reader: &'a mut Reader,
        readings: &'a mut BTreeMap<String, Reading>,
        findings: &'a mut Findings,
        is_strict: bool,
    ) -> GroupReader<'a> {
        GroupReader {
            reader,
            readings,
            findings,
            is_strict,
            active: BTreeSet::new(),
            unknown: BTreeSet::new(),
            bytes: 0,
        }
    }

    /// Returns how many groups the pattern has matched.
    pub async fn read_all(&mut self, brokers: &BTreeSet<NodeId>, selection: &Selection) -> usize {
        let mut matched = 0;
        for broker in brokers {
            match self.read_broker(*broker, selection).await {
                Ok(groups) => matched += groups,
                Err(error) => self.findings.error(None, &error),
            }
        }
        for (topic, reading) in self.readings.iter_mut() {
            reading.commits.sort();
            let count = reading.commits.len();
            reading
                .commits
                .dedup_by(|one, other| (&one.group, one.partition) == (&other.group, other.partition));
            if reading.commits.len() < count {
                self.findings.obstacle(Some(topic), "two brokers of the source coordinate one of its groups");
            }
        }
        matched
    }

    async fn read_broker(&mut self, broker: NodeId, selection: &Selection) -> Result<usize, String> {
        let response = self.reader.call(Some(broker), &ListGroupsRequest::default()).await?;
        self.findings.check(None, response.error_code, Operation::Describe, "the groups");
        let mut groups = response.groups;
        groups
            .retain(|group| group.protocol_type.as_str() != "share" && selection.has_group(&group.group_id));
        self.active.clear();
        self.unknown.clear();

        // Members come before offsets, since a member commits before it leaves.
        let mut by_type: BTreeMap<String, Vec<GroupId>> = BTreeMap::new();
        for group in groups
            .iter()
            .filter(|group| self.is_strict && !matches!(group.group_state.as_str(), "Empty" | "Dead"))
        {
            by_type.entry(group.group_type.to_lowercase()).or_default().push(group.group_id.clone());
        }
        for (kind, ids) in by_type {
            for ids in ids.chunks(GROUPS_AT_ONCE) {
                self.read_members(broker, &kind, ids).await?;
            }
        }

        let ids: Vec<_> = groups.into_iter().map(|group| group.group_id).collect();
        self.read_offsets(broker, &ids).await?;
        if let Some(id) = std::mem::take(&mut self.unknown).first() {
            self.findings.obstacle(None, &has_members(id));
        }
        Ok(ids.len())
    }

    /// Finds the members that read a topic without having committed yet.
    async fn read_members(&mut self, broker: NodeId, kind: &str, ids: &[GroupId]) -> Result<(), String> {
        self.active.extend(ids.iter().cloned());
        if kind == "consumer" {
            let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids.to_vec());
            for group in self.reader.call(Some(broker), &request).await?.groups {
                self.described(&group.group_id, group.error_code, group.members.len());
                for member in &group.members {
                    let assigned =
                        member.assignment.topic_partitions.iter().map(|partition| &partition.topic_name);
                    for topic in assigned.chain(&member.subscribed_topic_names) {
                        self.reads(&group.group_id, topic);
                    }
                }
            }
        } else if matches!(kind, "classic" | "") {
            let request = DescribeGroupsRequest::default().with_groups(ids.to_vec());
            for group in self.reader.call(Some(broker), &request).await?.groups {
                self.described(&group.group_id, group.error_code, group.members.len());
                if group.protocol_type.as_str() != "consumer" {
                    continue;
                }
                for member in &group.members {
                    if member.member_metadata.is_empty() {
                        self.unknown.extend(self.active.get(&group.group_id).cloned());
                    }
                    for topic in &subscribed_topics(&member.member_metadata) {
                        self.reads(&group.group_id, topic);
                    }
                }
            }
        }
        Ok(())
    }

    fn described(&mut self, id: &GroupId, code: i16, members: usize) {
        // A group that also reads hidden topics is not described. Its offsets show whether it matters.
        if code != ErrorCode::TopicAuthorizationFailed.code() && self.check(id, code) && members == 0 {
            self.active.remove(id);
        }
    }

    fn reads(&mut self, id: &GroupId, topic: &str) {
        if self.readings.contains_key(topic) {
            self.findings.obstacle(Some(topic), &has_members(id));
        }
    }

    pub async fn read_offsets(&mut self, broker: NodeId, ids: &[GroupId]) -> Result<(), String> {
        let is_batched = self.reader.offset_fetch_version(broker).await? >= BATCHED_SINCE;
        for ids in ids.chunks(if is_batched { GROUPS_AT_ONCE } else { 1 }) {
            let request = offsets_request(ids, is_batched).with_require_stable(self.is_strict);
            let response = self.reader.call(Some(broker), &request).await?;
            // The two forms of the response have different types with the same fields.
            macro_rules! add_all {
                ($id:expr, $group:expr) => {
                    if self.check($id, $group.error_code) {
                        let shared = Arc::from($id.as_str());
                        for topic in &$group.topics {
                            for partition in &topic.partitions {
                                let commit = commit(
                                    &shared,
                                    partition.partition_index,
                                    partition.committed_offset,
                                    &partition.metadata,
                                );
                                self.add($id, &topic.name, partition.error_code, commit)?;
                            }
                        }
                    }
                };
            }
            for id in ids {
                match response.groups.iter().find(|group| group.group_id == *id) {
                    Some(group) => add_all!(id, group),
                    None if is_batched => return Err(format!("the source omits group {}", id.as_str())),
                    None => add_all!(id, response),
                }
            }
        }
        Ok(())
    }

    fn check(&mut self, id: &GroupId, code: i16) -> bool {
        // The group may have been deleted since it was listed.
        code != ErrorCode::GroupIdNotFound.code()
            && self.findings.check(None, code, Operation::Describe, &format!("group {}", id.as_str()))
    }

    fn add(&mut self, id: &GroupId, topic: &str, code: i16, commit: Commit) -> Result<(), String> {
        self.unknown.remove(id);
        let Some(reading) = self.readings.get_mut(topic) else { return Ok(()) };
        if self.active.contains(id) {
            self.findings.obstacle(Some(topic), &has_members(id));
        }
        if code == ErrorCode::UnstableOffsetCommit.code() {
            let text = format!("group {} has offsets in an open transaction at the source", commit.group);
            self.findings.obstacle(Some(topic), &text);
        } else if code != 0 {
            self.findings.check(Some(topic), code, Operation::Describe, &format!("group {}", commit.group));
        } else if commit.offset >= Offset::ZERO {
            self.bytes += size_of::<Commit>() + commit.group.len() + commit.metadata.len();
            if self.bytes > COMMIT_BYTES_MAX {
                return Err(format!(
                    "the offsets of the groups take more than {COMMIT_BYTES_MAX} bytes: narrow --groups"
                ));
            }
            reading.commits.push(commit);
        }
        Ok(())
    }
}

fn offsets_request(ids: &[GroupId], is_batched: bool) -> OffsetFetchRequest {
    let group = |id: &GroupId| OffsetFetchRequestGroup::default().with_group_id(id.clone()).with_topics(None);
    match ids {
        [id] if !is_batched => OffsetFetchRequest::default().with_group_id(id.clone()).with_topics(None),
        _ => OffsetFetchRequest::default().with_groups(ids.iter().map(group).collect()),
    }
}

fn commit(group: &Arc<str>, partition: i32, offset: i64, metadata: &Option<StrBytes>) -> Commit {
    let metadata = metadata.as_deref().unwrap_or_default().to_owned();
    Commit { group: group.clone(), partition: PartitionIndex(partition), offset: Offset(offset), metadata }
}

fn has_members(id: &GroupId) -> String {
    format!("group {} has members at the source: stop them", id.as_str())
}
