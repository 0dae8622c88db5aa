//! Plans the moves of `norn topic reassign`. The controller accepts or rejects each partition by itself, so the plan is checked as a
//! whole first: an impossible request must change nothing.

use std::collections::{BTreeMap, BTreeSet};

use norn_broker::HEALTH_ISSUES_TAG;
use norn_core::acl::Operation;
use norn_core::nodes::{self, BrokerLoad, Command, NodeStatus, NodesResponse, ReplicaSet, listed};
use norn_env::clock::{self, Duration};
use norn_protocol::NodeId;

use crate::client::{Client, ClientError, Grant, Partition};
use crate::columns::count;
use crate::failed::Failed;
use crate::output::warn;
use crate::replicas::{self, Assignments, Replicas};
use crate::{configs, health_issues};

/// The timeout for the list of the nodes.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);
const MIN_ISR: &str = "min.insync.replicas";

#[derive(Clone)]
pub struct PlannedMove {
    pub present: Replicas,
    pub target: Vec<i32>,
}

/// The partitions that have to move, or are already moving to their target.
pub type Plan = BTreeMap<Partition, PlannedMove>;

/// A registered broker.
struct Broker {
    rack: Option<String>,
    /// The reason why the broker can take no new replica.
    obstacle: Option<&'static str>,
    /// The number of its replicas, which only breaks ties. It is 0 for Kafka's brokers, which do not report it.
    replicas: usize,
}

impl PlannedMove {
    /// Returns the brokers that have to copy the partition.
    pub fn added(&self) -> Vec<i32> {
        let original = self.present.original();
        self.target.iter().copied().filter(|node| !original.contains(node)).collect()
    }

    /// Ignores the order, because a client cannot know the order that a cancellation restores.
    pub fn is_reached_by(&self, nodes: &[i32]) -> bool {
        nodes.len() == self.target.len() && nodes.iter().all(|node| self.target.contains(node))
    }
}

fn add(plan: &mut Plan, partition: &Partition, present: &Replicas, target: Vec<i32>) {
    if present.moving.is_some() || present.nodes != target {
        plan.insert(partition.clone(), PlannedMove { present: present.clone(), target });
    }
}

pub fn cancellation(selected: &Assignments) -> Plan {
    let mut plan = Plan::new();
    for (partition, present) in selected {
        add(&mut plan, partition, present, present.original());
    }
    plan
}

/// Plans to move each partition to these brokers.
pub async fn to_brokers(client: &mut Client, selected: &Assignments, target: &[i32]) -> Result<Plan, Failed> {
    let brokers = brokers(client).await?;
    let mut seen = BTreeSet::new();
    for node in target {
        let Some(broker) = brokers.get(node) else {
            let known = listed(brokers.keys().copied().map(NodeId));
            return Err(Failed::because(format!("broker {node} does not exist; the brokers are {known}")));
        };
        if !seen.insert(node) {
            return Err(Failed::because(format!("--replicas names broker {node} twice")));
        }
        if let Some(obstacle) = broker.obstacle
            && selected.values().any(|present| !present.nodes.contains(node))
        {
            return Err(Failed::because(format!("broker {node} {obstacle}, so it can take no new replica")));
        }
    }

    let mut plan = Plan::new();
    for (partition, present) in selected {
        add(&mut plan, partition, present, target.to_vec());
    }
    warn_below_min_isr(client, &plan).await;
    Ok(plan)
}

/// Plans to give each partition this number of replicas.
pub async fn with_factor(client: &mut Client, selected: &Assignments, factor: usize) -> Result<Plan, Failed> {
    let mut brokers = brokers(client).await?;
    brokers.retain(|_, broker| broker.obstacle.is_none());
    let topics: BTreeSet<String> = selected.keys().map(|(topic, _)| topic.clone()).collect();
    let topics: Vec<String> = topics.into_iter().collect();
    let all = replicas::read(client, &topics, &[]).await?;
    let mut loads: BTreeMap<i32, usize> =
        brokers.iter().map(|(node, broker)| (*node, broker.replicas)).collect();

    let mut plan = Plan::new();
    for topic in &topics {
        let partitions: Vec<_> = all.range((topic.clone(), 0)..=(topic.clone(), i32::MAX)).collect();
        for node in partitions.iter().flat_map(|(_, present)| &present.nodes) {
            let load = loads.entry(*node).or_default();
            *load = load.saturating_sub(1);
        }

        let load = |(node, broker): (&i32, &Broker)| BrokerLoad {
            node: NodeId(*node),
            rack: broker.rack.clone(),
            other_replicas: loads.get(node).copied().unwrap_or(0),
        };
        let available: Vec<_> = brokers.iter().map(load).collect();
        let sets: Vec<_> = partitions.iter().map(|(_, present)| replica_set(present)).collect();
        let Some(targets) = nodes::with_factor(&available, &sets, factor) else {
            return Err(Failed::because(format!(
                "topic {topic} cannot have {}, because only {} can take replicas: start or add brokers",
                count(factor, "replica"),
                count(brokers.len(), "broker")
            )));
        };

        for ((partition, present), target) in partitions.into_iter().zip(targets) {
            let mut nodes = present.target();
            if selected.contains_key(partition) {
                nodes = target.iter().map(|node| node.0).collect();
                add(&mut plan, partition, present, nodes.clone());
            }
            for node in nodes {
                *loads.entry(node).or_default() += 1;
            }
        }
    }
    warn_below_min_isr(client, &plan).await;
    Ok(plan)
}

fn replica_set(present: &Replicas) -> ReplicaSet {
    let replicas = present.target().into_iter().map(NodeId).collect();
    ReplicaSet { replicas, in_sync: present.isr.iter().copied().map(NodeId).collect() }
}

/// A partition with fewer replicas than the minimum still accepts writes, so nothing else would show the weaker guarantee.
async fn warn_below_min_isr(client: &mut Client, plan: &Plan) {
    let lowered = plan.iter().filter(|(_, planned)| planned.target.len() < planned.present.original().len());
    let factors: BTreeMap<&str, usize> =
        lowered.map(|((topic, _), planned)| (topic.as_str(), planned.target.len())).collect();
    let names: Vec<&str> = factors.keys().copied().collect();
    let topics = configs::of_topics(client, &names, Some(&[MIN_ISR])).await.unwrap_or_default();
    for (topic, factor) in factors {
        let Some(Ok(settings)) = topics.get(topic) else { continue };
        let minimum = settings.iter().find_map(|setting| setting.value.as_ref()?.parse::<usize>().ok());
        if let Some(minimum) = minimum.filter(|minimum| *minimum > factor) {
            let replicas = count(factor, "replica");
            warn(&format!(
                "topic {topic} has {MIN_ISR}={minimum}, but acks=all will wait for only {replicas}"
            ));
        }
    }
}

async fn brokers(client: &mut Client) -> Result<BTreeMap<i32, Broker>, ClientError> {
    let response = client.call(&health_issues::request()).await?;
    let what = || "could not list the brokers".to_owned();
    Grant::cluster(Operation::Describe).check(
        what,
        response.error_code,
        response.error_message.as_deref(),
    )?;
    let is_norn = response.unknown_tagged_fields.contains_key(&HEALTH_ISSUES_TAG);
    let statuses = if is_norn { node_statuses(client).await.unwrap_or_default() } else { Vec::new() };

    let mut brokers = BTreeMap::new();
    for broker in &response.brokers {
        let id = broker.broker_id.0;
        let status = statuses.iter().find(|status| status.id.0 == id);
        let obstacle = if status.is_some_and(|status| status.departure.is_some()) {
            Some("is being removed")
        } else {
            broker.is_fenced.then_some("is down")
        };
        let replicas = status.map_or(0, |status| status.replicas);
        brokers.insert(id, Broker { rack: broker.rack.as_deref().map(str::to_owned), obstacle, replicas });
    }
    Ok(brokers)
}

/// Returns what `norn node list` shows. Kafka's protocol shows no removals, and replica counts only with all partitions.
async fn node_statuses(client: &mut Client) -> Option<Vec<NodeStatus>> {
    let request = serde_json::to_vec(&Command::List {}).ok()?;
    let call = client.any().await.ok()?.call_private(&request);
    let response = clock::timeout_at(clock::now() + LIST_TIMEOUT, call).await.ok()?.ok()?;
    let response: NodesResponse = serde_json::from_slice(&response).ok()?;
    Some(response.nodes)
}
