//! The state of a consumer or share group, with one append in flight.
//!
//! Each change builds on the previous ones: one releases a partition, and the next assigns it to another
//! member. If appends were pipelined, the first could be rejected and the second succeed, and the log would
//! give the partition two owners. So changes wait in a queue, and only its front is being written. Invariant:
//! the log contains a prefix of the queue.
//!
//! The group still handles heartbeats during an append, because it keeps its state twice, in maps that share
//! their unchanged parts. Decisions read the *head*, which has all staged changes. Descriptions read the
//! *committed* state. A reply to a member waits only for that member's own changes, so a heartbeat that
//! changes nothing is answered at once.
//!
//! A change is a list of records that is never split. An append can end in four ways:
//!
//! - It is committed. Its changes are applied to the committed state, and their replies are sent.
//! - It is too large, and has several changes. They are written again in smaller batches.
//! - It is rejected for another reason. The head is reset to the committed state, and all waiting requests
//!   fail.
//! - It times out. The append may still be committed, so nothing is rolled back. The waiting requests fail,
//!   and requests add no changes until the outcome is known.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::ErrorCode;

use super::action::{Action, Response};
use super::append::FollowUp;
use super::context::StepContext;
use super::error;
use super::event::{AppendToken, Slot};
use super::invariants::ENTRIES_MAX;
use super::records::Record;
use super::timers::{Timer, Timers};

/// The backoff before a group retries rejected changes that no request is waiting for.
pub(super) const RETRY: Duration = Duration::from_secs(1);

/// The limits of a batch with several changes. Encoding or applying one takes about a millisecond.
const BATCH_BYTES_MAX: usize = 64 << 10;
const BATCH_CHANGES_MAX: usize = 128;
/// The number of waiting replies at which a batch is closed. Each reply wakes a connection and triggers the member's next
/// request, and the requests of other groups queue behind those.
const BATCH_REPLIES_MAX: usize = 32;

/// The size of a group's queue, in bytes, at which the group accepts no more requests.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// A state that is changed by applying records. Cloning must be cheap.
pub(super) trait Replay: Clone {
    fn apply(&mut self, record: &Record);
}

/// Records that are committed together, and the replies that wait for them.
#[derive(Debug)]
struct Change {
    member: Option<Arc<str>>,
    records: Vec<Record>,
    bytes: usize,
    replies: Vec<(Slot, Response)>,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    token: AppendToken,
    /// The number of changes from the front of the queue that the append contains, and their size.
    changes: usize,
    bytes: usize,
    is_overdue: bool,
}

/// A committed state, together with the staged changes that are not committed yet.
#[derive(Debug)]
pub(super) struct Staged<S> {
    group: Arc<str>,
    head: S,
    committed: S,
    queue: VecDeque<Change>,
    queue_bytes: usize,
    /// The number of the change at the front of the queue.
    first: u64,
    /// The number of each member's last change in the queue.
    last_of: BTreeMap<Arc<str>, u64>,
    in_flight: Option<InFlight>,
    /// The limit of a batch. It is lower than [`BATCH_BYTES_MAX`] once the partition has rejected a batch as too large.
    batch_bytes_max: usize,
}

impl<S: Replay> Staged<S> {
    pub(super) fn new(group: Arc<str>, state: S) -> Staged<S> {
        Staged {
            group,
            head: state.clone(),
            committed: state,
            queue: VecDeque::new(),
            queue_bytes: 0,
            first: 0,
            last_of: BTreeMap::new(),
            in_flight: None,
            batch_bytes_max: BATCH_BYTES_MAX,
        }
    }

    pub(super) fn head(&self) -> &S {
        &self.head
    }

    pub(super) fn committed(&self) -> &S {
        &self.committed
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    /// The size of the changes that are not committed.
    pub(super) fn queue_bytes(&self) -> usize {
        self.queue_bytes
    }

    /// The number of replies that wait for a commit.
    pub(super) fn unanswered(&self) -> usize {
        self.queue.iter().map(|change| change.replies.len()).sum()
    }

    pub(super) fn assert_valid(&self, timers: &Timers) {
        let group = &self.group;
        let bytes: usize = self.queue.iter().map(|change| change.bytes).sum();
        assert_eq!(self.queue_bytes, bytes, "the queue's byte count must match its changes\n{group}");
        assert_eq!(
            self.in_flight.is_none(),
            self.is_idle(),
            "an append must be in flight exactly while changes are staged\n{group}"
        );
        assert!(
            self.last_of.len() <= self.queue.len(),
            "a committed change must be removed from the per-member index\n{group}"
        );
        for (number, change) in (self.first..).zip(&self.queue).take(ENTRIES_MAX) {
            let waits = change.member.as_ref().is_none_or(|member| self.last_of.get(member) >= Some(&number));
            assert!(waits, "the replies to a member wait for all its changes\n{group}");
        }
        if let Some(append) = self.in_flight {
            let has_time = timers.is_set(&Timer::Append(append.token));
            assert_ne!(
                append.is_overdue, has_time,
                "an append must have a timer exactly until it is overdue\n{group}"
            );
            assert!(
                append.changes == 1 || append.bytes <= self.batch_bytes_max,
                "a batch of several changes must not exceed the size limit\n{group}"
            );
        }
        assert!(
            !self.is_overdue() || self.unanswered() == 0,
            "no reply waits for an overdue append\n{group}"
        );
    }

    /// Whether a request may add changes.
    pub(super) fn accepts(&self) -> bool {
        !self.is_overdue() && self.queue_bytes < QUEUE_BYTES_MAX
    }

    fn is_overdue(&self) -> bool {
        self.in_flight.is_some_and(|append| append.is_overdue)
    }

    /// Applies one change to the head, and queues it. Replies to `member` wait for its commit.
    pub(super) fn stage(&mut self, member: Option<&Arc<str>>, records: Vec<Record>) {
        if records.is_empty() {
            return;
        }
        for record in &records {
            self.head.apply(record);
        }
        if let Some(member) = member {
            self.last_of.insert(member.clone(), self.first + self.queue.len() as u64);
        }
        let bytes = records.iter().map(Record::bytes).sum();
        self.queue_bytes += bytes;
        self.queue.push_back(Change { member: member.cloned(), records, bytes, replies: Vec::new() });
    }

    /// Replies once the member's changes are committed.
    pub(super) fn reply_for(&mut self, member: &str, slot: Slot, response: Response, ctx: &mut StepContext) {
        let at = self.last_of.get(member).map(|number| (number - self.first) as usize);
        self.reply_at(at, slot, response, ctx);
    }

    /// Replies once all changes so far are committed.
    pub(super) fn reply_after_all(&mut self, slot: Slot, response: Response, ctx: &mut StepContext) {
        self.reply_at(self.queue.len().checked_sub(1), slot, response, ctx);
    }

    fn reply_at(&mut self, at: Option<usize>, slot: Slot, response: Response, ctx: &mut StepContext) {
        match at {
            None => ctx.reply(slot, response),
            Some(_) if self.is_overdue() => {
                ctx.reply(slot, response.failed(ErrorCode::CoordinatorNotAvailable))
            }
            Some(at) => self.queue[at].replies.push((slot, response)),
        }
    }

    /// Appends the next changes, unless an append is in flight.
    pub(super) fn flush(&mut self, ctx: &mut StepContext) {
        if self.in_flight.is_some() || self.queue.is_empty() {
            return;
        }

        let mut records = Vec::new();
        let mut changes = 0;
        let mut bytes = 0;
        let mut replies = 0;
        for change in self.queue.iter().take(BATCH_CHANGES_MAX) {
            if replies >= BATCH_REPLIES_MAX || (changes > 0 && bytes + change.bytes > self.batch_bytes_max) {
                break;
            }
            records.extend(change.records.iter().cloned());
            changes += 1;
            bytes += change.bytes;
            replies += change.replies.len();
        }
        let token = ctx.append(records, None, FollowUp::Staged { group: self.group.clone() });
        self.in_flight = Some(InFlight { token, changes, bytes, is_overdue: false });
    }

    /// Handles the outcome of an append. Returns true if all changes in the queue are rolled back.
    pub(super) fn written(
        &mut self,
        token: AppendToken,
        result: Result<(), ErrorCode>,
        ctx: &mut StepContext,
    ) -> bool {
        let Some(append) = self.in_flight.take_if(|append| append.token == token) else { return false };
        match result {
            Ok(()) => self.commit(append.changes, ctx),
            Err(cause) if error::is_too_large(cause) && append.changes > 1 => {
                self.batch_bytes_max = append.bytes / 2;
            }
            Err(cause) => {
                self.reject_all(error::from_append(cause), ctx.actions);
                *self = Staged::new(self.group.clone(), self.committed.clone());
                return true;
            }
        }
        false
    }

    fn commit(&mut self, changes: usize, ctx: &mut StepContext) {
        for change in self.queue.drain(..changes) {
            for record in &change.records {
                self.committed.apply(record);
            }
            if let Some(member) = change.member.filter(|member| self.last_of.get(member) == Some(&self.first))
            {
                self.last_of.remove(&member);
            }
            self.first += 1;
            self.queue_bytes -= change.bytes;
            for (slot, response) in change.replies {
                ctx.reply(slot, response);
            }
        }
        if self.queue.is_empty() {
            // Release the memory that a burst of changes has allocated.
            self.queue = VecDeque::new();
        }
    }

    /// The append has missed its deadline. Its changes may still be committed, but no reply waits for them.
    pub(super) fn timed_out(&mut self, ctx: &mut StepContext) {
        if let Some(append) = &mut self.in_flight {
            append.is_overdue = true;
        }
        self.reject_all(error::from_append(ErrorCode::RequestTimedOut), ctx.actions);
    }

    /// Fails all replies that wait.
    pub(super) fn reject_all(&mut self, error: ErrorCode, actions: &mut Vec<Action>) {
        for (slot, response) in self.queue.iter_mut().flat_map(|change| change.replies.drain(..)) {
            actions.push(Action::Reply { slot, response: response.failed(error) });
        }
    }
}
