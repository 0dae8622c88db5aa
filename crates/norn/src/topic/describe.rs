//! `norn topic list` and `describe`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::IsTerminal;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{BrokerId, MetadataRequest, TopicName};
use norn_core::acl::Operation;
use norn_protocol::types::format_uuid;
use serde_json::{Value, json};

use crate::client::offsets::{self, LogBounds};
use crate::client::{Client, ClientError, Disks, Grant, Leaders, name_of, str_bytes};
use crate::columns::{Columns, Format, count, warn_of_gaps};
use crate::configs::{self, Setting};
use crate::output::{self, printable};

/// Lists all topics. A pipe gets only their names unless `sizes` is set, because scripts read one name per line.
pub async fn list(
    client: &mut Client,
    internal: bool,
    sizes: bool,
    format: Format,
) -> Result<String, ClientError> {
    let request = MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
    let metadata = client.metadata(&request).await?;
    let mut topics = metadata.topics;
    topics.retain(|topic| internal || !topic.is_internal);
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    if !sizes && !format.json && !std::io::stdout().is_terminal() {
        return Ok(topics.iter().map(|topic| name_of(topic).to_owned() + "\n").collect());
    }

    let ids: Vec<i32> = metadata.brokers.iter().map(|broker| broker.node_id.0).collect();
    let mut gaps = Vec::new();
    let disks = Disks::of_brokers(client, &ids, &mut gaps).await;
    // An application's user lacks the permission for sizes, and has not asked for them.
    gaps.retain(|gap| sizes || !matches!(gap, ClientError::Denied { .. }));
    warn_of_gaps(&gaps);
    let offline: usize = topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.offline_replicas.len())
        .sum();
    if offline > 0 {
        output::warn(&format!("the sizes omit {}", count(offline, "offline replica")));
    }
    let mut rows: Vec<_> = topics.iter().map(|topic| (topic, disks.topic(name_of(topic)))).collect();
    if sizes {
        rows.sort_by_key(|(_, size)| Reverse(size.as_ref().map(|size| size.all_replicas)));
    }

    let json = || {
        let summaries = rows.iter().map(|(topic, size)| {
            json!({
                "name": name_of(topic),
                "partitions": topic.partitions.len(),
                "replicationFactor": replicas(topic),
                "internal": topic.is_internal,
                "bytes": size.as_ref().map(|size| size.one_copy),
                "diskBytes": size.as_ref().map(|size| size.all_replicas),
                "bytesByBroker": size.as_ref().map(|size| &size.by_broker),
            })
        });
        summaries.collect()
    };
    let text = || {
        let mut columns = Columns::new(&["TOPIC", "PARTITIONS", "REPLICAS", "SIZE", "ON-DISKS"]);
        for (topic, size) in &rows {
            let one_copy = size.as_ref().map(|size| output::size(size.one_copy));
            let all_replicas = size.as_ref().map(|size| output::size(size.all_replicas));
            columns.values(json!([
                name_of(topic),
                topic.partitions.len(),
                replicas(topic),
                one_copy,
                all_replicas
            ]));
        }
        columns.to_string()
    };
    Ok(format.either(json, text))
}

/// Describes the named topics. Without names, describes all except internal ones.
pub async fn describe(client: &mut Client, names: &[String], format: Format) -> Result<String, ClientError> {
    let topic = |name: &String| MetadataRequestTopic::default().with_name(Some(TopicName(str_bytes(name))));
    let named = if names.is_empty() { None } else { Some(names.iter().map(topic).collect()) };
    let request = MetadataRequest::default().with_topics(named).with_allow_auto_topic_creation(false);
    let mut topics = client.metadata(&request).await?.topics;
    topics.retain(|topic| !names.is_empty() || !topic.is_internal);
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    let mut errors = vec![];
    for topic in &topics {
        let name = name_of(topic);
        let grant = Grant::topic(Operation::Describe, name);
        errors.extend(grant.check(|| format!("topic {name}"), topic.error_code, None).err());
    }
    topics.retain(|topic| topic.error_code == 0);

    // A leader that does not answer leaves dashes in its rows. The command is most needed then, so that is no error.
    let mut gaps = Vec::new();
    let leaders = Leaders::in_metadata(&topics);
    let logs = offsets::bounds(client, &leaders, leaders.partitions(), &mut gaps).await;
    let served = logs.iter().filter(|(_, bounds)| bounds.is_some()).map(|(partition, _)| partition.clone());
    let disks = Disks::of_leaders(client, &leaders, &served.collect(), &mut gaps).await;

    let existing: Vec<&str> = topics.iter().map(name_of).collect();
    let mut all_settings = configs::of_topics(client, &existing, None).await?;
    let mut described = vec![];
    for topic in &topics {
        let mut settings = Vec::new();
        match all_settings.remove(name_of(topic)).transpose() {
            Ok(all) => settings.extend(all.into_iter().flatten().filter(|setting| setting.is_own)),
            Err(error) => errors.push(error),
        }
        described.push(Description { topic, settings, partitions: partitions(topic, &disks, &logs, format) });
    }
    let text = || described.iter().map(Description::text).collect::<Vec<_>>().join("\n");
    ClientError::partial(format.either(|| described.iter().map(Description::json).collect(), text), errors)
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
        let mut out = format!("topic {}: {size}, id {id}{internal}\n", name_of(topic));
        for Setting { name, value, .. } in &self.settings {
            out += &format!("  {name}={}\n", printable(value.as_deref().unwrap_or("(hidden)")));
        }
        out + &self.partitions.to_string()
    }

    fn json(&self) -> Value {
        let settings: BTreeMap<_, _> =
            self.settings.iter().map(|setting| (&setting.name, &setting.value)).collect();
        json!({
            "name": name_of(self.topic),
            "id": format_uuid(self.topic.topic_id),
            "internal": self.topic.is_internal,
            "settings": settings,
            "partitions": self.partitions.to_json(),
        })
    }
}

fn partitions(topic: &MetadataResponseTopic, disks: &Disks, logs: &LogBounds, format: Format) -> Columns {
    let mut columns = Columns::new(&[
        "PARTITION",
        "LEADER",
        "EPOCH",
        "REPLICAS",
        "ISR",
        "OFFLINE",
        "BYTES",
        "START",
        "END",
    ]);
    let mut sorted: Vec<_> = topic.partitions.iter().collect();
    sorted.sort_by_key(|partition| partition.partition_index);
    for partition in sorted {
        let leader = match partition.leader_id.0 {
            id @ 0.. => json!(id),
            _ if format.json => Value::Null,
            _ => json!("none"),
        };
        let bounds = logs.get(&(name_of(topic).to_owned(), partition.partition_index)).copied().flatten();
        columns.values(json!([
            partition.partition_index,
            leader,
            partition.leader_epoch,
            ids(&partition.replica_nodes),
            ids(&partition.isr_nodes),
            ids(&partition.offline_replicas),
            disks.replica(name_of(topic), partition.partition_index, partition.leader_id.0),
            bounds.map(|bounds| bounds.start),
            bounds.map(|bounds| bounds.end),
        ]));
    }
    columns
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
