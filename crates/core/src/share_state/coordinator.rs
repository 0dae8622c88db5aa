//! The coordinator of all share-partitions that belong to one partition of `__share_group_state`.
//!
//! A share-partition has at most one record in flight, and shows only committed state. The coordinator itself removes the state
//! of deleted topics, since their groups may be gone or idle.

mod invariants;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::batch::{self, BatchHeader};
use norn_protocol::types::{ErrorCode, TopicId};

use super::deletions::Deletions;
use super::event::{Action, Event, Outcome, Request};
use super::records::Record;
use super::rules::{self, Decision};
use super::snapshot::{Progress, ShareKey, StateError};
use super::table::{Table, state_bytes};
use crate::Millis;
use crate::group::{AppendToken, NAME_LEN_MAX, RecordError, Slot};
use crate::reload::{Logged, Reload, replay, same};
use crate::state_limit::{Growth, Priority};

/// The maximum size of an append with more than one record. Processing that size takes about a millisecond.
const APPEND_BYTES_MAX: usize = 64 << 10;

/// The pause before the search for the state of deleted topics continues, after it has made no progress.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

/// Applies the partition's records from first to last, and becomes the coordinator.
#[derive(Debug, Default)]
pub struct Loader {
    table: Table,
    /// The states without a start offset.
    undecided: BTreeSet<ShareKey>,
    has_lost_records: bool,
}

impl Loader {
    /// Decodes and applies the next record of the log.
    pub fn replay(&mut self, header: &BatchHeader, record: &batch::Record) -> Result<(), RecordError> {
        if header.is_control() {
            return Ok(());
        }
        let Some(key) = &record.key else { return Ok(()) };
        if let Some(decoded) = Record::decode(key, record.value.as_deref())? {
            self.apply(decoded);
        }
        Ok(())
    }

    pub fn apply(&mut self, record: Record) {
        if record.value.as_ref().is_some_and(|stored| stored.snapshot.progress.start_offset.is_none()) {
            self.undecided.insert(record.key.clone())
        } else {
            self.undecided.remove(&record.key)
        };
        self.table.apply(record);
    }

    /// Skips records that cannot be read. They may contain the start offset that a leader chose for any state loaded so far, and
    /// choosing again by `share.auto.offset.reset` could skip records.
    pub fn skip_lost_records(&mut self) {
        for key in &std::mem::take(&mut self.undecided) {
            self.table.default_to_zero(key);
        }
        self.has_lost_records = true;
    }

    /// Creates the coordinator, once all records up to the log end offset are applied and committed.
    pub fn finish_loading(self, now: Instant) -> Coordinator {
        let sweep = Sweep { at: Some(now), ..Sweep::default() };
        Coordinator {
            table: self.table,
            has_lost_records: self.has_lost_records,
            appends: BTreeMap::new(),
            busy: BTreeSet::new(),
            deletions: Deletions::default(),
            next_token: 0,
            sweep,
        }
    }
}

/// The loaded share-partitions of one partition. The coordinator does no I/O itself.
#[derive(Debug)]
pub struct Coordinator {
    table: Table,
    /// Whether a state may be missing only because the load could not read it.
    has_lost_records: bool,
    appends: BTreeMap<AppendToken, PendingAppend>,
    /// The keys of the records in `appends`.
    busy: BTreeSet<ShareKey>,
    deletions: Deletions,
    next_token: u64,
    sweep: Sweep,
}

impl Reload for Coordinator {
    fn compare_with_log(&self, log: &[Logged], _: Instant) -> Result<(), String> {
        let Coordinator {
            table,
            busy,
            has_lost_records: _,
            appends: _,
            deletions: _,
            next_token: _,
            sweep: _,
        } = self;
        let mut loader = Loader::default();
        replay(log, |header, record| loader.replay(header, record))?;
        table.compare(&loader.table)?;
        same("the keys with a pending record", "the coordinator", busy, &BTreeSet::new())
    }
}

#[derive(Debug)]
struct PendingAppend {
    records: Vec<Record>,
    /// Sent once the records are committed. `None` for the sweep.
    reply: Option<(Slot, Vec<Outcome>)>,
}

/// The removal of the state of deleted topics.
#[derive(Debug, Default)]
struct Sweep {
    /// When the sweep continues. `None` while it has nothing to do, or while it waits.
    at: Option<Instant>,
    /// Whether the sweep waits for a check or an append. It looks at all topics again afterwards.
    is_waiting: bool,
    deleted: BTreeSet<TopicId>,
}

impl Sweep {
    fn wake(&mut self, now: Instant) {
        if !self.is_waiting {
            self.at.get_or_insert(now);
        }
    }

    fn resume_at(&mut self, at: Instant) {
        self.is_waiting = false;
        self.at = Some(at);
    }
}

/// Whether the node has memory for the growth that requests cause.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Memory {
    Available,
    Exhausted,
}

impl Coordinator {
    /// Handles one event. `time` is the current instant, and the wall-clock time for records. `exists` says whether this node's
    /// image has a topic.
    pub fn step(
        &mut self,
        event: Event,
        time: (Instant, Millis),
        exists: &dyn Fn(TopicId) -> bool,
        actions: &mut Vec<Action>,
    ) {
        let (now, wall) = time;
        let before = invariants::Before::new(self, &event, actions);
        match event {
            Event::Requests { slot, requests } => {
                self.requests(slot, requests, Memory::Available, wall, actions)
            }
            Event::Appended { token, result } => self.appended(token, result, now, exists, actions),
            Event::TopicsDeleted => self.sweep.wake(now),
            Event::TopicsChecked { deleted } => {
                self.sweep.resume_at(if deleted.is_empty() { now + SWEEP_PAUSE } else { now });
                self.sweep.deleted.extend(deleted);
            }
            Event::DeadlineReached => {
                if self.sweep.at.take_if(|at| *at <= now).is_some() {
                    self.continue_sweep(now, exists, actions);
                }
            }
        }
        if cfg!(debug_assertions) {
            self.check_step(before, exists, actions);
        }
    }

    /// The time of the next [`Event::DeadlineReached`].
    pub fn next_deadline(&self) -> Option<Instant> {
        self.sweep.at
    }

    /// The number of appends without an outcome.
    pub fn uncommitted(&self) -> usize {
        self.appends.len()
    }

    /// The number of share-partitions with a state.
    pub fn partition_count(&self) -> usize {
        self.table.count()
    }

    /// Returns the estimated memory of all states. See [`crate::state_limit`].
    pub fn memory_bytes(&self) -> usize {
        self.table.bytes()
    }

    /// Returns the memory that the event would add.
    pub fn growth(&self, event: &Event) -> Growth {
        let Event::Requests { requests, .. } = event else { return Growth::NONE };
        requests.iter().map(|(key, request)| self.growth_of(key, request)).fold(Growth::NONE, Growth::plus)
    }

    /// Handles requests in place of [`Coordinator::step`], if the node has no memory for their growth. Those that need memory
    /// are `Unavailable`, and their callers repeat them.
    pub fn refuse(&mut self, event: Event, wall: Millis, actions: &mut Vec<Action>) {
        let Event::Requests { slot, requests } = event else { unreachable!("only a request has a growth") };
        self.requests(slot, requests, Memory::Exhausted, wall, actions);
    }

    fn growth_of(&self, key: &ShareKey, request: &Request) -> Growth {
        match (request, self.table.get(key)) {
            (Request::Initialize { .. } | Request::Ensure { .. }, None) => {
                Growth::new(state_bytes(key, &Progress::default()), Priority::New)
            }
            (Request::Write { progress, .. }, Some(stored)) => {
                Growth::of_change(state_bytes(key, &stored.snapshot.progress), state_bytes(key, progress))
            }
            _ => Growth::NONE,
        }
    }

    /// Ends the coordinator. All pending requests are answered with NOT_COORDINATOR.
    pub fn unload(self, actions: &mut Vec<Action>) {
        let replies = self.appends.into_values().filter_map(|append| append.reply);
        actions.extend(
            replies.map(|(slot, _)| Action::Reply { slot, response: Err(ErrorCode::NotCoordinator) }),
        );
    }

    fn requests(
        &mut self,
        slot: Slot,
        requests: Vec<(ShareKey, Request)>,
        memory: Memory,
        wall: Millis,
        actions: &mut Vec<Action>,
    ) {
        let mut records = vec![];
        let mut outcomes = Vec::with_capacity(requests.len());
        let mut bytes = 0;
        for (key, request) in requests {
            let only_reads = matches!(request, Request::Read | Request::Summarize);
            let lacks_memory = memory == Memory::Exhausted && self.growth_of(&key, &request).bytes > 0;
            let decision = if key.group.len() > NAME_LEN_MAX {
                Err(StateError::Invalid)
            } else if !only_reads && (lacks_memory || bytes > APPEND_BYTES_MAX || self.busy.contains(&key)) {
                Err(StateError::Unavailable)
            } else {
                self.decide(&key, request, wall)
            };
            outcomes.push(decision.and_then(|decision| match decision {
                Decision::Respond(snapshot) => Ok(snapshot),
                Decision::Store(value) => {
                    let record = Record { key, value: value.map(Arc::new) };
                    bytes += record.bytes();
                    if bytes > APPEND_BYTES_MAX && !records.is_empty() {
                        return Err(StateError::Unavailable);
                    }
                    self.busy.insert(record.key.clone());
                    records.push(record);
                    Ok(None)
                }
            }));
        }
        if records.is_empty() {
            actions.push(Action::Reply { slot, response: Ok(outcomes) });
        } else {
            self.append(PendingAppend { records, reply: Some((slot, outcomes)) }, actions);
        }
    }

    fn decide(&mut self, key: &ShareKey, request: Request, wall: Millis) -> Result<Decision, StateError> {
        if let Request::Delete { fence } = &request {
            self.deletions.add(key, *fence);
        }

        let uses_state = matches!(request, Request::Read | Request::Summarize | Request::Write { .. });
        match self.table.get(key) {
            None if uses_state && self.has_lost_records => {
                rules::decide(Some(&rules::substitute(wall)), request, wall)
            }
            None if self.deletions.has_overtaken(key, &request) => Err(StateError::Stale),
            stored => rules::decide(stored, request, wall),
        }
    }

    fn append(&mut self, append: PendingAppend, actions: &mut Vec<Action>) {
        let token = AppendToken(self.next_token);
        self.next_token += 1;
        actions.push(Action::Append { token, records: append.records.clone() });
        self.appends.insert(token, append);
    }

    fn appended(
        &mut self,
        token: AppendToken,
        result: Result<(), ErrorCode>,
        now: Instant,
        exists: &dyn Fn(TopicId) -> bool,
        actions: &mut Vec<Action>,
    ) {
        let Some(PendingAppend { records, reply }) = self.appends.remove(&token) else { return };
        for record in &records {
            self.busy.remove(&record.key);
        }
        if result.is_ok() {
            if records.iter().any(|record| record.value.is_some() && !exists(record.key.topic_id)) {
                self.sweep.wake(now);
            }
            for record in records {
                self.table.apply(record);
            }
        }
        match reply {
            Some((slot, outcomes)) => {
                actions.push(Action::Reply { slot, response: result.map(|()| outcomes) })
            }
            None => self.sweep.resume_at(if result.is_ok() { now } else { now + SWEEP_PAUSE }),
        }
    }

    fn continue_sweep(&mut self, now: Instant, exists: &dyn Fn(TopicId) -> bool, actions: &mut Vec<Action>) {
        let table = &self.table;
        self.sweep.deleted.retain(|topic_id| table.keys_of(*topic_id).next().is_some());
        if self.sweep.deleted.is_empty() {
            let topics: Vec<TopicId> = table.topics().filter(|topic_id| !exists(*topic_id)).collect();
            if !topics.is_empty() {
                self.sweep.is_waiting = true;
                actions.push(Action::CheckTopics { topics });
            }
            return;
        }

        let mut bytes = 0;
        let records: Vec<Record> = (self.sweep.deleted.iter().flat_map(|topic_id| table.keys_of(*topic_id)))
            .filter(|key| !self.busy.contains(*key))
            .map(|key| Record { key: key.clone(), value: None })
            .take_while(|record| {
                bytes += record.bytes();
                bytes <= APPEND_BYTES_MAX
            })
            .collect();
        if records.is_empty() {
            return self.sweep.resume_at(now + SWEEP_PAUSE);
        }
        self.busy.extend(records.iter().map(|record| record.key.clone()));
        self.sweep.is_waiting = true;
        self.append(PendingAppend { records, reply: None }, actions);
    }
}
