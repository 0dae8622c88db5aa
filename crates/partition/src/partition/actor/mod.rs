//! One partition, driven by its shard. No function here blocks or awaits.
//!
//! - It owns the partition's log and its [`PartitionState`].
//! - The manager and this broker's coordinators send to it through the control mailbox, which cannot fill up. Request handlers
//!   and coordinators send data through a bounded queue.
//! - It sends to the controller and to transaction coordinators, and to no other partition.
//! - One write or other operation uses the log at a time. Control messages, fsyncs and deadlines are handled meanwhile, so a disk
//!   that hangs delays only writes. Requests wait for the log only while this replica can still serve them as the leader.

pub(super) mod events;
pub(super) mod invariants;
pub(super) mod log_state;
pub(super) mod missed_wakeups;
mod rejection;

use std::{
    collections::BTreeSet,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::{FutureExt, future::BoxFuture};
use norn_core::{metadata, replica::Event};
use norn_env::{
    budget::Permit,
    clock::{self, Duration, Instant},
    memory,
    wait_report::MemberWait,
};
use norn_log::PartitionLog;
use norn_protocol::{ErrorCode, types::Offset};
use tokio::sync::{OwnedSemaphorePermit, watch};

use self::events::{before_wait, next_deadline, poll_event, tick};
use super::{
    disk::shared_dir::SharedDir,
    mailbox::message::{Message, Produce, ReceivedAppend},
    operations::{
        follow::append_received,
        kind::Operation,
        mirror::append_mirrored,
        orders::update_log,
        producers::serve_leader_request,
        retention::check_retention,
        tier::{complete_producers, lacks_producers},
    },
    settings::log_config,
    state::{PartitionState, StateSetup},
    write::{
        append::{append, append_verified},
        log_write::{LogWrite, Written},
    },
};

/// The maximum number of events per visit. After that, the shard's other partitions get their turn.
const EVENTS_PER_VISIT: usize = 16;

/// The maximum number of Produce requests per write. It bounds how long the first request waits for the last.
const REQUESTS_PER_WRITE: usize = 256;

/// A follower stops adding Appends to a write at this size, since it acknowledges nothing until the write has ended.
const RECEIVED_BYTES_PER_WRITE: usize = 256 << 10;

/// The maximum number of producer states per reply. Callers request the rest in further messages, and the partition can append
/// in between.
const PRODUCERS_PER_REPLY: usize = 1024;

/// The arguments with which a partition starts.
pub(super) struct ActorSetup {
    pub log: PartitionLog,
    pub dir: Arc<SharedDir>,
    /// Changes whenever retention is due. The value is the time after which the state of an idle producer expires.
    pub retention: watch::Receiver<Duration>,
    pub assignment: Arc<metadata::Partition>,
    pub tier: Option<metadata::Tier>,
    /// Offsets of corrupt records that were found when the log was opened.
    pub corrupt: BTreeSet<Offset>,
    /// The offsets of corrupt batches that the producer state does not include.
    pub hidden: BTreeSet<Offset>,
    /// Whether the log has lost records that other replicas may have.
    pub is_incomplete: bool,
    pub state: StateSetup,
}

/// The next step for a partition after a visit.
pub(super) enum Next {
    /// The partition needs another visit when it is woken, or at this deadline.
    Wait(Option<Instant>),
    Offload(Operation),
}

pub(super) struct Actor {
    /// The log. It is `None` while `write` owns it, and after a shutdown has dropped that write.
    pub log: Option<Box<PartitionLog>>,
    write: Option<BoxFuture<'static, Written>>,
    pub dir: Arc<SharedDir>,
    retention: watch::Receiver<Duration>,
    /// The wait for a permit to delete expired segments. The partition appends meanwhile.
    retention_permit: Option<BoxFuture<'static, OwnedSemaphorePermit>>,
    pub state: PartitionState,
    /// Whether the first assignment has yet to be applied to the log and the view.
    is_new: bool,
    /// Whether a deadline has passed since the last tick.
    is_due: bool,
    /// The time of the latest event. Reading the wait-for report causes visits without an event.
    waits_since: Instant,
    events_per_visit: usize,
}

impl Actor {
    /// Creates a partition with its first assignment.
    pub(super) fn new(setup: ActorSetup) -> Self {
        let ActorSetup { mut log, dir, retention, assignment, tier, corrupt, hidden, is_incomplete, state } =
            setup;
        // The settings may have changed while the log was being opened.
        log.set_config(log_config(&state.context.config));
        let mut state = PartitionState::new(state, &log);
        if is_incomplete {
            state.repairs.begin_restoring(&state.context);
            state.step(Event::Repairing(true));
        }
        state.follow_dir();
        state.tiering.follow(tier);
        complete_producers(&mut log, &mut state);
        state.assign(assignment);
        state.add_corrupt(corrupt);
        state.hide_producers(hidden);
        state.show_derived(&log);
        Actor {
            log: Some(Box::new(log)),
            write: None,
            dir,
            retention,
            retention_permit: None,
            state,
            is_new: true,
            is_due: false,
            waits_since: clock::now(),
            events_per_visit: norn_env::limit!("events in a visit of a partition", EVENTS_PER_VISIT, 1..4),
        }
    }

    /// The partition's name in the wait-for report.
    pub fn name(&self) -> String {
        format!("partition {}", self.state.context.id)
    }

    /// Returns what the partition has been waiting for since its last event.
    pub fn wait(&self) -> MemberWait {
        let since = self.waits_since;
        let replica = &self.state.replica;
        if replica.waiting() > 0 {
            let followers = replica.awaited_followers().iter().map(|node| node.0).collect();
            MemberWait::named(self.name(), replica.describe_pending(), since).on_nodes(followers)
        } else if self.write.is_some() {
            MemberWait::named(self.name(), "a write to its log".into(), since)
        } else {
            MemberWait::idle(self.name(), "a message to the partition".into(), since)
        }
    }

    /// If a deadline has passed, schedules a tick before the next message from the queue.
    pub fn check_deadline(&mut self, now: Instant) {
        self.is_due = next_deadline(&self.state).is_some_and(|deadline| deadline <= now);
    }

    /// Starts to load what each visit uses into the processor's cache.
    pub fn prefetch(&self) {
        memory::prefetch(&*self.state.control);
        self.state.queue.prefetch();
        self.state.publisher.prefetch();
        if let Some(log) = self.log.as_deref() {
            memory::prefetch(log);
        }
    }

    /// Handles the events that are ready.
    pub fn advance(&mut self, cx: &mut Context<'_>, now: Instant) -> Next {
        for _ in 0..self.events_per_visit {
            let Poll::Ready(needed) = self.poll_next(cx, now) else {
                return Next::Wait(before_wait(&mut self.state));
            };
            self.waits_since = now;
            if let Some(operation) = needed.or_else(|| self.after_event()) {
                return Next::Offload(operation);
            }
        }
        cx.waker().wake_by_ref();
        Next::Wait(before_wait(&mut self.state))
    }

    /// Handles the partition's most urgent event.
    ///
    /// A shard runs many partitions on one task, so a partition cannot await its events in a loop of its own.
    /// This function takes the place of that loop's biased `select!`. Its result is one of:
    ///
    /// - `Ready(None)`: an event was handled. The caller runs `after_event`, which publishes the changes.
    /// - `Ready(Some(operation))`: the next work must await the disk, so it needs a task of its own.
    /// - `Pending`: nothing is left to handle or to publish.
    ///
    /// The sources are polled in this order:
    ///
    /// 1. The first assignment of a new partition, which the log and the view have yet to follow.
    /// 2. The write in progress. Its completion returns the log, which step 5 needs.
    /// 3. Events that need no log: control messages, completed fsyncs and answers to calls. They are handled
    ///    during a write too, so a partition with a hanging disk can still resign or stop.
    /// 4. A deadline that has passed. The tick precedes the queue, because a busy queue may never be empty,
    ///    and would postpone request timeouts and replication retries indefinitely.
    /// 5. Work that needs the log, including the queue. `use_log` takes nothing while a write owns the log,
    ///    so at most one operation changes the log at a time.
    ///
    /// Invariant: after `Pending`, every future that the partition waits for has been polled with the shard's
    /// waker. Step 5 can create two kinds of future after steps 2 and 3 have run: a write, and a call such as
    /// the verification of a transaction. A future that was never polled wakes nobody, and the partition
    /// would stall until an unrelated event. The end of this function therefore polls both. Deadlines and
    /// retention checks need no waker here, because the shard watches them for all its partitions.
    fn poll_next(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<Option<Operation>> {
        let is_new = std::mem::take(&mut self.is_new);
        if is_new || self.poll_write(cx) || poll_event(&mut self.state, cx).is_ready() {
            return Poll::Ready(None);
        }
        if std::mem::take(&mut self.is_due) {
            tick(&mut self.state);
            return Poll::Ready(None);
        }

        let needed = ready!(self.use_log(cx));
        self.waits_since = now;
        if self.write.is_none() || self.poll_write(cx) {
            return Poll::Ready(needed);
        }
        // A write has started, and its completion will update the view anyway. But a request may have started a call, which
        // must be polled once.
        poll_event(&mut self.state, cx).map(|()| None)
    }

    /// Updates the log and the view after an event. Returns the operation that must run before the next event, if any.
    pub fn after_event(&mut self) -> Option<Operation> {
        let state = &mut self.state;
        let is_overdue = state.availability.is_stop_overdue();
        if let (Some(log), false) = (&mut self.log, is_overdue) {
            if let Some(order) = update_log(log, state) {
                return Some(Operation::Order(order));
            }
            if state.repairs.is_restoring() {
                state.search_replicas();
            }
        }
        state.publish();
        if let (true, Some(log), false) = (cfg!(debug_assertions), &self.log, is_overdue) {
            state.check_invariants(log);
        }

        let reason = state.availability.stop_reason(state.leadership.is_resigning())?;
        if is_overdue {
            // The write will never be polled again, so it must release the resources that other logs wait for.
            self.write = None;
        }
        self.write.is_none().then_some(Operation::Stop(reason))
    }

    /// Returns whether a write has ended.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(write) = &mut self.write else { return false };
        let Poll::Ready(written) = write.poll_unpin(cx) else { return false };
        self.write = None;
        self.log = Some(written.finish(&mut self.state));
        true
    }

    /// Begins the next work that needs the log. Returns that work if it also needs a task.
    fn use_log(&mut self, cx: &mut Context<'_>) -> Poll<Option<Operation>> {
        let Some(log) = &mut self.log else { return Poll::Pending };
        let state = &mut self.state;
        if state.verifications.has_responses() {
            let write = append_verified(state);
            self.begin(write.map(LogWrite::Leader));
            return Poll::Ready(None);
        }

        // Retention and snapshots come before the queue, which may never be empty.
        if let Some(Poll::Ready(permit)) = self.retention_permit.as_mut().map(|wait| wait.poll_unpin(cx)) {
            self.retention_permit = None;
            return Poll::Ready(Some(Operation::Retention(permit)));
        }
        if state.log.take_retention_request() || self.retention.has_changed().unwrap_or(false) {
            let producer_ttl = *self.retention.borrow_and_update();
            let has_expired = check_retention(log, state, producer_ttl);
            if has_expired && self.retention_permit.is_none() {
                self.retention_permit = Some(self.dir.permit_retention());
            }
            return Poll::Ready(None);
        }
        if log.snapshot_due() && !state.availability.is_offline() && !state.repairs.blocks_producers() {
            return Poll::Ready(Some(Operation::ProducerSnapshot));
        }
        match state.queue.take(cx) {
            Some(message) => Poll::Ready(self.handle(message)),
            None => Poll::Pending,
        }
    }

    fn handle(&mut self, message: Message) -> Option<Operation> {
        let log = self.log.as_mut().expect("messages are not handled while a write holds the log");
        let state = &mut self.state;
        match message {
            Message::Produce(first) => self.produce(*first),
            Message::Append(first) if lacks_producers(log, state) => return Some(Operation::Seed(first)),
            Message::Append(first) => self.follow(*first),
            Message::Mirrored(request) => {
                let write = append_mirrored(state, *request);
                self.begin(write.map(LogWrite::Leader));
            }
            Message::Leader(request) => serve_leader_request(log, state, *request),
            Message::Cleaner(request) => return Some(Operation::Cleaner(request)),
            Message::SourceStart { start, reply } => return Some(Operation::SourceStart { start, reply }),
            Message::DeleteRecords { reply, .. } if state.context.is_mirrored() => {
                let _ = reply.send(Err(ErrorCode::PolicyViolation));
            }
            Message::DeleteRecords { before, reply } => {
                return Some(Operation::DeleteRecords { before, reply });
            }
            Message::DescribeProducers { after, reply } => {
                // The sender may have timed out.
                let _ = reply.send(if state.availability.is_offline() {
                    Err(ErrorCode::KafkaStorageError)
                } else {
                    Ok(state.producers.states(after, PRODUCERS_PER_REPLY))
                });
            }
        }
        None
    }

    /// Appends `first` and the Produce requests that follow it in the queue with one write.
    fn produce(&mut self, first: Produce) {
        let mut requests = vec![first];
        let requests_max =
            if norn_env::buggify!("a produce is written alone", 0.3) { 1 } else { REQUESTS_PER_WRITE };
        while requests.len() < requests_max {
            let next = self.state.queue.pop_if(|next| matches!(next, Message::Produce(_)));
            let Some(Message::Produce(next)) = next else { break };
            requests.push(*next);
        }
        let write = append(&mut self.state, requests);
        self.begin(write.map(LogWrite::Leader));
    }

    /// Like [`Actor::produce`], but for the leader's Appends.
    fn follow(&mut self, mut first: ReceivedAppend) {
        let mut permits = vec![];
        let mut bytes = first.bytes();
        while bytes < RECEIVED_BYTES_PER_WRITE {
            let next = self.state.queue.pop_if(|next| {
                let Message::Append(more) = next else { return false };
                bytes += more.bytes();
                first.extend(more)
            });
            let Some(Message::Append(next)) = next else { break };
            permits.extend(next.permit);
        }
        self.write_received(first, permits);
    }

    /// Appends the leader's records, if they continue the log. `permits` cover those that were added to the first message.
    pub fn write_received(&mut self, received: ReceivedAppend, permits: Vec<Permit>) {
        let producer_ttl = *self.retention.borrow();
        let write = append_received(&mut self.state, received, permits, producer_ttl);
        self.begin(write.map(LogWrite::Follower));
    }

    fn begin(&mut self, write: Option<LogWrite>) {
        let Some(write) = write else { return };
        let log = self.log.take().expect("one write runs at a time");
        self.write = Some(write.begin(log, &mut self.state));
    }
}
