//! Decides when the moves of a plan begin, when a new plan is due, and when a balance is complete.
//!
//! A plan runs to its end while the brokers stay the same and have the space, so the moves are those of the preview. Further plans
//! follow until one is empty. Logs grow and shrink meanwhile, so those plans leave the moved partitions in place. Otherwise a
//! replica could move back and forth, and a balance might never end.
//!
//! Nothing here has to survive a change of controller: the next one makes a new plan.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use norn_protocol::types::{NodeId, PartitionId};

use super::layout::Layout;
use super::planner::{Objective, PlannedMove, Stranded, plan};
use crate::controller::NodeRequest;
use crate::metadata::{Balance, Broker, Image, MoveWait, StoreReach};

/// The maximum number of concurrent moves for which one broker sends or copies records.
pub const MOVES_PER_BROKER: usize = 4;
/// The maximum number of ongoing moves, which bounds the record that lists them. One decision considers at most this many planned
/// moves.
const MOVES_MAX: usize = 1_000;
/// How long a move may wait for a broker before it is cancelled. A restart should not discard what was copied.
const BLOCKED_MAX: Duration = Duration::from_secs(15);
/// The time between two checks that the brokers still have the space for a plan.
const REVIEW_PAUSE: Duration = Duration::from_secs(60);
/// The minimum time between two plans from the same inputs, if the first had moves.
const REPLAN_PAUSE: Duration = Duration::from_millis(100);
/// The minimum time between two plans from the same inputs, if the first had no moves.
const IDLE_REPLAN_PAUSE: Duration = Duration::from_secs(1);

/// The inputs of a plan. The plan is discarded once they change.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Basis {
    brokers: Vec<(NodeId, BrokerState)>,
    /// The brokers that get no tiered replicas.
    without_store: Vec<NodeId>,
    /// The number of the balance that runs.
    balance: Option<u64>,
}

/// The state of a broker that a plan assumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BrokerState {
    Active,
    /// The broker is fenced or shuts down.
    Inactive,
    Leaving {
        is_active: bool,
    },
}

impl Basis {
    fn new(image: &Image) -> Basis {
        let changes = image.node_changes();
        let state = |broker: &Broker| {
            let is_active = broker.is_active();
            if image.is_leaving(broker.node) {
                BrokerState::Leaving { is_active }
            } else if is_active {
                BrokerState::Active
            } else {
                BrokerState::Inactive
            }
        };
        Basis {
            brokers: image.brokers().map(|broker| (broker.node, state(broker))).collect(),
            without_store: image.brokers_below(StoreReach::Found).collect(),
            balance: (changes.balance == Balance::Running).then_some(changes.balances),
        }
    }
}

#[derive(Debug)]
struct Planned {
    basis: Basis,
    at: Instant,
    /// The moves that have not begun.
    queue: VecDeque<PlannedMove>,
    stranded: Vec<Stranded>,
    was_empty: bool,
    /// Whether no move of an earlier plan was in progress when this plan was made. The planner leaves out the partitions of such
    /// moves.
    was_quiet: bool,
}

/// The state of one controller's work on removals and balances.
#[derive(Debug, Default)]
pub struct Mover {
    planned: Option<Planned>,
    /// The basis of the last plan, and the targets of all moves that have begun on that basis.
    last_basis: Option<Basis>,
    begun: BTreeMap<PartitionId, Vec<NodeId>>,
    /// For each blocked move, the time since which it has been waiting for something other than its own progress.
    blocked: BTreeMap<PartitionId, Instant>,
}

impl Mover {
    /// Whether the caller should update the plan before it asks for the next request.
    pub fn needs_plan(&self, image: &Image, now: Instant) -> bool {
        let basis = Basis::new(image);
        let has_replicas = |(node, _)| image.replicas_on(node).all > 0;
        if basis.balance.is_none() && !image.node_changes().leaving().any(has_replicas) {
            return false;
        }
        let Some(planned) = self.planned.as_ref().filter(|planned| planned.basis == basis) else {
            return true;
        };
        let pause = if planned.was_empty { IDLE_REPLAN_PAUSE } else { REPLAN_PAUSE };
        let is_spent = planned.queue.is_empty() && copying(image).is_empty();
        let lifetime = if is_spent { pause } else { REVIEW_PAUSE };
        now >= planned.at + lifetime
    }

    /// Makes a plan for the image's layout, unless the present plan can go on.
    pub fn update_plan(&mut self, mut layout: Layout, image: &Image, now: Instant) {
        let basis = Basis::new(image);
        if let Some(planned) = self.planned.as_mut().filter(|planned| planned.basis == basis) {
            let is_under_way = !planned.queue.is_empty() && planned.stranded.is_empty();
            if is_under_way && layout.has_space_for(&planned.queue) {
                planned.at = now;
                return;
            }
        }
        if self.last_basis.as_ref() != Some(&basis) {
            self.last_basis = Some(basis.clone());
            self.begun.clear();
        }

        layout.keep_moved(&self.begun);
        let plan = plan(&layout, Objective::of(image));
        self.planned = Some(Planned {
            basis,
            at: now,
            was_empty: plan.moves.is_empty(),
            was_quiet: image.planned_moves().next().is_none(),
            queue: plan.moves.into(),
            stranded: plan.stranded,
        });
    }

    /// The replicas that the plan has to leave on leaving brokers.
    pub fn stranded(&self) -> &[Stranded] {
        self.planned.as_ref().map(|planned| planned.stranded.as_slice()).unwrap_or_default()
    }

    /// Returns the next request for the controller. Its moves are removed from the plan. If the request fails, the next plan
    /// includes them again.
    pub fn next_request(&mut self, image: &Image, now: Instant) -> Option<NodeRequest> {
        let partitions = self.overdue(image, now);
        if !partitions.is_empty() {
            self.planned = None;
            return Some(NodeRequest::TakeBack { partitions });
        }
        let planned = self.planned.as_mut().filter(|planned| planned.basis == Basis::new(image))?;
        if planned.was_empty && planned.was_quiet && image.planned_moves().next().is_none() {
            return planned.basis.balance.map(|balances| NodeRequest::EndBalance { balances });
        }
        let moves = take_ready(&mut planned.queue, image);
        if moves.is_empty() {
            return None;
        }
        self.begun.extend(moves.iter().map(|begun| (begun.id(), begun.to.clone())));
        if cfg!(debug_assertions) {
            super::invariants::check_begun(image, &moves);
        }
        Some(NodeRequest::Move { moves })
    }

    /// The moves that have been blocked for too long. A move off a leaving broker counts only while another target could help.
    fn overdue(&mut self, image: &Image, now: Instant) -> Vec<PartitionId> {
        let blocked = image.planned_moves().filter(|(id, partition)| {
            match image.move_wait(partition, image.min_insync_replicas_of(id.topic)) {
                Some(MoveWait::Broker(_)) => true,
                Some(MoveWait::Leader | MoveWait::InSync { .. }) => !image.evacuates(partition),
                Some(MoveWait::Copy(_) | MoveWait::Handover) | None => false,
            }
        });
        self.blocked = blocked.map(|(id, _)| (id, self.blocked.get(&id).copied().unwrap_or(now))).collect();
        let overdue = self.blocked.extract_if(.., |_, since| now >= *since + BLOCKED_MAX);
        overdue.map(|(id, _)| id).collect()
    }
}

/// Returns the number of planned moves for which each broker sends or copies records. Blocked moves do not count.
fn copying(image: &Image) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    for (id, partition) in image.planned_moves() {
        let wait = image.move_wait(partition, image.min_insync_replicas_of(id.topic));
        if matches!(wait, Some(MoveWait::Copy(_) | MoveWait::Handover)) {
            for node in partition.adding().chain(partition.leader) {
                *counts.entry(node).or_default() += 1;
            }
        }
    }
    counts
}

/// Takes the moves from the front of the queue whose brokers have capacity, and drops outdated ones.
fn take_ready(queue: &mut VecDeque<PlannedMove>, image: &Image) -> Vec<PlannedMove> {
    let mut counts = copying(image);
    let mut ready = vec![];
    let mut waiting = vec![];
    let considered = queue.len().min(MOVES_MAX.saturating_sub(image.planned_moves().count()));
    for planned in queue.drain(..considered) {
        let Some(partition) = image.partition(planned.id()) else { continue };
        let Some(leader) = partition.leader else { continue };
        if partition.target() != planned.from {
            continue;
        }

        let mut busy: Vec<NodeId> = planned.added().collect();
        if !busy.is_empty() {
            busy.push(leader);
        }
        if busy.iter().all(|node| counts.get(node).is_none_or(|count| *count < MOVES_PER_BROKER)) {
            for node in busy {
                *counts.entry(node).or_default() += 1;
            }
            ready.push(planned);
        } else {
            waiting.push(planned);
        }
    }
    for planned in waiting.into_iter().rev() {
        queue.push_front(planned);
    }
    ready
}
