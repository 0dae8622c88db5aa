//! One share group: its members, their epochs, and their assignments.
//!
//! A member's partitions change only together with its epoch, which rises to that of the target. So a member that has missed a
//! response is recognised by its epoch, and gets its assignment again.

use std::sync::Arc;
use std::time::Instant;

use norn_protocol::ErrorCode;

use super::assignor::Target;
use super::event::{Failures, JOIN, LEAVE, ShareEvent, ShareHeartbeat, ShareResponse, ShareTimer};
use super::records::{MemberAssignment, MemberMetadata, ShareRecord};
use super::state::{Member, ShareState, records_of};
use super::storage::{Client, Command, Storage};
use crate::group::context::StepContext;
use crate::group::pacing::waiting_interval;
use crate::group::records::Record;
use crate::group::size::check_fits;
use crate::group::staged::{RETRY, Staged};
use crate::group::timers::Timer;
use crate::group::topics::Topics;
use crate::group::{Action, AppendToken, Event, HeartbeatReply, JobId, Note, Refusal, Response, Slot};

#[derive(Debug)]
pub(in crate::group) struct ShareGroup {
    pub(super) id: Arc<str>,
    pub(super) staged: Staged<ShareState>,
    pub(super) storage: Storage,
    /// The target assignment. It is not stored: a new coordinator raises the group epoch, and assigns again.
    pub(super) target: Arc<Target>,
    pub(super) assigning: Option<JobId>,
    /// When the members began to wait for partitions.
    changed_at: Option<Instant>,
    /// Set while the group's tombstones are written.
    pub(in crate::group) is_dead: bool,
}

impl ShareGroup {
    pub(super) fn new(id: Arc<str>, state: ShareState) -> ShareGroup {
        ShareGroup {
            staged: Staged::new(id.clone(), state),
            storage: Storage::new(id.clone()),
            id,
            target: Arc::default(),
            assigning: None,
            changed_at: None,
            is_dead: false,
        }
    }

    pub(in crate::group) fn loaded(id: Arc<str>, records: Vec<ShareRecord>) -> ShareGroup {
        ShareGroup::new(id, ShareState::new(&records))
    }

    /// Describes the first difference from the group that is loaded from the log. See [`crate::reload`].
    pub(in crate::group) fn compare(&self, loaded: &ShareGroup) -> Result<(), String> {
        let ShareGroup { id, staged, storage: _, target: _, assigning: _, changed_at: _, is_dead: _ } = self;
        crate::reload::same("a share group", id, staged.head(), loaded.committed())
    }

    pub(super) fn committed(&self) -> &ShareState {
        self.staged.committed()
    }

    /// The epoch of the newest assignment that members may have.
    pub(super) fn assignment_epoch(&self) -> i32 {
        let state = self.committed();
        let epochs = state.members.values().map(|member| member.current.epoch);
        let Some(highest) = epochs.max() else { return state.epoch };
        highest.max(self.target.epoch).min(state.epoch)
    }

    pub(in crate::group) fn state_name(&self) -> &'static str {
        match (self.is_dead, self.committed().members.is_empty()) {
            (true, _) => "Dead",
            (false, true) => "Empty",
            (false, false) => "Stable",
        }
    }

    pub(in crate::group) fn exists(&self) -> bool {
        self.staged.head().exists()
    }

    pub(in crate::group) fn is_empty(&self) -> bool {
        self.staged.head().members.is_empty()
    }

    pub(in crate::group) fn is_idle(&self) -> bool {
        self.staged.is_idle() && self.storage.is_idle()
    }

    /// The tombstones of an empty group.
    pub(in crate::group) fn tombstones(&self) -> Vec<Record> {
        records_of(&self.id, [ShareRecord::Stored(None), ShareRecord::Epoch(None)])
    }

    /// Continues after a load, or after a rejected append.
    pub(in crate::group) fn resume(&mut self, ctx: &mut StepContext) {
        let state = self.staged.head().clone();
        let timeout = ctx.settings(&self.id).share_session_timeout;
        for member in state.members.keys() {
            if !ctx.timers.is_set(&Timer::Session { group: self.id.clone(), member: member.clone() }) {
                ctx.set_session(&self.id, member, timeout);
            }
        }
        if !state.members.is_empty() {
            // The target assignment is not stored, and some members may have a part of it. So compute a new one in a new epoch.
            self.raise_epoch(None, vec![], ctx);
            self.storage.check_all(&state.stored);
        }
        self.storage.wake();
        self.advance(ctx);
    }

    pub(in crate::group) fn written(
        &mut self,
        token: AppendToken,
        result: Result<(), ErrorCode>,
        ctx: &mut StepContext,
    ) {
        if !self.staged.written(token, result, ctx) {
            return self.advance(ctx);
        }
        self.storage.reject_all(ErrorCode::CoordinatorNotAvailable, ctx.actions);
        self.target = Arc::default();
        self.assigning = None;
        ctx.subscribers.follow(&self.id, &self.staged.head().subscribed);
        if self.exists() {
            ctx.set(Timer::Resume { group: self.id.clone() }, RETRY);
        }
    }

    pub(in crate::group) fn append_timed_out(&mut self, ctx: &mut StepContext) {
        self.staged.timed_out(ctx);
        self.storage.reject_all(ErrorCode::CoordinatorNotAvailable, ctx.actions);
        self.storage.wake();
    }

    pub(in crate::group) fn reject_all(&mut self, error: ErrorCode, actions: &mut Vec<Action>) {
        self.staged.reject_all(error, actions);
        self.storage.reject_all(error, actions);
    }

    pub(in crate::group) fn topics_changed(&mut self, ctx: &mut StepContext) {
        let state = self.staged.head();
        if !state.members.is_empty() && state.subscribed.hash(ctx.topics) != state.hash {
            self.raise_epoch(None, vec![], ctx);
        }
        debug_assert!(
            self.is_empty() || self.staged.head().hash == self.staged.head().subscribed.hash(ctx.topics),
            "the group's metadata hash must match the current topics"
        );
        self.storage.wake();
        self.advance(ctx);
    }

    pub(in crate::group) fn deadline(&mut self, timer: ShareTimer, ctx: &mut StepContext) {
        match timer {
            ShareTimer::Retry => self.storage.wake(),
        }
        self.advance(ctx);
    }

    pub(in crate::group) fn session_deadline(&mut self, member: &Arc<str>, ctx: &mut StepContext) {
        if self.staged.head().members.contains_key(member) {
            ctx.note(&self.id, Note::ShareMemberExpired { member: member.clone() });
            self.remove(member, ctx);
            self.advance(ctx);
        }
    }

    pub(super) fn assigned(&mut self, job: JobId, target: Arc<Target>, ctx: &mut StepContext) {
        if self.assigning.take_if(|running| *running == job).is_some() {
            self.target = target;
            ctx.note(&self.id, Note::ShareAssigned);
            self.advance(ctx);
        }
    }

    /// Returns the request that deletes the group, if the caller can now write its tombstones.
    pub(super) fn states_changed(
        &mut self,
        job: JobId,
        failures: Failures,
        ctx: &mut StepContext,
    ) -> Option<Slot> {
        let deletion = self.storage.finish(job, failures, &mut self.staged, ctx);
        if deletion.is_none() {
            self.advance(ctx);
        }
        deletion
    }

    pub(super) fn command(&mut self, client: Client, command: Command, ctx: &mut StepContext) {
        if self.is_dead || !self.staged.accepts() {
            client.refuse(ErrorCode::CoordinatorNotAvailable, ctx.actions);
        } else if !self.is_empty() {
            let message = "The share group has members: stop them first.".to_owned();
            client.refuse(Refusal::new(ErrorCode::NonEmptyGroup, message), ctx.actions);
        } else {
            self.storage.submit(client, command, ctx.actions);
            self.advance(ctx);
        }
    }

    pub(super) fn heartbeat(&mut self, slot: Slot, request: ShareHeartbeat, ctx: &mut StepContext) {
        let id = request.member_id.clone();
        let admitted = self.check_size(&request, ctx).and_then(|()| self.admit(&request, ctx));
        let response = admitted.map(|member| match request.member_epoch {
            LEAVE => self.leave(request, ctx),
            _ => self.stay(request, member, ctx),
        });
        self.staged.reply_for(&id, slot, Response::Share(ShareResponse::Heartbeat(response)), ctx);
        self.advance(ctx);
    }

    /// Refuses a heartbeat whose change would not fit into a batch, together with the member's next assignment.
    fn check_size(&self, request: &ShareHeartbeat, ctx: &StepContext) -> Result<(), Refusal> {
        let id = &request.member_id;
        let before = self.staged.head().members.get(id).map(|member| member.metadata.clone());
        let may_change = request.member_epoch == JOIN || (before.is_some() && request.member_epoch != LEAVE);
        if !may_change {
            return Ok(());
        }

        let Some(metadata) = updated(&before.unwrap_or_default(), request.clone()) else { return Ok(()) };
        let partitions = self.target.members.get(id).cloned().unwrap_or_default();
        let current = MemberAssignment { partitions, ..MemberAssignment::default() };
        let records = [
            ShareRecord::Member { id: id.clone(), value: Some(Arc::new(metadata)) },
            ShareRecord::Assignment { id: id.clone(), value: Some(current) },
            ShareRecord::Epoch(Some((0, 0))),
        ];
        check_fits(&records_of(&self.id, records), "the member", ctx.config)
    }

    /// Checks a heartbeat against the group, and renews the session. Returns the member, unless it is new.
    fn admit(&self, request: &ShareHeartbeat, ctx: &mut StepContext) -> Result<Option<Member>, Refusal> {
        let id = &request.member_id;
        let epoch = request.member_epoch;
        let members = &self.staged.head().members;
        let member = members.get(id);
        match member.map(|member| &member.current) {
            Some(current) if epoch > JOIN && epoch != current.epoch && epoch != current.previous_epoch => {
                let message = format!(
                    "The member has the epoch {}, not {epoch}. It must abandon its partitions, and join again.",
                    current.epoch
                );
                return Err(Refusal::new(ErrorCode::FencedMemberEpoch, message));
            }
            Some(_) => ctx.set_session(&self.id, id, ctx.settings(&self.id).share_session_timeout),
            None if epoch != JOIN => {
                let message = format!("Member {id} is not a member of group {}.", self.id);
                return Err(Refusal::new(ErrorCode::UnknownMemberId, message));
            }
            None if members.len() >= ctx.config.share.members_max => {
                let message = format!(
                    "The share group has reached its maximum capacity of {} members (group.share.max.size).",
                    ctx.config.share.members_max
                );
                return Err(Refusal::new(ErrorCode::GroupMaxSizeReached, message));
            }
            None if self.storage.has_clients() => {
                let message = "The offsets of the share group are being changed.".to_owned();
                return Err(Refusal::new(ErrorCode::CoordinatorLoadInProgress, message));
            }
            None => {}
        }
        if self.is_dead || !self.staged.accepts() {
            Err(ErrorCode::CoordinatorNotAvailable.into())
        } else {
            Ok(member.cloned())
        }
    }

    fn leave(&mut self, request: ShareHeartbeat, ctx: &mut StepContext) -> HeartbeatReply {
        let member_id = request.member_id;
        self.remove(&member_id, ctx);
        HeartbeatReply { member_id, member_epoch: LEAVE, interval: Default::default(), assignment: None }
    }

    fn remove(&mut self, id: &Arc<str>, ctx: &mut StepContext) {
        ctx.cancel_session(&self.id, id);
        let assignment = ShareRecord::Assignment { id: id.clone(), value: None };
        self.raise_epoch(
            Some(id),
            vec![assignment, ShareRecord::Member { id: id.clone(), value: None }],
            ctx,
        );
    }

    /// Handles the heartbeat of a member that joins or remains.
    fn stay(
        &mut self,
        request: ShareHeartbeat,
        member: Option<Member>,
        ctx: &mut StepContext,
    ) -> HeartbeatReply {
        let id = request.member_id.clone();
        let sent_epoch = request.member_epoch;
        let is_full = request.topic_names.is_some();
        let settings = ctx.settings(&self.id);
        let before = member.clone().unwrap_or_default();
        let metadata = updated(&before.metadata, request);
        let has_new_topics = member.is_none()
            || metadata.as_ref().is_some_and(|metadata| metadata.topic_names != before.metadata.topic_names);
        let mut records = Vec::new();
        if let Some(metadata) = metadata {
            records.push(ShareRecord::Member { id: id.clone(), value: Some(Arc::new(metadata)) });
        }

        let current = match (&member, self.target.members.get(&id)) {
            (None, _) => self.assign_at_once(&id, &records, ctx).unwrap_or_else(|| {
                // A new member's epoch is below the epoch that its join begins, so that the first target raises it.
                MemberAssignment { epoch: self.staged.head().epoch.max(1), ..MemberAssignment::default() }
            }),
            (Some(_), Some(partitions)) if self.target.epoch > before.current.epoch => MemberAssignment {
                epoch: self.target.epoch,
                previous_epoch: sent_epoch,
                partitions: partitions.clone(),
            },
            (Some(_), _) => before.current.clone(),
        };
        if current.epoch != before.current.epoch {
            records.push(ShareRecord::Assignment { id: id.clone(), value: Some(current.clone()) });
        }

        if self.is_empty() {
            self.storage.check_all(&self.staged.head().stored);
        }
        if has_new_topics {
            ctx.set_session(&self.id, &id, settings.share_session_timeout);
            self.raise_epoch(Some(&id), records, ctx);
            self.storage.wake();
        } else {
            self.staged.stage(Some(&id), records_of(&self.id, records));
        }

        let state = self.staged.head();
        let mut interval = settings.share_heartbeat_interval;
        if has_new_topics || current.epoch < state.epoch || !state.stored.initializing.is_empty() {
            let waited = self.changed_at.map_or(interval, |at| ctx.now.saturating_duration_since(at));
            interval = waiting_interval(waited, interval);
        }
        let needs_assignment = is_full || current.epoch != sent_epoch;
        let assignment = needs_assignment.then_some(current.partitions);
        HeartbeatReply { member_id: id, member_epoch: current.epoch, interval, assignment }
    }

    /// Computes the target assignment for the epoch that this join starts, so that the response contains the member's partitions.
    /// Returns `None` if that would delay other groups, or if the partitions do not fit into the join's batch.
    fn assign_at_once(
        &mut self,
        id: &Arc<str>,
        join: &[ShareRecord],
        ctx: &mut StepContext,
    ) -> Option<MemberAssignment> {
        let mut records = join.to_vec();
        records.push(self.staged.head().next_epoch(join, ctx.topics));
        let joined = Some(self.staged.head().after(&records)).filter(Target::is_quick)?;
        let target = Target::new(&joined, &self.target, ctx.topics);
        let partitions = target.members.get(id)?.clone();
        let current = MemberAssignment { epoch: target.epoch, previous_epoch: JOIN, partitions };
        records.push(ShareRecord::Assignment { id: id.clone(), value: Some(current.clone()) });
        check_fits(&records_of(&self.id, records), "the member", ctx.config).ok()?;
        self.target = Arc::new(target);
        self.assigning = None;
        ctx.note(&self.id, Note::ShareAssigned);
        Some(current)
    }

    /// Stages these records and a higher group epoch as one change.
    fn raise_epoch(&mut self, member: Option<&Arc<str>>, mut records: Vec<ShareRecord>, ctx: &StepContext) {
        records.push(self.staged.head().next_epoch(&records, ctx.topics));
        self.staged.stage(member, records_of(&self.id, records));
        self.changed_at = Some(ctx.now);
    }

    /// Performs the work that the changes so far allow: the next share state operation, a run of the assignor, and the append.
    fn advance(&mut self, ctx: &mut StepContext) {
        if self.is_dead {
            return;
        }
        self.storage.advance(&mut self.staged, ctx);
        let state = self.staged.head();
        if state.members.is_empty() {
            self.target = Arc::default();
            self.assigning = None;
        } else if self.target.epoch < state.epoch && self.assigning.is_none() {
            let group = self.id.clone();
            let job = ctx.next_job();
            let state = state.clone();
            let former = self.target.clone();
            self.assigning = Some(job);
            ctx.run(move |topics: &dyn Topics| {
                let target = Arc::new(Target::new(&state, &former, topics));
                Event::Share(ShareEvent::Assigned { group: group.clone(), job, target })
            });
        }
        ctx.subscribers.follow(&self.id, &state.subscribed);
        self.staged.flush(ctx);
    }
}

/// The member's metadata after a heartbeat; `None` if it is unchanged.
fn updated(before: &MemberMetadata, request: ShareHeartbeat) -> Option<MemberMetadata> {
    let after = MemberMetadata {
        rack_id: request.rack_id.or_else(|| before.rack_id.clone()),
        client_id: request.client_id,
        client_host: request.client_host,
        topic_names: request.topic_names.map_or_else(|| before.topic_names.clone(), Arc::new),
    };
    (after != *before).then_some(after)
}
