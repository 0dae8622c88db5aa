//! Describes a plan before it runs: its moves, its leader changes, and each broker's share before and after.

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, PartitionId};

use super::api::{MoveStatus, NodesResponse, Share, ShareChange};
use super::planner::{Objective, plan};
use super::status::active_without_store;
use super::{Layout, Usage};
use crate::controller::lack_of_store;
use crate::metadata::{Image, Partition};

/// Replaces the moves in `response` with those of the plan for the image's `layout`, and adds the shares.
pub fn preview(
    response: &mut NodesResponse,
    layout: &Layout,
    objective: Objective,
    image: &Image,
    usage: &Usage,
) {
    let moves = plan(layout, objective).moves;
    let targets: BTreeMap<PartitionId, &[NodeId]> =
        moves.iter().map(|planned| (planned.id(), planned.to.as_slice())).collect();
    let mut shares: BTreeMap<NodeId, ShareChange> = BTreeMap::new();
    for broker in image.brokers() {
        shares.insert(
            broker.node,
            ShareChange { node: broker.node, before: Share::default(), after: Share::default() },
        );
    }

    response.moves.clear();
    for topic in image.topics_by_name() {
        for (index, partition) in topic.partitions() {
            let id = PartitionId::new(topic.id, index);
            let to = targets.get(&id).copied().unwrap_or(partition.target());
            let new_leader = next_leader(image, id, partition, to, objective);
            let bytes = usage.size(id, partition).unwrap_or(0);
            for node in partition.original() {
                shares
                    .entry(*node)
                    .and_modify(|share| share.before.add(bytes, partition.leader == Some(*node)));
            }
            for node in to {
                shares.entry(*node).and_modify(|share| share.after.add(bytes, new_leader == Some(*node)));
            }

            let is_elected = new_leader != partition.leader && partition.reassignment.is_none();
            if targets.contains_key(&id) || is_elected {
                let added = to.iter().filter(|node| !partition.target().contains(node));
                response.moves.push(MoveStatus {
                    topic: topic.name.to_string(),
                    partition: index,
                    from: partition.target().to_vec(),
                    to: to.to_vec(),
                    bytes_left: added.map(|node| usage.lacking(id, partition, *node)).sum(),
                    leader: partition.leader,
                    new_leader,
                });
            }
        }
    }
    response.shares = shares.into_values().collect();
    response.warnings.extend(warnings(image, layout));
}

/// The partition's leader once it has the replicas `to`. A balance ends with an election of the preferred leaders.
fn next_leader(
    image: &Image,
    id: PartitionId,
    partition: &Partition,
    to: &[NodeId],
    objective: Objective,
) -> Option<NodeId> {
    let leader = partition.leader?;
    let can_lead = |node: &NodeId| {
        let is_in_sync = partition.isr.contains(node) && image.is_eligible(partition, *node);
        let will_be_in_sync = is_in_sync || !partition.original().contains(node);
        will_be_in_sync && !image.is_worse_leader(id.topic, *node, leader)
    };
    let is_preferred_elected = objective == Objective::Balance && to.first().is_some_and(can_lead);
    if to.contains(&leader) && !is_preferred_elected {
        return Some(leader);
    }
    to.iter().copied().find(can_lead)
}

/// The reasons why the plan leaves brokers uneven.
fn warnings(image: &Image, layout: &Layout) -> Vec<String> {
    let mut warnings = vec![];
    for node in layout.down() {
        warnings.push(format!("broker {node} is down: it keeps its replicas, and gets no new ones"));
    }
    let without_store = active_without_store(image);
    if !without_store.is_empty() && image.topics().any(|topic| topic.is_tiered()) {
        warnings.push(format!("tiered replicas stay uneven, since {}", lack_of_store(&without_store)));
    }
    warnings
}
