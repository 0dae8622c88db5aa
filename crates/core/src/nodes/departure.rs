//! Decides whether a node may be removed, and which steps finish its removal once its replicas have moved.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{NodeId, TopicId};

use super::{
    InternalFactors, Roster,
    layout::Layout,
    listed,
    planner::{Objective, PlannedMove, plan},
    status::obstacles,
    usage::Usage,
};
use crate::controller::{NodeError, NodeRequest, check_remaining_brokers, check_store_remains};
use crate::health::Partitions;
use crate::metadata::{Departure, Image};

/// The next step of one node's removal. Each may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Make the voter a learner.
    Demote,
    /// Remove the node from the quorum permanently.
    EndMembership,
    Ask(NodeRequest),
}

/// Returns the steps that are due for each leaving node without replicas. Fenced nodes come first, since removing them from the
/// voters makes a majority easier to reach.
pub fn next_steps(image: &Image, roster: &Roster) -> Vec<(NodeId, Step)> {
    let step = |(node, departure): (NodeId, Departure)| {
        let step = match (departure, image.broker(node)) {
            _ if image.replicas_on(node).all > 0 => return None,
            (Departure::Draining, _) if check_store_remains(image, node).is_err() => return None,
            _ if roster.voters.contains(&node) => Step::Demote,
            (Departure::Draining, _) => Step::Ask(NodeRequest::Stop { node }),
            // The broker serves clients until its shutdown fences it, and needs its registration until then.
            (_, Some(broker)) if !broker.fenced => return None,
            (_, Some(_)) => Step::Ask(NodeRequest::Unregister { node }),
            (_, None) if roster.members.contains(&node) => Step::EndMembership,
            (_, None) => Step::Ask(NodeRequest::Complete { node }),
        };
        Some((node, step))
    };
    let mut steps: Vec<_> = image.node_changes().leaving().filter_map(step).collect();
    steps.sort_by_key(|(node, _)| image.is_alive(*node));
    steps
}

/// Checks that the nodes that stay can take over now. Returns warnings for the operator.
pub fn check_removal(
    image: &Image,
    roster: &Roster,
    usage: &Usage,
    node: NodeId,
) -> Result<Vec<String>, NodeError> {
    if image.broker(node).is_none() && !roster.members.contains(&node) {
        return Err(NodeError::Unknown { node });
    }
    let internal = usage.internal_factors(image);
    check_remaining_brokers(image, &internal, node)?;
    check_store_remains(image, node)?;
    let staying = check_remaining_voters(image, roster, node)?;
    let mut plan = plan(&Layout::of(image, usage).without(node), Objective::Evacuate);
    plan.stranded.retain(|stranded| stranded.node == node);
    if !plan.stranded.is_empty() {
        return Err(NodeError::Stranded { node, reasons: obstacles(image, &plan.stranded).join("; ") });
    }

    let tolerated = |voters: usize| voters.saturating_sub(1) / 2;
    let before = tolerated(staying.len() + 1);
    let after = tolerated(staying.len());
    let tolerates_fewer = roster.voters.contains(&node) && after < before;
    let warning = tolerates_fewer.then(|| {
        format!(
            "with the voters {} the metadata quorum survives the failure of {after} of them instead of {before}: `norn node add` \
             makes another node a voter",
            listed(staying)
        )
    });
    Ok(warning.into_iter().chain(lowered_factors(image, &internal, &plan.moves)).collect())
}

/// The warning about the topics that lose replicas with these moves, and about their minimum ISR.
fn lowered_factors(image: &Image, internal: &InternalFactors, moves: &[PlannedMove]) -> Option<String> {
    let lowering = || moves.iter().filter(|planned| planned.to.len() < planned.from.len());
    let factor = lowering().next()?.to.len();
    let topics: BTreeMap<&str, TopicId> =
        lowering().filter_map(|planned| Some((&*image.topic(planned.topic)?.name, planned.topic))).collect();

    let mut lowered = Partitions::default();
    let mut adapted = Partitions::default();
    let mut without_spare = Partitions::default();
    for (name, id) in topics {
        lowered.add(name);
        let min_isr = image.min_insync_replicas_of(id);
        if min_isr == 2 && internal.of(name).is_some_and(|settings| settings.adapts_min_isr) {
            adapted.add(name);
        } else if factor > 1 && min_isr >= factor {
            without_spare.add(name);
        }
    }

    let mut text =
        format!("the replication factor of {lowered} falls to {factor}, until another broker joins");
    if adapted.count > 0 {
        text += &format!(". min.insync.replicas of {adapted} falls to 1");
    }
    if without_spare.count > 0 {
        text += &format!(
            ". While any broker is down, {without_spare} will reject acks=all, unless you lower min.insync.replicas"
        );
    }
    Some(text)
}

/// Checks that the node exists, and that it is not too late to cancel its removal.
pub fn check_cancellation(image: &Image, roster: &Roster, node: NodeId) -> Result<(), NodeError> {
    if image.broker(node).is_none() && !image.is_leaving(node) && !roster.members.contains(&node) {
        return Err(NodeError::Unknown { node });
    }
    if image.is_stopping(node) {
        return Err(NodeError::TooLate { node });
    }
    Ok(())
}

/// A setting that gives new topics their number of replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DefaultFactor {
    pub setting: &'static str,
    pub replicas: usize,
    /// The internal topic to which the setting applies, if it applies to only one.
    pub topic: Option<&'static str>,
}

/// A warning for each kind of topic that cannot be created once this broker and all other leaving ones have left.
pub fn unmet_defaults(image: &Image, node: NodeId, factors: &[DefaultFactor]) -> Vec<String> {
    let brokers =
        image.brokers().filter(|broker| broker.node != node && !image.is_leaving(broker.node)).count();
    let is_unmet = |factor: &&DefaultFactor| {
        image.is_broker(node)
            && factor.replicas > brokers
            && factor.topic.is_none_or(|name| image.topic_by_name(name).is_none())
    };
    let warning = |DefaultFactor { setting, replicas, topic }: &DefaultFactor| {
        let what = topic.unwrap_or("a topic without a stated replication factor");
        format!(
            "with {brokers} broker(s) {what} cannot be created, since {setting} is {replicas}: lower it on all nodes, or add a broker"
        )
    };
    factors.iter().filter(is_unmet).map(warning).collect()
}

/// Returns the voters that remain after this and all other removals. If the node is a voter, a majority of them must be running.
pub(super) fn check_remaining_voters(
    image: &Image,
    roster: &Roster,
    node: NodeId,
) -> Result<BTreeSet<NodeId>, NodeError> {
    let stays = |voter: &NodeId| *voter != node && !image.is_leaving(*voter);
    let staying: BTreeSet<NodeId> = roster.voters.iter().copied().filter(stays).collect();
    let down: Vec<NodeId> = staying.iter().copied().filter(|voter| !image.is_alive(*voter)).collect();
    if !roster.voters.contains(&node) || 2 * down.len() < staying.len() {
        Ok(staying)
    } else if staying.is_empty() {
        Err(NodeError::LastVoter { node })
    } else {
        Err(NodeError::NoMajority { node, voters: listed(staying), down: listed(down) })
    }
}
