//! Decides when the moves of a plan begin, when a new plan is due, and when a balance is complete.
//!
//! A plan runs to its end while the brokers stay the same and have the space, so the moves are those of the preview. Further plans
//! follow until one is empty. Logs grow and shrink meanwhile, so those plans leave the moved partitions in place. Otherwise a
//! replica could move back and forth, and a balance might never end.
//!
//! A repair runs while no balance and no removal does. It waits until the brokers have stopped changing, and until each running one
//! has reported its settings. Norn 0.6 reports none, so no repair begins during a rolling upgrade.
//!
//! Nothing here has to survive a change of controller: the next one makes a new plan.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId};

use super::layout::Layout;
use super::planner::{Objective, Plan, PlannedMove, Stranded, plan};
use super::{InternalFactors, MinIsrChange, PlacementScan, Usage};
use crate::controller::NodeRequest;
use crate::metadata::{Balance, Broker, Image, MoveWait, StoreReach};

/// The maximum number of concurrent moves for which one broker sends or copies records.
pub const MOVES_PER_BROKER: usize = 4;
/// The time from the last change of the brokers to a repair. Brokers that start together should all be there for its plan.
pub const REPAIR_DELAY: Duration = Duration::from_secs(5);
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
    brokers: Vec<(NodeId, BrokerEpoch, BrokerState)>,
    /// The brokers that get no tiered replicas.
    without_store: Vec<NodeId>,
    objective: Objective,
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
            brokers: image.brokers().map(|broker| (broker.node, broker.epoch, state(broker))).collect(),
            without_store: image.brokers_below(StoreReach::Found).collect(),
            objective: Objective::of(image),
            balance: (changes.balance == Balance::Running).then_some(changes.balances),
        }
    }
}

#[derive(Debug)]
struct Planned {
    at: Instant,
    /// The moves that have not begun.
    queue: VecDeque<PlannedMove>,
    stranded: Vec<Stranded>,
    /// Whether no move of an earlier plan was in progress when this plan was made. The planner leaves out the partitions of such
    /// moves.
    was_quiet: bool,
}

/// The work on one basis.
#[derive(Debug)]
struct Attempt {
    basis: Basis,
    since: Instant,
    planned: Option<Planned>,
    /// The targets of all moves that have begun.
    begun: BTreeMap<PartitionId, Vec<NodeId>>,
    /// The settings of the internal topics, once the brokers have reported them.
    internal: Option<InternalFactors>,
    /// The number of plans without moves since the last one with moves.
    empty_plans: u32,
}

impl Attempt {
    /// The minimum time from the last plan to the next.
    fn pause(&self) -> Duration {
        match (self.empty_plans, self.basis.objective) {
            (0, _) => REPLAN_PAUSE,
            // A repair may be impossible for days, and each plan reads all partitions.
            (count, Objective::Repair) => {
                IDLE_REPLAN_PAUSE.saturating_mul(2_u32.saturating_pow(count - 1)).min(REVIEW_PAUSE)
            }
            _ => IDLE_REPLAN_PAUSE,
        }
    }
}

/// The state of one controller's work on removals, balances and repairs.
#[derive(Debug, Default)]
pub struct Mover {
    attempt: Option<Attempt>,
    scan: PlacementScan,
    /// For each blocked move, the time since which it has been waiting for something other than its own progress.
    blocked: BTreeMap<PartitionId, Instant>,
}

impl Mover {
    /// Whether there is anything to do or to wait for. If not, only a new image can change that.
    pub fn has_work(&mut self, image: &Image, now: Instant) -> bool {
        self.needs_repair(image, now) || image.node_changes().is_under_way() || image.is_repairing()
    }

    /// Whether the caller should update the plan before it asks for the next request.
    pub fn needs_plan(&mut self, image: &Image, now: Instant) -> bool {
        let is_needed = match Objective::of(image) {
            Objective::Balance => true,
            Objective::Evacuate => {
                image.node_changes().leaving().any(|(node, _)| image.replicas_on(node).all > 0)
            }
            Objective::Repair => {
                self.needs_repair(image, now) && now >= self.attempt(image, now).since + REPAIR_DELAY
            }
        };
        if !is_needed {
            return false;
        }

        let attempt = self.attempt(image, now);
        let Some(planned) = &attempt.planned else { return true };
        let is_spent = planned.queue.is_empty() && copying(image).is_empty();
        let lifetime = if is_spent { attempt.pause() } else { REVIEW_PAUSE };
        now >= planned.at + lifetime
    }

    /// Makes a plan for the image, unless the present plan can go on.
    pub fn update_plan(&mut self, image: &Image, usage: &Usage, now: Instant) {
        let mut layout = Layout::of(image, usage);
        let attempt = self.attempt(image, now);
        if let Some(planned) = &mut attempt.planned {
            let is_under_way = !planned.queue.is_empty() && planned.stranded.is_empty();
            if is_under_way && layout.has_space_for(&planned.queue) {
                planned.at = now;
                return;
            }
        }

        let objective = Objective::of(image);
        let mut may_plan = true;
        if objective == Objective::Repair {
            // The brokers may have changed while they were asked for their usage.
            if now < attempt.since + REPAIR_DELAY {
                return;
            }
            may_plan = usage.is_complete(image);
            // Below feature level 9, the metadata does not show that an operator has cancelled or undone a repair.
            layout.keep_overruled(&attempt.begun);
        } else {
            layout.keep_moved(&attempt.begun);
        }

        let mut next = Plan::default();
        if may_plan {
            attempt.internal = Some(usage.internal_factors(image));
            next = plan(&layout, objective);
        }
        attempt.empty_plans = if next.moves.is_empty() { attempt.empty_plans.saturating_add(1) } else { 0 };
        attempt.planned = Some(Planned {
            at: now,
            was_quiet: image.planned_moves().next().is_none(),
            queue: next.moves.into(),
            stranded: next.stranded,
        });
    }

    /// The replicas that the plan has to leave on leaving brokers.
    pub fn stranded(&self) -> &[Stranded] {
        let planned = self.attempt.as_ref().and_then(|attempt| attempt.planned.as_ref());
        planned.map(|planned| planned.stranded.as_slice()).unwrap_or_default()
    }

    /// Returns the next change of an internal topic's `min.insync.replicas`. It goes before the next request.
    pub fn next_min_isr(&mut self, image: &Image, now: Instant) -> Option<MinIsrChange> {
        self.attempt(image, now).internal.as_ref()?.due_min_isr(image)
    }

    /// Returns the next request for the controller. Its moves are removed from the plan.
    pub fn next_request(&mut self, image: &Image, now: Instant) -> Option<NodeRequest> {
        let partitions = self.overdue(image, now);
        let attempt = self.attempt(image, now);
        if !partitions.is_empty() {
            attempt.planned = None;
            attempt.begun.retain(|id, _| !partitions.contains(id));
            return Some(NodeRequest::TakeBack { partitions });
        }
        let planned = attempt.planned.as_mut()?;
        if attempt.empty_plans > 0 && planned.was_quiet && image.planned_moves().next().is_none() {
            return attempt.basis.balance.map(|balances| NodeRequest::EndBalance { balances });
        }
        let moves = take_ready(&mut planned.queue, image);
        if moves.is_empty() {
            return None;
        }
        attempt.begun.extend(moves.iter().map(|begun| (begun.id(), begun.to.clone())));
        if cfg!(debug_assertions) {
            super::invariants::check_begun(image, &moves);
        }
        Some(NodeRequest::Move { moves })
    }

    /// Lets the next plan include the moves of a request that has failed.
    pub fn request_failed(&mut self, request: &NodeRequest, image: &Image) {
        let (NodeRequest::Move { moves }, Some(attempt)) = (request, &mut self.attempt) else { return };
        for planned in moves {
            if image.partition(planned.id()).is_none_or(|partition| partition.target() != planned.to) {
                attempt.begun.remove(&planned.id());
            }
        }
    }

    /// The work on the image's basis. It starts anew if the basis has changed.
    fn attempt(&mut self, image: &Image, now: Instant) -> &mut Attempt {
        let basis = Basis::new(image);
        if self.attempt.as_ref().is_some_and(|attempt| attempt.basis != basis) {
            self.attempt = None;
        }
        self.attempt.get_or_insert_with(|| Attempt {
            basis,
            since: now,
            planned: None,
            begun: BTreeMap::new(),
            internal: None,
            empty_plans: 0,
        })
    }

    /// Whether a repair may have work. Until the brokers have been asked, this assumes that they state no settings.
    fn needs_repair(&mut self, image: &Image, now: Instant) -> bool {
        let internal = self.attempt(image, now).internal.clone().unwrap_or_else(InternalFactors::unstated);
        self.scan.update(image, &internal);
        internal.due_min_isr(image).is_some() || self.scan.is_repairable()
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
