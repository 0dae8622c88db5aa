//! The state of a partition except its log. None of it needs the log, so it stays responsive during a slow log operation.

use std::{collections::BTreeSet, future::Future, pin::pin, sync::Arc};

use futures::{
    future::BoxFuture,
    stream::{FuturesOrdered, FuturesUnordered},
    StreamExt,
};
use norn_core::{
    metadata::{self, TopicConfig},
    producer::{ProducerState, ProducerTable, Rejections},
    record_rules::RecordRules,
    replica::{Acks, Action, EpochStart, Event, OpenedLog, Replica},
};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
};
use norn_log::{LogError, LogId, LogSnapshot, PartitionLog, SyncError, SyncTicket};
use norn_protocol::{
    types::{LeaderEpoch, NodeId, Offset, ProducerId},
    ErrorCode,
};
use tracing::{debug, error, info, trace, warn};

use super::{
    control_mailbox::{Announcement, ControlMailbox, ControlMessages, StopReason},
    leadership::decided,
    message::CoordinatorIncarnation,
    pending_acks::PendingAcks,
    pending_work::pending_acks,
    repair::Repairs,
    replication::{Altering, LogOrder},
    settings::{replica_settings, ReplicaLimits},
    stall::{Stall, StallDetector},
    standing::Standing,
    throttling::Paces,
    view::{PublishedView, View},
};
use crate::{
    controller::Controller,
    data_dirs::{DirStalls, FreeSpace},
    metrics::{Metrics, PartitionCount},
    replication::Links,
    Observation, ReplicaObservation,
};

/// How long a partition's task may take to stop, including its last write and sync. The manager waits a little longer.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// The producer states in one reply. Callers request the rest in further messages, between which the task appends.
const PRODUCERS_PER_REPLY: usize = 1024;

/// What a partition's state is created with.
pub(super) struct StateSetup {
    pub id: LogId,
    pub node: NodeId,
    pub producers: ProducerTable,
    pub config: TopicConfig,
    pub control: Arc<ControlMailbox>,
    pub published: Arc<PublishedView>,
    pub controller: Controller,
    pub metrics: Arc<Metrics>,
    pub free_space: FreeSpace,
    pub dir_stalls: DirStalls,
    pub limits: ReplicaLimits,
    pub links: Links,
}

/// Changes that the task applies to the log after the operation in progress.
#[derive(Default)]
pub(super) struct LogUpdates {
    /// The leader epoch that starts at this offset.
    pub epoch: Option<(LeaderEpoch, Offset)>,
    pub high_watermark: Option<Offset>,
    pub flushed: Option<Offset>,
    /// Whether the topic's settings changed.
    pub config: bool,
    pub orders: Vec<LogOrder>,
}

pub(super) struct PartitionState {
    pub id: LogId,
    pub(super) node: NodeId,
    pub replica: Replica,
    pub producers: ProducerTable,
    pub config: TopicConfig,
    pub(super) control: Arc<ControlMailbox>,
    published: Arc<PublishedView>,
    pub(super) controller: Controller,
    pub metrics: Arc<Metrics>,
    pub free_space: FreeSpace,
    /// The log after the latest operation.
    pub log_snapshot: LogSnapshot,
    /// Whether an operation on the log is in progress.
    pub(super) log_is_busy: bool,
    pub log_updates: LogUpdates,
    /// The offset of the next record, after those of the write in progress.
    pub next_offset: Offset,
    pub acks: PendingAcks,
    /// Orders of the replica, kept as a field to reuse its memory.
    actions: Vec<Action>,
    syncs: FuturesOrdered<SyncTicket>,
    stalls: StallDetector,
    pub(super) limits: ReplicaLimits,
    /// An assignment that starts a leader epoch, deferred until the write in progress ends.
    pub(super) deferred_assignment: Option<Arc<metadata::Partition>>,
    /// Connections to other replicas.
    pub(super) links: Links,
    /// The brokers whose connections are reported to this partition: those of its other replicas, present and former.
    pub(super) watched: BTreeSet<NodeId>,
    pub(super) paces: Paces,
    pub(super) altering: FuturesUnordered<Altering>,
    /// Whether the Append that was just received continues the log.
    pub(super) is_append_accepted: bool,
    pub(super) resigning: Option<BoxFuture<'static, LeaderEpoch>>,
    pub repairs: Repairs,
    pub(super) rejections: Rejections,
    /// The newest coordinator that announced itself.
    pub(super) coordinator: Option<CoordinatorIncarnation>,
    /// Whether a write or a sync failed. The task then serves nothing more, and never writes to this log again.
    pub is_offline: bool,
    /// Whether a full disk is the only cause of that.
    disk_was_full: bool,
    /// Why the task stops, and its deadline.
    pub stopping: Option<(StopReason, Instant)>,
    /// Whether the published view differs from this state.
    pub(super) view_is_stale: bool,
    count: PartitionCount,
    pub(super) standing: Standing,
    pub(super) shown: norn_env::pending::PendingWork,
}

impl PartitionState {
    /// The state of a partition whose log was just opened.
    pub fn new(setup: StateSetup, log: &PartitionLog) -> Self {
        norn_env::observe!(Observation::Replica(setup.id.clone(), ReplicaObservation::Opened));
        norn_env::observe!(Observation::Replica(setup.id.clone(), ReplicaObservation::LogStart(log.start())));
        let settings = replica_settings(&setup.config, setup.limits);
        PartitionState {
            replica: Replica::new(setup.node, settings, opened_log(log)),
            standing: Standing::new(setup.id.clone(), setup.controller.health().clone()),
            shown: norn_env::pending::PendingWork::of(&setup.id),
            id: setup.id,
            node: setup.node,
            producers: setup.producers,
            config: setup.config,
            control: setup.control,
            published: setup.published,
            controller: setup.controller,
            count: PartitionCount::new(setup.metrics.clone()),
            stalls: StallDetector::new(setup.limits.stall, setup.metrics.clone(), setup.dir_stalls),
            free_space: setup.free_space,
            limits: setup.limits,
            metrics: setup.metrics,
            log_snapshot: log.snapshot(log.start()),
            log_is_busy: false,
            log_updates: LogUpdates::default(),
            next_offset: log.end(),
            acks: PendingAcks::default(),
            actions: vec![],
            syncs: FuturesOrdered::new(),
            deferred_assignment: None,
            links: setup.links,
            watched: BTreeSet::new(),
            paces: Paces::default(),
            altering: FuturesUnordered::new(),
            is_append_accepted: false,
            resigning: None,
            repairs: Repairs::default(),
            rejections: Rejections::default(),
            coordinator: None,
            is_offline: false,
            disk_was_full: false,
            stopping: None,
            view_is_stale: true,
        }
    }

    /// Waits for an operation on the log, and handles other events meanwhile. Returns `None` if the operation exceeds the
    /// deadline of a stopping task: the operation is dropped then, which takes the log offline.
    pub async fn serve_during<T>(&mut self, operation: impl Future<Output = T>) -> Option<T> {
        let mut operation = pin!(operation);
        self.log_is_busy = true;
        self.stalls.operation_began(clock::now());
        let result = loop {
            select! {
                result = &mut operation => break Some(result),
                () = self.serve_next() => self.publish(),
            }
            if self.stopping.is_some_and(|(_, deadline)| deadline <= clock::now()) {
                break None;
            }
        };
        self.log_is_busy = false;
        self.stalls.operation_ended();
        self.check_stall();
        result
    }

    /// Waits for one event that does not need the log, and handles it. Cancel-safe.
    pub async fn serve_next(&mut self) {
        self.show_pending();
        let deadline = self.next_deadline();
        select! {
            messages = self.control.receive() => self.handle_control(messages),
            synced = next_synced(&mut self.syncs), if !self.syncs.is_empty() => self.sync_ended(synced),
            Some((request, outcome)) = self.altering.next(), if !self.altering.is_empty() => {
                self.alter_partition_answered(request, outcome);
            }
            epoch = decided(&mut self.resigning), if self.resigning.is_some() => {
                self.resigning = None;
                self.view_is_stale |= self.stalls.is_stalled();
                norn_env::sometimes!("leadership resigned");
                debug!(log = %self.id, %epoch, "resigned leadership");
            }
            end = self.repairs.search_ended(), if self.repairs.is_searching() => self.search_ended(end),
            _ = clock::sleep_until(deadline.unwrap_or_else(clock::now)), if deadline.is_some() => self.tick(),
            // Only for the wait-for report: the other arms bring what pending acks wait for.
            () = pending_acks(&self.replica), if self.replica.waiting() > 0 => {}
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        let stopping = self.stopping.map(|(_, deadline)| deadline);
        let deadlines =
            [self.acks.next_deadline(), self.replica.next_deadline(), self.stalls.deadline(), stopping];
        deadlines.into_iter().flatten().chain(self.standing.deadline()).min()
    }

    fn tick(&mut self) {
        let now = clock::now();
        self.report_delays(now);
        self.step(Event::Tick);
        self.acks.reject_writing(ErrorCode::RequestTimedOut, |request| request.deadline <= now);
        self.check_stall();
    }

    fn handle_control(&mut self, messages: ControlMessages) {
        let ControlMessages {
            assignment, config, announcement, stop, corrupt, connections, received, ..
        } = messages;
        // Settings come first: a smaller ISR may be too small for a new `min.insync.replicas`.
        if let Some(config) = config {
            self.config = *config;
            self.log_updates.config = true;
            self.view_is_stale = true;
            self.step(Event::Configured(replica_settings(&self.config, self.limits)));
        }
        if let Some(partition) = assignment {
            self.assign(partition);
        }
        if !corrupt.is_empty() {
            self.add_corrupt(corrupt);
        }
        connections.into_iter().for_each(|(node, epoch)| self.connection_changed(node, epoch));
        for (from, message) in received {
            trace!(log = %self.id, %from, ?message, "message of another replica");
            self.step(Event::Received { from, message });
        }
        if let Some(Announcement { epoch, incarnation, reply }) = announcement {
            // The coordinator may have ended.
            let _ = reply.send(self.announce(epoch, incarnation));
        }
        self.handle_standing(messages.standing);
        self.count.set_replication(self.replica.replication());
        if let Some(reason) = stop {
            self.stopping = Some((reason, clock::now() + STOP_TIMEOUT));
            if reason == StopReason::Deleted {
                norn_env::sometimes!("partition stops for its topic's deletion");
                self.acks.clear();
            }
        }
    }

    /// Why the task has to stop now, if it has to. After a full disk it first waits until the controller knows of the
    /// resignation.
    pub fn stop_reason(&self) -> Option<StopReason> {
        let disk_full = self.disk_was_full && self.resigning.is_none();
        self.stopping.map(|(reason, _)| reason).or(disk_full.then_some(StopReason::DiskFull))
    }

    /// Returns the next producer states with ids above `after`, in ascending order.
    pub fn describe_producers(&self, after: Option<ProducerId>) -> Result<Vec<ProducerState>, ErrorCode> {
        match self.is_offline {
            true => Err(ErrorCode::KafkaStorageError),
            false => Ok(self.producers.states(after, PRODUCERS_PER_REPLY)),
        }
    }

    /// Registers a ticket for a group commit.
    pub fn begin_sync(&mut self, ticket: SyncTicket) {
        self.stalls.sync_began(clock::now());
        self.syncs.push_back(ticket);
        self.step(Event::FlushStarted);
    }

    /// The number of this log's group commits in progress.
    pub fn sync_count(&self) -> usize {
        self.syncs.len()
    }

    /// Waits for the oldest group commit.
    pub async fn finish_oldest_sync(&mut self) {
        let synced = next_synced(&mut self.syncs).await;
        self.sync_ended(synced);
    }

    fn sync_ended(&mut self, synced: Result<Offset, SyncError>) {
        self.stalls.sync_ended();
        self.check_stall();
        match synced {
            Ok(end) => {
                debug!(log = %self.id, flushed = %end, "log flushed");
                self.log_updates.flushed = Some(end);
                self.step(Event::Flushed { end });
            }
            Err(cause) => self.take_offline(&cause),
        }
    }

    /// Logs when the disk stops or resumes responding. The replica decides whether to resign because of that.
    fn check_stall(&mut self) {
        let change = self.stalls.check(clock::now());
        self.view_is_stale |= change.is_some();
        match change {
            Some(Stall::Began) => {
                norn_env::sometimes!("partition stalled by its disk");
                warn!(
                    log = %self.id,
                    "the disk does not respond: a write or a sync takes longer than log.dir.stall.timeout.ms. Producers of this \
                     partition wait; check the disk"
                );
            }
            Some(Stall::Ended(after)) => info!(log = %self.id, "the disk responds again, after {after:?}"),
            None => {}
        }
    }

    /// Takes the partition offline after a failed operation on its log.
    pub fn log_failed(&mut self, cause: &LogError) {
        self.disk_was_full |= cause.is_full() && !self.is_offline;
        self.take_offline(cause);
    }

    /// The failed write may have left records behind, so the log must not assign their offsets again in this epoch.
    pub(super) fn take_offline(&mut self, cause: &dyn std::fmt::Display) {
        if !self.is_offline {
            let until =
                if self.disk_was_full { "the disk has free space" } else { "the broker is restarted" };
            norn_env::sometimes!("log taken offline");
            error!(log = %self.id, "the log is offline: {cause}; this partition is unavailable until {until}");
        }
        self.is_offline = true;
        // They hold permits for records that are not written any more.
        self.repairs.stop();
        self.log_updates.orders.clear();
        self.view_is_stale = true;
        self.step(Event::StorageFailed);
        self.acks.reject_writing(ErrorCode::KafkaStorageError, |_| true);
    }

    /// Passes all requests of the finished write to the replica, which decides when to acknowledge them.
    pub fn await_acks(&mut self) {
        let (replica, actions) = (&mut self.replica, &mut self.actions);
        self.acks.write_ended(|event| replica.step(event, clock::now(), actions));
        self.execute_actions();
    }

    /// Informs the replica of an event, and executes its orders.
    pub fn step(&mut self, event: Event) {
        self.replica.step(event, clock::now(), &mut self.actions);
        self.execute_actions();
    }

    /// Shows something to the simulator's checks.
    pub(super) fn observe(&self, observation: impl FnOnce() -> ReplicaObservation) {
        norn_env::observe!(Observation::Replica(self.id.clone(), observation()));
    }

    fn execute_actions(&mut self) {
        self.observe(|| ReplicaObservation::State(self.replica.state()));
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            match action {
                Action::StartEpoch { epoch, start } => {
                    norn_env::sometimes!("leader epoch started");
                    debug!(log = %self.id, %epoch, %start, "leader epoch started");
                    self.log_updates.epoch = Some((epoch, start));
                    self.view_is_stale = true;
                }
                Action::AdvanceHighWatermark(to) => {
                    debug!(log = %self.id, high_watermark = %to, "high watermark advanced");
                    self.log_updates.high_watermark = Some(to);
                    self.view_is_stale = true;
                }
                Action::Answer { slot, result } => {
                    // A producer with a response must be able to read its records.
                    self.publish();
                    if let Some(reply) = self.acks.take_deletion(slot) {
                        result.iter().for_each(|start| self.observe(|| ReplicaObservation::Deleted(*start)));
                        // The sender may have timed out.
                        let _ = reply.send(result);
                    } else if let Some((acks, response)) = self.acks.take_response(slot) {
                        if let (Acks::All, Ok(first)) = (acks, result) {
                            self.observe(|| ReplicaObservation::Acknowledged(first));
                        } else if let (Acks::Leader, Ok(first)) = (acks, result) {
                            self.observe(|| ReplicaObservation::AcknowledgedByLeader(first));
                        }
                        debug!(log = %self.id, ?result, "produce answered");
                        response.send(result, self.log_snapshot.view.start);
                    }
                }
                Action::Resign { epoch, is_offline } => {
                    self.resign(epoch, is_offline);
                    self.view_is_stale |= self.stalls.is_stalled();
                }
                other => self.execute_for_replicas(other),
            }
        }
        self.actions = actions;
    }

    /// Must be called after each operation that changed the log.
    pub fn log_changed(&mut self, log: &PartitionLog) {
        self.observe(|| ReplicaObservation::LogStart(log.start()));
        self.log_snapshot = log.snapshot(self.replica.bounds().high_watermark);
        self.view_is_stale = true;
    }

    /// Must be called after records were deleted at the start of the log.
    pub fn log_start_changed(&mut self, log: &PartitionLog) {
        self.log_changed(log);
        self.step(Event::LogStartMoved { start: log.start() });
    }

    /// Publishes a new view, unless the current one is up to date.
    pub fn publish(&mut self) {
        self.update_standing();
        if !std::mem::take(&mut self.view_is_stale) {
            return;
        }
        self.resign_at_fail_point();
        let bounds = self.replica.bounds();
        // The image with the new leader never arrives if the metadata log is on the same disk. So a resignation counts at once.
        let is_abandoned =
            self.stalls.is_stalled() && (self.resigning.is_some() || self.replica.leads_in().is_none());
        if is_abandoned {
            self.acks.clear();
        }
        let unavailable = match self.replica.leads_in() {
            _ if self.is_offline => Some(ErrorCode::KafkaStorageError),
            Some(_) if self.stopping.is_none() && !is_abandoned && !self.standing.redirects() => None,
            _ => Some(ErrorCode::NotLeaderOrFollower),
        };
        self.count.set(unavailable.is_none(), self.is_offline);
        self.count.set_replication(self.replica.replication());
        self.published.publish(View {
            epoch: self.replica.leads_in().unwrap_or(LeaderEpoch::NONE),
            epoch_start: self.replica.epoch_start().unwrap_or(bounds.start),
            unavailable,
            is_abandoned,
            reads: self.standing.reads.published.clone(),
            service: self.standing.service,
            log_start: bounds.start,
            last_stable: bounds.high_watermark,
            high_watermark: bounds.high_watermark,
            high_watermark_at: self.log_snapshot.position_of(bounds.high_watermark),
            log_end: bounds.end,
            record_rules: RecordRules::of(&self.config),
            missing: self.missing(),
            log: self.log_snapshot.view.clone(),
        });
    }

    /// Publishes that the partition is stopping, which ends the waits of fetchers and of the partition's coordinator.
    pub fn publish_stop(&mut self) {
        self.view_is_stale = true;
        self.publish();
    }
}

fn opened_log(log: &PartitionLog) -> OpenedLog {
    let epochs = log.epochs().iter().map(|known| EpochStart { epoch: known.epoch, start: known.start });
    OpenedLog {
        start: log.start(),
        end: log.end(),
        high_watermark: log.high_watermark(),
        epochs: epochs.collect(),
    }
}

/// Waits for the oldest group commit. Pending forever if there is none.
async fn next_synced(syncs: &mut FuturesOrdered<SyncTicket>) -> Result<Offset, SyncError> {
    match syncs.next().await {
        Some(synced) => synced,
        None => std::future::pending().await,
    }
}
