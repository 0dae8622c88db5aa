//! `norn transaction`: lists and describes transactional ids, like `kafka-transactions`.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{DescribeTransactionsRequest, ListTransactionsRequest, TransactionalId};
use norn_core::acl::Operation;
use norn_env::clock;
use serde_json::{Value, json};

use crate::client::{Client, ClientError, Grant, str_bytes, until_ready};
use crate::columns::{Columns, Format};
use crate::output::printable;
use crate::target::Bootstrap;

/// The states of a transaction that has begun and is not complete.
const OPEN_STATES: [&str; 4] = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TransactionCommand {
    /// List transactional ids with their states
    List {
        /// List only ids with an open transaction
        #[arg(long)]
        open: bool,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show producer, timeout, and the age and partitions of an open transaction
    Describe {
        /// Transactional ids to describe
        #[arg(required = true)]
        transactional_ids: Vec<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
}

pub(crate) async fn run(command: TransactionCommand) -> Result<String, ClientError> {
    match command {
        TransactionCommand::List { open, format, at } => list(&mut at.connect().await?, open, format).await,
        TransactionCommand::Describe { transactional_ids, format, at } => {
            describe(&mut at.connect().await?, &transactional_ids, format).await
        }
    }
}

/// Lists the transactional ids of all brokers, or only those with an open transaction. A broker that does not answer is an
/// error, but the ids of the others are shown.
async fn list(client: &mut Client, only_open: bool, format: Format) -> Result<String, ClientError> {
    let states = if only_open { OPEN_STATES.into_iter().map(str_bytes).collect() } else { Vec::new() };
    let request = ListTransactionsRequest::default().with_state_filters(states);
    let mut found = BTreeMap::new();
    let mut errors = Vec::new();
    for broker in client.brokers().await? {
        let listed = until_ready(async || {
            let response = client.broker(broker).await?.call(&request).await?;
            let what = || format!("could not list the transactions of broker {broker}");
            ClientError::check(what, response.error_code, None)?;
            Ok(response.transaction_states)
        });
        match listed.await {
            Ok(listed) => found.extend(
                listed.into_iter().map(|state| (state.transactional_id.0.to_string(), (state, broker))),
            ),
            Err(error) => errors.push(error),
        }
    }

    let mut columns = Columns::new(&["TRANSACTIONAL-ID", "STATE", "PRODUCER", "COORDINATOR"]);
    for (id, (listed, broker)) in found {
        columns.values(json!([id, listed.transaction_state.as_str(), listed.producer_id.0, broker]));
    }
    ClientError::partial(format.table(&columns), errors)
}

/// Describes the named ids: state, producer, timeout, and the age and the partitions of an open transaction.
async fn describe(client: &mut Client, ids: &[String], format: Format) -> Result<String, ClientError> {
    let mut described = Vec::new();
    let mut errors = Vec::new();
    for id in ids {
        match until_ready(async || state_of(client, id).await).await {
            Ok(found) => described.push(found),
            Err(error) => errors.push(error),
        }
    }

    let now_ms = clock::wall_ms();
    let json = || {
        described.iter().map(|(coordinator, state)| as_json(state, *coordinator, now_ms)).collect::<Value>()
    };
    let text = || {
        described
            .iter()
            .map(|(coordinator, state)| description(state, *coordinator, now_ms))
            .collect::<Vec<_>>()
            .join("\n")
    };
    ClientError::partial(format.either(json, text), errors)
}

/// Returns the coordinator of an id, and its response.
async fn state_of(client: &mut Client, id: &str) -> Result<(i32, TransactionState), ClientError> {
    let coordinator = client.transaction_coordinator(id, Operation::Describe).await?;
    let ids = vec![TransactionalId(str_bytes(id))];
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    let response = client.broker(coordinator).await?.call(&request).await?;
    let state = response.transaction_states.into_iter().next().unwrap_or_default();
    Grant::transactional_id(Operation::Describe, id).check(
        || format!("transactional id {id}"),
        state.error_code,
        None,
    )?;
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
    match open_part(state, now_ms) {
        Some((age_ms, topics)) => format!("{head}, open for {age_ms} ms\n{topics}"),
        None => format!("{head}\n"),
    }
}

fn as_json(state: &TransactionState, coordinator: i32, now_ms: i64) -> Value {
    let (age_ms, topics) = open_part(state, now_ms).unzip();
    json!({
        "transactionalId": state.transactional_id.0.as_str(),
        "state": state.transaction_state.as_str(),
        "producer": state.producer_id.0,
        "epoch": state.producer_epoch,
        "coordinator": coordinator,
        "timeoutMs": state.transaction_timeout_ms,
        "openMs": age_ms,
        "topics": topics.map_or(json!([]), |topics| topics.to_json()),
    })
}

/// Returns the age and the partitions of an open transaction.
fn open_part(state: &TransactionState, now_ms: i64) -> Option<(i64, Columns)> {
    if !OPEN_STATES.contains(&&*state.transaction_state) || state.transaction_start_time_ms < 0 {
        return None;
    }
    let mut columns = Columns::new(&["TOPIC", "PARTITIONS"]);
    for topic in &state.topics {
        columns.values(json!([topic.topic.0.as_str(), topic.partitions]));
    }
    // The coordinator's clock may be ahead.
    Some((now_ms.saturating_sub(state.transaction_start_time_ms).max(0), columns))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::messages::describe_transactions_response::TopicData;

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
