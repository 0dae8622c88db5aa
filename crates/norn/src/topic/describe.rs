//! `norn topic list` and `describe`.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{BrokerId, DescribeLogDirsRequest, MetadataRequest, TopicName};
use norn_core::acl::Operation;
use norn_protocol::types::format_uuid;
use serde_json::{Value, json};

use crate::client::{Client, ClientError, Grant, str_bytes};
use crate::columns::{Columns, Format, count};
use crate::configs::{Resource, Setting};
use crate::output::printable;

/// Bytes by topic and partition.
type Sizes = BTreeMap<(String, i32), i64>;

/// Lists the names of all topics, one per line.
pub async fn list(client: &mut Client, internal: bool, format: Format) -> Result<String, ClientError> {
    let request = MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
    let mut topics = client.metadata(&request).await?.topics;
    topics.retain(|topic| internal || !topic.is_internal);
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    let summary = |topic: &MetadataResponseTopic| {
        json!({
            "name": name(topic),
            "partitions": topic.partitions.len(),
            "replicationFactor": replicas(topic),
            "internal": topic.is_internal,
        })
    };
    Ok(format.either(
        || topics.iter().map(summary).collect(),
        || topics.iter().map(|topic| name(topic).to_owned() + "\n").collect(),
    ))
}

/// Describes the named topics. Without names, describes all except internal ones.
pub async fn describe(client: &mut Client, names: &[String], format: Format) -> Result<String, ClientError> {
    let topic = |name: &String| MetadataRequestTopic::default().with_name(Some(TopicName(str_bytes(name))));
    let named = if names.is_empty() { None } else { Some(names.iter().map(topic).collect()) };
    let request = MetadataRequest::default().with_topics(named).with_allow_auto_topic_creation(false);
    let mut topics = client.metadata(&request).await?.topics;
    topics.retain(|topic| !names.is_empty() || !topic.is_internal);
    topics.sort_by(|a, b| a.name.cmp(&b.name));

    let sizes = sizes(client, &topics).await;
    let mut described = vec![];
    let mut errors = vec![];
    for topic in &topics {
        let name = name(topic);
        if let Err(error) =
            Grant::topic(Operation::Describe, name).check(|| format!("topic {name}"), topic.error_code, None)
        {
            errors.push(error);
            continue;
        }
        let mut settings = Vec::new();
        match Resource::Topic(name).settings(client).await {
            Ok(all) => settings.extend(all.into_iter().filter(|setting| setting.is_own)),
            Err(error @ ClientError::Denied { .. }) => errors.push(error),
            Err(error) => return Err(error),
        }
        described.push(Description { topic, settings, partitions: partitions(topic, &sizes, format) });
    }
    let text = || described.iter().map(Description::text).collect::<Vec<_>>().join("\n");
    ClientError::partial(format.either(|| described.iter().map(Description::json).collect(), text), errors)
}

/// Returns the size of each partition's log on its leader, by topic and index. Partitions whose leader does not respond are
/// omitted.
async fn sizes(client: &mut Client, topics: &[MetadataResponseTopic]) -> Sizes {
    let mut led: BTreeMap<i32, Vec<DescribableLogDirTopic>> = BTreeMap::new();
    for topic in topics {
        let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
        for partition in topic.partitions.iter().filter(|partition| partition.leader_id.0 >= 0) {
            by_leader.entry(partition.leader_id.0).or_default().push(partition.partition_index);
        }
        for (leader, partitions) in by_leader {
            let name = topic.name.clone().unwrap_or_default();
            let topic = DescribableLogDirTopic::default().with_topic(name).with_partitions(partitions);
            led.entry(leader).or_default().push(topic);
        }
    }
    let mut sizes = Sizes::new();
    for (leader, topics) in led {
        let Ok(broker) = client.broker(leader).await else { continue };
        let request = DescribeLogDirsRequest::default().with_topics(Some(topics));
        let Ok(response) = broker.call(&request).await else { continue };
        for topic in response.results.into_iter().flat_map(|directory| directory.topics) {
            let name = topic.name.0.to_string();
            let known = topic.partitions.iter().filter(|partition| partition.partition_size >= 0);
            sizes.extend(known.map(|log| ((name.clone(), log.partition_index), log.partition_size)));
        }
    }
    sizes
}

struct Description<'a> {
    topic: &'a MetadataResponseTopic,
    /// The topic's own settings, without inherited ones.
    settings: Vec<Setting>,
    partitions: Columns,
}

impl Description<'_> {
    fn text(&self) -> String {
        let topic = self.topic;
        let internal = if topic.is_internal { ", internal" } else { "" };
        let size = size(topic.partitions.len(), replicas(topic));
        let id = format_uuid(topic.topic_id);
        let mut out = format!("topic {}: {size}, id {id}{internal}\n", name(topic));
        for Setting { name, value, .. } in &self.settings {
            out += &format!("  {name}={}\n", printable(value.as_deref().unwrap_or("(hidden)")));
        }
        out + &self.partitions.to_string()
    }

    fn json(&self) -> Value {
        let settings: BTreeMap<_, _> =
            self.settings.iter().map(|setting| (&setting.name, &setting.value)).collect();
        json!({
            "name": name(self.topic),
            "id": format_uuid(self.topic.topic_id),
            "internal": self.topic.is_internal,
            "settings": settings,
            "partitions": self.partitions.to_json(),
        })
    }
}

fn partitions(topic: &MetadataResponseTopic, sizes: &Sizes, format: Format) -> Columns {
    let mut columns = Columns::new(&["PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "OFFLINE", "BYTES"]);
    let mut sorted: Vec<_> = topic.partitions.iter().collect();
    sorted.sort_by_key(|partition| partition.partition_index);
    for partition in sorted {
        let leader = match partition.leader_id.0 {
            id @ 0.. => json!(id),
            _ if format.json => Value::Null,
            _ => json!("none"),
        };
        columns.values(json!([
            partition.partition_index,
            leader,
            partition.leader_epoch,
            ids(&partition.replica_nodes),
            ids(&partition.isr_nodes),
            ids(&partition.offline_replicas),
            sizes.get(&(name(topic).to_owned(), partition.partition_index)),
        ]));
    }
    columns
}

fn name(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.0.as_str())
}

fn replicas(topic: &MetadataResponseTopic) -> usize {
    topic.partitions.first().map_or(0, |partition| partition.replica_nodes.len())
}

fn ids(ids: &[BrokerId]) -> Vec<i32> {
    ids.iter().map(|id| id.0).collect()
}

pub(super) fn size(partitions: usize, replicas: usize) -> String {
    format!("{} and {}", count(partitions, "partition"), count(replicas, "replica"))
}
