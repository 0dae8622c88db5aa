//! Tracks each broker's load while a plan is made, and computes the effect of a single step on it.
//!
//! Brokers, topics and partitions are named by their positions here, so that a large plan needs few lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use norn_protocol::types::{NodeId, TopicId};

use super::disk::Disk;
use super::layout::{Layout, Mobility, Placed, Role};

/// A broker's bytes count as even within this percentage of the mean.
const EVEN_PERCENT: u64 = 4;
/// Brokers that differ by no more than a disk block count as even, however little they store.
pub(super) const NEGLIGIBLE_BYTES: u64 = 4096;

/// What a step gives to another broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unit {
    Replica,
    /// The role of the preferred leader, which goes to another replica of the partition.
    Leader,
}

/// Gives one [`Unit`] of a partition to another broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Step {
    pub partition: usize,
    pub from: usize,
    pub to: usize,
}

/// The change of a placement's cost, with the goals in order of importance. Lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Effect {
    /// Pairs of a partition's replicas that share a rack.
    rack_pairs: i64,
    /// Bytes beyond the level at which a disk is nearly full.
    excess_bytes: i128,
    /// The sum of the squared counts of each topic on each broker.
    topic_counts: i64,
    /// The sum of the squared bytes by which brokers are outside [`EVEN_PERCENT`].
    uneven_bytes: i128,
    /// The sum of the squared counts of the brokers.
    counts: i64,
}

impl Effect {
    fn plus(self, other: Effect) -> Effect {
        Effect {
            rack_pairs: self.rack_pairs + other.rack_pairs,
            excess_bytes: self.excess_bytes + other.excess_bytes,
            topic_counts: self.topic_counts + other.topic_counts,
            uneven_bytes: self.uneven_bytes + other.uneven_bytes,
            counts: self.counts + other.counts,
        }
    }

    pub fn improves(self) -> bool {
        self < Effect::default()
    }
}

/// A number of replicas or leaders, and the size of their partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Amount {
    pub count: usize,
    pub bytes: u64,
}

impl Amount {
    pub fn add(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub fn remove(&mut self, bytes: u64) {
        self.count -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

#[derive(Debug)]
pub(super) struct Load {
    pub node: NodeId,
    pub role: Role,
    /// The broker's replicas or leaders, depending on the [`Unit`].
    pub amount: Amount,
    pub disk: Disk,
    pub rack: Option<usize>,
    has_store: bool,
}

/// A partition, with the steps so far.
#[derive(Debug)]
pub(super) struct Assignment<'a> {
    pub placed: &'a Placed,
    pub topic: usize,
    pub replicas: Vec<usize>,
    /// The preferred leader, which matters only once the replicas are placed.
    leader: usize,
    original: Vec<usize>,
}

impl Assignment<'_> {
    /// The replicas, with each one that stays at its former place in the list.
    fn ordered(&self) -> Vec<usize> {
        let mut added = self.replicas.iter().filter(|broker| !self.original.contains(broker));
        let mut ordered = vec![];
        for broker in &self.original {
            if self.replicas.contains(broker) {
                ordered.push(*broker);
            } else {
                ordered.extend(added.next());
            }
        }
        ordered.extend(added);
        ordered
    }
}

/// The loads of all brokers. A plan places the replicas first, and then the leaders.
#[derive(Debug)]
pub(super) struct Loads<'a> {
    pub brokers: Vec<Load>,
    /// The partitions, in the order of the layout.
    pub partitions: Vec<Assignment<'a>>,
    /// The partitions of each topic, in one group for each number of holders.
    pub topics: Vec<Vec<usize>>,
    /// The brokers that may get replicas.
    pub available: Vec<usize>,
    pub unit: Unit,
    /// The mean bytes of the available brokers.
    pub mean_bytes: u64,
    /// The bytes of each partition, close together because searches read little else.
    sizes: Vec<u64>,
    /// For each topic, the count on each broker that has any.
    topic_counts: Vec<BTreeMap<usize, usize>>,
}

impl<'a> Loads<'a> {
    pub fn new(layout: &'a Layout) -> Loads<'a> {
        let mut nodes: BTreeSet<NodeId> = layout.hosts.keys().copied().collect();
        nodes.extend(layout.partitions.iter().flat_map(|partition| &partition.replicas));
        let positions: BTreeMap<NodeId, usize> = nodes.iter().copied().zip(0..).collect();
        let racks: Vec<&String> = layout.hosts.values().filter_map(|host| host.rack.as_ref()).collect();
        let load = |node: NodeId| {
            let host = layout.hosts.get(&node);
            let rack = host.and_then(|host| host.rack.as_ref());
            Load {
                node,
                role: host.map_or(Role::Down, |host| host.role),
                amount: Amount::default(),
                disk: Disk::new(host.and_then(|host| host.space), host.and_then(|host| host.spare_logs)),
                rack: racks.iter().position(|other| Some(*other) == rack),
                has_store: host.is_some_and(|host| host.has_store),
            }
        };
        let brokers: Vec<Load> = nodes.into_iter().map(load).collect();
        let available =
            (0..brokers.len()).filter(|broker| brokers[*broker].role == Role::Available).collect();

        let mut partitions = vec![];
        for placed in &layout.partitions {
            let original: Vec<usize> = placed.replicas.iter().map(|node| positions[node]).collect();
            let leader = original.first().copied().unwrap_or(0);
            partitions.push(Assignment { placed, topic: 0, replicas: original.clone(), leader, original });
        }

        let unit = Unit::Replica;
        let sizes = layout.partitions.iter().map(|placed| placed.bytes).collect();
        let mut loads = Loads {
            brokers,
            partitions,
            topics: vec![],
            available,
            unit,
            mean_bytes: 0,
            sizes,
            topic_counts: vec![],
        };
        loads.count_all();
        loads
    }

    /// Ends the placement of replicas. Further steps change preferred leaders.
    pub fn turn_to_leaders(&mut self) {
        for assignment in &mut self.partitions {
            assignment.replicas = assignment.ordered();
            assignment.leader = assignment.replicas.first().copied().unwrap_or(0);
        }
        self.unit = Unit::Leader;
        self.count_all();
    }

    /// Counts anew. Groups and the mean change only when replicas are added, or leave a broker that is not available.
    pub fn count_all(&mut self) {
        self.group_topics();
        self.topic_counts = vec![BTreeMap::new(); self.topics.len()];
        for load in &mut self.brokers {
            load.amount = Amount::default();
        }
        for partition in 0..self.partitions.len() {
            for place in 0..self.holders(partition).len() {
                self.count_in(partition, self.holders(partition)[place]);
            }
        }

        let bytes = self.available.iter().map(|broker| self.brokers[*broker].amount.bytes);
        self.mean_bytes = bytes.fold(0, u64::saturating_add) / self.available.len().max(1) as u64;
    }

    /// The replicas of a topic are spread separately for each replication factor. Otherwise one broker could get all partitions
    /// with a single replica, and would have to lead them.
    fn group_topics(&mut self) {
        let mut positions: BTreeMap<(TopicId, usize), usize> = BTreeMap::new();
        self.topics.clear();
        for partition in 0..self.partitions.len() {
            let key = (self.partitions[partition].placed.topic, self.holders(partition).len());
            let topic = *positions.entry(key).or_insert(self.topics.len());
            if topic == self.topics.len() {
                self.topics.push(vec![]);
            }
            self.topics[topic].push(partition);
            self.partitions[partition].topic = topic;
        }
    }

    fn count_in(&mut self, partition: usize, broker: usize) {
        let assignment = &self.partitions[partition];
        self.brokers[broker].amount.add(assignment.placed.bytes);
        *self.topic_counts[assignment.topic].entry(broker).or_default() += 1;
    }

    fn count_out(&mut self, partition: usize, broker: usize) {
        let assignment = &self.partitions[partition];
        self.brokers[broker].amount.remove(assignment.placed.bytes);
        self.topic_counts[assignment.topic].entry(broker).and_modify(|count| *count -= 1);
    }

    /// The partition's replicas, with the preferred leader first.
    pub fn replicas(&self, partition: usize) -> Vec<NodeId> {
        let assignment = &self.partitions[partition];
        let mut replicas = assignment.ordered();
        if self.unit == Unit::Leader
            && let Some(place) = replicas.iter().position(|broker| *broker == assignment.leader)
        {
            replicas.swap(0, place);
        }
        replicas.into_iter().map(|broker| self.brokers[broker].node).collect()
    }

    /// The brokers that have a unit of the partition.
    pub fn holders(&self, partition: usize) -> &[usize] {
        let assignment = &self.partitions[partition];
        match self.unit {
            Unit::Leader if !assignment.replicas.is_empty() => slice::from_ref(&assignment.leader),
            _ => &assignment.replicas,
        }
    }

    pub fn bytes(&self, partition: usize) -> u64 {
        self.sizes[partition]
    }

    pub fn mobility(&self, partition: usize) -> Mobility {
        self.partitions[partition].placed.mobility
    }

    /// The broker's count of the partition's topic.
    pub fn topic_count(&self, partition: usize, broker: usize) -> usize {
        self.topic_counts[self.partitions[partition].topic].get(&broker).copied().unwrap_or(0)
    }

    /// The highest count of the topic on any broker.
    pub fn topic_count_max(&self, topic: usize) -> usize {
        self.topic_counts[topic].values().copied().max().unwrap_or(0)
    }

    /// Whether the broker had this unit of the partition before the plan.
    pub fn is_original(&self, partition: usize, broker: usize) -> bool {
        let original = &self.partitions[partition].original;
        match self.unit {
            Unit::Replica => original.contains(&broker),
            Unit::Leader => original.first() == Some(&broker),
        }
    }

    /// Whether the broker could read all records of the partition, also tiered ones.
    pub fn can_serve(&self, partition: usize, broker: usize) -> bool {
        !self.partitions[partition].placed.is_tiered || self.brokers[broker].has_store
    }

    /// Whether the broker lacks a replica of the partition, can serve it, and has the space and the memory for it.
    pub fn can_take(&self, partition: usize, broker: usize) -> bool {
        let assignment = &self.partitions[partition];
        if assignment.replicas.contains(&broker) {
            return false;
        }
        let can_copy =
            self.can_serve(partition, broker) && self.brokers[broker].disk.can_copy(self.bytes(partition));
        can_copy || assignment.original.contains(&broker)
    }

    /// Whether the broker keeps enough free space with a further replica of the partition, compared with its first running holder.
    pub fn may_fill(&self, partition: usize, broker: usize) -> bool {
        let holders = self.partitions[partition].original.iter().map(|holder| &self.brokers[*holder]);
        let source = holders.min_by_key(|load| load.role == Role::Down);
        source.is_some_and(|source| self.brokers[broker].disk.may_fill(self.bytes(partition), &source.disk))
    }

    /// Whether a step that no removal forces may be taken.
    pub fn permits(&self, step: Step) -> bool {
        let Step { partition, from, to } = step;
        if !self.holders(partition).contains(&from) {
            return false;
        }
        match self.unit {
            Unit::Replica => {
                self.rack_pairs(step) <= 0
                    && self.can_take(partition, to)
                    && self.brokers[to].disk.may_fill(self.bytes(partition), &self.brokers[from].disk)
            }
            Unit::Leader => {
                self.partitions[partition].replicas.contains(&to) && self.can_serve(partition, to)
            }
        }
    }

    /// How many other replicas of the partition stay in the rack of `broker`. The replica on `except` does not count.
    pub fn rack_mates(&self, partition: usize, broker: usize, except: usize) -> i64 {
        let Some(rack) = self.brokers[broker].rack else { return 0 };
        let others = self.partitions[partition].replicas.iter().filter(|other| **other != except);
        let loads = others.map(|other| &self.brokers[*other]);
        loads.filter(|load| load.role != Role::Leaving && load.rack == Some(rack)).count() as i64
    }

    /// The change of the number of replica pairs that share a rack.
    pub fn rack_pairs(&self, step: Step) -> i64 {
        self.rack_mates(step.partition, step.to, step.from)
            - self.rack_mates(step.partition, step.from, step.from)
    }

    /// Whether moving a replica relieves a nearly full disk by more than it burdens another.
    pub fn frees_space(&self, step: Step) -> bool {
        let bytes = self.bytes(step.partition);
        let added = self.brokers[step.to].disk.excess_added(bytes);
        let freed = self.brokers[step.from].disk.excess_freed(bytes);
        added < freed
    }

    pub fn effect(&self, step: Step) -> Effect {
        self.departure(step.partition, step.from).plus(self.arrival(step.partition, step.to, step.from))
    }

    /// The effect of giving the broker a unit of the partition, once `replaced` has none.
    pub fn arrival(&self, partition: usize, broker: usize, replaced: usize) -> Effect {
        let Load { amount, disk, .. } = &self.brokers[broker];
        let bytes = self.bytes(partition);
        let mut effect = Effect {
            topic_counts: 2 * self.topic_count(partition, broker) as i64 + 1,
            uneven_bytes: self.unevenness(amount.bytes.saturating_add(bytes)) - self.unevenness(amount.bytes),
            counts: 2 * amount.count as i64 + 1,
            ..Effect::default()
        };
        if self.unit == Unit::Replica {
            effect.rack_pairs = self.rack_mates(partition, broker, replaced);
            effect.excess_bytes = disk.excess_added(bytes).into();
        }
        effect
    }

    /// The effect of taking its unit of the partition from the broker.
    pub fn departure(&self, partition: usize, broker: usize) -> Effect {
        let Load { amount, disk, .. } = &self.brokers[broker];
        let bytes = self.bytes(partition);
        let mut effect = Effect {
            topic_counts: 1 - 2 * self.topic_count(partition, broker) as i64,
            uneven_bytes: self.unevenness(amount.bytes.saturating_sub(bytes)) - self.unevenness(amount.bytes),
            counts: 1 - 2 * amount.count as i64,
            ..Effect::default()
        };
        if self.unit == Unit::Replica {
            effect.rack_pairs = -self.rack_mates(partition, broker, broker);
            effect.excess_bytes = -i128::from(disk.excess_freed(bytes));
        }
        effect
    }

    /// The distance from the mean within which a broker's bytes count as even.
    pub fn tolerated_bytes(&self) -> u64 {
        (self.mean_bytes / 100 * EVEN_PERCENT).max(NEGLIGIBLE_BYTES / 2)
    }

    /// The effect on the evenness of bytes if this number of bytes moves. Lower is better.
    pub fn byte_effect(&self, bytes: u64, from: usize, to: usize) -> i128 {
        let source = self.brokers[from].amount.bytes;
        let target = self.brokers[to].amount.bytes;
        let before = self.unevenness(source) + self.unevenness(target);
        self.unevenness(source.saturating_sub(bytes)) + self.unevenness(target.saturating_add(bytes)) - before
    }

    fn unevenness(&self, bytes: u64) -> i128 {
        let distance = bytes.abs_diff(self.mean_bytes).saturating_sub(self.tolerated_bytes());
        // The limit is beyond any disk, and keeps sums of squares from overflowing.
        i128::from(distance.min(1 << 60)).pow(2)
    }

    /// Takes the steps if each is permitted, and they improve the placement together.
    pub fn try_steps(&mut self, steps: &[Step]) -> bool {
        let mut effect = Effect::default();
        let mut taken = 0;
        while let Some(&step) = steps.get(taken)
            && self.permits(step)
        {
            effect = effect.plus(self.effect(step));
            self.apply(step);
            taken += 1;
        }
        if taken == steps.len() && effect.improves() {
            return true;
        }
        for step in steps[..taken].iter().rev() {
            self.apply(Step { from: step.to, to: step.from, ..*step });
        }
        false
    }

    pub fn apply(&mut self, step: Step) {
        match self.unit {
            Unit::Replica => {
                self.remove_replica(step.partition, step.from);
                self.add_replica(step.partition, step.to);
            }
            Unit::Leader => {
                self.count_out(step.partition, step.from);
                self.count_in(step.partition, step.to);
                self.partitions[step.partition].leader = step.to;
            }
        }
    }

    pub fn add_replica(&mut self, partition: usize, broker: usize) {
        self.count_in(partition, broker);
        let is_copy = !self.is_original(partition, broker);
        let assignment = &mut self.partitions[partition];
        assignment.replicas.push(broker);
        self.brokers[broker].disk.add(assignment.placed.bytes, is_copy);
    }

    pub fn remove_replica(&mut self, partition: usize, broker: usize) {
        self.count_out(partition, broker);
        let is_copy = !self.is_original(partition, broker);
        let assignment = &mut self.partitions[partition];
        assignment.replicas.retain(|other| *other != broker);
        self.brokers[broker].disk.remove(assignment.placed.bytes, is_copy);
    }

    /// Whether the plan changes this unit of the partition anyway, so that choosing another broker for it costs nothing.
    pub fn is_undecided(&self, partition: usize, broker: usize) -> bool {
        let assignment = &self.partitions[partition];
        match self.unit {
            Unit::Replica => !assignment.original.contains(&broker),
            Unit::Leader => {
                assignment.original.first().is_some_and(|first| !assignment.replicas.contains(first))
            }
        }
    }
}
