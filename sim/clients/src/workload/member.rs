//! A member of a consumer group. It joins, reads its assigned partitions from the committed offsets, commits, sends
//! heartbeats, and rejoins after rebalances. After the faults it must be a member, its commit must be accepted, and
//! the group's commits must reach the ends of all partitions; then it leaves.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::DeleteGroupsRequest;
use norn_env::clock::{self, Duration};

use super::commits::{fetch_committed, send_commit};
use super::errors::{
    FENCED_INSTANCE_ID, GROUP_ID_NOT_FOUND, ILLEGAL_GENERATION, REBALANCE_IN_PROGRESS, UNKNOWN_MEMBER_ID,
};
use super::membership::{JoinError, Membership, partitions_of};
use super::reading::{Polled, Reading, latest};
use super::{Actor, Role};
use crate::check::{Event, TopicPartition};
use crate::client::{ANY_VERSION, AUTO_CREATE, CallError, Connection, FetchLimits, NO_AUTO_CREATE, group_id};

/// A member in one generation, with its assignment and the committed offsets.
struct Generation<'a> {
    connection: &'a Connection,
    membership: &'a mut Membership,
    partitions: &'a [TopicPartition],
    reading: Reading,
    committed: BTreeMap<TopicPartition, i64>,
    /// Whether the member has committed since the end of the faults.
    has_committed: bool,
    /// Whether the last fetch returned no records.
    idle: bool,
}

/// The offsets that the group must commit after the faults.
type Goal = BTreeMap<TopicPartition, i64>;

/// The interval between checks of the group's commits.
const GOAL_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest session timeout of any member.
const SESSION_MAX: Duration = Duration::from_secs(12);

/// How a generation ended for a member.
enum GenerationEnd {
    /// The member must rejoin.
    Rejoin,
    /// The member must rejoin after a pause, because of an error outside the group.
    RejoinLater,
    /// The coordinator does not know the member.
    Unknown,
    /// The member has reached its goal after the faults, or has stopped early.
    Done,
}

/// Participates in the group until the end of the faults, and then until the goal is reached.
pub async fn run(actor: &mut Actor) {
    let Role::Member { group, topic, is_static, session_ms, .. } = actor.me.role.clone() else { return };
    let plan = actor.plan.topics[topic].clone();
    let topic: Arc<str> = plan.name.as_str().into();
    let instance = is_static.then(|| format!("instance-{}", actor.cluster.client()));
    let group: Arc<str> = format!("{group}-{topic}").into();
    let mut membership = Membership::new(actor, group, instance, session_ms);
    let mut op = None;
    let mut goal = None;
    loop {
        if !actor.works() && op.is_none() {
            let what = format!("be a member of {}, which commits to the end", membership.group);
            op = Some(actor.begin(what));
            goal = Some(determine_goal(actor, &membership.group, &topic, plan.partitions).await);
        }
        if actor.cluster.topic(&topic).is_none() {
            // A real consumer also requests the topic's metadata when it subscribes. This creates topics with
            // automatic creation, which no other client may do.
            let _ = actor.cluster.refresh(&topic, AUTO_CREATE).await;
        }
        let connection = actor.cluster.coordinator(&membership.group).await;
        let joined = membership.join(actor, &connection, &topic, plan.partitions).await;
        let end = match joined {
            Ok(mine) => stay(actor, connection, &mut membership, &partitions_of(&topic, &mine), &goal).await,
            Err(JoinError::Error(error)) => after_error(error),
            // The lost response may have contained a new member id. Joining again without an id adds another member,
            // and the group waits for the first one until its session ends.
            Err(JoinError::Call) => GenerationEnd::RejoinLater,
        };
        match end {
            GenerationEnd::Done => return,
            GenerationEnd::Rejoin => {}
            GenerationEnd::Unknown => membership.reset(),
            GenerationEnd::RejoinLater => actor.cluster.pause().await,
        }
    }
}

/// Works in the generation that the member has joined. With `keeps_generations`, it continues after losing its coordinator.
async fn stay(
    actor: &mut Actor,
    mut connection: Arc<Connection>,
    membership: &mut Membership,
    partitions: &[TopicPartition],
    goal: &Option<Goal>,
) -> GenerationEnd {
    loop {
        let generation = Generation::new(actor, &connection, membership, partitions);
        match generation.run(actor, goal).await.unwrap_or(GenerationEnd::RejoinLater) {
            GenerationEnd::RejoinLater if actor.misbehaviour.keeps_generations && actor.works() => {}
            end => return end,
        }
        actor.cluster.pause().await;
        connection = actor.cluster.coordinator(&membership.group).await;
    }
}

impl<'a> Generation<'a> {
    fn new(
        actor: &Actor,
        connection: &'a Connection,
        membership: &'a mut Membership,
        partitions: &'a [TopicPartition],
    ) -> Self {
        let reading = Reading::new(actor.cluster.rng().chance(0.5));
        let committed = BTreeMap::new();
        Self { connection, membership, partitions, reading, committed, has_committed: false, idle: true }
    }

    /// Reads, commits and sends heartbeats until the generation ends.
    async fn run(mut self, actor: &mut Actor, goal: &Option<Goal>) -> Result<GenerationEnd, CallError> {
        let Role::Member { leaves, session_ms, .. } = actor.me.role else { return Ok(GenerationEnd::Done) };
        if !self.resume(actor, goal).await? {
            return Ok(GenerationEnd::RejoinLater);
        }
        actor.cluster.worked();
        let heartbeat_interval = Duration::from_millis(session_ms as u64 / 4);
        let mut next_heartbeat = clock::now() + heartbeat_interval;
        loop {
            let last = !actor.works();
            if last && goal.is_none() {
                // The caller determines the goal before the next generation.
                return Ok(GenerationEnd::Rejoin);
            }

            // Small segments need many fetches, so a member that is catching up does not commit and heartbeat after each one.
            let has_read_all = last && self.idle;
            // A member that catches up mostly reads: each commit waits for the disks of several brokers.
            let commits = if last { 0.05 } else { 0.3 };
            if has_read_all || actor.cluster.rng().chance(commits) {
                let is_first = has_read_all && !self.has_committed;
                if let Some(end) = self.commit(actor, is_first).await? {
                    return Ok(end);
                }
            }
            if has_read_all || clock::now() >= next_heartbeat {
                next_heartbeat = clock::now() + heartbeat_interval;
                let response = self.membership.heartbeat(actor, self.connection).await?;
                if goal.is_some() && response == 0 {
                    self.try_to_delete(actor).await?;
                }
                match response {
                    0 => {}
                    REBALANCE_IN_PROGRESS => {
                        let end = self.commit(actor, false).await?;
                        return Ok(end.unwrap_or(GenerationEnd::Rejoin));
                    }
                    error => return Ok(after_error(error)),
                }
            }
            self.has_committed |= has_read_all;
            if has_read_all
                && let Some(goal) = goal.as_ref()
                && let Some(end) = self.leave_at_goal(actor, goal).await?
            {
                return Ok(end);
            }
            if leaves && actor.works() && actor.cluster.rng().chance(0.005) {
                return self.stop_early(actor).await;
            }
            self.read(actor).await?;
            if let Some(end) = self.process(actor).await? {
                return Ok(end);
            }
        }
    }

    /// Starts at the committed offsets. Returns whether the coordinator is available.
    async fn resume(&mut self, actor: &mut Actor, goal: &Option<Goal>) -> Result<bool, CallError> {
        if let Some(goal) = goal {
            let ends = goal.iter().map(|(tp, end)| ((tp.topic.to_string(), tp.partition), *end));
            self.reading.catch_up(ends.collect());
        }
        if !self.partitions.is_empty() {
            let fetched =
                fetch_committed(actor, self.connection, &self.membership.group, self.partitions).await?;
            let Some(committed) = fetched else { return Ok(false) };
            for tp in self.partitions {
                let at = committed.get(tp).copied().unwrap_or(-1);
                self.reading.seek(actor, tp, at.max(0));
            }
            self.committed = committed;
        }
        Ok(true)
    }

    /// Simulates processing the records. Rarely, this outlasts the session timeout. The member then commits as a zombie, although
    /// other members may own its partitions by now.
    async fn process(&mut self, actor: &mut Actor) -> Result<Option<GenerationEnd>, CallError> {
        actor.think().await;
        match actor.me.role {
            Role::Member { session_ms, .. } if actor.works() && actor.cluster.rng().chance(0.002) => {
                actor.rest(Duration::from_millis(2 * session_ms as u64)).await;
                self.commit(actor, true).await
            }
            _ => Ok(None),
        }
    }

    /// Sometimes tries to delete the group. This must be rejected, since the group has a member that is not about to be removed.
    async fn try_to_delete(&mut self, actor: &mut Actor) -> Result<(), CallError> {
        if !actor.cluster.rng().chance(0.2) {
            return Ok(());
        }
        let group = &self.membership.group;
        let request = |_| DeleteGroupsRequest::default().with_groups_names(vec![group_id(group)]);
        let (response, _) = actor.cluster.call(self.connection, ANY_VERSION, request).await?;
        if response.results.iter().any(|result| result.error_code == 0) {
            actor.unexpected(format!("{group} was deleted although it had a member"));
        }
        Ok(())
    }

    /// Leaves the group for a while, or stops for good without leaving, so that the other members take over the partitions.
    async fn stop_early(&mut self, actor: &mut Actor) -> Result<GenerationEnd, CallError> {
        if actor.cluster.rng().chance(0.3) {
            return Ok(GenerationEnd::Done);
        }
        self.membership.leave(actor, self.connection).await?;
        let pause = Duration::from_millis(actor.cluster.rng().range(0..5_000));
        actor.rest(pause).await;
        Ok(GenerationEnd::Rejoin)
    }

    /// Leaves the group once it has reached the goal, so that the remaining members take over the partitions. Otherwise
    /// pauses.
    async fn leave_at_goal(
        &mut self,
        actor: &mut Actor,
        goal: &Goal,
    ) -> Result<Option<GenerationEnd>, CallError> {
        if !self.is_met(actor, goal).await? {
            clock::sleep(GOAL_POLL_INTERVAL).await;
            return Ok(None);
        }
        self.membership.leave(actor, self.connection).await?;
        Ok(Some(GenerationEnd::Done))
    }

    /// Whether the group's commits have reached the goal.
    async fn is_met(&mut self, actor: &mut Actor, goal: &Goal) -> Result<bool, CallError> {
        let partitions: Vec<TopicPartition> = goal.keys().cloned().collect();
        if partitions.is_empty() {
            return Ok(true);
        }
        let group = &self.membership.group;
        let committed =
            fetch_committed(actor, self.connection, group, &partitions).await?.unwrap_or_default();
        Ok(goal.iter().all(|(tp, end)| committed.get(tp).is_some_and(|offset| offset >= end)))
    }

    /// Fetches once from the assigned partitions. Pauses if there are none.
    async fn read(&mut self, actor: &mut Actor) -> Result<(), CallError> {
        let Some(first) = self.partitions.first() else {
            actor.rest(Duration::from_millis(200)).await;
            return Ok(());
        };
        if actor.cluster.topic(&first.topic).is_none() {
            // The next call requests the metadata again.
            actor.cluster.refresh(&first.topic, NO_AUTO_CREATE).await?;
        }

        let (max_bytes, partition_max_bytes) =
            if actor.works() { (100_000, 20_000) } else { (1 << 20, 1 << 18) };
        let limits = FetchLimits { max_wait_ms: 200, min_bytes: 1, max_bytes, partition_max_bytes };
        // A failed fetch does not end the generation, since the failed broker may not be the coordinator.
        let polled = self.reading.poll(actor, limits).await.unwrap_or(Polled { records: 0, stale: true });
        self.idle = polled.records == 0;
        if polled.stale {
            self.reading.reconnected();
            actor.cluster.forget(&first.topic);
            actor.cluster.pause().await;
        }
        Ok(())
    }

    /// Commits the current positions that exceed the committed offsets. With `last`, also unchanged ones.
    async fn commit(&mut self, actor: &mut Actor, last: bool) -> Result<Option<GenerationEnd>, CallError> {
        let mut offsets = vec![];
        for partition in self.reading.partitions.values() {
            let committed = self.committed.get(&partition.tp).copied().unwrap_or(-1);
            if partition.position > committed || (last && partition.position == committed) {
                offsets.push((partition.tp.clone(), partition.position));
            }
        }
        if offsets.is_empty() {
            return Ok(None);
        }
        let commit = send_commit(actor, self.connection, &self.membership.committer(), &offsets).await?;
        match commit.record_response(actor).await? {
            0 => {
                self.committed.extend(offsets);
                Ok(None)
            }
            error => {
                self.membership.note_eviction(actor, error);
                Ok(Some(after_error(error)))
            }
        }
    }
}

/// Determines the ends of the partitions as the group's goal.
async fn determine_goal(actor: &mut Actor, group: &Arc<str>, topic: &str, partitions: i32) -> Goal {
    let mut goal = BTreeMap::new();
    for tp in TopicPartition::all(topic, partitions) {
        let end = latest(actor, &tp).await;
        // An empty partition may never get a commit.
        if end > 0 {
            goal.insert(tp, end);
        }
    }
    let ends = goal.iter().map(|(tp, end)| (tp.clone(), *end)).collect();
    let at = actor.history().now();
    actor.record(Event::GroupGoal { group: group.clone(), ends, session: SESSION_MAX, at });
    goal
}

/// How a generation ends after this error of the coordinator.
fn after_error(error: i16) -> GenerationEnd {
    match error {
        UNKNOWN_MEMBER_ID | FENCED_INSTANCE_ID | GROUP_ID_NOT_FOUND => GenerationEnd::Unknown,
        REBALANCE_IN_PROGRESS | ILLEGAL_GENERATION => GenerationEnd::Rejoin,
        _ => GenerationEnd::RejoinLater,
    }
}
