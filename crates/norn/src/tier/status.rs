//! `norn tier status`. Any broker knows what is tiered, and each leader adds its local offsets and its errors.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::tier::api::{Command, PartitionStatus, PAGE};
use serde_json::json;

use super::ask;
use crate::client::{Client, ClientError};
use crate::columns::{Columns, Format};
use crate::failed::Failed;
use crate::output::{printable, warn};

type Partitions = BTreeMap<(String, i32), PartitionStatus>;

/// The partitions of these topics, or of all tiered ones.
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

/// The partitions of one leader, or all.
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
    let partitions = select(client, topics).await?;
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
    ]);
    for (key, listed) in partitions {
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
            error
        ]));
    }
    Ok(format.table(&columns))
}
