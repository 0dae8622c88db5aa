//! Plans the moves that bring a cluster's placement closer to these goals, in order:
//!
//! 1. No replica is on a leaving broker, and each partition has its replication factor, in as many racks as possible.
//! 2. No disk is nearly full.
//! 3. The replicas and the leaders of each topic are spread evenly.
//! 4. The brokers store and lead equal bytes, and equal numbers of partitions.
//!
//! Each step lowers a cost with this order, and a plan takes steps until it finds no more. So planning ends, and a second plan from
//! the same sizes is empty, unless the first has freed space or reached [`VISITS_MAX`].
//! Equal layouts give equal plans.

use std::cmp::Reverse;

use norn_protocol::types::{NodeId, PartitionId, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};

use super::Goal;
use super::layout::{Layout, Mobility, Role};
use super::loads::{Loads, Step};
use super::spread::{Freedom, spread};
use crate::metadata::{Balance, Image};

/// The limit on partitions times rounds of steps. Late rounds gain little, so a large cluster leaves them to its next plan.
const VISITS_MAX: usize = 200_000;
/// The number of rounds that a cluster of any size may take.
const ROUNDS_MIN: usize = 2;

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

/// The goals for which a plan may copy replicas. Each objective includes those before it. All four goals decide where a copy goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Objective {
    /// Empties the leaving brokers.
    Evacuate,
    /// Restores the replication factor and the racks of the partitions whose topic's goal permits that.
    Repair,
    /// Pursues all goals for all topics.
    Balance,
}

impl Objective {
    /// The objective that the operator has set. Repairs run while there is none.
    pub fn of(image: &Image) -> Objective {
        if image.node_changes().balance == Balance::Running {
            Objective::Balance
        } else if image.node_changes().is_under_way() {
            Objective::Evacuate
        } else {
            Objective::Repair
        }
    }
}

/// Plans the moves that achieve the objective.
pub fn plan(layout: &Layout, objective: Objective) -> Plan {
    let mut loads = Loads::new(layout);
    // Large partitions choose first, while there is space.
    let mut partitions: Vec<usize> = (0..layout.partitions.len()).collect();
    partitions.sort_by_key(|partition| Reverse(loads.bytes(*partition)));

    let goal = |partition: usize| layout.goals.get(&layout.partitions[partition].topic);
    let mut stranded = vec![];
    for &partition in &partitions {
        stranded.extend(evacuate(&mut loads, partition, goal(partition)));
    }

    let index = |partition: usize| layout.partitions[partition].index;
    partitions.retain(|partition| {
        let is_included = match objective {
            Objective::Evacuate => false,
            Objective::Repair => goal(*partition).is_some_and(|goal| goal.may_grow(index(*partition))),
            Objective::Balance => true,
        };
        is_included && loads.mobility(*partition) == Mobility::Free
    });
    let has_racks = layout.has_racks();
    let may_move = |partition: usize| {
        objective == Objective::Balance
            || (has_racks && goal(partition).is_some_and(|goal| goal.may_move(index(partition))))
    };
    let freedom = if objective == Objective::Balance { Freedom::All } else { Freedom::Undecided };
    let rounds_max = (VISITS_MAX / layout.partitions.len().max(1)).max(ROUNDS_MIN);
    for _ in 0..rounds_max {
        let mut has_changed = false;
        for &partition in &partitions {
            has_changed |= grow(&mut loads, partition, goal(partition).map_or(0, |goal| goal.factor));
            has_changed |= may_move(partition) && repair(&mut loads, partition, freedom);
        }
        loads.count_all();
        has_changed |= spread(&mut loads, freedom);
        if !has_changed {
            break;
        }
    }

    loads.turn_to_leaders();
    for _ in 0..rounds_max {
        if !spread(&mut loads, freedom) {
            break;
        }
    }

    let plan = Plan { moves: moves(layout, &loads), stranded };
    if cfg!(debug_assertions) {
        super::invariants::check_plan(layout, objective, &plan);
    }
    plan
}

fn moves(layout: &Layout, loads: &Loads<'_>) -> Vec<PlannedMove> {
    let mut moves = vec![];
    for (partition, placed) in layout.partitions.iter().enumerate() {
        let to = loads.replicas(partition);
        if to != placed.replicas {
            moves.push(PlannedMove {
                topic: placed.topic,
                index: placed.index,
                from: placed.replicas.clone(),
                to,
            });
        }
    }
    moves.sort_by_key(|planned| !planned.from.iter().any(|node| layout.role(*node) == Role::Leaving));
    moves
}

/// Replaces or drops the partition's replicas on leaving brokers. Returns those that have to stay.
fn evacuate(loads: &mut Loads<'_>, partition: usize, goal: Option<&Goal>) -> Vec<Stranded> {
    let placed = loads.partitions[partition].placed;
    let mut leaving = loads.holders(partition).to_vec();
    leaving.retain(|broker| loads.brokers[*broker].role == Role::Leaving);

    let mut stranded = vec![];
    for from in leaving {
        match best_broker(loads, partition, |_| true) {
            Ok(to) => loads.apply(Step { partition, from, to }),
            Err(Obstacle::NoBroker) if may_shrink(loads, partition, goal) => {
                loads.remove_replica(partition, from)
            }
            Err(obstacle) => {
                let node = loads.brokers[from].node;
                stranded.push(Stranded { topic: placed.topic, index: placed.index, node, obstacle });
            }
        }
    }
    stranded
}

/// Whether the partition may do with fewer replicas: each broker that stays has one, and is running.
fn may_shrink(loads: &Loads<'_>, partition: usize, goal: Option<&Goal>) -> bool {
    goal.is_some_and(|goal| goal.may_shrink_to(loads.available.len()))
        && loads.brokers.iter().all(|load| load.role != Role::Down)
        && loads.available.iter().all(|broker| loads.holders(partition).contains(broker))
}

/// Adds replicas up to `factor`, as far as brokers can take them and keep enough free space. Returns whether it has added any.
pub(super) fn grow(loads: &mut Loads<'_>, partition: usize, factor: usize) -> bool {
    let before = loads.holders(partition).len();
    while loads.holders(partition).len() < factor
        && let Ok(broker) = best_broker(loads, partition, |broker| loads.may_fill(partition, broker))
    {
        loads.add_replica(partition, broker);
    }
    loads.holders(partition).len() > before
}

/// The best broker for another replica of the partition, among those that have the space.
fn best_broker(
    loads: &Loads<'_>,
    partition: usize,
    may_fill: impl Fn(usize) -> bool,
) -> Result<usize, Obstacle> {
    if loads.mobility(partition) == Mobility::Leaderless {
        return Err(Obstacle::Leaderless);
    }
    let free = loads.available.iter().copied().filter(|broker| !loads.holders(partition).contains(broker));
    let mut others = free.filter(|broker| loads.can_serve(partition, *broker)).peekable();
    if others.peek().is_none() {
        return Err(Obstacle::NoBroker);
    }
    let able = others.filter(|broker| loads.can_take(partition, *broker) && may_fill(*broker));
    able.min_by_key(|broker| loads.arrival(partition, *broker, *broker)).ok_or(Obstacle::NoSpace)
}

/// Moves one replica of the partition to another rack, or in a balance off a nearly full disk. Returns whether it has moved one.
fn repair(loads: &mut Loads<'_>, partition: usize, freedom: Freedom) -> bool {
    // Only a running replica can move, so the partition would give that up and keep one that is down.
    let is_down = |broker: &usize| loads.brokers[*broker].role == Role::Down;
    if freedom == Freedom::Undecided && loads.holders(partition).iter().any(is_down) {
        return false;
    }

    let mut steps = vec![];
    // Among equally good steps, prefer moving a follower, since that keeps the leader.
    for &from in loads.holders(partition).iter().rev() {
        let load = &loads.brokers[from];
        let needs_space = freedom == Freedom::All && load.disk.is_nearly_full();
        let shares_rack = loads.rack_mates(partition, from, from) > 0;
        if load.role == Role::Available && (needs_space || shares_rack) {
            let possible = loads.available.iter().map(|to| Step { partition, from, to: *to });
            let helps = |step: &Step| match freedom {
                Freedom::All => loads.rack_pairs(*step) < 0 || (needs_space && loads.frees_space(*step)),
                // Without a balance, only a further rack is worth a copy.
                Freedom::Undecided => loads.rack_mates(partition, step.to, from) == 0,
            };
            steps.extend(possible.filter(helps).filter(|step| loads.permits(*step)));
        }
    }
    let best = steps.into_iter().min_by_key(|step| loads.effect(*step));
    best.is_some_and(|step| loads.try_steps(&[step]))
}
