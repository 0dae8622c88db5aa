//! What a partition's task does for the other replicas: it sends messages to them, appends what it receives as a follower,
//! truncates its log as the replica core orders, and asks the controller for another ISR.

use std::{collections::BTreeSet, io};

use futures::{future::BoxFuture, FutureExt};
use norn_core::{
    controller::{Request, Response},
    metadata::FlushMode,
    producer::{ProducerTable, Rollback},
    replica::{Action, AlterOutcome, Body, Event, Message as ReplicaMessage},
    Millis,
};
use norn_env::{
    budget::Permit,
    clock::{self, Duration},
};
use norn_log::{LogError, LogId, PartitionLog, Visit};
use norn_protocol::{
    batch::Batch,
    types::{BrokerEpoch, NodeId, Offset, PartitionIndex},
};
use tracing::{error, info, trace, warn};

use super::{actor::Actor, repair::Repair, state::PartitionState};
use crate::{
    controller::RequestError,
    replication::{Records, ToReplica},
    ReplicaObservation,
};

/// How long the controller may take to answer an AlterPartition request. Its outcome is unknown then, and the leader asks again.
const ALTER_TIMEOUT: Duration = Duration::from_secs(5);

/// An Append of the leader, with its records.
#[derive(Debug)]
pub(crate) struct ReceivedAppend {
    pub from: NodeId,
    pub message: ReplicaMessage,
    pub batches: Vec<Batch>,
    /// For the memory of the records, until they are written.
    pub permit: Option<Permit>,
}

/// A change of the log that the replica core has ordered. The task executes it between two other operations.
#[derive(Debug)]
pub(super) enum LogOrder {
    Truncate {
        end: Offset,
        high_watermark: Offset,
        lost: i64,
    },
    Restart {
        start: Offset,
        lost: i64,
    },
    DeleteRecords {
        start: Offset,
    },
    /// Not of the core: valid records for corrupt ones.
    Repair(Box<Repair>),
}

/// The answer to an AlterPartition request, by the request's number.
pub(super) type Altering = BoxFuture<'static, (u64, AlterOutcome)>;

impl PartitionState {
    /// Executes an order of the replica core that concerns other replicas.
    pub(super) fn execute_for_replicas(&mut self, action: Action) {
        match action {
            Action::Send { to, message } => self.send(to, message),
            Action::AlterPartition { request, leader_epoch, partition_epoch, isr } => {
                if !self.controller.image().are_joiners_active(&isr) {
                    // A broker that shuts down has all records, of thousands of partitions. Each would wait for it until the
                    // controller has answered them all.
                    return self.altering.push(std::future::ready((request, AlterOutcome::Rejected)).boxed());
                }
                self.observe(|| ReplicaObservation::IsrRequested {
                    request,
                    partition_epoch,
                    isr: isr.clone(),
                });
                let (topic, partition) = (self.id.topic_id, PartitionIndex(self.id.partition));
                let alter = Request::AlterPartition { topic, partition, leader_epoch, partition_epoch, isr };
                self.alter_partition(request, alter);
            }
            Action::AppendReceived => self.is_append_accepted = true,
            Action::Truncate { end, high_watermark, lost } => {
                self.log_updates.orders.push(LogOrder::Truncate { end, high_watermark, lost });
            }
            Action::Restart { start, lost } => {
                self.log_updates.orders.push(LogOrder::Restart { start, lost })
            }
            Action::DeleteRecords { start } => {
                self.log_updates.orders.push(LogOrder::DeleteRecords { start });
            }
            Action::ReportSlowDisk { time, others } => {
                norn_env::sometimes!("disk is slower than those of the other replicas");
                warn!(
                    log = %self.id,
                    "the disk is slow: it flushes records in {time:?}, and those of the other replicas in {others:?}. This replica \
                     leaves the ISR while enough others are in it; check the disk, or raise log.dir.slow.factor"
                );
            }
            Action::TakeOffline(reason) => self.take_offline(&reason),
            other => unreachable!("{other:?} concerns this node alone"),
        }
    }

    fn send(&mut self, to: NodeId, mut message: ReplicaMessage) {
        self.note_sent(to, &message);
        if let Body::Append(append) = &mut message.body {
            // A follower's high watermark may lag by any amount, as it does after a restart.
            if norn_env::fail_point!("followers get no high watermark").is_some() {
                append.high_watermark = append.log_start;
            }
        }
        let records = match &message.body {
            Body::Append(append) if append.end > append.prev.end => Some(Records {
                log: self.log_snapshot.view.clone(),
                limit: self.log_snapshot.position_of(append.end),
            }),
            _ => None,
        };
        let pace = records.as_ref().and_then(|_| self.pace_for(to));
        let partition = (self.id.topic_id, self.id.partition);
        trace!(log = %self.id, %to, ?message, "message for another replica");
        // What a full queue or a closed connection loses is sent again.
        self.links.send(to, ToReplica { partition, message, records, pace });
    }

    fn alter_partition(&mut self, number: u64, request: Request) {
        let controller = self.controller.clone();
        let altered = async move {
            if let Some(delay) = norn_env::fail_point!("AlterPartition is lost") {
                clock::sleep(delay).await;
                return (number, AlterOutcome::Unknown);
            }
            let outcome = match controller.request(request, clock::now() + ALTER_TIMEOUT).await {
                Ok(Response::PartitionChanged { .. }) => AlterOutcome::Committed,
                Err(RequestError::Failed(_)) => AlterOutcome::Rejected,
                _ => AlterOutcome::Unknown,
            };
            (number, outcome)
        };
        self.altering.push(altered.boxed());
    }

    pub(super) fn alter_partition_answered(&mut self, request: u64, outcome: AlterOutcome) {
        if outcome == AlterOutcome::Rejected {
            self.observe(|| ReplicaObservation::IsrRejected { request });
        }
        self.step(Event::AlterPartitionAnswered { request, outcome });
    }

    /// A connection to another replica has opened or closed.
    pub(super) fn connection_changed(&mut self, node: NodeId, broker_epoch: Option<BrokerEpoch>) {
        self.step(match broker_epoch {
            Some(broker_epoch) => Event::Connected { node, broker_epoch },
            None => Event::Disconnected { node },
        });
    }
}

impl Actor {
    /// Appends the leader's records, if they continue this log.
    pub(super) async fn append_received(&mut self, received: ReceivedAppend) {
        let ReceivedAppend { from, message, batches, permit: _permit } = received;
        trace!(log = %self.state.id, %from, ?message, "records of the leader");
        self.state.is_append_accepted = false;
        self.state.step(Event::Received { from, message });
        if !std::mem::take(&mut self.state.is_append_accepted) {
            return;
        }
        if !self.state.free_space.admits_brokers() {
            // The rest is for the metadata log and for what frees space. The partition goes on with its other replicas.
            let (operation, path) = ("leave space for metadata beside", self.state.id.to_string());
            let full = LogError::Io { operation, path, source: io::ErrorKind::StorageFull.into() };
            return self.state.log_failed(&full);
        }
        let with_offset = |batch: Batch| {
            let at = batch.header.base_offset;
            (batch, at)
        };
        let batches: Vec<(Batch, Offset)> = batches.into_iter().map(with_offset).collect();
        let write = write_received(&mut self.log, &batches);
        match self.state.serve_during(write).await {
            Some(Ok(())) => {
                let now = Millis(clock::wall_ms());
                let bytes = batches.iter().map(|(batch, _)| batch.bytes.len() as u64).sum();
                self.state.free_space.appended(bytes);
                for (batch, _) in &batches {
                    self.state.producers.visit(&batch.header, now);
                }
                self.log_moved();
                self.state.step(Event::Appended { end: self.log.end() });
            }
            Some(Err(cause)) => self.state.log_failed(&cause),
            None => {}
        }
    }

    /// Executes the orders of the replica core. They may lead to further ones.
    pub(super) async fn execute_log_orders(&mut self) {
        while !self.state.is_offline && !self.state.log_updates.orders.is_empty() {
            let order = self.state.log_updates.orders.remove(0);
            if let Err(cause) = Box::pin(self.execute(order)).await {
                self.state.log_failed(&cause);
            }
        }
    }

    async fn execute(&mut self, order: LogOrder) -> Result<(), LogError> {
        let from = self.log.end();
        match order {
            LogOrder::Truncate { end, lost, .. } if end < self.log.start() => {
                // Records were deleted in the meantime, up to an offset that the leader does not have.
                Box::pin(self.execute(LogOrder::Restart { start: end, lost })).await?;
                self.state.log_start_changed(&self.log);
                Ok(())
            }
            LogOrder::Truncate { end, high_watermark, lost } => {
                let removes_all = end == self.log.start();
                let Some(truncated) = self.state.serve_during(self.log.truncate_to(end)).await else {
                    return Ok(());
                };
                let reached = truncated?;
                if reached < end && removes_all {
                    // Records were deleted up to an offset within a batch, and the truncation has removed the whole batch. A restart
                    // is for this case only, since it forgets the producers of the deleted records.
                    return Box::pin(self.execute(LogOrder::Restart { start: end, lost })).await;
                }
                if reached < end {
                    // `end` was within a batch, where no epoch of a sound log ends. The next start finds out what the log has.
                    let start = self.log.start();
                    return Err(LogError::OutOfRange { offset: end, start, end: reached });
                }
                self.log.record_high_watermark(high_watermark);
                self.truncated(from, end, lost).await
            }
            LogOrder::Restart { start, lost } => {
                let Some(restarted) = self.state.serve_during(self.log.restart(start)).await else {
                    return Ok(());
                };
                restarted?;
                self.log.record_high_watermark(start);
                self.state.producers = ProducerTable::new();
                self.truncated(from, start, lost).await
            }
            LogOrder::Repair(repair) => self.repair(*repair).await,
            LogOrder::DeleteRecords { start } => {
                if let Some(deleted) = self.state.serve_during(self.log.delete_before(start)).await {
                    deleted?;
                    self.state.log_start_changed(&self.log);
                    self.state.search_missing_now();
                }
                Ok(())
            }
        }
    }

    /// Takes over the log's new end after a truncation.
    async fn truncated(&mut self, from: Offset, end: Offset, lost: i64) -> Result<(), LogError> {
        let id = &self.state.id;
        match lost {
            0 => info!(log = %id, %from, %end, "truncated the log to what the leader has"),
            _ if self.state.config.flush_mode == FlushMode::Async => warn!(
                log = %id, %from, %end, lost,
                "truncated acknowledged records, which flush.mode=async has lost with the leader's page cache"
            ),
            _ => error!(
                log = %id, %from, %end, lost,
                "truncated committed records, which an unclean election has lost"
            ),
        }
        norn_env::sometimes!("follower truncated its log");
        let mut hidden = BTreeSet::new();
        if matches!(self.state.producers.truncate_to(end), Rollback::Rebuild) {
            norn_env::sometimes!("producers rebuilt after a truncation");
            let (now, id) = (Millis(clock::wall_ms()), self.state.id.clone());
            let mut producers = ProducerTable::new();
            let mut visit =
                |found: Visit<'_>| visit_producers((&mut producers, &mut hidden), found, now, &id);
            self.log.replay_producers(&mut visit).await?;
            self.state.producers = producers;
        }
        self.sync_submitted = self.sync_submitted.min(end);
        // What was reported during the truncation is of the log before it.
        let updates = &mut self.state.log_updates;
        updates.flushed = updates.flushed.map(|flushed| flushed.min(end));
        updates.high_watermark = updates.high_watermark.map(|to| to.min(end));
        self.log_moved();
        self.state.hide_producers(hidden);
        self.state.step(Event::Truncated);
        self.state.search_missing_now();
        Ok(())
    }

    fn log_moved(&mut self) {
        self.state.next_offset = self.log.end();
        self.state.log_changed(&self.log);
    }
}

/// Writes batches of the leader at the end of a follower's log.
async fn write_received(log: &mut PartitionLog, batches: &[(Batch, Offset)]) -> Result<(), LogError> {
    if log.epochs().last().is_some_and(|last| last.start >= log.end()) {
        // This replica led without a record, in an epoch that may be above that of the records that follow.
        log.truncate_to(log.end()).await?;
    }
    let (start, end) = (log.start(), log.end());
    let first = batches.first().map_or(end, |(batch, _)| batch.header.base_offset);
    if first < end {
        // Records were deleted up to an offset within the first batch. The log has nothing of it yet, and gets all of it.
        if start < end {
            return Err(LogError::OutOfRange { offset: first, start, end });
        }
        log.restart(first).await?;
    }
    for run in batches.chunk_by(|(one, _), (next, _)| one.header.leader_epoch == next.header.leader_epoch) {
        log.append(run, run[0].0.header.leader_epoch, None).await?;
    }
    log.delete_before(start).await?;
    Ok(())
}

/// Adds a producer snapshot or a batch of the log to the producers' states. The offsets of corrupt records, which the states
/// then lack, are added to `hidden`.
pub(super) fn visit_producers(
    (producers, hidden): (&mut ProducerTable, &mut BTreeSet<Offset>),
    found: Visit<'_>,
    now: Millis,
    log: &LogId,
) {
    match found {
        Visit::Snapshot { bytes, has_gap, is_rejected, .. } => match ProducerTable::decode(bytes) {
            Ok(snapshot) => {
                *producers = snapshot;
                if has_gap {
                    producers.accept_gaps();
                }
            }
            Err(cause) => {
                *is_rejected = true;
                warn!(%log, "a producer snapshot cannot be decoded: {cause}");
            }
        },
        Visit::Batch(header) => producers.visit(header, now),
        Visit::Corrupt { at } => {
            hidden.insert(at);
            producers.accept_gaps();
        }
    }
}
