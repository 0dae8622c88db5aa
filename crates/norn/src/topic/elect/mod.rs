//! `norn topic elect`: elects the preferred leaders of partitions, or leaders that may lack records (KIP-460).

mod loss;
mod unclean;

use clap::Args;
use kafka_protocol::messages::ElectLeadersRequest;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use norn_core::acl::Operation;
use norn_protocol::ErrorCode;
use serde_json::json;

use crate::client::{Client, ClientError, Grant, Partition, by_topic};
use crate::columns::{Columns, count};
use crate::failed::Failed;
use crate::preview::{Preview, check_cluster_grant};
use crate::replicas::{self, Assignments, CHANGE_TIMEOUT_MS, PARTITIONS_PER_REQUEST, Rejections};
use crate::target::Bootstrap;

pub const HELP: &str = "\
A partition's preferred leader is its first replica. An unclean election is for
a partition without a leader, and permanently loses the records that the new
leader lacks. Without --accept-data-loss, it only shows what each choice loses.

Examples:
  norn topic elect
  norn topic elect orders --partition 0 --unclean
  norn topic elect orders --partition 0 --unclean --accept-data-loss";

const COULD_NOT_ELECT: &str = "could not elect a leader of";

#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Topics [default: all]
    topics: Vec<String>,
    /// Partitions, separated by commas [default: all]
    #[arg(long, short, value_name = "N", value_delimiter = ',', requires = "topics")]
    partition: Vec<i32>,
    /// Give the partitions without a leader one that may lack records
    #[arg(long)]
    unclean: bool,
    /// The broker to elect uncleanly [default: the one that loses the fewest records]
    #[arg(long, value_name = "ID", requires = "unclean")]
    leader: Option<i32>,
    /// Confirm the unclean election
    #[arg(long, requires = "unclean")]
    accept_data_loss: bool,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    at: Bootstrap,
}

/// Kafka's `ElectionType`, with its value in requests.
#[derive(Clone, Copy)]
enum Election {
    Preferred = 0,
    Unclean = 1,
}

pub(super) async fn run(args: &ElectArgs) -> Result<String, Failed> {
    let mut client = args.at.connect().await?;
    let assignments = replicas::read(&mut client, &args.topics, &args.partition).await?;
    check_cluster_grant(&mut client, Operation::Alter, "could not elect leaders").await?;
    if args.unclean {
        unclean::run(&mut client, args, assignments).await
    } else {
        Ok(preferred(&mut client, &assignments, args.preview).await?)
    }
}

async fn preferred(
    client: &mut Client,
    assignments: &Assignments,
    preview: Preview,
) -> Result<String, ClientError> {
    let mut rejections = Rejections::default();
    let mut planned = Vec::new();
    for (partition, replicas) in assignments {
        let Some(first) = replicas.nodes.first().filter(|first| replicas.leader != Some(**first)) else {
            continue;
        };
        if replicas.isr.contains(first) && !replicas.offline.contains(first) {
            planned.push(partition);
        } else {
            let message = format!("the preferred replica on broker {first} is down or not in sync");
            rejections.add(partition.clone(), ErrorCode::PreferredLeaderNotAvailable.code(), Some(&message));
        }
    }
    if !preview.dry_run {
        elect(client, Election::Preferred, &planned, &mut rejections).await?;
    }

    let rejected = rejections.partitions();
    planned.retain(|partition| !rejected.contains(partition));
    let mut columns = Columns::new(&["TOPIC", "PARTITION", "FROM", "TO"]);
    for partition in &planned {
        let replicas = &assignments[*partition];
        columns.values(json!([partition.0, partition.1, replicas.leader, replicas.nodes.first()]));
    }
    let text = || match planned.len() {
        0 if rejected.is_empty() => "each partition has its preferred leader\n".to_owned(),
        0 => String::new(),
        number => format!("{columns}{} {}\n", preview.verb("elect", "elected"), count(number, "leader")),
    };
    let output = preview.report(|| json!({ "elections": columns.to_json() }), text);
    ClientError::partial(output, rejections.errors(COULD_NOT_ELECT))
}

/// Requests the elections. A partition that no longer needs one counts as a success.
async fn elect(
    client: &mut Client,
    election: Election,
    partitions: &[&Partition],
    rejections: &mut Rejections,
) -> Result<(), ClientError> {
    for partitions in partitions.chunks(PARTITIONS_PER_REQUEST) {
        let topics = by_topic(partitions.iter().map(|(topic, index)| (topic.as_str(), *index)))
            .into_iter()
            .map(|(name, indexes)| TopicPartitions::default().with_topic(name).with_partitions(indexes));
        let request = ElectLeadersRequest::default()
            .with_election_type(election as i8)
            .with_topic_partitions(Some(topics.collect()))
            .with_timeout_ms(CHANGE_TIMEOUT_MS);

        let response = client.call(&request).await?;
        let what = || "could not elect leaders".to_owned();
        Grant::cluster(Operation::Alter).check(what, response.error_code, None)?;
        for topic in response.replica_election_results {
            for result in topic.partition_result {
                if result.error_code != ErrorCode::ElectionNotNeeded.code() {
                    let partition = (topic.topic.0.to_string(), result.partition_id);
                    rejections.add(partition, result.error_code, result.error_message.as_deref());
                }
            }
        }
    }
    Ok(())
}
