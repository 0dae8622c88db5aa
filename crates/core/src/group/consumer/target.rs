//! Computes the target assignment of a group. It runs outside a step, on a copy of the group's state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use norn_protocol::TopicId;

use super::allowance::PartitionCounts;
use super::request::Computed;
use super::state::State;
use crate::assignor::{self, Assignor};
use crate::group::records::MemberMetadata;
use crate::group::topics::Topics;

/// With a `cap`, only that number of partitions of each topic is assigned.
pub(super) fn compute(
    state: &State,
    assignors: &[Assignor],
    cap: Option<&PartitionCounts>,
    topics: &dyn Topics,
) -> Computed {
    // Members with equal subscriptions share one set of topics.
    let mut numbers = BTreeMap::new();
    let mut subscriptions = Vec::new();
    let mut subscription_of = Vec::with_capacity(state.members.len());
    for member in state.members.values() {
        let metadata = &member.metadata;
        let key = (&metadata.topic_names, &metadata.pattern);
        let number = *numbers.entry(key).or_insert(subscriptions.len());
        if number == subscriptions.len() {
            subscriptions.push(topic_ids(state, metadata, topics));
        }
        subscription_of.push(number);
    }

    let mut members = Vec::with_capacity(state.members.len());
    for ((id, member), number) in state.members.iter().zip(subscription_of) {
        members.push(assignor::Member {
            id,
            instance_id: member.metadata.instance_id.as_deref(),
            topics: &subscriptions[number],
            target: &member.target,
        });
    }

    let mut partitions: PartitionCounts =
        state.subscribed.names().filter_map(|name| topics.partitions_of(name)).collect();
    let mut metadata_hash = state.subscribed.hash(topics);
    if let Some(cap) = cap {
        partitions.retain(|topic, _| cap.contains_key(topic));
        for (topic, count) in &mut partitions {
            *count = cap[topic].min(*count);
        }
        // A hash that does not match makes the next coordinator of the group assign again.
        metadata_hash = !metadata_hash;
    }
    let targets = preferred_assignor(state, assignors).assign(&members, &partitions);
    let changed = state.members.iter().zip(targets).filter(|((_, member), target)| *member.target != *target);
    Computed::Target {
        epoch: state.group.epoch,
        metadata_hash,
        partitions,
        changed: changed.map(|((id, _), target)| (id.clone(), Arc::new(target))).collect(),
    }
}

fn topic_ids(state: &State, metadata: &MemberMetadata, topics: &dyn Topics) -> BTreeSet<TopicId> {
    let resolved = metadata.pattern.as_ref().and_then(|pattern| state.resolved.get(pattern));
    let matched = resolved.into_iter().flat_map(|resolved| &resolved.topics);
    let names = metadata.topic_names.iter().chain(matched);
    names.filter_map(|name| topics.id_of(name)).collect()
}

/// Returns the enabled assignor that most members request. A tie goes to the first in `assignors`.
pub(super) fn preferred_assignor(state: &State, assignors: &[Assignor]) -> Assignor {
    let votes = |assignor: &Assignor| {
        let named = state.members.values().filter_map(|member| member.metadata.assignor.as_deref());
        named.filter(|name| *name == assignor.name()).count()
    };
    // `max_by_key` returns the last of equals, hence the reversal.
    assignors.iter().copied().rev().max_by_key(votes).unwrap_or(Assignor::Uniform)
}
