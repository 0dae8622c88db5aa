//! Plans the moves that empty leaving brokers, and those that balance the others.
//!
//! The planner weighs racks, then disk space, then replica counts, then counts of preferred leaders. A balance consists of steps that
//! each improve this order, so it ends and never returns to an earlier placement. Equal layouts give equal plans.
//!
//! The planner treats the data directories of a broker as one disk, and counts a volume twice if two
//! directories share it. A broker that does not report its free space within 2 s is assumed to have enough.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, PartitionId, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};

use super::layout::{Layout, Mobility, Placed, Role};
use super::loads::{Effect, Loads};
use crate::metadata::{Balance, Image, ReplicaCount};

/// A planned reassignment of one partition: different replicas, or the same ones in another order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlannedMove {
    pub topic: TopicId,
    pub index: PartitionIndex,
    /// The replicas for which the move was planned. The move is dropped if the partition now has other replicas.
    pub from: Vec<NodeId>,
    pub to: Vec<NodeId>,
}

impl PlannedMove {
    pub(crate) fn id(&self) -> PartitionId {
        PartitionId::new(self.topic, self.index)
    }

    /// The brokers that have to copy the partition.
    pub fn added(&self) -> impl Iterator<Item = NodeId> {
        self.to.iter().copied().filter(|node| !self.from.contains(node))
    }
}

/// The reason why a replica cannot leave its broker now.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// The partition has no leader to copy from.
    Leaderless,
    /// Every running, non-leaving broker already has a replica, or cannot access the object store that a tiered partition needs.
    NoBroker,
    /// The others lack disk space or memory.
    NoSpace,
}

/// A replica that has to stay on a leaving broker for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stranded {
    pub topic: TopicId,
    pub index: PartitionIndex,
    pub node: NodeId,
    pub obstacle: Obstacle,
}

/// A plan with at most one move per partition. Moves off leaving brokers come first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    pub moves: Vec<PlannedMove>,
    pub stranded: Vec<Stranded>,
}

/// A balancing pass, which selects the kinds of steps that may even out the counts. The stricter passes run first. Without them,
/// a new broker would get all of one topic, and some brokers would give away replicas that they need back later.
#[derive(Clone, Copy, Debug)]
enum Pass {
    /// As `Shares`, and the step also evens out the partition's topic.
    Topics,
    /// Steps from a broker above the mean count to one below it.
    Shares,
    Any,
}

const PASSES: [Pass; 3] = [Pass::Topics, Pass::Shares, Pass::Any];

/// The count that a pass evens out, and its mean among the available brokers as a fraction.
struct Goal {
    pass: Pass,
    count: fn(ReplicaCount) -> usize,
    sum: usize,
    brokers: usize,
}

impl Goal {
    fn new(pass: Pass, count: fn(ReplicaCount) -> usize, loads: &Loads<'_>) -> Goal {
        let sum = loads.available().map(|node| count(loads.on(node))).sum();
        Goal { pass, count, sum, brokers: loads.available().count() }
    }

    /// By how much `from` is ahead of `to` within the topic.
    fn lead_in_topic(&self, loads: &Loads<'_>, topic: TopicId, from: NodeId, to: NodeId) -> i64 {
        let count = |node| (self.count)(loads.for_topic(topic, node)) as i64;
        count(from) - count(to)
    }

    fn admits(&self, loads: &Loads<'_>, topic: TopicId, from: NodeId, to: NodeId) -> bool {
        let scaled = |node| (self.count)(loads.on(node)) * self.brokers;
        let crosses_mean = scaled(from) > self.sum && scaled(to) < self.sum;
        match self.pass {
            Pass::Topics => crosses_mean && self.lead_in_topic(loads, topic, from, to) > 1,
            Pass::Shares => crosses_mean,
            Pass::Any => true,
        }
    }
}

/// What a plan achieves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Objective {
    /// Empties the leaving brokers.
    Evacuate,
    /// Also adds the replicas that internal topics lack, and evens out the available brokers.
    Balance,
}

impl Objective {
    /// The objective that the operator has set.
    pub fn of(image: &Image) -> Objective {
        if image.node_changes().balance == Balance::Running {
            Objective::Balance
        } else {
            Objective::Evacuate
        }
    }
}

/// Plans the moves that achieve the objective.
pub fn plan(layout: &Layout, objective: Objective) -> Plan {
    let before = largest_first(layout);
    let mut after: Vec<Placed> = before.iter().map(|partition| (*partition).clone()).collect();
    let mut loads = Loads::new(layout);
    let mut stranded = vec![];
    for partition in &mut after {
        stranded.extend(evacuate(&mut loads, partition));
    }
    let balance = objective == Objective::Balance;
    if balance {
        for partition in after.iter_mut().filter(|partition| partition.mobility == Mobility::Free) {
            let factor = layout.factors.get(&partition.topic).copied().unwrap_or(0);
            grow(&mut loads, partition, factor);
        }
        even_out(&mut loads, &mut after, |count| count.all, move_replica);
        even_out(&mut loads, &mut after, |count| count.preferred, move_leader);
    }

    if cfg!(debug_assertions) {
        super::invariants::check_plan(layout, &loads, &before, &after, &stranded, balance);
    }

    let changed = before.into_iter().zip(after).filter(|(before, after)| before.replicas != after.replicas);
    let planned = |(before, after): (&Placed, Placed)| PlannedMove {
        topic: before.topic,
        index: before.index,
        from: before.replicas.clone(),
        to: after.replicas,
    };
    let mut moves: Vec<PlannedMove> = changed.map(planned).collect();
    moves.sort_by_key(|planned| !planned.from.iter().any(|node| loads.role(*node) == Role::Leaving));
    Plan { moves, stranded }
}

/// Plans to add the replicas that internal topics lack, and moves no others.
pub fn plan_growth(layout: &Layout) -> Vec<PlannedMove> {
    let mut loads = Loads::new(layout);
    let mut moves = vec![];
    for before in layout.partitions.iter().filter(|partition| partition.mobility == Mobility::Free) {
        let Some(factor) = layout.factors.get(&before.topic) else { continue };
        let mut after = before.clone();
        grow(&mut loads, &mut after, *factor);
        if after.replicas != before.replicas {
            let from = before.replicas.clone();
            moves.push(PlannedMove { topic: before.topic, index: before.index, from, to: after.replicas });
        }
    }
    moves
}

/// Sorts the partitions by size. Large topics choose first, while there is space and their replicas can still be spread evenly.
fn largest_first(layout: &Layout) -> Vec<&Placed> {
    let mut topics: BTreeMap<TopicId, u64> = BTreeMap::new();
    for partition in &layout.partitions {
        let bytes = topics.entry(partition.topic).or_default();
        *bytes = bytes.saturating_add(partition.bytes);
    }
    let mut partitions: Vec<&Placed> = layout.partitions.iter().collect();
    partitions.sort_by_cached_key(|partition| {
        (Reverse(topics[&partition.topic]), partition.topic, Reverse(partition.bytes), partition.index)
    });
    partitions
}

/// Replaces the partition's replicas on leaving brokers. Returns those that have to stay.
fn evacuate(loads: &mut Loads<'_>, partition: &mut Placed) -> Vec<Stranded> {
    let topic = partition.topic;
    let index = partition.index;
    let first = partition.replicas.first().copied();
    let mut stranded = vec![];
    for place in 0..partition.replicas.len() {
        let node = partition.replicas[place];
        if loads.role(node) == Role::Leaving {
            match successor(loads, partition, node) {
                Ok(to) => loads.replace(partition, place, to),
                Err(obstacle) => stranded.push(Stranded { topic, index, node, obstacle }),
            }
        }
    }

    // The preferred leader changes anyway, so choosing the best one costs nothing.
    if partition.replicas.first().copied() != first {
        let can_lead = |node: NodeId| loads.role(node) == Role::Available && loads.can_serve(node, partition);
        let places = partition.replicas.iter().enumerate().filter(|(_, node)| can_lead(**node));
        let without_this = |place: usize, count: ReplicaCount| count.preferred - usize::from(place == 0);
        let best = places.min_by_key(|(place, node)| {
            (without_this(*place, loads.for_topic(topic, **node)), without_this(*place, loads.on(**node)))
        });
        if let Some(place) = best.map(|(place, _)| place) {
            loads.prefer(partition, place);
        }
    }
    stranded
}

/// The best broker for the partition's replica on `from`.
fn successor(loads: &Loads<'_>, partition: &Placed, from: NodeId) -> Result<NodeId, Obstacle> {
    if partition.mobility == Mobility::Leaderless {
        return Err(Obstacle::Leaderless);
    }
    let free = loads.available().filter(|node| !partition.replicas.contains(node));
    let mut others = free.filter(|node| loads.can_serve(*node, partition)).peekable();
    if others.peek().is_none() {
        return Err(Obstacle::NoBroker);
    }
    let able = others.filter(|to| loads.can_take(*to, partition));
    able.min_by_key(|to| (loads.effect(partition, from, *to), loads.for_topic(partition.topic, *to).all))
        .ok_or(Obstacle::NoSpace)
}

/// Adds replicas up to `factor`, as far as brokers can take them.
fn grow(loads: &mut Loads<'_>, partition: &mut Placed, factor: usize) {
    while partition.replicas.len() < factor {
        let able =
            loads.available().filter(|to| !partition.replicas.contains(to) && loads.can_take(*to, partition));
        let best = able
            .min_by_key(|to| (loads.rack_mates(partition, *to), loads.for_topic(partition.topic, *to).all));
        let Some(to) = best else { return };
        loads.add(partition, to);
    }
}

/// Offers each partition to `step` in each pass, until it changes none.
fn even_out(
    loads: &mut Loads<'_>,
    partitions: &mut [Placed],
    count: fn(ReplicaCount) -> usize,
    step: fn(&mut Loads<'_>, &Goal, &mut Placed) -> bool,
) {
    for pass in PASSES {
        let goal = Goal::new(pass, count, loads);
        let mut has_changed = true;
        while has_changed {
            has_changed = false;
            for partition in partitions.iter_mut().filter(|partition| partition.mobility == Mobility::Free) {
                has_changed |= step(loads, &goal, partition);
            }
        }
    }
}

/// Moves one replica of the partition between available brokers, if that improves racks, space or replica counts.
fn move_replica(loads: &mut Loads<'_>, goal: &Goal, partition: &mut Placed) -> bool {
    let mut steps = vec![];
    for to in loads.available().filter(|to| !partition.replicas.contains(to)) {
        for (place, from) in partition.replicas.iter().copied().enumerate() {
            let effect = loads.effect(partition, from, to);
            if effect >= Effect::default() || loads.role(from) != Role::Available {
                continue;
            }
            let is_repair = (effect.rack_pairs, effect.excess_bytes) < (0, 0);
            let fits = loads.can_take(to, partition) && loads.may_fill(partition, from, to);
            if fits && (is_repair || goal.admits(loads, partition.topic, from, to)) {
                // Among equally good steps, prefer moving a follower, since that keeps the leader.
                let lead = goal.lead_in_topic(loads, partition.topic, from, to);
                steps.push((effect, Reverse(lead), Reverse(place), to));
            }
        }
    }
    let Some((_, _, Reverse(place), to)) = steps.into_iter().min() else { return false };
    loads.replace(partition, place, to);
    true
}

/// Prefers another replica of the partition as its leader, if that evens out the counts. No record is copied for it.
fn move_leader(loads: &mut Loads<'_>, goal: &Goal, partition: &mut Placed) -> bool {
    let is_available = |node: NodeId| loads.role(node) == Role::Available;
    let Some(from) = partition.replicas.first().copied().filter(|node| is_available(*node)) else {
        return false;
    };
    let improves = |to: NodeId| loads.on(from).preferred > loads.on(to).preferred + 1;
    let can_lead = |node: NodeId| is_available(node) && loads.can_serve(node, partition);
    let others = partition.replicas.iter().copied().enumerate().filter(|(_, to)| can_lead(*to));
    let better = others.filter(|(_, to)| improves(*to) && goal.admits(loads, partition.topic, from, *to));
    let Some((place, _)) = better.min_by_key(|(_, to)| loads.on(*to).preferred) else { return false };
    loads.prefer(partition, place);
    true
}
