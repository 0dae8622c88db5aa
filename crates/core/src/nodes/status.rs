//! Describes the nodes, the moves in progress, and why any of them waits.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{NodeId, PartitionId};

use super::api::{MoveStatus, NodeState, NodeStatus, NodesResponse};
use super::departure::check_remaining_voters;
use super::planner::{Objective, Obstacle, Stranded, plan};
use super::{Roster, layout::Layout, usage::Usage};
use crate::controller::{NodeRequest, check_store_remains, lack_of_store};
use crate::health::Partitions;
use crate::metadata::{Departure, Endpoint, Image, MoveWait, Partition, StoreReach};

/// The state of the cluster, with the addresses of one listener. Takes time in proportion to all partitions.
pub fn describe(image: &Image, roster: &Roster, usage: &Usage, listener: &str) -> NodesResponse {
    let nodes = nodes(image, roster, usage, listener);
    debug_assert_eq!(
        nodes.iter().map(|node| node.leaders).sum::<usize>() + image.partition_totals().leaderless,
        image.partition_totals().all,
        "each leader is counted for its node"
    );
    let departures = image.node_changes().departures.keys().copied();
    let removed = departures.filter(|node| nodes.iter().all(|known| known.id != *node)).collect();
    let alone = usage.0.iter().filter(|(_, report)| report.bootstraps_alone && roster.members.len() > 1);
    let warnings = alone.map(|(node, _)| super::bootstraps_alone(image, *node).to_string());
    let moves = image.reassignments().map(|(topic, index, partition)| {
        let id = PartitionId::new(topic.id, index);
        MoveStatus {
            topic: topic.name.to_string(),
            partition: index,
            from: partition.original().to_vec(),
            to: partition.target().to_vec(),
            bytes_left: partition.adding().map(|node| usage.lacking(id, partition, node)).sum(),
            leader: partition.leader,
            new_leader: None,
        }
    });
    NodesResponse {
        warnings: warnings.collect(),
        cluster_id: image.cluster_id().unwrap_or_default().to_owned(),
        controller: roster.controller,
        balance: image.node_changes().balance,
        removed,
        nodes,
        moves: moves.collect(),
        waits: waits(image, roster, usage),
        ..NodesResponse::default()
    }
}

/// Keeps only the moves in `response` that the request would revert.
pub fn keep_reverted(response: &mut NodesResponse, image: &Image, request: &NodeRequest) {
    let reverted: BTreeSet<PartitionId> = request.reverted_moves(image).into_iter().collect();
    response.moves.retain(|status| {
        let topic = image.topic_by_name(&status.topic);
        topic.is_some_and(|topic| reverted.contains(&PartitionId::new(topic.id, status.partition)))
    });
}

/// The brokers that could take tiered replicas if they could access the object store.
pub(super) fn active_without_store(image: &Image) -> Vec<NodeId> {
    let is_active = |node: &NodeId| image.broker(*node).is_some_and(|broker| broker.is_active());
    image.brokers_below(StoreReach::Found).filter(is_active).collect()
}

fn nodes(image: &Image, roster: &Roster, usage: &Usage, listener: &str) -> Vec<NodeStatus> {
    let mut leaders: BTreeMap<NodeId, usize> = BTreeMap::new();
    let partitions = image.topics().flat_map(|topic| topic.partitions());
    for leader in partitions.filter_map(|(_, partition)| partition.leader) {
        *leaders.entry(leader).or_default() += 1;
    }

    let mut ids: BTreeSet<NodeId> = image.registrations().map(|broker| broker.node).collect();
    ids.extend(roster.members.iter().copied());
    ids.extend(image.node_changes().leaving().map(|(node, _)| node));

    let status = |id: NodeId| {
        let broker = image.broker(id);
        let space = usage.0.get(&id).and_then(|report| report.space);
        NodeStatus {
            id,
            address: broker.and_then(|broker| broker.endpoints.get(listener)).map(Endpoint::address),
            rack: broker.and_then(|broker| broker.rack.clone()),
            state: match broker {
                Some(broker) if broker.fenced => NodeState::Fenced,
                Some(_) => NodeState::Active,
                None => NodeState::Unregistered,
            },
            departure: image.departure(id),
            drained: image.is_drained(id),
            voter: roster.voters.contains(&id),
            replicas: image.replicas_on(id).all,
            leaders: leaders.get(&id).copied().unwrap_or(0),
            bytes: usage.0.get(&id).map(|report| report.logs.values().sum()),
            used_bytes: space.map(|space| space.used()),
            free_bytes: space.map(|space| space.free),
        }
    };
    ids.into_iter().map(status).collect()
}

/// Returns the reasons why reassignments and node removals are blocked.
fn waits(image: &Image, roster: &Roster, usage: &Usage) -> Vec<String> {
    let mut waits = blocked_moves(image, |_| true);
    waits.extend(obstacles(image, &stranded(image, usage)));
    for (node, _) in image.node_changes().leaving() {
        if let Err(error) = check_remaining_voters(image, roster, node) {
            waits.push(error.to_string());
        }
        waits.extend(wait_for_store(image, node));
    }
    waits
}

/// The leaving nodes whose removals cannot go on, each with the reasons. Takes time in proportion to all partitions.
pub fn blocked_removals(image: &Image, roster: &Roster, usage: &Usage) -> BTreeMap<NodeId, String> {
    let stranded = stranded(image, usage);
    let mut blocked = BTreeMap::new();
    for (node, _) in image.node_changes().leaving() {
        let mut reasons =
            blocked_moves(image, |partition| partition.removing().any(|removed| removed == node));
        let own: Vec<Stranded> = stranded.iter().copied().filter(|replica| replica.node == node).collect();
        reasons.extend(obstacles(image, &own));
        if let Err(error) = check_remaining_voters(image, roster, node) {
            reasons.push(error.to_string());
        }
        reasons.extend(wait_for_store(image, node));
        if !reasons.is_empty() {
            blocked.insert(node, reasons.join("; "));
        }
    }
    blocked
}

/// Returns the reason why a leaving node must not stop yet, if no other broker can access the object store.
fn wait_for_store(image: &Image, node: NodeId) -> Option<String> {
    if image.departure(node) != Some(Departure::Draining) {
        return None;
    }
    check_store_remains(image, node).err().map(|error| error.to_string())
}

/// The replicas that cannot leave the leaving brokers now.
fn stranded(image: &Image, usage: &Usage) -> Vec<Stranded> {
    if image.node_changes().leaving().any(|(node, _)| image.replicas_on(node).all > 0) {
        plan(&Layout::of(image, usage), Objective::Evacuate).stranded
    } else {
        vec![]
    }
}

/// Returns the reasons why the selected partitions' reassignments are blocked, apart from copying.
fn blocked_moves(image: &Image, is_chosen: impl Fn(&Partition) -> bool) -> Vec<String> {
    let mut blocked: BTreeMap<String, Partitions> = BTreeMap::new();
    for (topic, index, partition) in image.reassignments().filter(|(_, _, partition)| is_chosen(partition)) {
        match image.move_wait(partition, image.min_insync_replicas_of(topic.id)) {
            Some(MoveWait::Copy(_) | MoveWait::Handover) | None => {}
            Some(wait) => {
                blocked.entry(wait.to_string()).or_default().add(format_args!("{}-{index}", topic.name))
            }
        }
    }
    blocked.iter().map(|(wait, names)| format!("{names}: {wait}")).collect()
}

/// The reason why replicas have to stay on leaving brokers, with advice.
pub fn obstacles(image: &Image, replicas: &[Stranded]) -> Vec<String> {
    let without_store = active_without_store(image);
    let mut tiered: BTreeMap<NodeId, Partitions> = BTreeMap::new();
    let mut grouped: BTreeMap<(NodeId, Obstacle), Partitions> = BTreeMap::new();
    for stranded in replicas {
        if let Some(topic) = image.topic(stranded.topic) {
            let target =
                topic.partition(stranded.index).map(|partition| partition.target()).unwrap_or_default();
            let needs_store = topic.is_tiered() && without_store.iter().any(|node| !target.contains(node));
            let names = if needs_store && stranded.obstacle == Obstacle::NoBroker {
                tiered.entry(stranded.node).or_default()
            } else {
                grouped.entry((stranded.node, stranded.obstacle)).or_default()
            };
            names.add(format_args!("{}-{}", topic.name, stranded.index));
        }
    }

    let mut lines = vec![];
    for ((node, obstacle), names) in grouped {
        let reason = match obstacle {
            Obstacle::Leaderless => {
                "there is no leader to copy from: start a broker with a replica that was in sync, or give up the records: \
                 reassign the partition and run an unclean election, or delete the topic"
            }
            Obstacle::NoBroker => {
                "every other running broker already has a replica: start another one, or lower the replication factor"
            }
            Obstacle::NoSpace => "the other brokers lack disk space or memory: free some, or add a broker",
        };
        lines.push(format!("{names} cannot leave node {node}, since {reason}"));
    }
    for (node, names) in tiered {
        lines.push(format!("{names} cannot leave node {node}, since {}", lack_of_store(&without_store)));
    }
    lines
}
