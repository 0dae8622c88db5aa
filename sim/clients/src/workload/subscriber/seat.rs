//! The member behaviour that both group protocols share: finding the coordinator, committing, and deciding when to leave.

use std::sync::Arc;

use norn_env::clock::{self, Duration, Instant};

use super::goal::Goal;
use crate::check::{Event, GroupEvent, TopicPartition};
use crate::client::{CallError, Connection};
use crate::workload::actor::Actor;
use crate::workload::commits::{Committer, send_commit_from};
use crate::workload::group_plan::{GroupPlan, LASTING};
use crate::workload::subscription::Subscription;

/// The longest pause between two commits.
const COMMITS_WITHIN_MS: u64 = 5_000;
/// The probability that a member stalls for longer than its session, and then commits as a zombie.
const STALLS: f64 = 0.03;
/// The pause between commits after the faults, and between checks of the goal.
const GOAL_POLL_INTERVAL: Duration = Duration::from_millis(400);

/// How a membership has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The member has left or vanished, and will join again.
    Left,
    /// The group has reached its goal after the faults.
    AtGoal,
}

/// The state of one client in its group, which outlives its individual memberships.
pub struct Seat {
    pub group: Arc<str>,
    pub instance: Option<String>,
    pub plan: GroupPlan,
    coordinator: Option<Arc<Connection>>,
    stays_until: Instant,
    next_commit: Instant,
    goal: Option<Goal>,
    next_look: Instant,
}

impl Seat {
    pub fn new(group: Arc<str>, instance: Option<String>, plan: GroupPlan) -> Self {
        let now = clock::now();
        Self {
            group,
            instance,
            plan,
            coordinator: None,
            stays_until: now,
            next_commit: now,
            goal: None,
            next_look: now,
        }
    }

    /// Decides how long the next membership lasts.
    pub fn draw_stay(&mut self, actor: &Actor) {
        let rng = actor.cluster.rng();
        let ms_max = *rng.pick(&[4_000, 15_000, 40_000]);
        self.stays_until = clock::now() + Duration::from_millis(rng.below(ms_max));
    }

    /// Whether the membership is to end. After the faults only the goal ends it.
    pub fn is_over(&self, actor: &Actor) -> bool {
        actor.works() && !actor.misbehaviour.has_steady_groups && clock::now() >= self.stays_until
    }

    pub async fn connect(&mut self, actor: &mut Actor) -> Arc<Connection> {
        let connection = match self.coordinator.take().filter(|known| known.is_open()) {
            Some(known) => known,
            None => actor.cluster.coordinator(&self.group).await,
        };
        self.coordinator.insert(connection).clone()
    }

    /// Pauses after a failure. The next request looks for the coordinator again.
    pub async fn back_off(&mut self, actor: &Actor) {
        self.coordinator = None;
        clock::sleep(Duration::from_millis(actor.cluster.rng().range(20..400))).await;
    }

    /// The partitions for which members commit.
    pub fn committed_partitions(&self) -> Vec<TopicPartition> {
        let topics = LASTING.into_iter().zip(self.plan.partitions);
        topics.flat_map(|(topic, count)| TopicPartition::all(topic, count)).collect()
    }

    /// Whether the member should commit now. Rarely, it first stalls beyond its session timeout.
    pub async fn wants_commit(&mut self, actor: &mut Actor) -> bool {
        if clock::now() < self.next_commit {
            return false;
        }
        let pause = Duration::from_millis(actor.cluster.rng().below(COMMITS_WITHIN_MS));
        self.next_commit = clock::now() + if actor.works() { pause } else { GOAL_POLL_INTERVAL };
        if !actor.misbehaviour.has_steady_groups && actor.cluster.rng().chance(STALLS) {
            actor.rest(Duration::from_millis(self.plan.session_ms as u64).mul_f64(1.5)).await;
        }
        true
    }

    /// Commits a new, higher offset for each of `partitions` that members commit for, in a version of at least `floor`. Returns
    /// the error code or 0, and `None` if there is no such partition.
    pub async fn commit(
        &self,
        actor: &Actor,
        connection: &Connection,
        membership: u64,
        by: &Committer,
        floor: i16,
        partitions: &[TopicPartition],
    ) -> Result<Option<i16>, CallError> {
        let offset = actor.history().next_id() as i64;
        let sent = actor.history().now();
        let committed = self.committed_partitions().into_iter().filter(|tp| partitions.contains(tp));
        let offsets: Vec<_> = committed.map(|tp| (tp, offset)).collect();
        if offsets.is_empty() {
            return Ok(None);
        }

        let error =
            send_commit_from(floor, actor, connection, by, &offsets).await?.record_response(actor).await?;
        if error == 0 {
            let broker = connection.broker();
            let span = actor.history().since(sent);
            actor.record(Event::Group(GroupEvent::Accepted { membership, assigned: None, broker, span }));
        }
        Ok(Some(error))
    }

    /// Whether the faults have ended, and the group has reached the goal of a member with this subscription.
    pub async fn is_at_goal(
        &mut self,
        actor: &mut Actor,
        connection: &Connection,
        subscription: &Subscription,
    ) -> Result<bool, CallError> {
        if actor.works() || clock::now() < self.next_look {
            return Ok(false);
        }
        self.next_look = clock::now() + GOAL_POLL_INTERVAL;
        let mut partitions = self.committed_partitions();
        partitions.retain(|tp| subscription.has(&tp.topic));
        let session = Duration::from_millis(self.plan.session_ms as u64);
        let goal = self.goal.get_or_insert_with(|| Goal::set(actor, self.group.clone(), partitions, session));
        goal.is_reached(actor, connection).await
    }
}
