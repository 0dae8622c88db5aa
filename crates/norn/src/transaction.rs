//! `norn transaction`: lists and describes transactional ids, like `kafka-transactions`.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, ListTransactionsRequest, MetadataRequest, TransactionalId,
};
use norn_env::clock;

use crate::client::{str_bytes, until_ready, Client, ClientError};
use crate::columns::Columns;

/// The states of a transaction that has begun and is not complete.
const OPEN_STATES: [&str; 4] = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];

/// Lists the transactional ids of all brokers, or only those with an open transaction. A broker that does not answer is an
/// error, but the ids of the others are shown.
pub async fn list(client: &mut Client, only_open: bool) -> Result<String, ClientError> {
    client.metadata(&MetadataRequest::default().with_topics(Some(Vec::new()))).await?;
    let states = OPEN_STATES.into_iter().filter(|_| only_open).map(str_bytes).collect();
    let request = ListTransactionsRequest::default().with_state_filters(states);
    let (mut found, mut errors) = (BTreeMap::new(), Vec::new());
    for broker in client.brokers() {
        let listed = until_ready(async || {
            let response = client.broker(broker).await?.call(&request).await?;
            let what = || format!("could not list the transactions of broker {broker}");
            ClientError::check(what, response.error_code, None)?;
            Ok(response.transaction_states)
        });
        match listed.await {
            Ok(listed) => {
                found.extend(listed.into_iter().map(|it| (printable(&it.transactional_id.0), (it, broker))))
            }
            Err(error) => errors.push(error),
        }
    }
    let mut columns = Columns::new(&["TRANSACTIONAL-ID", "STATE", "PRODUCER", "COORDINATOR"]);
    for (id, (listed, broker)) in found {
        let (state, producer) = (listed.transaction_state.to_string(), listed.producer_id.0.to_string());
        columns.row([id, state, producer, broker.to_string()]);
    }
    ClientError::partial(columns.to_string(), errors)
}

/// Describes the named ids: state, producer, timeout, and the age and the partitions of an open transaction.
pub async fn describe(client: &mut Client, ids: &[String]) -> Result<String, ClientError> {
    let (mut described, mut errors) = (Vec::new(), Vec::new());
    for id in ids {
        match until_ready(async || state_of(client, id).await).await {
            Ok((coordinator, state)) => described.push(description(&state, coordinator, clock::wall_ms())),
            Err(error) => errors.push(error),
        }
    }
    ClientError::partial(described.join("\n"), errors)
}

/// The coordinator of an id, and its answer.
async fn state_of(client: &mut Client, id: &str) -> Result<(i32, TransactionState), ClientError> {
    let coordinator = client.transaction_coordinator(id).await?;
    let ids = vec![TransactionalId(str_bytes(id))];
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    let response = client.broker(coordinator).await?.call(&request).await?;
    let state = response.transaction_states.into_iter().next().unwrap_or_default();
    ClientError::check(|| format!("transactional id {}", printable(id)), state.error_code, None)?;
    Ok((coordinator, state))
}

fn description(state: &TransactionState, coordinator: i32, now_ms: i64) -> String {
    let head = format!(
        "transactional id {}: {}, producer {}, epoch {}, coordinator {coordinator}, timeout {} ms",
        printable(&state.transactional_id.0),
        state.transaction_state,
        state.producer_id.0,
        state.producer_epoch,
        state.transaction_timeout_ms,
    );
    if !OPEN_STATES.contains(&&*state.transaction_state) || state.transaction_start_time_ms < 0 {
        return format!("{head}\n");
    }
    let mut columns = Columns::new(&["TOPIC", "PARTITIONS"]);
    for topic in &state.topics {
        let partitions: Vec<_> = topic.partitions.iter().map(i32::to_string).collect();
        columns.row([topic.topic.0.to_string(), partitions.join(",")]);
    }
    // The coordinator's clock may be ahead.
    let age_ms = now_ms.saturating_sub(state.transaction_start_time_ms).max(0);
    format!("{head}, open for {age_ms} ms\n{columns}")
}

/// Clients choose the ids, so their control characters must not reach a terminal.
fn printable(id: &str) -> String {
    id.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() }).collect()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::describe_transactions_response::TopicData;
    use kafka_protocol::messages::TopicName;

    use super::*;

    #[test]
    fn only_an_open_transaction_has_an_age_and_partitions() {
        let topic = TopicData::default().with_topic(TopicName(str_bytes("t"))).with_partitions(vec![0, 2]);
        let open = TransactionState::default()
            .with_transactional_id(TransactionalId(str_bytes("a\nb")))
            .with_transaction_state(str_bytes("Ongoing"))
            .with_producer_id(7.into())
            .with_producer_epoch(3)
            .with_transaction_timeout_ms(500)
            .with_transaction_start_time_ms(1000)
            .with_topics(vec![topic]);
        assert_eq!(
            description(&open, 2, 1250),
            "transactional id a\\nb: Ongoing, producer 7, epoch 3, coordinator 2, timeout 500 ms, open for 250 ms\n\
             TOPIC  PARTITIONS\n\
             t      0,2\n"
        );
        assert_eq!(
            description(&open.with_transaction_state(str_bytes("CompleteCommit")), 2, 1250),
            "transactional id a\\nb: CompleteCommit, producer 7, epoch 3, coordinator 2, timeout 500 ms\n"
        );
    }
}
