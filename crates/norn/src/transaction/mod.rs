//! `norn transaction`: lists, describes and aborts transactions, like `kafka-transactions`.

mod abort;
mod hanging;
pub(crate) mod open;
mod read;

use kafka_protocol::messages::ListTransactionsRequest;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use norn_core::acl::Operation;
use norn_env::clock;
use serde_json::{Value, json};

use crate::client::{Client, ClientError, until_complete};
use crate::columns::{Columns, Format};
use crate::failed::Failed;
use crate::output::printable;
use crate::target::Bootstrap;
use abort::AbortArgs;
use read::{Described, OPEN_STATES};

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
    /// List the transactions that are open in a partition, but at no coordinator
    FindHanging {
        /// A topic to search; may be repeated [default: all]
        #[arg(long, short)]
        topic: Vec<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Abort an open transaction
    #[command(after_help = abort::HELP)]
    Abort(AbortArgs),
}

pub(crate) async fn run(command: TransactionCommand) -> Result<String, Failed> {
    Ok(match command {
        TransactionCommand::List { open, format, at } => list(&mut at.connect().await?, open, format).await?,
        TransactionCommand::Describe { transactional_ids, format, at } => {
            describe(&mut at.connect().await?, &transactional_ids, format).await?
        }
        TransactionCommand::FindHanging { topic, format, at } => {
            hanging::run(&mut at.connect().await?, &topic, format).await?
        }
        TransactionCommand::Abort(requested) => abort::run(&requested).await?,
    })
}

/// Lists the transactional ids of all brokers, or only those with an open transaction. A broker that does not answer is an
/// error, but the ids of the others are shown.
async fn list(client: &mut Client, only_open: bool, format: Format) -> Result<String, ClientError> {
    let request = if only_open { read::open_ids() } else { ListTransactionsRequest::default() };
    let (found, errors) = until_complete(async |errors: &mut Vec<ClientError>| {
        let ids = client.brokers().await?;
        Ok(read::list(client, &ids, request.clone(), errors).await)
    })
    .await?;

    let mut columns = Columns::new(&["TRANSACTIONAL-ID", "STATE", "PRODUCER", "COORDINATOR"]);
    for (id, listed) in found {
        columns.values(json!([id, listed.state, listed.producer, listed.coordinator]));
    }
    ClientError::partial(format.table(&columns), errors)
}

/// Describes the named ids: state, producer, timeout, and the age and the partitions of an open transaction.
async fn describe(client: &mut Client, ids: &[String], format: Format) -> Result<String, ClientError> {
    let (found, errors) = read::named(client, ids, Operation::Describe).await?;
    let described: Vec<&Described> = ids.iter().filter_map(|id| found.get(id)).collect();

    let now_ms = clock::wall_ms();
    let json = || described.iter().map(|id| as_json(&id.state, id.coordinator, now_ms)).collect();
    let text = || {
        let texts = described.iter().map(|id| description(&id.state, id.coordinator, now_ms));
        texts.collect::<Vec<_>>().join("\n")
    };
    ClientError::partial(format.either(json, text), errors)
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
    use kafka_protocol::messages::describe_transactions_response::TopicData;
    use kafka_protocol::messages::{TopicName, TransactionalId};

    use super::*;
    use crate::client::str_bytes;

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
