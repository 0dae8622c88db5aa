//! The context of one step of the coordinator: the time, the settings, the timers, and the actions so far.

use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;

use super::action::{Action, JoinResponse, Note, Response, SyncResponse};
use super::append::{Appends, FollowUp};
use super::cleanup_state::Cleanup;
use super::config::GroupConfig;
use super::event::{AppendToken, Event, JobId, Slot};
use super::growth::Capacity;
use super::job::{Job, JobKind};
use super::offsets::Offsets;
use super::records::Record;
use super::subscribed::Subscribers;
use super::timers::{Timer, Timers};
use super::topics::Topics;
use crate::Millis;
use crate::metadata::GroupSettings;

/// Everything of the coordinator except its groups, so that a group can use it while it is borrowed.
pub(super) struct StepContext<'a> {
    pub(super) now: Instant,
    pub(super) wall: Millis,
    pub(super) config: &'a GroupConfig,
    pub(super) timers: &'a mut Timers,
    pub(super) appends: &'a mut Appends,
    pub(super) offsets: &'a mut Offsets,
    pub(super) cleanup: &'a mut Cleanup,
    pub(super) subscribers: &'a mut Subscribers,
    pub(super) last_job: &'a mut JobId,
    pub(super) capacity: &'a mut Capacity,
    pub(super) topics: &'a dyn Topics,
    pub(super) actions: &'a mut Vec<Action>,
    /// The last append of this step.
    pub(super) appended: Option<AppendToken>,
    /// Whether the node has memory for the offsets of this step's commit.
    pub(super) may_grow: bool,
}

impl StepContext<'_> {
    pub(super) fn reply(&mut self, slot: Slot, response: Response) {
        self.actions.push(Action::Reply { slot, response });
    }

    pub(super) fn reject_join(&mut self, slot: Slot, member_id: Arc<str>, error: ErrorCode) {
        self.reply(slot, Response::Join(JoinResponse::rejected(member_id, error)));
    }

    pub(super) fn reject_sync(&mut self, slot: Slot, error: ErrorCode) {
        self.reply(slot, Response::Sync(SyncResponse::rejected(error)));
    }

    /// Replies once the records that this step has appended are committed, or at once if there are none.
    pub(super) fn reply_when_written(&mut self, slot: Slot, response: Response) {
        match self.appended.and_then(|token| self.appends.get_mut(token)) {
            Some(append) if append.reply.is_none() => append.reply = Some((slot, response)),
            _ => self.reply(slot, response),
        }
    }

    /// Requests an append. `reply` is sent once the records are committed, or with an error at the deadline.
    pub(super) fn append(
        &mut self,
        records: Vec<Record>,
        reply: Option<(Slot, Response)>,
        follow_up: FollowUp,
    ) -> AppendToken {
        let transaction = follow_up.transaction();
        let token = self.appends.push(records.clone(), reply, follow_up);
        self.offsets.begin(token, &records, transaction.is_some());
        self.timers.set(Timer::Append(token), self.now + self.config.append_timeout);
        self.actions.push(Action::Append { token, records, transaction });
        self.appended = Some(token);
        token
    }

    pub(super) fn next_job(&mut self) -> JobId {
        self.last_job.0 += 1;
        *self.last_job
    }

    /// Requests a run of an assignor outside of the coordinator's steps.
    pub(super) fn run(&mut self, work: impl Fn(&dyn Topics) -> Event + Send + Sync + 'static) {
        self.actions.push(Action::Run(Job::new(JobKind::Assignor, move |topics, _| work(topics))));
    }

    pub(super) fn note(&mut self, group: &Arc<str>, note: Note) {
        self.actions.push(Action::Note { group: group.clone(), note });
    }

    /// The settings of a consumer or share group: its own, or else the broker's.
    pub(super) fn settings(&self, group: &str) -> GroupSettings {
        self.config.defaults.resolve(self.topics.group_configs(group))
    }

    pub(super) fn set(&mut self, timer: Timer, after: Duration) {
        self.timers.set(timer, self.now + after);
    }

    pub(super) fn set_session(&mut self, group: &Arc<str>, member: &Arc<str>, after: Duration) {
        self.set(Timer::Session { group: group.clone(), member: member.clone() }, after);
    }

    pub(super) fn cancel_session(&mut self, group: &Arc<str>, member: &Arc<str>) {
        self.timers.cancel(&Timer::Session { group: group.clone(), member: member.clone() });
    }
}
