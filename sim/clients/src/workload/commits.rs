//! Commits and fetches a group's offsets, for members and for other clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::actor::Actor;
use crate::check::{Event, Span, TopicPartition};
use crate::client::{CallError, Connection, ErrorCodes, Pending, group_id, text, topic_name};

/// The first version of OffsetFetch with several groups.
const GROUPS: i16 = 8;
/// The last version of OffsetCommit and OffsetFetch with the names of topics.
pub const WITH_NAMES: i16 = 9;

/// The name prefix of groups that commit decreasing offsets.
pub const REWINDING: &str = "offsets-";

/// Converts between an offset in the history and the offset sent to the broker, in either direction. Offsets in the history
/// increase, which gives the checker their order. A real consumer may rewind, so for some groups and partitions the broker gets
/// decreasing offsets.
fn mirrored(group: &str, partition: i32, offset: i64) -> i64 {
    if group.starts_with(REWINDING) && partition % 2 == 0 && offset >= 0 { i64::MAX - offset } else { offset }
}

/// Returns the topic ids for a request of this version. Returns `None` if the request must use names, for example because an id
/// is unknown or may belong to a deleted topic.
fn topic_ids<T>(actor: &Actor, version: i16, topics: &BTreeMap<&str, T>) -> Option<Vec<(Uuid, TopicName)>> {
    let is_deletion = |event: &Event| matches!(event, Event::DeleteTopicRequested { topic, .. } if topics.contains_key(&**topic));
    if version <= WITH_NAMES || !actor.works() || actor.has_met(is_deletion) {
        return None;
    }

    let id = |name: &str| actor.cluster.topic(name).map(|topic| topic.id).filter(|id| !id.is_nil());
    topics.keys().map(|name| Some((id(name)?, topic_name(name)))).collect()
}

/// The name of a topic in the response to a request with these ids.
fn name_of(ids: &Option<Vec<(Uuid, TopicName)>>, id: Uuid, name: &TopicName) -> TopicName {
    ids.iter().flatten().find(|(its, _)| *its == id).map_or(name, |(_, name)| name).clone()
}

/// The group and member identity that a commit is sent with.
#[derive(Clone, Debug)]
pub struct Committer {
    pub group: Arc<str>,
    /// The generation. Outside a membership it is -1, and the member id is empty.
    pub generation: i32,
    pub member: String,
    pub instance: Option<String>,
}

/// An in-flight commit: its response, and the numbers of its events by partition.
pub struct Commit<'a> {
    pending: Pending<'a, OffsetCommitRequest>,
    numbers: BTreeMap<(String, i32), u64>,
    ids: Option<Vec<(Uuid, TopicName)>>,
}

/// Sends a commit of these offsets.
pub async fn send_commit<'a>(
    actor: &Actor,
    connection: &'a Connection,
    by: &Committer,
    offsets: &[(TopicPartition, i64)],
) -> Result<Commit<'a>, CallError> {
    send_commit_from(1, actor, connection, by, offsets).await
}

/// Sends a commit in a version of at least `floor`.
pub async fn send_commit_from<'a>(
    floor: i16,
    actor: &Actor,
    connection: &'a Connection,
    by: &Committer,
    offsets: &[(TopicPartition, i64)],
) -> Result<Commit<'a>, CallError> {
    // Static members need version 7.
    let floor = floor.max(if by.instance.is_some() { 7 } else { 1 });
    let version = actor.cluster.version::<OffsetCommitRequest>(connection, floor)?;
    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    let mut numbers = BTreeMap::new();
    for (tp, offset) in offsets {
        let part = OffsetCommitRequestPartition::default()
            .with_partition_index(tp.partition)
            .with_committed_offset(mirrored(&by.group, tp.partition, *offset))
            .with_committed_metadata(Some(StrBytes::from_string(format!("at {offset}"))));
        topics.entry(&tp.topic).or_default().push(part);
        let commit = actor.history().next_id();
        numbers.insert((tp.topic.to_string(), tp.partition), commit);
        let group = by.group.clone();
        let generation = by.generation;
        let at = actor.history().now();
        actor.record(Event::CommitSent { commit, group, tp: tp.clone(), offset: *offset, generation, at });
    }

    let of_topic = |(topic, parts)| {
        OffsetCommitRequestTopic::default().with_name(topic_name(topic)).with_partitions(parts)
    };
    let ids = topic_ids(actor, version, &topics);
    let mut request = OffsetCommitRequest::default()
        .with_group_id(group_id(&by.group))
        .with_generation_id_or_member_epoch(by.generation)
        .with_member_id(text(&by.member))
        .with_group_instance_id(by.instance.clone().map(StrBytes::from_string))
        .with_topics(topics.into_iter().map(of_topic).collect());
    for (topic, (id, _)) in request.topics.iter_mut().zip(ids.iter().flatten()) {
        topic.topic_id = *id;
    }
    let version = if ids.is_some() { version } else { version.min(WITH_NAMES) };
    Ok(Commit { pending: connection.send_at(version, &request).await?, numbers, ids })
}

impl Commit<'_> {
    /// Waits for the response and records it. Returns the first error code, or 0.
    pub async fn record_response(self, actor: &Actor) -> Result<i16, CallError> {
        let (mut response, span) = self.pending.response(actor.cluster.deadline()).await?;
        for topic in &mut response.topics {
            topic.name = name_of(&self.ids, topic.topic_id, &topic.name);
        }
        Ok(record(actor, &self.numbers, &response, span))
    }
}

fn record(
    actor: &Actor,
    numbers: &BTreeMap<(String, i32), u64>,
    response: &OffsetCommitResponse,
    span: Span,
) -> i16 {
    let mut first = 0;
    let mut answered = 0;
    for topic in &response.topics {
        for part in &topic.partitions {
            let Some(commit) = numbers.get(&(topic.name.to_string(), part.partition_index)) else { continue };
            answered += 1;
            let acked = part.error_code == 0;
            // The commit timed out in the broker, or its coordinator is stopping: it may still take effect.
            let is_known = acked || is_final(part.error_code);
            if is_known {
                actor.record(Event::CommitDone { commit: *commit, acked, at: span.done });
            }
            if first == 0 {
                first = part.error_code;
            }
        }
    }
    if answered < numbers.len() {
        actor.unexpected(format!("a commit of {} partitions got results for only {answered}", numbers.len()));
    }
    first
}

/// Whether the error means that the commit never takes effect: the coordinator did not know the member or its
/// generation, or was still loading.
fn is_final(error: i16) -> bool {
    matches!(error, 12 | 14 | 22 | 25 | 26 | 27 | 28 | 82 | 113)
}

/// Asks for the committed offsets of these partitions of topics, or of all.
pub fn fetch_request(
    version: i16,
    group: &str,
    topics: Option<&BTreeMap<&str, Vec<i32>>>,
    stable: bool,
) -> OffsetFetchRequest {
    match version {
        GROUPS.. => {
            let of_topic = |(topic, parts): (&&str, &Vec<i32>)| {
                let of_topic = OffsetFetchRequestTopics::default().with_name(topic_name(topic));
                of_topic.with_partition_indexes(parts.clone())
            };
            let of_group = OffsetFetchRequestGroup::default().with_group_id(group_id(group));
            let of_group = of_group.with_topics(topics.map(|topics| topics.iter().map(of_topic).collect()));
            OffsetFetchRequest::default().with_groups(vec![of_group]).with_require_stable(stable)
        }
        _ => {
            let of_topic = |(topic, parts): (&&str, &Vec<i32>)| {
                let of_topic = OffsetFetchRequestTopic::default().with_name(topic_name(topic));
                of_topic.with_partition_indexes(parts.clone())
            };
            let request = OffsetFetchRequest::default().with_group_id(group_id(group));
            let request = request.with_topics(topics.map(|topics| topics.iter().map(of_topic).collect()));
            request.with_require_stable(stable && version >= 7)
        }
    }
}

/// The topic, partition, offset and metadata of a commit.
pub type FetchedCommit<'a> = (String, i32, i64, &'a Option<StrBytes>);

/// The commits in a response of any version. `None` if it has an error.
pub fn offsets_in(response: &OffsetFetchResponse) -> Option<Vec<FetchedCommit<'_>>> {
    let mut found = vec![];
    for topic in &response.topics {
        for part in &topic.partitions {
            found.push((topic.name.to_string(), part.partition_index, part.committed_offset, &part.metadata));
        }
    }
    for topic in response.groups.iter().flat_map(|of_group| &of_group.topics) {
        for part in &topic.partitions {
            found.push((topic.name.to_string(), part.partition_index, part.committed_offset, &part.metadata));
        }
    }
    (response.first_error() == 0).then_some(found)
}

/// Groups the partition indexes by topic name.
pub fn by_topic<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> BTreeMap<&'a str, Vec<i32>> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for tp in partitions {
        topics.entry(&tp.topic).or_default().push(tp.partition);
    }
    topics
}

/// Fetches a group's committed offsets. `None` if the coordinator is not available.
pub async fn fetch_committed(
    actor: &mut Actor,
    connection: &Connection,
    group: &Arc<str>,
    partitions: &[TopicPartition],
) -> Result<Option<BTreeMap<TopicPartition, i64>>, CallError> {
    let topics = by_topic(partitions);
    let stable = actor.cluster.rng().chance(0.5);
    // A request can ask for all topics only from version 2 on.
    let all = actor.cluster.rng().chance(0.2);
    let version = actor.cluster.version::<OffsetFetchRequest>(connection, 1)?;
    let ids = if all { None } else { topic_ids(actor, version, &topics) };
    let version = if ids.is_some() { version } else { version.min(WITH_NAMES) };
    let named = if all && version >= 2 { None } else { Some(&topics) };
    let mut request = fetch_request(version, group, named, stable);
    let requested = request.groups.first_mut().and_then(|group| group.topics.as_mut()).into_iter().flatten();
    for (topic, (id, _)) in requested.zip(ids.iter().flatten()) {
        topic.topic_id = *id;
    }

    let (mut response, span) = actor.cluster.call_at(connection, version, &request).await?;
    let answered = response.groups.iter_mut().flat_map(|group| &mut group.topics);
    for topic in answered {
        topic.name = name_of(&ids, topic.topic_id, &topic.name);
    }

    let Some(found) = offsets_in(&response) else { return Ok(None) };
    let mut committed = BTreeMap::new();
    let broker = connection.broker();
    let event = |tp, offset| Event::Committed { group: group.clone(), tp, offset, broker, span };
    for (topic, partition, offset, metadata) in found {
        let Some(tp) = partitions.iter().find(|tp| *tp.topic == *topic && tp.partition == partition) else {
            if !all {
                actor
                    .unexpected(format!("OffsetFetch returned {topic}-{partition}, which was not requested"));
            }
            continue;
        };
        let offset = mirrored(group, partition, offset);
        if offset >= 0 && metadata.as_ref().is_none_or(|text| **text != *format!("at {offset}")) {
            actor.unexpected(format!("the commit of {offset} for {tp} has the metadata {metadata:?}"));
        }
        actor.record(event(tp.clone(), offset));
        committed.insert(tp.clone(), offset);
    }
    if all {
        // The response leaves out partitions without an offset.
        for tp in partitions.iter().filter(|tp| !committed.contains_key(*tp)).cloned().collect::<Vec<_>>() {
            actor.record(event(tp.clone(), -1));
            committed.insert(tp, -1);
        }
    }
    if committed.len() < partitions.len() {
        actor.unexpected(format!(
            "OffsetFetch of {} partitions returned only {}",
            partitions.len(),
            committed.len()
        ));
    }
    Ok(Some(committed))
}
