//! Reads the source's groups: their offsets, whether this cluster supports their type, and, before a promotion, their members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    DescribeShareGroupOffsetsRequest, GroupId, ListGroupsRequest, OffsetFetchRequest,
    describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as RequestedShareGroup,
    describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup as ShareGroup,
    list_groups_response::ListedGroup, offset_fetch_request::OffsetFetchRequestGroup,
};
use norn_core::{
    acl::Operation,
    mirror::{
        definition::Selection,
        incompatibility::{Incompatibility, IncompatibilityKind},
        progress::Commit,
    },
};
use norn_env::clock::{self, Duration};
use norn_protocol::{
    ErrorCode, StrBytes,
    types::{NodeId, Offset, PartitionIndex, TopicId},
};

use super::{
    Mirrors,
    error::RoundError,
    findings::Findings,
    group_settings,
    members::{self, Members},
    offsets::{self, GroupOffsets, TopicOffsets},
    positions,
    reader::{Reader, View},
};

/// From this version on, OffsetFetch takes several groups.
const BATCHED_SINCE: i16 = 8;
pub(super) const GROUPS_AT_ONCE: usize = 50;
/// The memory limit for the offsets of one round. It is enough for more than half a million offsets.
const COMMIT_BYTES_MAX: usize = 48 << 20;
/// A probe's timeout for reading the groups at the source, and again for reading the groups in this cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The offsets of groups at the source, by the names of their topics.
pub(super) type SourceOffsets = BTreeMap<String, TopicOffsets>;

pub(super) struct GroupCounts {
    /// The groups that the mirror selects.
    pub matched: usize,
    /// The selected groups that have offsets in the mirror's topics.
    pub with_offsets: usize,
}

/// Reads the groups as the first round of a new mirror would, and adds their incompatibilities.
pub(super) async fn probe(
    mirrors: &Mirrors,
    reader: &mut Reader,
    view: &View,
    selection: &Selection,
    topics: &[String],
    findings: &mut Findings,
) -> GroupCounts {
    let mut read: SourceOffsets = topics.iter().map(|name| (name.clone(), TopicOffsets::default())).collect();
    let mut groups = GroupReader::new(mirrors, reader, &mut read, findings, false);
    let reading =
        clock::timeout_at(clock::now() + PROBE_TIMEOUT, groups.read_all(&view.brokers, selection)).await;
    let matched = groups.matched;

    let image = mirrors.controller.image();
    let mut all = vec![];
    for (name, of_topic) in &read {
        let id = image.topic_by_name(name).map_or(TopicId::NONE, |topic| topic.id);
        all.extend(GroupOffsets::for_topic(name, id, of_topic));
    }
    let found = clock::timeout_at(clock::now() + PROBE_TIMEOUT, offsets::look_up(mirrors, &all)).await;
    if reading.is_err() || found.is_err() {
        findings.warning(
            "not all groups were compared in time: `norn mirror status` will list their differences",
        );
    }
    for (offsets, found) in all.iter().zip(found.unwrap_or_default()) {
        if let Err(code) = found {
            positions::note_failure(offsets, code, findings);
        }
    }
    GroupCounts { matched, with_offsets: count(&read) }
}

/// The groups that have offsets in topics which are not promoted.
pub(super) fn count(read: &SourceOffsets) -> usize {
    let commits = read.values().filter(|topic| !topic.is_promoted).flat_map(|topic| &topic.commits);
    commits.map(|commit| &commit.group).collect::<BTreeSet<_>>().len()
}

/// Adds the offsets of groups to the entries of their topics.
pub(super) struct GroupReader<'a> {
    mirrors: &'a Mirrors,
    reader: &'a mut Reader,
    read: &'a mut SourceOffsets,
    findings: &'a mut Findings,
    /// Whether a promotion depends on the result.
    is_strict: bool,
    /// The current broker's groups that have offsets, each with those of its topics that are being copied.
    topics_of: BTreeMap<GroupId, Vec<String>>,
    matched: usize,
    bytes: usize,
}

impl<'a> GroupReader<'a> {
    pub fn new(
        mirrors: &'a Mirrors,
        reader: &'a mut Reader,
        read: &'a mut SourceOffsets,
        findings: &'a mut Findings,
        is_strict: bool,
    ) -> GroupReader<'a> {
        GroupReader {
            mirrors,
            reader,
            read,
            findings,
            is_strict,
            topics_of: BTreeMap::new(),
            matched: 0,
            bytes: 0,
        }
    }

    /// Reads the groups from all brokers. Returns the brokers that returned offsets.
    pub async fn read_all(&mut self, brokers: &BTreeSet<NodeId>, selection: &Selection) -> BTreeSet<NodeId> {
        let mut coordinators = BTreeSet::new();
        for broker in brokers {
            let bytes_before = self.bytes;
            if let Err(error) = self.read_broker(*broker, selection).await {
                self.findings.error(None, error);
            }
            if self.bytes > bytes_before {
                coordinators.insert(*broker);
            }
        }
        for (topic, read) in &mut *self.read {
            read.is_partial |= self.findings.has_error(topic);
            read.commits.sort();
            let count = read.commits.len();
            read.commits
                .dedup_by(|one, other| (&one.group, one.partition) == (&other.group, other.partition));
            if read.commits.len() < count {
                read.is_partial = true;
                self.findings.obstacle(
                    Some(topic),
                    "two brokers of the source both act as the coordinator of one of its groups",
                );
            }
        }
        coordinators
    }

    async fn read_broker(&mut self, broker: NodeId, selection: &Selection) -> Result<(), RoundError> {
        let response = self.reader.call(Some(broker), &ListGroupsRequest::default()).await?;
        self.findings.check(None, response.error_code, Operation::Describe, "the groups");
        let mut groups = response.groups;
        groups.retain(|group| selection.has_group(&group.group_id));
        self.matched += groups.len();
        self.topics_of.clear();

        // Members are read before offsets, because a member commits before it leaves.
        let active = if self.is_strict {
            members::read(self.reader, broker, &groups, self.findings).await?
        } else {
            BTreeMap::new()
        };

        let mut shares = vec![];
        let mut others = vec![];
        for group in &groups {
            let ids = if kind_of(group) == "share" { &mut shares } else { &mut others };
            ids.push(group.group_id.clone());
        }
        self.read_offsets(broker, &others).await?;
        for ids in shares.chunks(GROUPS_AT_ONCE) {
            self.read_shares(broker, ids).await?;
        }

        for (id, members) in &active {
            self.note_members(id, members);
        }
        for group in &groups {
            self.check_kind(group);
        }
        Ok(())
    }

    fn note_members(&mut self, id: &GroupId, members: &Members) {
        let committed = self.topics_of.get(id);
        if members.are_hidden && committed.is_none() {
            self.findings.obstacle(None, members.obstacle(id));
        }
        for topic in members.topics.iter().chain(committed.into_iter().flatten()) {
            if self.read.get(topic).is_some_and(|read| !read.is_promoted) {
                self.findings.obstacle(Some(topic), members.obstacle(id));
            }
        }
    }

    /// Records an incompatibility for a group whose members could not join in this cluster.
    fn check_kind(&mut self, group: &ListedGroup) {
        let kind = kind_of(group);
        let advice = match kind.as_str() {
            "classic" | "share" => return,
            "consumer" if self.mirrors.group_protocols.consumer_enabled => return,
            "consumer" => "add consumer to group.coordinator.rebalance.protocols",
            _ => "start its members here with group.protocol=classic",
        };
        // A group without any offsets may read any topic.
        let topics = self.topics_of.get(&group.group_id);
        if topics.is_some_and(Vec::is_empty) {
            return;
        }
        let id = group.group_id.as_str();
        let text =
            format!("group {id} uses the {kind} protocol, which this cluster does not serve: {advice}");
        let topics = topics.cloned().unwrap_or_default();
        self.findings.difference(Incompatibility::new(IncompatibilityKind::Group, id, topics, &text));
    }

    pub async fn read_offsets(&mut self, broker: NodeId, ids: &[GroupId]) -> Result<(), RoundError> {
        let is_batched = self.reader.offset_fetch_version(broker).await? >= BATCHED_SINCE;
        for ids in ids.chunks(if is_batched { GROUPS_AT_ONCE } else { 1 }) {
            let request = offsets_request(ids, is_batched).with_require_stable(self.is_strict);
            let response = self.reader.call(Some(broker), &request).await?;
            // The two forms of the response have different types with the same fields.
            macro_rules! add_all {
                ($id:expr, $group:expr) => {
                    if check(self.findings, $id, $group.error_code) {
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
                    None if is_batched => return Err(omitted(id)),
                    None => add_all!(id, response),
                }
            }
        }
        Ok(())
    }

    async fn read_shares(&mut self, broker: NodeId, ids: &[GroupId]) -> Result<(), RoundError> {
        if !self.reader.supports::<DescribeShareGroupOffsetsRequest>(broker).await? {
            for id in ids {
                self.findings.difference(unreadable_starts(id));
            }
            return Ok(());
        }

        let requested = ids
            .iter()
            .map(|id| RequestedShareGroup::default().with_group_id(id.clone()).with_topics(None))
            .collect();
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(requested);
        let response = self.reader.call(Some(broker), &request).await?;
        let mut readers = vec![];
        for id in ids {
            let group =
                response.groups.iter().find(|group| group.group_id == *id).ok_or_else(|| omitted(id))?;
            if group.error_code == ErrorCode::UnsupportedVersion.code() {
                self.findings.difference(unreadable_starts(id));
            } else if check(self.findings, id, group.error_code) {
                self.add_starts(id, group)?;
            }
            if let Some(topics) = self.topics_of.get(id).filter(|topics| !topics.is_empty()) {
                readers.push((id.as_str().to_owned(), topics.clone()));
            }
        }
        if readers.is_empty() {
            return Ok(());
        }
        group_settings::compare(self.mirrors, self.reader, broker, &readers, self.findings).await
    }

    fn add_starts(&mut self, id: &GroupId, group: &ShareGroup) -> Result<(), RoundError> {
        let shared: Arc<str> = Arc::from(id.as_str());
        let mut undecided = None;
        for topic in &group.topics {
            let name = topic.topic_name.as_str();
            let Some(read) = self.read.get_mut(name) else { continue };
            read.share_groups.insert(shared.clone());
            let is_promoted = read.is_promoted;
            for partition in &topic.partitions {
                if partition.error_code == 0 && partition.start_offset < 0 && !is_promoted {
                    undecided.get_or_insert((name, partition.partition_index));
                }
                let start = commit(&shared, partition.partition_index, partition.start_offset, &None);
                self.add(id, name, partition.error_code, start)?;
            }
        }
        if let Some((topic, index)) = undecided {
            self.findings.warning(format!(
                "the source has no stored start offset of share group {shared} in {topic}-{index}, so \
                 share.auto.offset.reset will choose one"
            ));
        }
        Ok(())
    }

    fn add(&mut self, id: &GroupId, topic: &str, code: i16, commit: Commit) -> Result<(), RoundError> {
        let topics = self.topics_of.entry(id.clone()).or_default();
        let Some(read) = self.read.get_mut(topic) else { return Ok(()) };
        if !read.is_promoted && topics.last().map(String::as_str) != Some(topic) {
            topics.push(topic.to_owned());
            self.bytes += size_of::<String>() + topic.len();
        }
        self.bytes += size_of::<Commit>() + commit.group.len() + commit.metadata.len();
        if self.bytes > COMMIT_BYTES_MAX {
            return Err(RoundError::OffsetsTooLarge { max: COMMIT_BYTES_MAX });
        }

        if code == 0 {
            if commit.offset >= Offset::ZERO {
                read.commits.push(commit);
            }
            return Ok(());
        }
        read.is_partial = true;
        if code != ErrorCode::UnstableOffsetCommit.code() {
            self.findings.check(Some(topic), code, Operation::Describe, &format!("group {}", commit.group));
        } else if !read.is_promoted {
            let text = format!("group {} has offsets in an open transaction at the source", commit.group);
            self.findings.obstacle(Some(topic), text);
        }
        Ok(())
    }
}

/// Returns the group's type in lower case. If the source reports no type, the group is classic.
pub(super) fn kind_of(group: &ListedGroup) -> String {
    match (group.group_type.as_str(), group.protocol_type.as_str()) {
        ("", "share") => "share".to_owned(),
        ("", _) => "classic".to_owned(),
        (kind, _) => kind.to_lowercase(),
    }
}

/// Returns whether the source's error code for a group means success.
pub(super) fn check(findings: &mut Findings, id: &GroupId, code: i16) -> bool {
    // The group may have been deleted since it was listed.
    code != ErrorCode::GroupIdNotFound.code()
        && findings.check(None, code, Operation::Describe, &format!("group {}", id.as_str()))
}

fn omitted(id: &str) -> RoundError {
    RoundError::GroupOmitted { group: id.to_owned() }
}

fn unreadable_starts(id: &str) -> Incompatibility {
    let text = format!(
        "the source does not describe the start offsets of share group {id}, which needs Kafka 4.1: stop its members, and set \
         the offsets here with `norn group reset-offsets --share`"
    );
    Incompatibility::new(IncompatibilityKind::Group, id, vec![], &text)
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
