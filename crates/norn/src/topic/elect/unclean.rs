//! Unclean elections. ElectLeaders cannot name the leader, and the controller takes the first replica that it may elect. To elect
//! another one, the command puts that replica first, and restores the order after the election.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use norn_core::nodes::listed;
use norn_protocol::NodeId;
use serde_json::json;

use super::loss::{Evidence, Log, Rank};
use super::{COULD_NOT_ELECT, ElectArgs, Election, elect};
use crate::client::offsets::{EARLIEST, LATEST, Offsets};
use crate::client::{Client, ClientError, Partition, by_topic};
use crate::columns::{Columns, count};
use crate::failed::Failed;
use crate::group;
use crate::preview::Preview;
use crate::replicas::{self, Assignments, named};

/// With this replica id, ListOffsets returns the bounds of a broker's own log, even if the broker does not lead.
const DEBUGGING_REPLICA: i32 = -2;

/// A partition without a leader, and the replica to elect. `None` leaves the choice to the controller.
struct Choice {
    evidence: Evidence,
    leader: Option<i32>,
}

type Choices = BTreeMap<Partition, Choice>;

pub(super) async fn run(
    client: &mut Client,
    args: &ElectArgs,
    mut assignments: Assignments,
) -> Result<String, Failed> {
    assignments.retain(|_, replicas| replicas.leader.is_none());
    if assignments.is_empty() {
        let text = || "each partition has a leader\n".to_owned();
        return Ok(args.preview.report(|| json!({ "replicas": [] }), text));
    }

    let mut choices = Choices::new();
    for (partition, evidence) in gather(client, assignments).await? {
        let leader = match args.leader {
            Some(node) => Some(check_leader(&partition, &evidence, node)?),
            None => evidence.best(),
        };
        choices.insert(partition, Choice { evidence, leader });
    }
    if args.preview.dry_run || !args.accept_data_loss {
        let output = report(&choices, Preview { dry_run: true, ..args.preview });
        if args.preview.dry_run {
            return Ok(output);
        }
        let error = "no leader was elected: add --accept-data-loss to give up these records permanently";
        return Err(Failed { output, error: error.to_owned() });
    }

    let errors = elect_chosen(client, &choices).await?;
    // Report the actual leaders, because a replica may have returned meanwhile.
    let elected = replicas::read(client, &args.topics, &args.partition).await?;
    for (partition, choice) in &mut choices {
        choice.leader = elected.get(partition).and_then(|replicas| replicas.leader);
    }
    choices.retain(|_, choice| choice.leader.is_some());
    Ok(ClientError::partial(report(&choices, args.preview), errors)?)
}

fn check_leader(partition: &Partition, evidence: &Evidence, node: i32) -> Result<i32, Failed> {
    let candidates = evidence.candidates();
    let reason = if !evidence.replicas.nodes.contains(&node) {
        "it has no replica of the partition".to_owned()
    } else if evidence.replicas.offline.contains(&node) {
        "its replica is offline".to_owned()
    } else if !candidates.contains(&node) {
        format!("the controller prefers a more complete replica, on broker {}", brokers(candidates))
    } else if !evidence.is_choosable() {
        "the controller chooses during a move: leave out --leader".to_owned()
    } else {
        return Ok(node);
    };
    Err(Failed::because(format!("broker {node} cannot lead {}: {reason}", named([partition]))))
}

/// Runs the elections, and returns the errors of single partitions.
async fn elect_chosen(client: &mut Client, choices: &Choices) -> Result<Vec<ClientError>, ClientError> {
    let mut reordered = Vec::new();
    for (partition, Choice { evidence, leader }) in choices {
        if leader.is_some() && *leader != evidence.candidates().first().copied() {
            let mut nodes = evidence.replicas.nodes.clone();
            nodes.sort_by_key(|node| Some(*node) != *leader);
            reordered.push((partition, nodes, &evidence.replicas.nodes));
        }
    }
    let chosen_first: Vec<_> =
        reordered.iter().map(|(partition, nodes, _)| (*partition, Some(&nodes[..]))).collect();
    let mut rejections = replicas::reassign(client, &chosen_first).await?;

    let unordered: BTreeSet<Partition> = rejections.partitions().into_iter().cloned().collect();
    let ready: Vec<_> = choices.keys().filter(|partition| !unordered.contains(*partition)).collect();
    let elected = elect(client, Election::Unclean, &ready, &mut rejections).await;

    let former: Vec<_> =
        reordered.iter().map(|(partition, _, nodes)| (*partition, Some(&nodes[..]))).collect();
    let restored = replicas::reassign(client, &former).await;
    elected?;
    let mut errors = rejections.errors(COULD_NOT_ELECT);
    errors.extend(restored?.errors("could not restore the order of the replicas of"));
    Ok(errors)
}

async fn gather(
    client: &mut Client,
    assignments: Assignments,
) -> Result<BTreeMap<Partition, Evidence>, ClientError> {
    let running = client.brokers().await?;
    let starts = bounds(client, &assignments, EARLIEST).await;
    let ends = bounds(client, &assignments, LATEST).await;
    let committed = highest_commits(client, &running).await;

    let mut gathered = BTreeMap::new();
    for (partition, replicas) in assignments {
        let log = |node: &i32| {
            let replica = (partition.clone(), *node);
            let (start, _) = *starts.get(&replica)?;
            let (end, epoch) = *ends.get(&replica)?;
            Some((*node, Log { start, end, epoch }))
        };
        let logs = replicas.nodes.iter().filter_map(log).collect();
        let committed = committed.get(&partition).copied();
        gathered.insert(partition, Evidence { replicas, logs, committed });
    }
    Ok(gathered)
}

/// Returns the highest offset that any group has committed in each partition. A group that cannot be read only lowers the bound.
async fn highest_commits(client: &mut Client, brokers: &[i32]) -> Offsets {
    let mut errors = Vec::new();
    let mut groups = group::read::list(client, brokers, &mut errors).await;
    group::read::complete(client, &mut groups, &mut errors).await;

    let mut highest = Offsets::new();
    for (partition, offset) in groups.into_values().flat_map(|group| group.committed) {
        let known = highest.entry(partition).or_default();
        *known = offset.max(*known);
    }
    highest
}

/// Returns an offset with its leader epoch for each running replica that responds, by partition and broker.
async fn bounds(
    client: &mut Client,
    assignments: &Assignments,
    timestamp: i64,
) -> BTreeMap<(Partition, i32), (i64, i32)> {
    let mut hosted: BTreeMap<i32, Vec<(&str, ListOffsetsPartition)>> = BTreeMap::new();
    for ((topic, index), replicas) in assignments {
        let requested =
            ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(timestamp);
        for node in replicas.nodes.iter().filter(|node| !replicas.offline.contains(node)) {
            hosted.entry(*node).or_default().push((topic, requested.clone()));
        }
    }
    let requests = hosted.into_iter().map(|(node, partitions)| {
        let topics = by_topic(partitions).into_iter().map(|(name, partitions)| {
            ListOffsetsTopic::default().with_name(name).with_partitions(partitions)
        });
        let request = ListOffsetsRequest::default().with_replica_id(DEBUGGING_REPLICA.into());
        (node, request.with_topics(topics.collect()))
    });

    let mut bounds = BTreeMap::new();
    for (node, response) in client.call_each(requests.collect(), &mut None).await {
        for topic in response.topics {
            for found in topic.partitions.iter().filter(|found| found.error_code == 0) {
                let partition = (topic.name.0.to_string(), found.partition_index);
                bounds.insert((partition, node), (found.offset, found.leader_epoch));
            }
        }
    }
    bounds
}

fn report(choices: &Choices, preview: Preview) -> String {
    let mut columns =
        Columns::new(&["TOPIC", "PARTITION", "BROKER", "STATE", "END", "LOSES-AT-LEAST", "CHOSEN"]);
    let mut summary = String::new();
    for (partition, choice) in choices {
        let Choice { evidence, leader } = choice;
        for node in evidence.replicas.nodes.iter().copied() {
            let state = match evidence.rank(node) {
                _ if evidence.replicas.offline.contains(&node) => "offline",
                Rank::InSync => "in-sync",
                Rank::Eligible => "eligible",
                Rank::Behind => "behind",
                Rank::New => "new",
            };
            let end = evidence.logs.get(&node).map(|log| log.end);
            let is_chosen = *leader == Some(node);
            columns.values(json!([
                partition.0,
                partition.1,
                node,
                state,
                end,
                evidence.loss(node),
                is_chosen
            ]));
        }
        summary += &format!("{}: {}\n", named([partition]), outcome(choice, preview));
    }
    let text = || if choices.is_empty() { String::new() } else { format!("{columns}{summary}") };
    preview.report(|| json!({ "replicas": columns.to_json() }), text)
}

/// Describes the election of one partition, with the records that it loses.
fn outcome(choice: &Choice, preview: Preview) -> String {
    let evidence = &choice.evidence;
    let candidates = evidence.candidates();
    let Some(leader) = choice.leader else {
        if candidates.is_empty() {
            return "no replica is online, so only a broker that has returned without its disk can be elected, \
                    and all local records would be lost"
                .to_owned();
        }
        return format!(
            "a move is in progress, so the controller would choose among brokers {}",
            brokers(candidates)
        );
    };

    let elected = format!("{} broker {leader}", preview.verb("elect", "elected"));
    let Some(loss) = evidence.loss(leader) else {
        return format!("{elected}, whose log is unknown, so any records may be lost");
    };
    let loss = count(loss as usize, "record");
    let unknown = evidence.unknown();
    if unknown.is_empty() {
        return format!("{elected}, which loses {loss}");
    }
    let kind = if evidence.rank(leader) <= Rank::Eligible { "acks=1 records" } else { "records" };
    format!("{elected}, which loses {loss}, and any further {kind} that only broker {} has", brokers(unknown))
}

fn brokers(nodes: Vec<i32>) -> String {
    listed(nodes.into_iter().map(NodeId))
}
