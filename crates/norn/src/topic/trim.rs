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
use crate::configs::Resource;
use crate::failed::Failed;
use crate::output::printable;
use crate::position::Position;
use crate::preview::{self, Preview};
use crate::retention::Retention;
use crate::target::Bootstrap;
use crate::tier;

/// The timeout for the replicas to advance their log start offsets.
const TIMEOUT_MS: i32 = 15_000;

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
    if args.preview.dry_run {
        check(&mut client, topic).await?;
    } else {
        let partitions = left.len();
        let deleted = through_failover(async || delete(&mut client, topic, &mut left).await).await;
        let done = partitions - left.len();
        let output = if done == 0 || args.preview.format.json {
            String::new()
        } else {
            format!("trimmed {done} of {partitions} partitions\n")
        };
        if let Err(error) = deleted {
            return Err(Failed { output, error: explain(&mut client, topic, &error).await });
        }
    }

    let verb = args.preview.verb("trim", "trimmed");
    let total = count(total as usize, "offset");
    Ok(args
        .preview
        .format
        .either(|| columns.to_json(), || format!("{columns}{verb} {total} of topic {topic}\n")))
}

/// Predicts the errors of a trim, because DeleteRecords has no `validate_only`.
async fn check(client: &mut Client, topic: &str) -> Result<(), ClientError> {
    for (_, outcome) in preview::permitted_topics(client, &[topic], Operation::Delete, "trim").await? {
        outcome?;
    }

    // A trim needs no permission to read the settings.
    let settings = Resource::Topic(topic).settings(client).await.unwrap_or_default();
    if Retention::of(&settings).only_compacts() {
        let what = format!("could not trim topic {topic}");
        let message = Some("its cleanup.policy lacks delete".to_owned());
        return Err(ClientError::Rejected { what, code: ErrorCode::PolicyViolation, message });
    }
    Ok(())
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
async fn delete(client: &mut Client, topic: &str, left: &mut Offsets) -> Result<(), ClientError> {
    let leaders = Leaders::read(client, [topic], Operation::Delete).await?;
    let mut worst = None;
    let items = left.iter().map(|(partition, offset)| {
        (partition, DeleteRecordsPartition::default().with_partition_index(partition.1).with_offset(*offset))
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
            match Grant::topic(Operation::Delete, topic).check(what, result.error_code, None) {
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
