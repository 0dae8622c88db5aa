//! `norn cluster`: describes a cluster's brokers, and checks the cluster's health.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::describe_quorum_response::{self, ReplicaState};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{DescribeClusterResponse, DescribeQuorumRequest, MetadataRequest, TopicName};
use norn_broker::CONTROLLERS_TAG;
use norn_core::acl::Operation;
use norn_core::metadata::Endpoint;
use norn_protocol::ErrorCode;
use serde_json::json;

use crate::client::{Client, ClientError, Grant, Partition, host_port, str_bytes};
use crate::columns::{Columns, Format, count};
use crate::failed::Failed;
use crate::health_issues;
use crate::replicas::{self, Move};

/// Kafka's name for the metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The cluster state that `describe` and `health` report on.
struct Cluster {
    brokers: DescribeClusterResponse,
    /// The leader of the metadata quorum and its term; `None` while there is none.
    controller: Option<(i32, i32)>,
    voters: Vec<ReplicaState>,
    /// Members of the quorum without a vote.
    observers: Vec<ReplicaState>,
    /// All partitions by topic and index.
    partitions: BTreeMap<Partition, MetadataResponsePartition>,
    moves: BTreeMap<Partition, Move>,
}

/// Returns the metadata quorum, or `None` while it has no leader.
pub(crate) async fn quorum(
    client: &mut Client,
) -> Result<Option<describe_quorum_response::PartitionData>, ClientError> {
    let topic = TopicData::default()
        .with_topic_name(TopicName(str_bytes(METADATA_TOPIC)))
        .with_partitions(vec![PartitionData::default()]);
    let described = client.call(&DescribeQuorumRequest::default().with_topics(vec![topic])).await?;
    if described.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
        return Err(Grant::cluster(Operation::Describe).denied("could not describe the quorum".to_owned()));
    }

    let quorum = described.topics.into_iter().flat_map(|topic| topic.partitions).next();
    Ok(quorum.filter(|quorum| quorum.error_code == 0 && quorum.leader_id.0 >= 0))
}

/// Returns the dedicated controllers, each with its id, its peer address, and whether it is fenced.
pub(crate) fn controllers(response: &DescribeClusterResponse) -> Vec<(i32, Endpoint, bool)> {
    let field = response.unknown_tagged_fields.get(&CONTROLLERS_TAG);
    field.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
}

impl Cluster {
    async fn read(client: &mut Client) -> Result<Cluster, ClientError> {
        let brokers = client.call(&health_issues::request()).await?;
        Grant::cluster(Operation::Describe).check(
            || "could not list the brokers".to_owned(),
            brokers.error_code,
            brokers.error_message.as_deref(),
        )?;

        let quorum = quorum(client).await?;
        let request = MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
        // Read the reassignments both before and after the metadata, because a reassignment may start or finish in between. Skip
        // this without a quorum, because each response would then take a second.
        let mut moves = if quorum.is_some() { replicas::moves(client).await? } else { BTreeMap::new() };
        let topics = client.metadata(&request).await?.topics;
        if quorum.is_some() {
            moves.append(&mut replicas::moves(client).await?);
        }

        let partitions = topics.into_iter().flat_map(|topic| {
            let name = topic.name.map(|name| name.0.to_string()).unwrap_or_default();
            topic.partitions.into_iter().map(move |found| ((name.clone(), found.partition_index), found))
        });
        Ok(Cluster {
            brokers,
            controller: quorum.as_ref().map(|quorum| (quorum.leader_id.0, quorum.leader_epoch)),
            voters: quorum.iter().flat_map(|quorum| quorum.current_voters.clone()).collect(),
            observers: quorum.into_iter().flat_map(|quorum| quorum.observers).collect(),
            partitions: partitions.collect(),
            moves,
        })
    }

    /// Returns the node's role in the quorum, or an empty string if it has none.
    fn role(&self, node: i32) -> &'static str {
        let is_voter = self.voters.iter().any(|voter| voter.replica_id.0 == node);
        match (self.follows_without_vote(node), is_voter) {
            (true, _) => "observer",
            (false, true) => "voter",
            (false, false) => "",
        }
    }

    /// Returns a problem line that lists the partitions for which `is_affected` is true, or `None` if there are none.
    fn affected(
        &self,
        what: &str,
        is_affected: impl Fn(&Partition, &MetadataResponsePartition) -> bool,
    ) -> Option<String> {
        let affected = self.partitions.iter().filter(|(name, partition)| is_affected(name, partition));
        let names = replicas::named(affected.map(|(name, _)| name));
        (!names.is_empty()).then(|| format!("{what}: {names}"))
    }

    /// Returns whether the node is an observer now. After a change of disks a node may be listed as both voter and observer, with
    /// different directories. Only the directory in use has a log end offset.
    fn follows_without_vote(&self, node: i32) -> bool {
        let is_listed = |members: &[ReplicaState]| members.iter().any(|member| member.replica_id.0 == node);
        let votes = self.voters.iter().any(|voter| voter.replica_id.0 == node && voter.log_end_offset >= 0);
        is_listed(&self.observers) && !votes
    }

    /// Returns the cluster's problems, each with advice.
    fn problems(&self) -> Vec<String> {
        let mut problems = vec![];
        if self.controller.is_none() {
            problems.push(
                "the metadata quorum has no leader: start more of the voters, because a majority must be \
                 running"
                    .to_owned(),
            );
        }
        for broker in self.brokers.brokers.iter().filter(|broker| broker.is_fenced) {
            problems.push(format!(
                "broker {} is fenced: it has stopped, cannot reach the controller, or is still starting",
                broker.broker_id.0
            ));
        }

        let voters: BTreeSet<i32> = self.voters.iter().map(|voter| voter.replica_id.0).collect();
        let controllers = controllers(&self.brokers);
        for (node, ..) in controllers.iter().filter(|(_, _, is_fenced)| *is_fenced) {
            problems.push(format!(
                "controller {node} is fenced: it has stopped, cannot reach the quorum, or is still starting"
            ));
        }

        let is_registered = |node: i32| {
            self.brokers.brokers.iter().any(|broker| broker.broker_id.0 == node)
                || controllers.iter().any(|(controller, ..)| *controller == node)
        };
        for node in voters.iter().filter(|node| !is_registered(**node)) {
            problems.push(format!("node {node} is a voter, but has not registered as a broker yet: wait for its startup to finish, or check its log"));
        }
        for node in voters.into_iter().filter(|node| self.follows_without_vote(*node)) {
            problems.push(format!(
                "node {node} has lost its metadata log, and cannot vote until the controller restores its \
                 vote, which takes a few seconds. Until then the quorum has one voter fewer"
            ));
        }
        problems
            .extend(self.affected("partitions without a leader", |_, partition| partition.leader_id.0 < 0));
        problems.extend(self.affected("partitions with replicas that are not in sync", |name, partition| {
            let mut behind =
                partition.replica_nodes.iter().filter(|node| !partition.isr_nodes.contains(node));
            let is_added =
                |node: i32| self.moves.get(name).is_some_and(|moving| moving.adding.contains(&node));
            partition.leader_id.0 >= 0 && behind.any(|node| !is_added(node.0))
        }));
        problems
    }
}

/// Shows the brokers with their partitions.
pub(crate) async fn describe(client: &mut Client, format: Format) -> Result<String, ClientError> {
    let cluster = Cluster::read(client).await?;
    let state = |is_fenced: bool| if is_fenced { "fenced" } else { "active" };
    let role = |node: i32| Some(cluster.role(node)).filter(|role| !role.is_empty());
    let mut brokers =
        Columns::new(&["BROKER", "ADDRESS", "RACK", "STATE", "QUORUM", "LEADERS", "REPLICAS", "IN-SYNC"]);
    let mut sorted: Vec<_> = cluster.brokers.brokers.iter().collect();
    sorted.sort_by_key(|broker| broker.broker_id);
    for broker in sorted {
        let id = broker.broker_id;
        let number_of = |is_counted: &dyn Fn(&MetadataResponsePartition) -> bool| {
            cluster.partitions.values().filter(|partition| is_counted(partition)).count()
        };
        brokers.values(json!([
            id.0,
            format!("{}:{}", &*broker.host, broker.port),
            broker.rack.as_deref(),
            state(broker.is_fenced),
            role(id.0),
            number_of(&|partition| partition.leader_id == id),
            number_of(&|partition| partition.replica_nodes.contains(&id)),
            number_of(&|partition| partition.isr_nodes.contains(&id)),
        ]));
    }

    let dedicated = controllers(&cluster.brokers);
    let mut controllers = Columns::new(&["CONTROLLER", "ADDRESS", "STATE", "QUORUM"]);
    for (node, at, is_fenced) in &dedicated {
        controllers.values(json!([
            node,
            host_port(&at.host, at.port.into()),
            state(*is_fenced),
            role(*node)
        ]));
    }

    let id = cluster.brokers.cluster_id.as_str();
    let json = || {
        let (controller, term) = cluster.controller.unzip();
        json!({ "cluster": id, "controller": controller, "term": term, "brokers": brokers.to_json(), "controllers": controllers.to_json() })
    };
    let controller = match cluster.controller {
        Some((node, term)) => format!("controller {node} in term {term}"),
        None => "no controller".to_owned(),
    };
    let below = if dedicated.is_empty() { String::new() } else { format!("\n{controllers}") };
    Ok(format.either(json, || format!("cluster {id}: {controller}\n{brokers}{below}")))
}

/// Checks the cluster's health. Fails if there is any problem, so that scripts can wait for a healthy cluster. JSON output is
/// also printed for an unhealthy cluster.
pub(crate) async fn health(client: &mut Client, format: Format) -> Result<String, Failed> {
    match health_report(client, format).await? {
        (report, problems) if problems.is_empty() => Ok(report),
        (output, problems) => Err(Failed { output, ..Failed::from(ClientError::Unhealthy { problems }) }),
    }
}

/// Returns the text for standard output, and the list of problems.
async fn health_report(client: &mut Client, format: Format) -> Result<(String, Vec<String>), ClientError> {
    let cluster = Cluster::read(client).await?;
    let brokers = cluster.brokers.brokers.len();
    let partitions = cluster.partitions.len();
    let health_issues::HealthIssues { lines, silent } =
        health_issues::query_all(&cluster.brokers, client.settings()).await;
    let problems = [cluster.problems(), lines].concat();
    let is_healthy = problems.is_empty();
    let json = || json!({ "healthy": is_healthy, "brokers": brokers, "partitions": partitions, "problems": problems, "notAsked": silent });
    let text = || {
        let brokers = count(brokers, "broker");
        let partitions = count(partitions, "partition");
        let silent: String = silent
            .iter()
            .map(|node| format!("node {node} could not be reached from this machine\n"))
            .collect();
        format!("healthy: {brokers}, {partitions}, all replicas in sync\n{silent}")
    };
    let report = format.either(json, || if is_healthy { text() } else { String::new() });
    Ok((report, problems))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;

    use super::*;

    #[test]
    fn a_cluster_is_healthy_only_when_each_voter_has_registered() {
        let problems = |registered: &[i32]| {
            let brokers =
                registered.iter().map(|id| DescribeClusterBroker::default().with_broker_id((*id).into()));
            let cluster = Cluster {
                brokers: DescribeClusterResponse::default().with_brokers(brokers.collect()),
                controller: Some((1, 2)),
                voters: (1..=3).map(|id| ReplicaState::default().with_replica_id(id.into())).collect(),
                observers: vec![],
                partitions: BTreeMap::new(),
                moves: BTreeMap::new(),
            };
            cluster.problems()
        };
        assert_eq!(problems(&[1, 2, 3]), [""; 0]);
        assert!(
            matches!(&problems(&[1, 2])[..], [only] if only.starts_with("node 3 is a voter, but has not registered"))
        );
    }
}
