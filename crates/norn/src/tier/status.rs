//! `norn tier status`. Any broker can list the tiered partitions, and each leader adds its local offsets and errors.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::tier::api::{Command, PAGE, PartitionStatus, TopicState, Waiting};
use serde_json::json;

use super::ask::ask;
use super::waiting;
use crate::client::{Client, ClientError};
use crate::columns::{Columns, Format};
use crate::failed::Failed;
use crate::output::{printable, warn};

type Partitions = BTreeMap<(String, i32), PartitionStatus>;

/// Returns the partitions of these topics, or of all tiered ones.
pub(super) async fn select(client: &mut Client, topics: &[String]) -> Result<Partitions, Failed> {
    let mut partitions = read(client, None).await?;
    if let Some(topic) = topics.iter().find(|topic| !partitions.contains_key(&((*topic).clone(), 0))) {
        let topic = printable(topic);
        return Err(Failed::because(format!(
            "topic {topic} does not exist, or lacks remote.storage.enable=true"
        )));
    }
    partitions.retain(|(topic, _), _| topics.is_empty() || topics.contains(topic));
    Ok(partitions)
}

/// Returns a tiered storage error that one of the topic's leaders reports. Returns `None` if there is no error, or if the lookup
/// fails.
pub(crate) async fn error_of(client: &mut Client, topic: &str) -> Option<String> {
    client.brokers().await.ok()?;
    let partitions = select(client, &[topic.to_owned()]).await.ok()?;
    for leader in partitions.values().filter_map(|partition| partition.leader).collect::<BTreeSet<_>>() {
        let led = read(client, Some(leader.0)).await.unwrap_or_default();
        let error = led.into_values().filter(|status| status.topic == topic).find_map(|status| status.error);
        if error.is_some() {
            return error;
        }
    }
    None
}

/// Returns the partitions of one leader, or all.
async fn read(client: &mut Client, leader: Option<i32>) -> Result<Partitions, ClientError> {
    let mut all = Partitions::new();
    loop {
        let command = Command::Status { is_led: leader.is_some(), after: all.keys().next_back().cloned() };
        let page: Vec<PartitionStatus> = ask(client, leader, &command).await?;
        let is_last = page.len() < PAGE;
        all.extend(page.into_iter().map(|status| ((status.topic.clone(), status.partition), status)));
        if is_last {
            return Ok(all);
        }
    }
}

pub(super) async fn show(client: &mut Client, topics: &[String], format: Format) -> Result<String, Failed> {
    client.brokers().await?;
    let waiting = waiting::read(client).await?;
    let (tiered, mut retired): (Vec<_>, Vec<_>) =
        waiting.values().partition(|row| row.state == TopicState::Tiered);
    // If a tiered topic and a deleted topic have the same name, the name selects the tiered topic.
    let is_named =
        |row: &Waiting| topics.contains(&row.topic) && tiered.iter().all(|other| other.topic != row.topic);
    retired.retain(|row| if topics.is_empty() { row.bytes > Some(0) } else { is_named(row) });
    retired.sort_by(|one, other| one.topic.cmp(&other.topic));

    let mut names = topics.to_vec();
    names.retain(|name| retired.iter().all(|row| row.topic != *name));
    let has_tiered = topics.is_empty() || !names.is_empty();
    let partitions = if has_tiered { select(client, &names).await? } else { Partitions::new() };
    let mut led = Partitions::new();
    for leader in partitions.values().filter_map(|partition| partition.leader).collect::<BTreeSet<_>>() {
        match read(client, Some(leader.0)).await {
            Ok(own) => led.extend(own),
            Err(error) => warn(&error.to_string()),
        }
    }

    let mut columns = Columns::new(&[
        "TOPIC",
        "PARTITION",
        "LEADER",
        "START",
        "LOCAL-START",
        "TIERED-END",
        "END",
        "LAG",
        "TIERED-BYTES",
        "ERROR",
        "STATE",
        "WAITING-BYTES",
    ]);
    for (key, listed) in partitions {
        let waiting_bytes =
            waiting.get(&(listed.source.topic_id, Some(listed.partition))).and_then(|row| row.bytes);
        let PartitionStatus {
            topic, partition, leader, start, tiered_end, tiered_bytes, local, error, ..
        } = led.remove(&key).unwrap_or(listed);
        let (local_start, end) = local.unzip();
        let lag = end.map(|end| end.0.saturating_sub(tiered_end.0).max(0));
        let error = error.or_else(|| local.is_none().then(|| "no leader has answered".to_owned()));
        columns.values(json!([
            topic,
            partition,
            leader,
            start,
            local_start,
            tiered_end,
            end,
            lag,
            tiered_bytes,
            error,
            TopicState::Tiered,
            waiting_bytes
        ]));
    }
    for Waiting { topic, partition, leader, state, bytes, .. } in retired {
        columns
            .values(json!([topic, partition, leader, null, null, null, null, null, 0, null, state, bytes]));
    }
    Ok(format.table(&columns))
}
