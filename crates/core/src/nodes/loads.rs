//! Tracks each broker's load while a plan is made, and computes the effect of a single step on it.

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, TopicId};

use super::layout::{Host, Layout, Placed, Role};
use crate::metadata::ReplicaCount;

/// A disk counts as too full above this percentage.
const FULL_PERCENT: u64 = 85;
/// A balance fills a disk up to this percentage. The gap to [`FULL_PERCENT`] keeps a growing replica from moving straight back.
const FILL_PERCENT: u64 = 80;
/// The percentage points by which balancing may fill a disk beyond the disk that it relieves, if all disks exceed
/// [`FILL_PERCENT`].
const FILL_MARGIN_PERCENT: u64 = 5;

/// The effect of moving one replica, with the fields in order of importance. Lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Effect {
    /// Pairs of the partition's replicas that share a rack.
    pub rack_pairs: i64,
    /// Bytes above [`FULL_PERCENT`], on both disks together.
    pub excess_bytes: i128,
    /// Half the change of the sum of the squared replica counts.
    pub replicas: i64,
}

#[derive(Debug)]
struct Load<'a> {
    host: &'a Host,
    count: ReplicaCount,
    /// The bytes on its disks once the steps so far are done.
    used: u64,
    /// The bytes and logs that the broker can still take. Departing replicas free nothing here, since they may leave only after
    /// new ones arrive.
    spare_bytes: u64,
    spare_logs: usize,
}

impl Load<'_> {
    fn excess(&self, used: u64) -> i128 {
        self.host.space.map_or(0, |space| used.saturating_sub(space.total / 100 * FULL_PERCENT)).into()
    }

    fn percent(&self, used: u64) -> u64 {
        self.host.space.map_or(0, |space| used / (space.total / 100).max(1))
    }
}

/// The loads of all brokers.
#[derive(Debug)]
pub(super) struct Loads<'a> {
    brokers: BTreeMap<NodeId, Load<'a>>,
    of_topics: BTreeMap<(TopicId, NodeId), ReplicaCount>,
}

impl<'a> Loads<'a> {
    pub fn new(layout: &'a Layout) -> Loads<'a> {
        let load = |host: &'a Host| Load {
            host,
            count: ReplicaCount::default(),
            used: host.space.map_or(0, |space| space.total.saturating_sub(space.free)),
            spare_bytes: host.space.map_or(u64::MAX, |space| space.free),
            spare_logs: host.spare_logs.unwrap_or(usize::MAX),
        };
        let brokers = layout.hosts.iter().map(|(node, host)| (*node, load(host))).collect();
        let mut loads = Loads { brokers, of_topics: BTreeMap::new() };
        for partition in &layout.partitions {
            loads.count(partition, 1);
        }
        loads
    }

    fn count(&mut self, partition: &Placed, by: isize) {
        for (place, node) in partition.replicas.iter().enumerate() {
            let adjust = |count: &mut ReplicaCount| {
                count.all = count.all.saturating_add_signed(by);
                if place == 0 {
                    count.preferred = count.preferred.saturating_add_signed(by);
                }
            };
            adjust(self.of_topics.entry((partition.topic, *node)).or_default());
            if let Some(load) = self.brokers.get_mut(node) {
                adjust(&mut load.count);
            }
        }
    }

    pub fn role(&self, node: NodeId) -> Role {
        self.brokers.get(&node).map_or(Role::Down, |load| load.host.role)
    }

    /// The brokers that may get replicas.
    pub fn available(&self) -> impl Iterator<Item = NodeId> {
        self.brokers.iter().filter(|(_, load)| load.host.role == Role::Available).map(|(node, _)| *node)
    }

    pub fn on(&self, node: NodeId) -> ReplicaCount {
        self.brokers.get(&node).map(|load| load.count).unwrap_or_default()
    }

    pub fn for_topic(&self, topic: TopicId, node: NodeId) -> ReplicaCount {
        self.of_topics.get(&(topic, node)).copied().unwrap_or_default()
    }

    /// Whether the broker could read all records of the partition, also tiered ones.
    pub fn can_serve(&self, node: NodeId, partition: &Placed) -> bool {
        !partition.is_tiered || self.brokers.get(&node).is_some_and(|load| load.host.has_store)
    }

    /// Whether the broker can serve the partition, and has the space and the memory for a replica.
    pub fn can_take(&self, node: NodeId, partition: &Placed) -> bool {
        let has_capacity = |load: &Load<'_>| load.spare_logs > 0 && load.spare_bytes > partition.bytes;
        self.can_serve(node, partition) && self.brokers.get(&node).is_some_and(has_capacity)
    }

    /// Returns whether the disks of `to` keep enough free space for an optional move.
    pub fn may_fill(&self, partition: &Placed, from: NodeId, to: NodeId) -> bool {
        let (Some(from), Some(to)) = (self.brokers.get(&from), self.brokers.get(&to)) else { return false };
        let limit = FILL_PERCENT.max(from.percent(from.used) + FILL_MARGIN_PERCENT);
        to.percent(to.used.saturating_add(partition.bytes)) <= limit
    }

    /// The effect of moving the partition's replica from one registered broker to another.
    pub fn effect(&self, partition: &Placed, from: NodeId, to: NodeId) -> Effect {
        let (Some(source), Some(target)) = (self.brokers.get(&from), self.brokers.get(&to)) else {
            return Effect::default();
        };
        let rack_mates = |load: &Load<'_>| {
            let others = partition.replicas.iter().filter(|node| **node != from);
            let staying = others.filter_map(|node| self.brokers.get(node)).map(|other| other.host);
            let is_mate = |other: &&Host| other.role != Role::Leaving && other.rack == load.host.rack;
            staying.filter(is_mate).filter(|other| other.rack.is_some()).count() as i64
        };
        let added = target.excess(target.used.saturating_add(partition.bytes)) - target.excess(target.used);
        let freed = source.excess(source.used) - source.excess(source.used.saturating_sub(partition.bytes));
        Effect {
            rack_pairs: rack_mates(target) - rack_mates(source),
            excess_bytes: added - freed,
            replicas: target.count.all as i64 + 1 - source.count.all as i64,
        }
    }

    /// Gives the replica at this place in the partition's list to another broker.
    pub fn replace(&mut self, partition: &mut Placed, place: usize, to: NodeId) {
        self.count(partition, -1);
        let from = std::mem::replace(&mut partition.replicas[place], to);
        self.count(partition, 1);
        if let Some(load) = self.brokers.get_mut(&from) {
            load.used = load.used.saturating_sub(partition.bytes);
        }
        self.occupy(partition, to);
    }

    /// Gives the partition one more replica.
    pub fn add(&mut self, partition: &mut Placed, to: NodeId) {
        self.count(partition, -1);
        partition.replicas.push(to);
        self.count(partition, 1);
        self.occupy(partition, to);
    }

    /// How many of the partition's replicas are in the rack of this broker.
    pub fn rack_mates(&self, partition: &Placed, node: NodeId) -> usize {
        let rack = |node: &NodeId| self.brokers.get(node).and_then(|load| load.host.rack.as_ref());
        partition.replicas.iter().filter(|other| rack(other).is_some() && rack(other) == rack(&node)).count()
    }

    fn occupy(&mut self, partition: &Placed, to: NodeId) {
        if let Some(load) = self.brokers.get_mut(&to) {
            load.used = load.used.saturating_add(partition.bytes);
            load.spare_bytes = load.spare_bytes.saturating_sub(partition.bytes);
            load.spare_logs = load.spare_logs.saturating_sub(1);
        }
    }

    /// Makes the replica at this place the preferred leader.
    pub fn prefer(&mut self, partition: &mut Placed, place: usize) {
        self.count(partition, -1);
        partition.replicas.swap(0, place);
        self.count(partition, 1);
    }
}
