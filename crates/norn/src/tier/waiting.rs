//! Reads how many bytes await deletion. Each leader reports its own partitions, and one broker reports the deleted topics.

use std::collections::BTreeMap;

use norn_core::tier::api::{Command, PAGE, TopicState, Waiting};
use norn_protocol::types::TopicId;

use super::ask::ask;
use crate::client::{Client, ClientError};

pub(super) type WaitingRows = BTreeMap<(TopicId, Option<i32>), Waiting>;

/// Reads the rows from all brokers. A row has no byte count if the responsible broker does not respond.
pub(super) async fn read(client: &mut Client) -> Result<WaitingRows, ClientError> {
    let mut rows = read_from(client, None).await?;
    if rows.values().any(|row| row.bytes.is_none()) {
        for broker in client.brokers().await? {
            if let Ok(known) = read_from(client, Some(broker)).await {
                rows.extend(known);
            }
        }
    }
    Ok(rows)
}

/// Returns the topic's state, or `None` if the topic is deleted or has nothing in the store.
pub(super) async fn state_of(client: &mut Client, topic: TopicId) -> Result<Option<TopicState>, ClientError> {
    let command = Command::Waiting { is_led: false, after: Some((topic, None)) };
    let page = ask::<Vec<Waiting>>(client, None, &command).await?;
    Ok(page.first().filter(|row| row.topic_id == topic).map(|row| row.state))
}

/// Returns the rows whose bytes this broker knows, or all rows.
async fn read_from(client: &mut Client, broker: Option<i32>) -> Result<WaitingRows, ClientError> {
    let mut rows = WaitingRows::new();
    loop {
        let command = Command::Waiting { is_led: broker.is_some(), after: rows.keys().next_back().copied() };
        let page: Vec<Waiting> = ask(client, broker, &command).await?;
        let is_last = page.len() < PAGE;
        rows.extend(page.into_iter().map(|row| (row.key(), row)));
        if is_last {
            return Ok(rows);
        }
    }
}
