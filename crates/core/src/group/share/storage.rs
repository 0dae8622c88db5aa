//! Asks the share coordinators to create, reset and delete the state of one group's partitions.
//!
//! One operation runs at a time, in three steps: the group commits its intent, calls the share coordinators, and commits the
//! result. So a new coordinator knows all partitions that may have a state, and completes what its predecessor has begun.
//!
//! `Ensure` creates a missing state and keeps an existing one, so a group whose own records are lost keeps
//! its progress. `Reset` replaces a state, and `Delete` writes a tombstone. Each call names the position
//! of its intent in the log, and the share coordinator rejects a call that a later one has overtaken. No
//! member can join during a reset or a deletion.
//!
//! A partition that was added after the group first listed its topic starts at offset 0, as does one that had
//! a state before. For all others the leader applies `share.auto.offset.reset`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use norn_protocol::types::{ErrorCode, Offset, PartitionId, PartitionIndex, TopicId};

use super::event::{Failures, KEEP_START, ShareAction, ShareResponse, ShareTimer, StateChange};
use super::records::ShareRecord;
use super::state::{ShareState, records_of};
use super::stored::{STORED_BYTES_MAX, StoredPartitions};
use crate::assignor::Assignment;
use crate::group::context::StepContext;
use crate::group::footprint;
use crate::group::growth::CAPACITY_CHECK_INTERVAL;
use crate::group::staged::{RETRY, Staged};
use crate::group::timers::{Timer, Timers};
use crate::group::topics::Topics;
use crate::group::{Action, JobId, Refusal, Response, Slot};

/// The maximum number of requests that wait for the running operation.
const WAITING_MAX: usize = 16;

/// A request that needs an empty group.
#[derive(Debug)]
pub(super) enum Command {
    AlterOffsets(BTreeMap<PartitionId, Option<Offset>>),
    DeleteOffsets(BTreeSet<TopicId>),
    DeleteGroup,
}

/// The client that waits for an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client {
    pub slot: Slot,
    pub deletes_group: bool,
}

impl Client {
    pub fn refuse(self, refusal: impl Into<Refusal>, actions: &mut Vec<Action>) {
        let refusal = refusal.into();
        let response = if self.deletes_group {
            Response::DeleteGroup(Err(refusal.code))
        } else {
            Response::Share(ShareResponse::Offsets(Err(refusal)))
        };
        actions.push(Action::Reply { slot: self.slot, response });
    }
}

/// The changes that an operation makes.
#[derive(Debug, Default)]
struct Plan {
    intent: StoredPartitions,
    changes: Vec<(PartitionId, StateChange)>,
    /// The partitions of a request that have already failed, and need no call to a share coordinator.
    failures: Failures,
}

#[derive(Debug)]
struct Operation {
    client: Option<Client>,
    intent: Arc<StoredPartitions>,
    changes: Vec<(PartitionId, StateChange)>,
    failures: Failures,
    /// The call to the share coordinators. `None` until the intent is committed.
    call: Option<JobId>,
}

#[derive(Debug)]
pub(super) struct Storage {
    group: Arc<str>,
    running: Option<Operation>,
    waiting: VecDeque<(Client, Command)>,
    /// Whether the stored partitions may differ from those that the group needs.
    is_due: bool,
    /// Initialized partitions whose state the share coordinators have yet to confirm.
    unchecked: BTreeSet<PartitionId>,
}

impl Storage {
    pub fn new(group: Arc<str>) -> Storage {
        Storage { group, running: None, waiting: VecDeque::new(), is_due: false, unchecked: BTreeSet::new() }
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_none() && self.waiting.is_empty()
    }

    /// Whether a request runs or waits, so that the group must stay empty.
    pub fn has_clients(&self) -> bool {
        !self.waiting.is_empty() || self.running.as_ref().is_some_and(|running| running.client.is_some())
    }

    /// The number of requests that run or wait.
    pub fn unanswered(&self) -> usize {
        self.waiting.len() + self.running.iter().filter_map(|running| running.client).count()
    }

    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Asserts that no work is forgotten, for a group with members that is not paused.
    pub fn assert_continues(&self, staged: &Staged<ShareState>, timers: &Timers) {
        if self.running.is_some() {
            return;
        }
        assert!(
            !self.is_due || !staged.accepts(),
            "a share state operation must start once it is due\n{self:?}"
        );
        let stored = &staged.head().stored;
        if !(self.unchecked.is_empty() && stored.initializing.is_empty() && stored.deleting.is_empty()) {
            let retry = Timer::Share { group: self.group.clone(), timer: ShareTimer::Retry };
            assert!(
                self.is_due || timers.is_set(&retry),
                "a failed share state change must be retried\n{self:?}\n{stored:?}"
            );
        }
    }

    pub fn assert_valid(&self, staged: &Staged<ShareState>) {
        if let Some(running) = &self.running {
            let is_committed = Arc::ptr_eq(&running.intent, &staged.committed().stored);
            assert_eq!(
                running.call.is_some(),
                is_committed,
                "the share coordinator must be called exactly once the intent record is committed\n{self:?}"
            );
            assert!(
                is_committed || !staged.is_idle(),
                "an operation must end if its intent record is rejected\n{self:?}"
            );
        }
        assert!(
            self.waiting.is_empty() || self.running.is_some(),
            "a request may wait only while an operation is running\n{self:?}"
        );
    }

    /// Schedules an operation, since the subscriptions or the topics have changed.
    pub fn wake(&mut self) {
        self.is_due = true;
    }

    /// Checks that the partitions still have their state, which a corrupt `__share_group_state` may have lost. It also fences the
    /// calls that are still in progress, before members use the state.
    pub fn check_all(&mut self, stored: &StoredPartitions) {
        self.unchecked = keys(&stored.initialized).collect();
        self.is_due = true;
    }

    pub fn submit(&mut self, client: Client, command: Command, actions: &mut Vec<Action>) {
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back((client, command))
        } else {
            client.refuse(ErrorCode::CoordinatorLoadInProgress, actions)
        }
    }

    /// Fails all requests. A call that is in progress still ends its operation.
    pub fn reject_all(&mut self, error: ErrorCode, actions: &mut Vec<Action>) {
        let running = self.running.as_mut().and_then(|running| running.client.take());
        for client in running.into_iter().chain(self.waiting.drain(..).map(|(client, _)| client)) {
            client.refuse(error, actions);
        }
        if let Some(abandoned) = self.running.take_if(|running| running.call.is_none()) {
            self.check_again(&abandoned.changes, |_| true);
        }
    }

    /// Begins the next operation, or makes the call of the one whose intent is committed.
    pub fn advance(&mut self, staged: &mut Staged<ShareState>, ctx: &mut StepContext) {
        while self.running.is_none() {
            let Some((client, command)) = self.waiting.pop_front() else { break };
            match plan_command(command, &staged.head().stored, ctx.topics) {
                Ok(plan) => self.begin(Some(client), plan, staged),
                Err(refusal) => client.refuse(refusal, ctx.actions),
            }
        }
        if self.running.is_none() && staged.accepts() && std::mem::take(&mut self.is_due) {
            let plan = self.plan_upkeep(staged.head(), ctx);
            if !plan.changes.is_empty() || plan.intent != *staged.head().stored {
                self.begin(None, plan, staged);
            }
        }
        let is_committed =
            |running: &&mut Operation| Arc::ptr_eq(&running.intent, &staged.committed().stored);
        if let Some(running) =
            self.running.as_mut().filter(|running| running.call.is_none()).filter(is_committed)
        {
            let group = self.group.clone();
            let job = ctx.next_job();
            let changes = running.changes.clone();
            running.call = Some(job);
            ctx.actions.push(Action::Share(ShareAction::ChangeStates { group, job, changes }));
        }
    }

    /// Writes the intent even if it is unchanged, since the call needs a record of its own as its fence.
    fn begin(&mut self, client: Option<Client>, plan: Plan, staged: &mut Staged<ShareState>) {
        let Plan { intent, changes, failures } = plan;
        let intent = Arc::new(intent);
        let creation = if staged.head().exists() { None } else { Some(ShareRecord::Epoch(Some((1, 0)))) };
        let records = creation.into_iter().chain([ShareRecord::Stored(Some(intent.clone()))]);
        staged.stage(None, records_of(&self.group, records));
        self.running = Some(Operation { client, intent, changes, failures, call: None });
    }

    /// Plans to create the state of newly subscribed partitions, and to retry failed changes.
    fn plan_upkeep(&mut self, state: &ShareState, ctx: &mut StepContext) -> Plan {
        let mut intent = without_deleted_topics(&state.stored, ctx.topics);
        let mut space = STORED_BYTES_MAX.saturating_sub(intent.bytes());
        let mut fits = true;
        let retry = Timer::Share { group: self.group.clone(), timer: ShareTimer::Retry };
        for name in state.subscribed.names() {
            let Some((topic_id, count)) = ctx.topics.partitions_of(name) else { continue };
            if intent.deleting.contains(&topic_id) {
                continue;
            }
            // A partition is in the stored list, in the target assignment, and in a member's assignment.
            let missing = (count as usize).saturating_sub(intent.partitions(topic_id).count());
            if ctx.capacity.reserve(3 * footprint::assigned_topic(missing, 1)) {
                fits &= partitions(topic_id, count).all(|key| intent.add(name, count, key, &mut space));
            } else if !ctx.timers.is_set(&retry) {
                ctx.set(retry.clone(), CAPACITY_CHECK_INTERVAL);
            }
        }
        if !fits {
            ctx.actions.push(Action::Share(ShareAction::ReportOverflow { group: self.group.clone() }));
        }

        let mut ensured = std::mem::take(&mut self.unchecked);
        ensured.retain(|key| intent.contains(*key));
        ensured.extend(keys(&intent.initializing));

        // The partition's leader raises a start offset to the log start.
        let ensure = |key| (key, StateChange::Ensure(intent.needs_all_records(key).then_some(Offset::ZERO)));
        let mut changes: Vec<_> = ensured.into_iter().map(ensure).collect();
        changes.extend(deletions(intent.deleting.iter().copied(), &intent, ctx.topics));
        Plan { intent, changes, failures: Failures::new() }
    }

    /// Ends the operation of this call. Returns the request that deletes the group, once no state is left.
    pub fn finish(
        &mut self,
        job: JobId,
        failed: Failures,
        staged: &mut Staged<ShareState>,
        ctx: &mut StepContext,
    ) -> Option<Slot> {
        let Operation { client, changes, mut failures, .. } =
            self.running.take_if(|running| running.call == Some(job))?;
        if let Some(Client { slot, .. }) = client.filter(|client| client.deletes_group && failed.is_empty()) {
            self.reject_all(ErrorCode::CoordinatorLoadInProgress, ctx.actions);
            return Some(slot);
        }
        self.stage_result(&changes, &failed, staged, ctx);
        if !failed.is_empty() {
            self.check_again(&changes, |key| failed.contains_key(key));
            let timer = Timer::Share { group: self.group.clone(), timer: ShareTimer::Retry };
            ctx.set(timer, RETRY.min(ctx.config.share.retry_pause_max));
        }
        match client {
            Some(client) if client.deletes_group => {
                client.refuse(ErrorCode::CoordinatorNotAvailable, ctx.actions)
            }
            Some(Client { slot, .. }) => {
                failures.extend(failed);
                staged.reply_after_all(slot, Response::Share(ShareResponse::Offsets(Ok(failures))), ctx);
            }
            None => {}
        }
        None
    }

    fn stage_result(
        &mut self,
        changes: &[(PartitionId, StateChange)],
        failed: &Failures,
        staged: &mut Staged<ShareState>,
        ctx: &StepContext,
    ) {
        let state = staged.head();
        let mut stored = StoredPartitions::clone(&state.stored);
        let mut has_more = false;
        let mut deleted = BTreeSet::new();
        for (key, change) in changes {
            if *change == StateChange::Delete {
                deleted.insert(key.topic);
            } else if !failed.contains_key(key) {
                has_more |= stored.confirm(*key);
            }
        }
        for key in failed.keys() {
            deleted.remove(&key.topic);
        }
        if has_more || !deleted.is_empty() {
            // Members may have subscribed to a topic while its state was still being deleted.
            self.is_due |= !deleted.is_empty();
            for topic_id in deleted {
                stored.forget(topic_id);
            }
            debug_assert_ne!(
                stored, *state.stored,
                "the result of an operation must change the stored state"
            );
            let needs_epoch = has_more && !state.members.is_empty();
            let epoch = needs_epoch.then(|| state.next_epoch(&[], ctx.topics));
            let records = [ShareRecord::Stored(Some(Arc::new(stored)))].into_iter().chain(epoch);
            staged.stage(None, records_of(&self.group, records));
        }
    }

    fn check_again(
        &mut self,
        changes: &[(PartitionId, StateChange)],
        is_open: impl Fn(&PartitionId) -> bool,
    ) {
        let ensured =
            changes.iter().filter(|(key, change)| matches!(change, StateChange::Ensure(_)) && is_open(key));
        self.unchecked.extend(ensured.map(|(key, _)| *key));
    }
}

fn plan_command(command: Command, stored: &StoredPartitions, topics: &dyn Topics) -> Result<Plan, Refusal> {
    let mut plan = Plan { intent: without_deleted_topics(stored, topics), ..Plan::default() };
    let mut deleted = match command {
        Command::AlterOffsets(offsets) => return plan_resets(plan, offsets, topics),
        Command::DeleteOffsets(topic_ids) => topic_ids,
        Command::DeleteGroup => plan.intent.names.keys().copied().collect(),
    };
    deleted.retain(|topic_id| {
        let has_state = plan.intent.begin_deletion(*topic_id);
        if !has_state {
            let first = PartitionId::new(*topic_id, PartitionIndex(0));
            plan.failures.insert(first, ErrorCode::UnknownTopicOrPartition);
        }
        has_state
    });
    plan.changes = deletions(deleted.into_iter(), &plan.intent, topics);
    Ok(plan)
}

fn plan_resets(
    mut plan: Plan,
    offsets: BTreeMap<PartitionId, Option<Offset>>,
    topics: &dyn Topics,
) -> Result<Plan, Refusal> {
    let mut space = STORED_BYTES_MAX.saturating_sub(plan.intent.bytes());
    for (key, start_offset) in offsets {
        let Some(name) = topics.name_of(key.topic) else {
            plan.failures.insert(key, ErrorCode::UnknownTopicOrPartition);
            continue;
        };
        if plan.intent.deleting.contains(&key.topic) {
            let message = format!("The earlier offsets of the topic {name} are still being deleted.");
            return Err(Refusal::new(ErrorCode::CoordinatorLoadInProgress, message));
        }
        let count = topics.partitions_of(&name).map_or(0, |(_, count)| count);
        if !plan.intent.add(&name, count, key, &mut space) {
            let message = "The share group has too many partitions: delete the offsets of some topics first.";
            return Err(Refusal::new(ErrorCode::PolicyViolation, message.to_owned()));
        }
        let change = match start_offset {
            Some(KEEP_START) => StateChange::Ensure(Some(Offset::ZERO)),
            _ => StateChange::Reset(start_offset),
        };
        plan.changes.push((key, change));
    }
    Ok(plan)
}

/// Returns the stored partitions without deleted topics, whose state the share coordinators remove themselves.
fn without_deleted_topics(stored: &StoredPartitions, topics: &dyn Topics) -> StoredPartitions {
    let mut rest = stored.clone();
    for (topic_id, _) in stored.names.iter().filter(|(topic_id, name)| topics.id_of(name) != Some(**topic_id))
    {
        rest.forget(*topic_id);
    }
    rest
}

/// Lists the state deletions for the topics being deleted. The record does not say which of their partitions had a state.
fn deletions(
    topic_ids: impl Iterator<Item = TopicId>,
    stored: &StoredPartitions,
    topics: &dyn Topics,
) -> Vec<(PartitionId, StateChange)> {
    let existing = topic_ids.filter_map(|topic_id| topics.partitions_of(stored.names.get(&topic_id)?));
    existing
        .flat_map(|(topic_id, count)| partitions(topic_id, count))
        .map(|key| (key, StateChange::Delete))
        .collect()
}

fn partitions(topic_id: TopicId, count: u32) -> impl Iterator<Item = PartitionId> {
    (0..count).map(move |index| PartitionId::new(topic_id, PartitionIndex(index as i32)))
}

fn keys(partitions: &Assignment) -> impl Iterator<Item = PartitionId> {
    partitions.iter().flat_map(|(topic, all)| all.iter().map(|index| PartitionId::new(*topic, *index)))
}
