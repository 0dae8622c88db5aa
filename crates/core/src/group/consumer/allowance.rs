//! The partitions for which a consumer group has memory, and the memory that it lacks for more topics and partitions.
//!
//! The allowance belongs to the group, not to its members. So a rebalance of the same partitions never needs capacity.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_protocol::TopicId;

use super::state::State;
use crate::group::footprint;
use crate::group::growth::Capacity;

/// A number of partitions for each topic.
pub(super) type PartitionCounts = BTreeMap<TopicId, u32>;

#[derive(Debug, Default)]
pub(super) struct Allowance {
    /// The partitions of the latest target assignment.
    counts: Arc<PartitionCounts>,
    /// The sum of `counts`.
    partitions: usize,
    /// Whether the next target assignment replaces one that did not fit.
    is_capped: bool,
    /// The memory that a target assignment of all subscribed partitions lacks.
    pub(super) target_lacks: Option<usize>,
    /// The memory that each pattern lacks for all its topics.
    pub(super) patterns_lack: BTreeMap<Arc<str>, usize>,
}

impl Allowance {
    /// The allowance of a stored or converted target assignment.
    pub(super) fn of(state: &State) -> Allowance {
        let mut counts = PartitionCounts::new();
        for (topic, partitions) in state.members.values().flat_map(|member| member.target.iter()) {
            *counts.entry(*topic).or_default() += partitions.len() as u32;
        }
        let mut allowance = Allowance::default();
        allowance.set(counts);
        allowance
    }

    /// The memory that members will add when they take the partitions that have no owner yet.
    pub(super) fn reserved_bytes(&self, state: &State) -> usize {
        self.partitions.saturating_sub(state.owned_partitions) * footprint::OWNED_PARTITION_BYTES
    }

    /// The only partitions that the next target assignment may have. `None` if it may have all.
    pub(super) fn cap(&self) -> Option<Arc<PartitionCounts>> {
        self.is_capped.then(|| self.counts.clone())
    }

    pub(super) fn is_lacking(&self) -> bool {
        self.target_lacks.is_some() || !self.patterns_lack.is_empty()
    }

    /// Accepts the partitions of a new target assignment, if there is capacity for them. Otherwise the next one is capped.
    pub(super) fn admit(&mut self, counts: PartitionCounts, members: usize, capacity: &mut Capacity) -> bool {
        let growth = bytes(&counts, members).saturating_sub(bytes(&self.counts, members));
        if !capacity.reserve(growth) {
            self.target_lacks = Some(growth);
            self.is_capped = true;
            return false;
        }
        if !self.is_capped {
            self.target_lacks = None;
        }
        self.is_capped = false;
        self.set(counts);
        true
    }

    fn set(&mut self, counts: PartitionCounts) {
        self.partitions = counts.values().map(|count| *count as usize).sum();
        self.counts = Arc::new(counts);
    }
}

/// The memory of these partitions once the members own them.
fn bytes(counts: &PartitionCounts, members: usize) -> usize {
    let of_topic =
        |count: usize| footprint::assigned_topic(count, members) + count * footprint::OWNED_PARTITION_BYTES;
    counts.values().map(|count| of_topic(*count as usize)).sum()
}
