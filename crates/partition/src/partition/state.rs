//! Connects the components of a partition. None of them needs the log, so they stay responsive during a slow operation.
//!
//! Each component owns its state, and calls no other. It returns the consequences of an event, and this file passes them to the
//! other components.

use std::{collections::BTreeSet, fmt::Display, sync::Arc};

use bytes::Bytes;
use norn_core::{
    metadata,
    producer::ProducerTable,
    repair::Loss,
    replica::{Action, Event, LogStatus, Message, Replica, Slot},
};
use norn_env::{clock, pending::PendingWork, watched_task::WatchedTask};
use norn_log::{LogError, PartitionLog, SyncError};
use norn_node::{
    metrics::PartitionCount,
    observation::{DerivedObservation, ReplicaObservation},
};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, Offset},
};
use tracing::debug;

use super::{
    actor::log_state::{LogOrder, LogState, opened_log},
    cleanup::{
        compaction::{Compaction, stored_cleaned},
        tiering::Tiering,
    },
    context::PartitionContext,
    disk::availability::{Availability, Failure},
    leadership::{changes::Leadership, replication::Replication, status::LeaderStatus},
    mailbox::{control::ControlMailbox, inbox::Messages},
    producers::{
        expiry::ProducerExpiry, query::ProducerQuery, replay::forget_aborted, verifications::Verifications,
    },
    progress::ObservedReplica,
    read::{current_view::current_view, publisher::Publisher, view::PublishedView},
    repair::{Consequence, Repairs, search::SearchEnd},
    settings::replica_settings,
    write::{
        appender::Appender,
        pending_acks::{DELETION_TIMEOUT, PendingAcks},
    },
};
use crate::data_dirs::DirHealth;

/// The arguments from which a partition's state is created.
pub(super) struct StateSetup {
    pub context: PartitionContext,
    pub producers: ProducerTable,
    pub control: Arc<ControlMailbox>,
    pub queue: Messages,
    pub published: Arc<PublishedView>,
    pub dir_health: DirHealth,
}

/// The components of a partition.
pub(super) struct PartitionState {
    pub context: PartitionContext,
    pub replica: Replica,
    pub producers: ProducerTable,
    pub expiry: ProducerExpiry,
    pub producer_query: ProducerQuery,
    pub appender: Appender,
    pub verifications: Verifications,
    pub acks: PendingAcks,
    pub log: LogState,
    pub availability: Availability,
    pub replication: Replication,
    pub leadership: Leadership,
    pub repairs: Repairs,
    pub compaction: Compaction,
    pub tiering: Tiering,
    pub publisher: Publisher,
    pub leader_status: LeaderStatus,
    pub control: Arc<ControlMailbox>,
    pub queue: Messages,
    /// Whether the latest view shows suspect transactions.
    has_suspects: bool,
    /// The replica's actions, which are executed before the next event. The shard provides the buffer for each visit.
    pub actions: Vec<Action>,
    /// Reports the partition's pending work.
    pub pending_work: PendingWork,
    pub watched_task: WatchedTask,
}

impl PartitionState {
    /// The state of a partition whose log was just opened.
    pub fn new(setup: StateSetup, log: &PartitionLog) -> Self {
        let StateSetup { context, mut producers, control, queue, published, dir_health } = setup;
        forget_aborted(&mut producers, log);
        context.observe(|| ReplicaObservation::Opened);
        context.observe(|| ReplicaObservation::LogStart(log.start()));
        let settings = replica_settings(&context.config, context.limits);
        PartitionState {
            replica: Replica::new(context.node, settings, opened_log(log))
                .with_cleaned(stored_cleaned(log))
                .with_high_watermark_delay(context.limits.high_watermark_delay()),
            producers,
            expiry: ProducerExpiry::default(),
            producer_query: ProducerQuery::default(),
            appender: Appender::new(&context, log.end()),
            verifications: Verifications::default(),
            acks: PendingAcks::default(),
            log: LogState::new(log),
            availability: Availability::new(dir_health),
            replication: Replication::default(),
            leadership: Leadership::default(),
            repairs: Repairs::default(),
            compaction: Compaction::default(),
            tiering: Tiering::default(),
            watched_task: ObservedReplica::watched_task(&context.id, &published),
            publisher: Publisher::new(published, PartitionCount::new(context.metrics.clone())),
            leader_status: LeaderStatus::new(context.id.clone(), context.shared_status.clone()),
            control,
            queue,
            has_suspects: false,
            actions: vec![],
            pending_work: PendingWork::of(&context.id),
            context,
        }
    }

    /// Applies the partition's newest state in the metadata image, or defers it.
    pub fn assign(&mut self, partition: Arc<metadata::Partition>) {
        let is_new_epoch =
            self.replica.partition().is_none_or(|known| known.leader_epoch < partition.leader_epoch);
        let is_elected = is_new_epoch && partition.leader == Some(self.context.node);
        let tier = if is_elected { self.tiering.tier() } else { None };
        if tier.is_some() && self.replica.is_writing() {
            // The log can be compared with the tier only while no operation is in progress.
            return self.leadership.defer(partition);
        }

        let accepted = self.leadership.accept(&self.context, &self.replica, &self.availability, partition);
        let Some(partition) = accepted else { return };
        let previous = self.replica.leads_in();
        self.publisher.invalidate();
        self.replication.watch(&self.context, &partition, &self.control);

        self.step(match tier {
            Some(tier) => Event::ElectedWithTier { partition, tier: Box::new(tier) },
            None => Event::Assigned(partition),
        });
        if self.replica.leads_in() != previous {
            self.acks.reject_writing(ErrorCode::NotLeaderOrFollower, |_| true);
            self.acks.reject_deleting(ErrorCode::NotLeaderOrFollower);
            self.appender.leader_changed(&self.context, &self.replica);
            self.reject_unverified(ErrorCode::NotLeaderOrFollower);
        }
    }

    pub fn reject_unverified(&mut self, error: ErrorCode) {
        for request in self.verifications.cancel() {
            self.appender.reject(&self.producers, request, error);
        }
    }

    /// The epoch in which this replica may change its log for a client, or the error for that client.
    pub fn leader_epoch(&self) -> Result<LeaderEpoch, ErrorCode> {
        if self.availability.is_offline() {
            return Err(ErrorCode::KafkaStorageError);
        }
        if self.tiering.may_be_outdated(&self.context) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.replica.leads_in().ok_or(ErrorCode::NotLeaderOrFollower)
    }

    /// Whether the disk is stalled, and this replica does not lead or is resigning. If the metadata log is on the same disk, the
    /// image with the new leader never arrives. A resignation therefore takes effect at once.
    pub fn is_abandoned(&self) -> bool {
        self.availability.is_stalled()
            && (self.leadership.is_resigning() || self.replica.leads_in().is_none())
    }

    /// Passes all requests of the finished write to the replica, which decides when to acknowledge them.
    pub fn await_acks(&mut self) {
        let replica = &mut self.replica;
        let actions = &mut self.actions;
        self.acks.write_ended(|event| replica.step(event, clock::now(), actions));
        self.execute_actions();
    }

    /// Delays the reply to a DeleteRecords request until all replicas in sync have deleted the records before `start`.
    pub fn await_log_start(&mut self, start: Offset, slot: Slot) {
        let deadline = clock::now() + DELETION_TIMEOUT;
        self.step(Event::AwaitLogStart { slot, start, deadline });
    }

    /// Passes an Append of the leader to the replica. Returns whether its records continue the log.
    pub fn accepts_append(&mut self, from: NodeId, message: Message) -> bool {
        self.replica.step(Event::Received { from, message }, clock::now(), &mut self.actions);
        let is_accepted = self.actions.iter().any(|action| matches!(action, Action::AppendReceived));
        self.execute_actions();
        is_accepted
    }

    /// Informs the replica of an event, and executes its actions.
    pub fn step(&mut self, event: Event) {
        self.replica.step(event, clock::now(), &mut self.actions);
        self.execute_actions();
    }

    pub fn execute_actions(&mut self) {
        self.context.observe(|| ReplicaObservation::State(self.replica.state()));
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            self.execute(action);
        }
        self.actions = actions;
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::StartEpoch { epoch, start } => {
                norn_env::sometimes!("leader epoch started");
                debug!(log = %self.context.id, %epoch, %start, "leader epoch started");
                self.log.start_epoch(epoch, start);
                // The epoch may have waited for a truncation since its assignment.
                self.appender.leader_changed(&self.context, &self.replica);
                self.publisher.invalidate();
            }
            Action::AdvanceHighWatermark(to) => {
                debug!(log = %self.context.id, high_watermark = %to, "high watermark advanced");
                self.log.advance_high_watermark(to);
                self.producers.commit(to);
                self.publisher.invalidate();
            }
            Action::Respond { slot, result } => {
                // The view is published first, because a producer that has its response must be able to read its records.
                self.publish();
                let log_start = self.tiering.log_start(self.log.snapshot().view.start);
                self.acks.respond(&self.context, slot, result, log_start);
            }
            Action::Resign { epoch, log } => {
                self.note_resignation();
                self.leadership.resign(&self.context, epoch, log);
                self.publisher.invalidate_if(self.availability.is_stalled());
            }
            Action::ResignTo { epoch, successors, is_drained } => {
                self.note_resignation();
                self.leadership.resign_to(&self.context, epoch, successors, is_drained);
            }
            Action::ReportNoSuccessor => self.report_no_successor(),
            Action::Send { to, message } => {
                self.replication.send(&self.context, &self.replica, self.log.snapshot(), to, message);
            }
            Action::AlterPartition { request, leader_epoch, partition_epoch, isr } => {
                self.replication.alter_partition(
                    &self.context,
                    &self.replica,
                    request,
                    leader_epoch,
                    partition_epoch,
                    isr,
                );
            }
            // The caller of `accepts_append` writes the records.
            Action::AppendReceived => {}
            Action::Truncate { end, high_watermark, lost } => {
                self.log.order(LogOrder::Truncate { end, high_watermark, lost })
            }
            Action::Restart { start, lost } => self.log.order(LogOrder::Restart { start, lost }),
            Action::Pad { end, epoch } => self.log.order(LogOrder::Pad { end, epoch }),
            Action::DeleteRecords { start } => self.log.order(LogOrder::DeleteRecords { start }),
            Action::ReportSlowDisk { time, others } => self.report_slow_disk(time, others),
            Action::GiveUpEligibility => self.compaction.give_up_eligibility(&self.context),
            Action::TakeOffline(reason) => self.take_offline(Failure::Lasting, &reason),
        }
    }

    /// Handles the completion of a group commit.
    pub fn sync_ended(&mut self, synced: Result<Offset, SyncError>) {
        match synced {
            Ok(end) => {
                if let Some(began) = self.replica.flush_began() {
                    self.availability.dir.flushed(began);
                }
                debug!(log = %self.context.id, flushed = %end, "log flushed");
                self.log.flushed(end);
                self.step(Event::Flushed { end });
            }
            Err(cause) if cause.is_full => self.take_offline(Failure::DiskFull, &cause),
            Err(cause) => self.take_offline(Failure::Lasting, &cause),
        }
    }

    /// Takes the partition offline after a failed operation on its log.
    pub fn log_failed(&mut self, cause: &LogError) {
        let failure = if cause.is_full() { Failure::DiskFull } else { Failure::Lasting };
        self.take_offline(failure, cause);
    }

    /// Ends all work on the log. A failed write may have left records behind, so the log must not assign their offsets again in
    /// this epoch.
    fn take_offline(&mut self, failure: Failure, cause: &dyn Display) {
        self.availability.fail(&self.context.id, failure, cause);
        // Pending repairs and orders hold memory permits for records that will never be written.
        self.repairs.stop();
        self.log.clear_orders();
        self.publisher.invalidate();
        self.step(Event::StorageFailed);
        self.acks.reject_writing(ErrorCode::KafkaStorageError, |_| true);
        self.reject_unverified(ErrorCode::KafkaStorageError);
        // An election need not wait for the operation in progress any more, which may never end.
        if let Some(partition) = self.leadership.take_deferred() {
            self.assign(partition);
        }
    }

    /// Renews the snapshot of the log. Must be called after each operation that changed the log.
    pub fn log_changed(&mut self, log: &PartitionLog) {
        self.context.observe(|| ReplicaObservation::LogStart(log.start()));
        forget_aborted(&mut self.producers, log);
        self.log.renew_snapshot(log, self.replica.bounds().high_watermark);
        self.publisher.invalidate();
    }

    /// Passes the new log start to the replica. Must be called after records were deleted at the start of the log.
    pub fn log_start_changed(&mut self, log: &PartitionLog) {
        self.log_changed(log);
        self.step(Event::LogStartMoved { start: log.start() });
    }

    /// Reports the state that is derived from the log to the simulator, unless a write, a repair or a load of producer state is
    /// in progress.
    pub fn show_derived(&self, log: &PartitionLog) {
        let is_busy = self.replica.is_writing() || self.availability.is_offline();
        let is_lacking = self.repairs.is_active() || self.repairs.hidden_from().is_some();
        if !is_busy && !is_lacking && self.producers.unknown_below().is_none() {
            self.context.observe_derived(|| DerivedObservation::State {
                start: log.start(),
                dense_from: log.cleaning().reach.max(self.replica.cleaned().sparse_end),
                last: self.replica.state().last,
                epochs: log.view().epochs,
                producers: Box::new(self.producers.clone()),
            });
        }
    }

    /// Returns the encoded producer state for a snapshot at the log end offset.
    pub fn producer_snapshot(&self) -> Bytes {
        if self.repairs.hidden_from().is_some() {
            self.context.observe_derived(|| DerivedObservation::Incomplete(self.replica.bounds().end));
        }
        self.producers.encode()
    }

    /// The committed offset below which all producers have expired.
    pub fn producers_active_from(&self) -> Offset {
        let known = self.producers.active_from().min(self.replica.bounds().high_watermark);
        self.repairs.hidden_from().map_or(known, |hidden| hidden.min(known))
    }

    /// Adds the offsets of corrupt records that were skipped when the producer state was read from the log.
    pub fn hide_producers(&mut self, corrupt: BTreeSet<Offset>) {
        let Some(first) = corrupt.first().copied() else { return };
        self.repairs.hide(&self.context, &self.replica, first);
        self.publisher.invalidate();
        self.add_corrupt(corrupt);
    }

    pub fn add_corrupt(&mut self, offsets: BTreeSet<Offset>) {
        self.repairs.add(offsets);
        self.search_replicas();
    }

    /// Ends the pause between two searches of a repair, since the missing records may have been truncated or deleted.
    pub fn search_missing_now(&mut self) {
        if self.repairs.is_pausing() {
            self.repairs.stop();
            self.search_ended(SearchEnd::PauseOver);
        }
    }

    /// See [`Repairs::search`].
    pub fn search_replicas(&mut self) {
        // Searches continue after a reassignment has removed the last other replica, because producers may be waiting for them
        // to end.
        if !self.replication.has_had_others() || self.availability.is_offline() {
            return;
        }
        if self.repairs.begin_replay() {
            self.log.order(LogOrder::Replay);
        }

        let awaited = self.repairs.awaited();
        let restored = self.repairs.search(&self.context, &self.replica, &self.log.snapshot().view);
        self.publisher.invalidate_if(self.repairs.awaited() != awaited);
        if restored.producers {
            self.producers.all_restored();
        }
        if restored.log {
            self.publisher.invalidate();
            self.step(Event::Repairing(false));
        }
    }

    pub fn search_ended(&mut self, end: SearchEnd) {
        match self.repairs.conclude(&self.context, &self.replica, end) {
            Some(Consequence::Replace(repair)) => self.log.order(LogOrder::Repair(repair)),
            Some(Consequence::Rewrite(rewrite)) => self.log.order(LogOrder::Rewrite(rewrite)),
            Some(Consequence::Roll) => self.log.order(LogOrder::Roll),
            Some(Consequence::Lost(Loss { resigns_in, log_start })) => {
                if let Some(epoch) = resigns_in {
                    self.leadership.resign(&self.context, epoch, LogStatus::Online);
                }
                if let Some(start) = log_start {
                    self.log.order(LogOrder::DeleteRecords { start });
                }
            }
            Some(Consequence::CopyAgain { from }) => self.step(Event::RepairFailed { from }),
            None => {}
        }
        self.publisher.invalidate();
        self.search_replicas();
    }

    /// Updates the components from the replica's state. Then publishes a new view, unless the current one is up to date.
    pub fn publish(&mut self) {
        self.check_stall_ended();
        self.decline_election_if_stalled();
        self.appender.count_producers(&self.context, &self.producers);

        let context = &self.context;
        let replica = &self.replica;
        self.replication.update_paces(context, replica);
        self.replication.trim_tail(replica);
        self.leader_status.set_awaits_repair(self.repairs.blocks_producers() && replica.leads_in().is_some());
        self.leader_status.watch_followers(replica, |node, now| self.replication.paces().is_held(node, now));
        if self.leader_status.update_service(replica, &context.config) {
            self.publisher.invalidate();
            if self.leader_status.redirects() {
                norn_env::sometimes!("isolated leader sends its clients elsewhere");
                self.acks.clear();
            }
        }
        self.leader_status.continue_drains(replica);

        let is_isolated = self.leader_status.is_isolated();
        let is_stopping = self.availability.is_stopping();
        let have_reads_changed = self.replication.update_reads(context, replica, is_isolated, is_stopping);
        self.publisher.invalidate_if(have_reads_changed);
        let has_compaction_changed = self.compaction.update(context, replica, self.repairs.is_active());
        self.publisher.invalidate_if(has_compaction_changed);
        if !self.publisher.is_stale() {
            return;
        }
        self.leadership.resign_at_fail_point(context, replica);

        let view = current_view(self);
        if view.is_abandoned {
            self.acks.clear();
        }

        let milestone = Compaction::milestone(context, &view);
        let has_suspects = view.has_suspects;
        norn_env::observe!(view.positions(&context.id));
        self.publisher.publish(view, replica);
        if has_suspects && !self.has_suspects {
            context.suspected.notify_one();
        }
        self.has_suspects = has_suspects;
        self.compaction.published(context, milestone);
    }
}
