//! The task of one share-partition.
//!
//! - It owns the [`SharePartition`]: which records are available, locked or finished.
//! - Share sessions send to it through a bounded queue. It never waits for a read or a write before it takes the next message.
//! - It sends to the share coordinator, and wakes the sessions that wait for records.
//! - It ends with the leader epoch, or when its last session is gone and all is stored. Its callers then get [`LinkError::Closed`].
//!
//! [`LinkError::Closed`]: super::LinkError::Closed

mod invariants;

use std::sync::Arc;

use norn_core::{
    metadata::GroupSettings,
    share::{
        AckType, Acks, AcquireRequest, Change, Holder, Outcome, Restriction, SharePartition, Writes, count,
    },
    share_state::Version,
};
use norn_env::{
    clock::{self, Duration, Instant},
    pending::PendingWork,
    select,
    stall::{self, MissedWakeupDetector, Work},
    task,
    watched_task::WatchedTask,
};
use norn_node::observation::ShareObservation;
use norn_partition::partition::{ReadySet, View, awaits_partition};
use norn_protocol::{ErrorCode, fetch::Part, types::Offset};
use tokio::sync::mpsc;

use super::{
    confirmations::Confirmations,
    context::Led,
    members::Members,
    message::{Acquire, Delivery, Message, Offer},
    reader::LocatedBatches,
    reads::Reads,
    store::{RETRY_PAUSE, Store, Stored},
};

/// How long a former leader tries to store the acknowledgements that it has accepted. If it fails, their records are delivered
/// again.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

enum State {
    Loading,
    /// The load has failed. The first request for records after `until` starts the next load, so idle sessions cost nothing.
    Refused {
        error: ErrorCode,
        until: Instant,
    },
    Loaded {
        records: Box<SharePartition>,
        version: Version,
        is_written_back: bool,
    },
}

/// A summary of the records that members could acquire, if any: the readable end offset, and the number of offsets available for
/// redelivery.
type Supply = Option<(Offset, usize)>;

pub(super) struct Actor {
    led: Arc<Led>,
    /// The settings of the latest request.
    settings: GroupSettings,
    state: State,
    store: Store,
    writes: Writes,
    confirmations: Confirmations,
    members: Members,
    reads: Reads,
    /// The waiting members are woken when this changes.
    supply: Supply,
    /// The supply when the current read began.
    supply_of_read: Supply,
}

impl Actor {
    pub fn new(led: Led) -> Self {
        let led = Arc::new(led);
        Actor {
            settings: led.context.defaults.of(&led.context.controller.image(), &led.key.group),
            state: State::Loading,
            store: Store::new(led.clone()),
            writes: Writes::default(),
            confirmations: Confirmations::default(),
            members: Members::default(),
            reads: Reads::new(),
            supply: None,
            supply_of_read: None,
            led,
        }
    }

    pub async fn run(mut self, mut messages: mpsc::Receiver<Message>) {
        let partition = self.led.partition.clone();
        let changes = Arc::new(ReadySet::default());
        partition.watch(&changes, 0);
        let pending = PendingWork::of(format_args!("share-partition {}", self.led.name()));
        let mut wakeup_detector = MissedWakeupDetector::default();
        let mut digest = None;
        let watched_task = WatchedTask::about("share lock expiry", || partition.id());
        loop {
            changes.take();
            let now = clock::now();
            if !self.advance(partition.view(), now) || (self.is_unused(now) && messages.is_empty()) {
                break;
            }
            pending.show(|| [("acknowledgements", self.confirmations.len())]);
            stall::inspect(|| {
                let work = Work::new("wake the members of a share group", awaits_partition(partition.id()));
                wakeup_detector.note(work, self.members.has_starved && self.has_records());
            });

            let timer = self.next_timer(now);
            if cfg!(debug_assertions) {
                self.check_timer(timer, now);
                self.check_stored(&mut digest, now);
            }
            watched_task.due_at(timer);
            select! {
                () = partition.stopped() => break,
                stored = self.store.next() => self.on_stored(stored),
                (request, found) = self.reads.next() => self.on_read(request, found),
                holder = self.members.departure() => self.on_departure(holder),
                Some(message) = task::idle(|| "a share session".into(), messages.recv()) => self.on_message(message),
                () = changes.changed() => {}
                () = sleep_until(timer) => {}
            }
        }
        watched_task.due_at(None);
        drop(messages);
        self.finish().await;
    }

    /// Updates the state from the log's view and the clock, and starts any work that is ready. Returns false if the leader epoch
    /// is over.
    fn advance(&mut self, view: Arc<View>, now: Instant) -> bool {
        if view.epoch != self.led.epoch || view.unavailable.is_some() {
            return false;
        }
        if let State::Loaded { records, .. } = &mut self.state {
            records.set_log_start(view.log_start);
            let expired = records.expire(now);
            if expired > 0 {
                norn_env::sometimes!("a lock of a share group expires");
                self.led.context.metrics.share.lock_timeouts.inc_by(expired as u64);
                // A member may have waited for the end of its own locks.
                self.members.wake_waiting();
            }
            let end = readable_end(&view, &self.settings);
            let supply = records.has_records(end, &self.settings).then_some((end, records.available()));
            if std::mem::replace(&mut self.supply, supply) != supply && supply.is_some() {
                self.members.wake_waiting();
            }
        }
        while let Some(request) = self.reads.next_request() {
            self.serve(request, &view, now);
        }
        self.store_and_confirm(now);
        if cfg!(debug_assertions) {
            self.check_invariants(&view, now);
        }
        true
    }

    fn store_and_confirm(&mut self, now: Instant) {
        let State::Loaded { records, version, .. } = &mut self.state else { return };
        for change in records.take_changes() {
            self.writes.require();
            if let Change::Unlocked(offsets, Outcome::Exhausted) = change {
                norn_env::sometimes!("a record reaches the delivery limit of a share group");
                self.led.context.metrics.share.archived.inc_by(count(&offsets) as u64);
            }
        }
        if self.writes.begin(now) {
            self.store.write(*version, records.progress());
        }
        self.confirmations.confirm(&self.led, &self.writes, now);
    }

    fn has_records(&self) -> bool {
        let State::Loaded { records, .. } = &self.state else { return false };
        records.has_records(readable_end(&self.led.partition.view(), &self.settings), &self.settings)
    }

    fn is_unused(&self, now: Instant) -> bool {
        self.members.is_empty() && (!matches!(self.state, State::Loaded { .. }) || self.writes.is_idle(now))
    }

    fn next_timer(&self, now: Instant) -> Option<Instant> {
        let State::Loaded { records, .. } = &self.state else { return None };
        records.next_expiry().into_iter().chain(self.writes.waits_until(now)).min()
    }

    fn on_message(&mut self, message: Message) {
        match message {
            Message::Join(join) => self.members.add(join, self.writes.require()),
            Message::Acquire(request) => {
                if matches!(self.state, State::Refused { until, .. } if until <= clock::now()) {
                    self.state = State::Loading;
                    self.store.load();
                }
                self.settings = request.want.settings;
                self.reads.add(request);
            }
            Message::Acknowledge { holder, acks, renewed_until, reply } => {
                let applied = match &mut self.state {
                    State::Loaded { records, .. } => {
                        records.acknowledge_and_renew(holder, &acks, renewed_until)
                    }
                    State::Loading | State::Refused { .. } => Err(acks.without_locks()),
                };
                match applied.map(|renewed| self.count_acks(&acks, renewed)) {
                    // Locks are not stored, so renewals alone need no write.
                    Ok(()) if acks.iter().next().is_none() => {
                        let _ = reply.send(Ok(()));
                    }
                    Ok(()) => self.confirmations.add(self.writes.require(), acks, reply),
                    Err(error) => {
                        let _ = reply.send(Err(error));
                    }
                }
            }
        }
    }

    fn count_acks(&self, acks: &Acks, renewed: usize) {
        let metrics = &self.led.context.metrics.share;
        if renewed > 0 {
            norn_env::sometimes!("a lock of a share group is renewed");
            metrics.renewed.inc_by(renewed as u64);
        }
        for (offsets, kind) in acks.iter() {
            let counter = match kind {
                AckType::Accept => &metrics.accepted,
                AckType::Release => &metrics.released,
                AckType::Reject => &metrics.rejected,
                AckType::Gap => continue,
            };
            counter.inc_by(count(&offsets) as u64);
        }
    }

    fn on_departure(&mut self, holder: Holder) {
        if let State::Loaded { records, .. } = &mut self.state {
            records.release_all(holder);
        }
    }

    /// Answers a request for records, or begins its read.
    fn serve(&mut self, request: Acquire, view: &Arc<View>, now: Instant) {
        let holder = request.holder;
        let Some((admission, requested)) = self.members.requested(holder, request.want.received, now) else {
            return;
        };
        let offer = match &self.state {
            State::Refused { error, .. } => Err(*error),
            State::Loading => Ok(Offer::Postponed),
            State::Loaded { records, .. } => {
                match records.plan(
                    readable_end(view, &self.settings),
                    request.want.records_max,
                    &self.settings,
                ) {
                    None => Ok(Offer::Nothing),
                    Some(_) if !self.writes.permits_delivery(admission, requested) => Ok(Offer::Postponed),
                    Some(plan) => {
                        self.members.set_postponed(holder, None);
                        self.supply_of_read = self.supply;
                        let waker = self.members.waker(holder);
                        return self.reads.begin(request, waker, self.led.clone(), view.clone(), plan);
                    }
                }
            }
        };
        self.members.set_postponed(holder, matches!(offer, Ok(Offer::Postponed)).then_some(requested));
        self.members.set_waiting(holder);
        self.members.has_starved |= matches!(offer, Ok(Offer::Nothing));
        let _ = request.reply.send(offer);
    }

    fn on_read(&mut self, request: Acquire, found: Result<LocatedBatches, ErrorCode>) {
        if !request.reply.is_closed() && self.members.contains(request.holder) {
            let offer = found.map(|found| {
                let offer = self.offer(&request, &found);
                if cfg!(debug_assertions) {
                    self.check_offer(&request, &found, &offer);
                }
                offer
            });
            let _ = request.reply.send(offer);
        }
    }

    /// Locks the records that a read has found for the member, and returns the reply.
    fn offer(&mut self, request: &Acquire, found: &LocatedBatches) -> Offer {
        let Acquire { holder, want, .. } = request;
        let State::Loaded { records, .. } = &mut self.state else {
            unreachable!("an unload cancels the read")
        };
        if found.spans.is_empty() || (!found.is_full && (1..want.bytes_min).contains(&found.bytes)) {
            if self.supply == self.supply_of_read {
                self.members.set_waiting(*holder);
            } else {
                self.members.wake(*holder);
            }
            return if found.is_uncached { Offer::Uncached } else { Offer::Short(found.bytes) };
        }

        let acquire = AcquireRequest {
            holder: *holder,
            is_first: want.at_least_one_batch,
            batch_size: want.batch_size,
        };
        let limit = if want.is_record_limit { want.records_max } else { usize::MAX };
        let (acquisition, restriction) =
            records.lock_at_most(limit, acquire, &found.spans, &self.settings, clock::now());
        if acquisition.ranges.is_empty() {
            return match restriction {
                Restriction::Apart => Offer::Apart,
                Restriction::Withheld => {
                    self.members.set_waiting(*holder);
                    Offer::Short(0)
                }
                Restriction::None => {
                    // Records may follow the batches that were skipped.
                    self.members.wake(*holder);
                    Offer::Nothing
                }
            };
        }

        let metrics = &self.led.context.metrics;
        for (offsets, deliveries) in &acquisition.ranges {
            metrics.share.acquired.inc_by(count(offsets) as u64);
            let first = offsets.start;
            let last = offsets.end.plus(-1);
            self.led.observe(ShareObservation::Acquired { first, last, delivery_count: *deliveries });
        }

        let batches = found.parts(&acquisition.spans);
        let bytes = batches.iter().map(Part::len).sum();
        metrics.fetched(bytes);
        self.led.partition.traffic().fetched(bytes);
        let is_apart = restriction == Restriction::Apart;
        Offer::Records(Delivery { batches, acquired: acquisition.ranges, is_apart })
    }

    fn on_stored(&mut self, stored: Stored) {
        match stored {
            Stored::Loaded { records, version, is_of_earlier_leader } => {
                if is_of_earlier_leader {
                    norn_env::sometimes!("a new leader takes over a share-partition");
                }
                self.state = State::Loaded { records, version, is_written_back: false };
                self.writes.loaded(is_of_earlier_leader);
                self.members.wake_all();
            }
            Stored::Written(written) => {
                let State::Loaded { records, version, is_written_back } = &mut self.state else { return };
                *version = written;
                if !*is_written_back {
                    *is_written_back = true;
                    let leader_epoch = self.led.epoch;
                    let start = records.start();
                    self.led.observe(ShareObservation::Loaded { leader_epoch, start });
                }
                self.writes.succeeded(clock::now());
                self.members.wake_postponed();
            }
            Stored::Refused(error) => {
                self.unload(State::Refused { error, until: clock::now() + RETRY_PAUSE })
            }
            Stored::Fenced => {
                self.unload(State::Loading);
                self.store.load_again();
            }
        }
    }

    /// Drops the state with its locks.
    fn unload(&mut self, next: State) {
        if let State::Loaded { is_written_back: true, .. } = std::mem::replace(&mut self.state, next) {
            self.led.observe(ShareObservation::Unloaded);
        }
        self.supply = None;
        self.reads.cancel();
        self.confirmations.abandon();
        self.members.wake_all();
    }

    /// Shuts down and wakes all members. Their acknowledgements can still be stored until the next leader takes over the state.
    async fn finish(mut self) {
        // The locks are void from now on, although the state stays for the last writes.
        self.led.observe(ShareObservation::Unloaded);
        self.reads = Reads::new();
        self.members.wake_all();
        let deadline = clock::now() + FINISH_TIMEOUT;
        loop {
            let now = clock::now();
            self.store_and_confirm(now);
            if self.confirmations.is_empty() || now >= deadline {
                break;
            }
            let timer = self.writes.waits_until(now).map_or(deadline, |until| until.min(deadline));
            select! {
                stored = self.store.next() => self.on_stored(stored),
                () = clock::idle_until(timer) => {}
            }
        }
        self.unload(State::Loading);
    }
}

fn readable_end(view: &View, settings: &GroupSettings) -> Offset {
    if settings.share_read_committed { view.last_stable } else { view.high_watermark }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => clock::idle_until(at).await,
        None => std::future::pending().await,
    }
}
