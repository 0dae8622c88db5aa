//! `norn topic trim`: raises the log start offsets of partitions (KIP-107).

use clap::Args;
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use norn_core::acl::Operation;
use norn_protocol::ErrorCode;
use serde_json::json;

use crate::client::offsets::{self, Isolation, Offsets};
use crate::client::{ByTopic, Client, ClientError, Grant, Leaders, through_failover};
use crate::columns::{Columns, count};
use crate::failed::Failed;
use crate::output::printable;
use crate::position::Position;
use crate::preview::{Preview, probed};
use crate::target::Bootstrap;
use crate::tier;

/// The timeout for the replicas to advance their log start offsets.
const TIMEOUT_MS: i32 = 15_000;
/// The offset that a dry run requests. -1 would delete all records.
const INVALID_OFFSET: i64 = -2;

#[derive(Debug, Args)]
pub(crate) struct TrimArgs {
    /// The topic
    topic: String,
    /// The position of the first record to keep; `end` deletes all records
    #[arg(long, value_name = "POSITION", value_parser = Position::of_argument, allow_hyphen_values = true)]
    before: Position,
    /// Partitions, separated by commas [default: all]
    #[arg(long, short, value_name = "N", value_delimiter = ',')]
    partition: Vec<i32>,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    at: Bootstrap,
}

pub(super) async fn run(args: &TrimArgs) -> Result<String, Failed> {
    let mut client = args.at.connect().await?;
    let topic = args.topic.as_str();
    let partitions =
        Leaders::read(&mut client, [topic], Operation::Delete).await?.select(topic, &args.partition)?;
    let located = through_failover(async || {
        offsets::locate(&mut client, &partitions, args.before, Isolation::ReadUncommitted).await
    })
    .await?;
    let mut left = Offsets::new();
    let mut total = 0;
    let mut columns = Columns::new(&["PARTITION", "START", "NEW-START", "END"]);
    for (partition, at) in located {
        // Do not clamp to the end offset: that would delete all records, and the operator probably meant another partition.
        if at.offset > at.end {
            let index = partition.1;
            let end = at.end;
            return Err(Failed::because(format!(
                "{topic}-{index} ends at offset {end}, so nothing is deleted; choose partitions with -p"
            )));
        }
        let start = at.nearest(at.offset);
        columns.values(json!([partition.1, at.start, start, at.end]));
        if start > at.start {
            total += start - at.start;
            left.insert(partition, start);
        }
    }

    let is_dry_run = args.preview.dry_run;
    let partitions = left.len();
    let deleted = through_failover(async || delete(&mut client, topic, &mut left, is_dry_run).await).await;
    if let Err(error) = deleted {
        let done = partitions - left.len();
        let output = if done == 0 || is_dry_run || args.preview.format.json {
            String::new()
        } else {
            format!("trimmed {done} of {partitions} partitions\n")
        };
        return Err(Failed { output, error: explain(&mut client, topic, &error).await });
    }

    let verb = args.preview.verb("trim", "trimmed");
    let total = count(total as usize, "offset");
    Ok(args
        .preview
        .format
        .either(|| columns.to_json(), || format!("{columns}{verb} {total} of topic {topic}\n")))
}

/// Adds the leader's tiered storage error, if any, to the message. DeleteRecords has no error message field, so its response
/// cannot say that the trim is waiting for the object store.
async fn explain(client: &mut Client, topic: &str, error: &ClientError) -> String {
    let Some(cause) = tier::error_of(client, topic).await else { return error.to_string() };
    let cause = printable(&cause);
    match error {
        ClientError::GaveUp { seconds, last } if last.code() == Some(ErrorCode::NotLeaderOrFollower) => {
            format!("gave up after {seconds} s: could not trim topic {topic}: {cause}")
        }
        _ => format!("{error}; its leader reports: {cause}"),
    }
}

/// Asks the leaders to delete the records before these offsets, and removes the partitions that are done.
async fn delete(
    client: &mut Client,
    topic: &str,
    left: &mut Offsets,
    is_dry_run: bool,
) -> Result<(), ClientError> {
    let leaders = Leaders::read(client, [topic], Operation::Delete).await?;
    let mut worst = None;
    let items = left.iter().map(|(partition, offset)| {
        let offset = if is_dry_run { INVALID_OFFSET } else { *offset };
        (partition, DeleteRecordsPartition::default().with_partition_index(partition.1).with_offset(offset))
    });
    let request = |topics: ByTopic<DeleteRecordsPartition>| {
        let topics = topics.into_iter().map(|(name, requested)| {
            DeleteRecordsTopic::default().with_name(name).with_partitions(requested)
        });
        DeleteRecordsRequest::default().with_topics(topics.collect()).with_timeout_ms(TIMEOUT_MS)
    };
    let requests =
        leaders.split(items, &mut worst).into_iter().map(|(leader, topics)| (leader, request(topics)));
    for (_, response) in client.call_each(requests.collect(), &mut worst).await {
        for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let what = || format!("could not trim {topic}-{}", result.partition_index);
            let mut outcome = Grant::topic(Operation::Delete, topic).check(what, result.error_code, None);
            if is_dry_run {
                outcome = probed(outcome, ErrorCode::OffsetOutOfRange);
            }
            match outcome {
                Ok(()) => {
                    left.remove(&(topic.to_owned(), result.partition_index));
                }
                Err(error) => error.keep_in(&mut worst),
            }
        }
    }
    match worst {
        Some(error) => Err(error),
        None => Ok(()),
    }
}
