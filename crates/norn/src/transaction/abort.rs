//! `norn transaction abort`: ends a transaction through its coordinator, or a hanging one in a single partition.

use clap::Args;
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId, WriteTxnMarkersRequest};
use norn_core::acl::Operation;
use norn_env::clock;
use norn_protocol::ErrorCode;
use norn_protocol::client::topic_name;

use super::open::{self, OpenTransaction};
use super::read::{self, Described};
use super::{as_json, description, hanging};
use crate::client::{Client, ClientError, Grant, Leaders, str_bytes, through_failover};
use crate::failed::Failed;
use crate::output::printable;
use crate::preview::{Preview, check_cluster_grant, probed};
use crate::target::Bootstrap;

/// The transaction timeout that a dry run requests.
const INVALID_TIMEOUT_MS: i32 = -1;

pub const HELP: &str = "\
With a transactional id, the coordinator aborts the transaction in all its
partitions, and fences its producer. The second form is for a transaction
that `norn transaction find-hanging` lists, and affects only one partition.

Examples:
  norn transaction abort billing-1 --dry-run
  norn transaction abort --topic orders --partition 0 --start-offset 1500";

#[derive(Debug, Args)]
pub(crate) struct AbortArgs {
    /// The transactional id whose open transaction to abort
    #[arg(required_unless_present = "topic", conflicts_with_all = ["topic", "partition", "start_offset", "force"])]
    transactional_id: Option<String>,
    /// The topic of a hanging transaction
    #[arg(long, short, requires_all = ["partition", "start_offset"])]
    topic: Option<String>,
    /// The partition of a hanging transaction
    #[arg(long, short, value_name = "INDEX")]
    partition: Option<i32>,
    /// The offset of a hanging transaction's first record
    #[arg(long, value_name = "OFFSET")]
    start_offset: Option<i64>,
    /// Abort in the partition even if a coordinator may still commit the rest of the transaction
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    at: Bootstrap,
}

pub(super) async fn run(args: &AbortArgs) -> Result<String, Failed> {
    let mut client = args.at.connect().await?;
    match (&args.transactional_id, &args.topic, args.partition, args.start_offset) {
        (Some(id), ..) => abort_by_id(&mut client, id, args.preview).await,
        (None, Some(topic), Some(index), Some(offset)) => {
            abort_in_partition(&mut client, topic, index, offset, args).await
        }
        _ => unreachable!("clap requires one of the two forms"),
    }
}

/// Initializes the id as a new producer would, like Kafka's `forceTerminateTransaction`.
async fn abort_by_id(client: &mut Client, id: &str, preview: Preview) -> Result<String, Failed> {
    // Initializing an unknown id would create it, and initializing an idle one would fence a producer for nothing.
    let (mut found, errors) = read::named(client, &[id.to_owned()], Operation::Write).await?;
    ClientError::partial(String::new(), errors)?;
    let shown = printable(id);
    let Some(Described { coordinator, state }) = found.remove(id) else {
        return Err(Failed::because(format!("the coordinator has not described transactional id {shown}")));
    };
    if state.transaction_state.as_str() != "Ongoing" {
        return Err(Failed::because(format!(
            "transactional id {shown} has no transaction to abort: its state is {}",
            state.transaction_state
        )));
    }

    let timeout_ms = if preview.dry_run { INVALID_TIMEOUT_MS } else { state.transaction_timeout_ms };
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(str_bytes(id))))
        .with_transaction_timeout_ms(timeout_ms);
    // The coordinator responds with CONCURRENT_TRANSACTIONS until the abort is complete.
    let mut outcome = through_failover(async || {
        let coordinator = client.transaction_coordinator(id, Operation::Write).await?;
        let response = client.broker(coordinator).await?.call(&request).await?;
        let what = || format!("could not abort the transaction of {id}");
        Grant::transactional_id(Operation::Write, id).check(what, response.error_code, None)
    })
    .await;
    if preview.dry_run {
        outcome = probed(outcome, ErrorCode::InvalidTransactionTimeout);
    }
    outcome?;

    let now_ms = clock::wall_ms();
    let text = || {
        let fenced = preview.verb("fence", "fenced");
        let before = description(&state, coordinator, now_ms);
        format!("{before}{fenced} the producer of {shown}, which aborts its open transaction\n")
    };
    Ok(preview.report(|| as_json(&state, coordinator, now_ms), text))
}

/// Writes an abort marker to one partition, like Kafka's `abort`.
async fn abort_in_partition(
    client: &mut Client,
    topic: &str,
    index: i32,
    offset: i64,
    args: &AbortArgs,
) -> Result<String, Failed> {
    let what = format!("could not abort the transaction in {topic}-{index}");
    check_cluster_grant(client, Operation::Alter, &what).await?;
    let leaders = Leaders::read(client, [topic], Operation::Read).await?;
    let partitions = leaders.select(topic, &[index])?;
    let mut errors = Vec::new();
    let mut transactions = open::in_partitions(client, &leaders, &partitions, &mut errors).await;
    ClientError::partial(String::new(), errors)?;

    let mut doubts = Vec::new();
    if !args.force {
        hanging::ask_coordinators(client, &leaders, &mut transactions, &mut doubts).await?;
    }
    let all: Vec<&OpenTransaction> = transactions.values().flatten().collect();
    let Some(open) = all.iter().find(|open| open.start_offset == offset) else {
        let starts: Vec<String> = all.iter().map(|open| open.start_offset.to_string()).collect();
        let others = if starts.is_empty() {
            "none is open".to_owned()
        } else {
            format!("try {}", starts.join(" or "))
        };
        return Err(Failed::because(format!(
            "{what}: no open transaction starts at offset {offset}; {others}"
        )));
    };
    if let Some(id) = open.transactional_id() {
        return Err(Failed::because(format!(
            "{what}: it does not hang, and its producer could still commit the rest. Abort all of it with \
             `norn transaction abort` and its transactional id, {}",
            printable(id)
        )));
    }
    if let Some(doubt) = doubts.first() {
        return Err(Failed::because(format!(
            "{what}: {doubt}. A coordinator could still commit the rest of the transaction: fix that, or pass --force"
        )));
    }

    if !args.preview.dry_run {
        write_marker(client, &leaders, open, &what).await?;
    }
    let text = || {
        let verb = args.preview.verb("abort", "aborted");
        format!(
            "{verb} the transaction of producer {} at offset {offset} of {topic}-{index}\n",
            open.producer
        )
    };
    Ok(args.preview.report(|| open.json(clock::wall_ms()), text))
}

async fn write_marker(
    client: &mut Client,
    leaders: &Leaders,
    open: &OpenTransaction,
    what: &str,
) -> Result<(), ClientError> {
    let (topic, index) = &open.partition;
    let topic =
        WritableTxnMarkerTopic::default().with_name(topic_name(topic)).with_partition_indexes(vec![*index]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(open.producer.into())
        .with_producer_epoch(open.epoch as i16)
        .with_transaction_result(false)
        // A producer without any marker in the partition has the coordinator epoch -1.
        .with_coordinator_epoch(open.coordinator_epoch.max(0))
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);

    // The request is not retried, because a second marker could abort the producer's next transaction.
    let mut worst = None;
    let led = leaders.split([(&open.partition, ())], &mut worst);
    let requests = led.into_keys().map(|leader| (leader, request.clone())).collect();
    for (_, response) in client.call_each::<WriteTxnMarkersRequest>(requests, &mut worst).await {
        let topics = response.markers.iter().flat_map(|marker| &marker.topics);
        for result in topics.flat_map(|topic| &topic.partitions) {
            Grant::cluster(Operation::Alter).check(|| what.to_owned(), result.error_code, None)?;
        }
    }
    worst.map_or(Ok(()), Err)
}
