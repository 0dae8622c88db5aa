//! One transactional id at its coordinator: its committed state, the single operation in progress, and the requests that wait for
//! that operation.
//!
//! Kafka rejects such requests with CONCURRENT_TRANSACTIONS, and its clients back off. Here they wait, so that a producer's next
//! transaction begins as soon as the markers of the last one are committed.
//!
//! Invariant: an id has at most one uncommitted change. A request is decided on a copy of the committed
//! state. The copy replaces that state, and the client gets its response, only once the record is committed.
//! A rejected append therefore needs no rollback.
//!
//! Markers are sent only for a committed PrepareCommit or PrepareAbort. If they were sent earlier, the next
//! coordinator could load the transaction as ongoing, and abort it after some partitions had committed it.
//!
//! Completion is the exception: it takes effect in memory as soon as the markers are written. Its record
//! shares a batch with the id's next record, or follows after [`COMPLETION_LINGER`]. Waiting for it would add
//! a replication round trip to each transaction. If the record is lost, the next coordinator loads the
//! prepared state and repeats the markers.

pub(super) mod invariants;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::types::{ErrorCode, Offset, ProducerId};

use super::action::{Action, Note, Response, TxnReply};
use super::calls::Marker;
use super::config::TxnConfig;
use super::context::{Appender, StepContext};
use super::event::Request;
use super::records::Record;
use super::rules::{self, Facts, Verdict};
use super::state::{State, Transaction};
use crate::Millis;
use crate::group::Slot;
use crate::state_limit::{Growth, Priority};

/// How long a request waits for its turn. Then its client gets CONCURRENT_TRANSACTIONS, and retries.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);
/// The maximum number of requests that wait for one id. Each partition of a transaction may send one.
pub(super) const WAITING_MAX: usize = 4096;
/// How long the record of a completion waits to share a batch with the id's next record. Nothing depends on it: without it, the
/// next coordinator repeats the markers.
pub(super) const COMPLETION_LINGER: Duration = Duration::from_millis(100);
/// The backoffs after the log has rejected the abort of a timed-out transaction, or the tombstone of an id.
const ABORT_PAUSE: Duration = Duration::from_secs(1);
const EXPIRY_PAUSE: Duration = Duration::from_secs(60);

/// The estimated memory of an id with its index entries, and of each partition of its transaction.
const ID_BYTES: usize = 1536;
const PARTITION_BYTES: usize = 160;

/// The memory that a request would add to the entry of `id`.
pub(super) fn growth(entry: Option<&Entry>, id: &str, request: &Request) -> Growth {
    match (request, entry) {
        (Request::Init { .. }, None) => Growth::new(id_bytes(id), Priority::New),
        (Request::Add { partitions, .. }, Some(Entry { state: Some(txn), .. })) => {
            let added = partitions.iter().filter(|partition| !txn.partitions.contains(*partition)).count();
            Growth::new(added * PARTITION_BYTES, Priority::Change)
        }
        _ => Growth::NONE,
    }
}

/// The entry and its indexes may have different copies of the id.
fn id_bytes(id: &str) -> usize {
    ID_BYTES + 3 * id.len()
}

#[derive(Debug)]
pub(super) struct Entry {
    id: Arc<str>,
    /// `None` until the first record is committed. A transaction is complete here before the record that says so is written.
    state: Option<Transaction>,
    /// The offset of the newest record that has changed the state.
    offset: Offset,
    work: Work,
    waiting: VecDeque<Waiting>,
    fresh_id: Option<ProducerId>,
    /// When the ongoing transaction times out, or the id without one expires.
    due: Instant,
    /// The deadline for writing the completion record, while that is not written yet.
    completion_due: Option<Instant>,
}

#[derive(Debug)]
enum Work {
    Idle,
    AwaitsId,
    Writing(Box<Change>),
    /// The markers of the prepared transaction are being written.
    Marking,
}

/// A new state that is not committed yet, and the actions that follow its commit.
#[derive(Debug)]
struct Change {
    state: Option<Transaction>,
    /// The number of records before this change's record in its batch.
    position: i64,
    replies: Vec<(Slot, Response)>,
    note: Option<Note>,
}

#[derive(Debug)]
struct Waiting {
    slot: Slot,
    request: Request,
    deadline: Instant,
}

impl Entry {
    /// An id without a record.
    pub fn new(id: Arc<str>, now: Instant) -> Entry {
        Entry {
            id,
            state: None,
            offset: Offset::NONE,
            work: Work::Idle,
            waiting: VecDeque::new(),
            fresh_id: None,
            due: now,
            completion_due: None,
        }
    }

    /// Creates the entry of an id from its newest record. If this clock is behind the writer's, no timeout is extended beyond its
    /// full length.
    pub fn loaded(
        id: Arc<str>,
        txn: Transaction,
        offset: Offset,
        config: &TxnConfig,
        now: Instant,
        wall: Millis,
    ) -> Entry {
        let left = |limit: Duration, since| {
            limit.saturating_sub(Duration::from_millis(wall.since(since).max(0) as u64))
        };
        let left = match txn.state {
            State::Ongoing => left(txn.timeout(), txn.started_at),
            State::PrepareCommit | State::PrepareAbort => Duration::ZERO,
            State::Empty | State::CompleteCommit | State::CompleteAbort => {
                left(config.id_expiration, txn.updated_at)
            }
        };
        Entry { state: Some(txn), offset, due: now + left, ..Entry::new(id, now) }
    }

    pub fn state(&self) -> Option<&Transaction> {
        self.state.as_ref()
    }

    /// Returns the data that a load has to restore: the state, and for an open transaction the offset of its record, which its
    /// markers need.
    pub fn stored(&self) -> Option<(&Transaction, Option<Offset>)> {
        let Entry { state, offset, id: _, work: _, waiting: _, fresh_id: _, due: _, completion_due: _ } =
            self;
        state.as_ref().map(|txn| (txn, txn.state.is_open().then_some(*offset)))
    }

    /// The estimated memory of the entry, with the change that is being written.
    pub fn bytes(&self) -> usize {
        let next = match &self.work {
            Work::Writing(change) => change.state.as_ref(),
            Work::Idle | Work::AwaitsId | Work::Marking => None,
        };
        let partitions = self.state().into_iter().chain(next).map(|txn| txn.partitions.len()).max();
        id_bytes(&self.id) + partitions.unwrap_or(0) * PARTITION_BYTES
    }

    /// The producer id of the open transaction.
    pub fn open_producer(&self) -> Option<ProducerId> {
        self.state().filter(|txn| txn.state.is_open()).map(|txn| txn.producer.id)
    }

    /// The producer id of the present or last transaction.
    pub fn producer(&self) -> Option<ProducerId> {
        self.state().map(|txn| txn.producer.id)
    }

    /// Whether the coordinator can forget the id.
    pub fn is_vacant(&self) -> bool {
        self.state.is_none() && self.is_idle() && self.waiting.is_empty()
    }

    /// When [`Entry::advance`] has something to do, if no event comes before.
    pub fn deadline(&self) -> Option<Instant> {
        let has_idle_state = self.is_idle() && self.state.is_some();
        let due = has_idle_state.then_some(self.due);
        let request_due = self.waiting.front().map(|waiting| waiting.deadline);
        [due, self.completion_due, request_due].into_iter().flatten().min()
    }

    pub fn request(&mut self, slot: Slot, request: Request, ctx: &mut StepContext) {
        if self.waiting.len() == WAITING_MAX {
            return ctx.reply(slot, Err(ErrorCode::ConcurrentTransactions));
        }
        self.waiting.push_back(Waiting { slot, request, deadline: ctx.now + WAIT_MAX });
        self.advance(ctx);
        if matches!(self.work, Work::Marking) && !self.waiting.is_empty() {
            ctx.note(&self.id, Note::RequestWaits);
        }
    }

    pub fn appended(&mut self, result: Result<Offset, ErrorCode>, ctx: &mut StepContext) {
        let Work::Writing(change) = std::mem::replace(&mut self.work, Work::Idle) else {
            unreachable!("a transactional id waits for an append only while it is writing a record");
        };
        match result {
            Ok(first) => self.commit(*change, first, ctx),
            Err(error) => {
                for (slot, _) in &change.replies {
                    ctx.reply(*slot, Err(from_append(error)));
                }
                // Fail the InitProducerId request that waits for this abort, or it would trigger the abort again at once.
                if let Some(init) = self.waiting.pop_front_if(|_| change.note == Some(Note::Fenced)) {
                    ctx.reply(init.slot, Err(from_append(error)));
                }
                if self.due <= ctx.now {
                    self.due = ctx.now + if self.is_ongoing() { ABORT_PAUSE } else { EXPIRY_PAUSE };
                }
            }
        }
        self.advance(ctx);
    }

    pub fn id_allocated(&mut self, producer_id: Option<ProducerId>, ctx: &mut StepContext) {
        assert!(matches!(self.work, Work::AwaitsId), "a producer id arrives only on request");
        self.work = Work::Idle;
        self.fresh_id = producer_id;
        self.advance(ctx);
    }

    pub fn markers_written(&mut self, ctx: &mut StepContext) {
        assert!(matches!(self.work, Work::Marking), "markers are written only on request");
        self.complete(ctx);
        self.advance(ctx);
    }

    /// Performs all work that is possible or due now.
    pub fn advance(&mut self, ctx: &mut StepContext) {
        if self.is_idle() {
            self.end_transaction(ctx);
        }
        if matches!(self.work, Work::Idle | Work::Marking) {
            self.serve(ctx);
        }
        if self.is_idle() && self.due <= ctx.now && self.state().is_some_and(|txn| !txn.state.is_open()) {
            self.write(None, vec![], Some(Note::Expired), ctx);
        }
        if self.completion_due.take_if(|due| *due <= ctx.now).is_some() {
            ctx.append(vec![self.record(self.state.clone())], None);
        }
        while let Some(late) = self.waiting.pop_front_if(|waiting| waiting.deadline <= ctx.now) {
            ctx.reply(late.slot, Err(ErrorCode::ConcurrentTransactions));
        }
    }

    /// The slots of all unanswered requests, as the coordinator is unloaded.
    pub fn into_slots(self) -> impl Iterator<Item = Slot> {
        let replies = match self.work {
            Work::Writing(change) => change.replies,
            Work::Idle | Work::AwaitsId | Work::Marking => vec![],
        };
        replies.into_iter().map(|(slot, _)| slot).chain(self.waiting.into_iter().map(|waiting| waiting.slot))
    }

    fn is_idle(&self) -> bool {
        matches!(self.work, Work::Idle)
    }

    fn is_ongoing(&self) -> bool {
        self.state().is_some_and(|txn| txn.state == State::Ongoing)
    }

    fn facts(&self, ctx: &StepContext) -> Facts {
        Facts { wall: ctx.wall, fresh_id: self.fresh_id, first_epoch: ctx.config.first_epoch }
    }

    fn record(&self, value: Option<Transaction>) -> Record {
        Record { id: self.id.clone(), value }
    }

    /// Sends the markers of a prepared transaction, or aborts one that has timed out.
    fn end_transaction(&mut self, ctx: &mut StepContext) {
        let Some(txn) = &self.state else { return };
        if txn.state.is_prepared() && txn.partitions.is_empty() {
            self.complete(ctx);
        } else if txn.state.is_prepared() {
            let marker = Marker {
                producer_id: txn.producer.id,
                producer_epoch: txn.producer.epoch,
                is_commit: txn.state == State::PrepareCommit,
                coordinator_epoch: ctx.coordinator_epoch,
                prepare_offset: self.offset,
            };
            ctx.actions.push(Action::WriteMarkers {
                id: self.id.clone(),
                marker,
                partitions: txn.partitions.clone(),
            });
            self.work = Work::Marking;
        } else if txn.state == State::Ongoing && self.due <= ctx.now {
            let mut aborted = txn.clone();
            match rules::time_out(&mut aborted, self.facts(ctx)) {
                Verdict::NeedsId => self.await_id(ctx),
                _ => self.write(Some(aborted), vec![], Some(Note::TimedOut), ctx),
            }
        }
    }

    /// Decides the waiting requests in their order, up to the first that must wait or that changes the state.
    fn serve(&mut self, ctx: &mut StepContext) {
        while let Some(waiting) = self.waiting.pop_front() {
            let mut state = self.state.clone();
            let verdict = rules::decide(&mut state, &waiting.request, self.facts(ctx));
            if cfg!(debug_assertions) {
                super::invariants::check_decision(self.state(), &waiting.request, verdict, state.as_ref());
            }
            match verdict {
                Ok(Verdict::Changed) => {
                    let mut replies = vec![(waiting.slot, owner(&state))];
                    let is_add = matches!(waiting.request, Request::Add { .. });
                    if is_add {
                        self.join_additions(&mut state, &mut replies, ctx);
                    }
                    return self.write(state, replies, is_add.then_some(Note::PartitionsAdded), ctx);
                }
                Ok(Verdict::AbortsFirst) => {
                    self.waiting.push_front(waiting);
                    return self.write(state, vec![], Some(Note::Fenced), ctx);
                }
                Ok(Verdict::NeedsId) => {
                    self.waiting.push_front(waiting);
                    return self.await_id(ctx);
                }
                Ok(Verdict::AwaitsMarkers) => return self.waiting.push_front(waiting),
                Ok(Verdict::Unchanged) => ctx.reply(waiting.slot, owner(&state)),
                Err(error) => ctx.reply(waiting.slot, Err(error)),
            }
        }
    }

    /// Merges the waiting requests that add partitions into the record of the first one.
    fn join_additions(
        &mut self,
        state: &mut Option<Transaction>,
        replies: &mut Vec<(Slot, Response)>,
        ctx: &StepContext,
    ) {
        while let Some(Waiting { slot, request: request @ Request::Add { .. }, .. }) = self.waiting.front() {
            let verdict = rules::decide(state, request, self.facts(ctx));
            replies.push((*slot, verdict.and_then(|_| owner(state))));
            self.waiting.pop_front();
        }
    }

    fn await_id(&mut self, ctx: &mut StepContext) {
        self.work = Work::AwaitsId;
        ctx.actions.push(Action::AllocateProducerId { id: self.id.clone() });
    }

    fn write(
        &mut self,
        state: Option<Transaction>,
        replies: Vec<(Slot, Response)>,
        note: Option<Note>,
        ctx: &mut StepContext,
    ) {
        assert!(
            self.is_idle(),
            "a transactional id may have one change at a time, and none while its transaction is prepared"
        );
        if cfg!(debug_assertions)
            && let Some(next) = &state
        {
            next.assert_follows(self.state());
            super::invariants::check_change(self.state(), next, note, ctx.wall);
        }

        let completion = self.completion_due.take().map(|_| self.record(self.state.clone()));
        let position = i64::from(completion.is_some());
        let records = completion.into_iter().chain([self.record(state.clone())]).collect();
        ctx.append(records, Some(Appender::Id(self.id.clone())));
        self.fresh_id.take_if(|id| state.as_ref().is_some_and(|txn| txn.owner().id == *id));
        self.work = Work::Writing(Box::new(Change { state, position, replies, note }));
    }

    fn commit(&mut self, change: Change, first: Offset, ctx: &mut StepContext) {
        let Change { state, position, replies, note } = change;
        match &state {
            Some(txn) if txn.state != State::Ongoing => self.due = ctx.now + ctx.config.id_expiration,
            Some(txn) if !self.is_ongoing() => self.due = ctx.now + txn.timeout(),
            _ => {}
        }
        if self.state().zip(state.as_ref()).is_some_and(|(old, new)| old.owner().id != new.owner().id) {
            ctx.note(&self.id, Note::ProducerIdReplaced);
        }
        self.state = state;
        self.offset = first.plus(position);
        if let Some(note) = note {
            ctx.note(&self.id, note);
        }
        for (slot, response) in replies {
            ctx.reply(slot, response);
        }
    }

    fn complete(&mut self, ctx: &mut StepContext) {
        let txn = self.state.as_mut().expect("a prepared transaction has a state");
        txn.complete(ctx.wall);
        ctx.note(&self.id, Note::Completed { is_commit: txn.state == State::CompleteCommit });
        self.work = Work::Idle;
        self.due = ctx.now + ctx.config.id_expiration;
        self.completion_due = Some(ctx.now + COMPLETION_LINGER);
    }
}

/// The response to a request that has succeeded with this state.
fn owner(state: &Option<Transaction>) -> Response {
    state.as_ref().map(|txn| TxnReply::Owner(txn.owner())).ok_or(ErrorCode::InvalidProducerIdMapping)
}

/// The error for a client whose record the log has rejected. It retries, unless the record is too large.
pub(super) fn from_append(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => ErrorCode::UnknownServerError,
        _ => ErrorCode::CoordinatorNotAvailable,
    }
}
