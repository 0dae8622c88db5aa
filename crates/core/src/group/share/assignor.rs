//! The `simple` assignor. Each partition gets a member, and each member gets a partition of its topics. Members share a partition
//! only if there are more members than partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_protocol::types::{PartitionId, TopicId};

use super::invariants;
use super::state::ShareState;
use crate::assignor::Assignment;
use crate::group::topics::Topics;

pub const ASSIGNOR_NAME: &str = "simple";

/// The number of subscriptions and partitions that can be assigned in about a millisecond.
const QUICK_MAX: usize = 2000;

/// The assignment that the members get with their next heartbeats.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// The group epoch of the assignor's input.
    pub(super) epoch: i32,
    pub(super) members: BTreeMap<Arc<str>, Arc<Assignment>>,
}

/// The ids of a member's topics, and the partitions that it should keep.
pub(super) type Subscriber<'a> = (Vec<TopicId>, &'a Assignment);

impl Target {
    /// Whether the group is small enough to be assigned within a step of the coordinator.
    pub(super) fn is_quick(state: &ShareState) -> bool {
        let subscriptions = state.members.values().map(|member| member.metadata.topic_names.len());
        let partitions = state.stored.initialized.values().map(|of_topic| of_topic.len());
        subscriptions.chain(partitions).try_fold(QUICK_MAX, usize::checked_sub).is_some()
    }

    /// Assigns the initialized partitions. Where possible, a member keeps its partitions of the `former` target, or otherwise its
    /// current ones.
    pub(super) fn new(state: &ShareState, former: &Target, topics: &dyn Topics) -> Target {
        let mut subscribers: Vec<Subscriber> = Vec::with_capacity(state.members.len());
        for (id, member) in &state.members {
            let topic_ids = member.metadata.topic_names.iter().filter_map(|name| topics.id_of(name));
            let kept: &Assignment = former.members.get(id).unwrap_or(&member.current.partitions).as_ref();
            subscribers.push((topic_ids.collect(), kept));
        }

        let assigned = assign(&subscribers, &state.stored.initialized);
        if cfg!(debug_assertions) {
            invariants::assert_assigned(&subscribers, &state.stored.initialized, &assigned);
        }
        let members = state.members.keys().cloned().zip(assigned.into_iter().map(Arc::new));
        Target { epoch: state.epoch, members: members.collect() }
    }
}

/// One assignment for each member, in their order. The topics with the same subscribers are balanced together.
pub(super) fn assign(members: &[Subscriber], assignable: &Assignment) -> Vec<Assignment> {
    let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (member, (topics, _)) in members.iter().enumerate() {
        for topic_id in topics {
            subscribers.entry(*topic_id).or_default().push(member);
        }
    }

    let mut pools: BTreeMap<Vec<usize>, Vec<PartitionId>> = BTreeMap::new();
    for (topic_id, of_topic) in subscribers {
        let partitions = assignable.get(&topic_id).into_iter().flatten();
        pools.entry(of_topic).or_default().extend(partitions.map(|index| PartitionId::new(topic_id, *index)));
    }

    let mut assigned = vec![Assignment::new(); members.len()];
    for (pool, partitions) in pools.iter().filter(|(_, partitions)| !partitions.is_empty()) {
        let former = former_pairs(members, pool, partitions);
        for (at, partition) in pair(pool.len(), partitions.len(), former) {
            let id = partitions[partition];
            assigned[pool[at]].entry(id.topic).or_default().insert(id.index);
        }
    }
    assigned
}

/// The pairs of a member and a partition that it should keep, by their positions in `pool` and in the sorted `partitions`.
fn former_pairs(members: &[Subscriber], pool: &[usize], partitions: &[PartitionId]) -> Vec<(usize, usize)> {
    let mut topics: Vec<TopicId> = partitions.iter().map(|id| id.topic).collect();
    topics.dedup();

    let mut pairs = vec![];
    for (at, member) in pool.iter().enumerate() {
        let (_, kept) = &members[*member];
        for topic_id in &topics {
            let Some(own) = kept.get(topic_id) else { continue };
            for partition in own {
                if let Ok(position) = partitions.binary_search(&PartitionId::new(*topic_id, *partition)) {
                    pairs.push((at, position));
                }
            }
        }
    }
    pairs
}

/// Pairs members with partitions, by their positions. Each item of the more numerous kind is in exactly one pair.
fn pair(members: usize, partitions: usize, mut former: Vec<(usize, usize)>) -> Vec<(usize, usize)> {
    if members > partitions {
        return spread(members, partitions, &former).into_iter().enumerate().collect();
    }
    for pair in &mut former {
        *pair = (pair.1, pair.0);
    }
    spread(partitions, members, &former).into_iter().zip(0..).collect()
}

/// The bin of each item. The bins' sizes differ by at most one. `former` has the pairs of an item and a bin that should stay.
fn spread(items: usize, bins: usize, former: &[(usize, usize)]) -> Vec<usize> {
    let size = items / bins;
    let mut larger = items % bins;
    let mut bin_of = vec![None; items];
    let mut sizes = vec![0; bins];
    for limit in [size, size + 1] {
        for &(item, bin) in former {
            let has_space = sizes[bin] < limit && (sizes[bin] < size || larger > 0);
            if bin_of[item].is_none() && has_space {
                if sizes[bin] == size {
                    larger -= 1;
                }
                sizes[bin] += 1;
                bin_of[item] = Some(bin);
            }
        }
    }

    // The bins are filled round by round, so that neighbouring partitions go to different members.
    let mut free: Vec<usize> = vec![];
    let mut open: Vec<usize> = (0..bins).collect();
    for round in 0.. {
        open.retain(|bin| sizes[*bin] + round < size);
        if open.is_empty() {
            break;
        }
        free.extend(&open);
    }

    let enlarged = (0..bins).filter(|bin| sizes[*bin] <= size).take(larger);
    let mut free = free.into_iter().chain(enlarged);
    bin_of
        .into_iter()
        .map(|bin| bin.or_else(|| free.next()).expect("the bins have space for all items"))
        .collect()
}
