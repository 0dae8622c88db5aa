//! A partition's exchange with its other replicas: the messages to them, with their throttles, and the requests for another ISR.

use std::sync::Arc;

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use norn_core::{
    controller::IsrChange,
    metadata::{self, PartitionEpoch},
    replica::{AlterOutcome, Body, Event, Message, Replica},
};
use norn_env::clock::{self, Duration, Instant};
use norn_log::{Appended, LogSnapshot};
use norn_node::observation::ReplicaObservation;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId};
use tracing::trace;

use super::throttling::Paces;
use crate::{
    partition::{
        context::PartitionContext,
        mailbox::control::ControlMailbox,
        read::{follower_reads::ReadState, view::FollowerReads},
    },
    replication::{Records, Routes, Tail, ToReplica},
};

/// Sends a partition's messages to its other replicas, and its ISR changes to the controller.
#[derive(Default)]
pub(in crate::partition) struct Replication {
    routes: Routes,
    tail: Tail,
    paces: Paces,
    /// The pending AlterPartition requests, each with its number. The set is optional because even an empty one would take
    /// memory.
    altering: Option<FuturesUnordered<BoxFuture<'static, (u64, AlterOutcome)>>>,
    reads: ReadState,
}

impl Replication {
    /// Subscribes `control` to changes of the connections to the other replicas of `partition`.
    pub fn watch(
        &mut self,
        context: &PartitionContext,
        partition: &metadata::Partition,
        control: &Arc<ControlMailbox>,
    ) {
        for node in partition.replicas.iter().filter(|node| **node != context.node) {
            self.routes.watch(&context.links, *node, context.id.partition_id(), control);
        }
    }

    /// Whether the partition has had another replica since its log was opened.
    pub fn has_had_others(&self) -> bool {
        !self.routes.is_empty()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.reads.deadline()
    }

    /// Keeps the batches that the leader has just written, until they have been sent to its followers.
    pub fn keep(&mut self, context: &PartitionContext, appended: Vec<Appended>) {
        for appended in appended {
            self.tail.add(context.links.tails(), appended);
        }
    }

    pub fn has_tail(&self) -> bool {
        !self.tail.is_empty()
    }

    /// Drops the kept batches that no follower waits for. Must be called after each event.
    pub fn trim_tail(&mut self, replica: &Replica) {
        if self.has_tail() {
            self.tail.trim(replica.unsent());
        }
    }

    pub fn send(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        log: &LogSnapshot,
        to: NodeId,
        mut message: Message,
    ) {
        self.reads.note_sent(context, to, &message);
        if let Body::Append(append) = &mut message.body {
            // A follower's high watermark may lag by any amount, as it does after a restart.
            if norn_env::fail_point!("followers get no high watermark").is_some() {
                append.high_watermark = append.log_start;
            }
        }

        let has_records = matches!(&message.body, Body::Append(append) if append.end > append.prev.end);
        let pace = has_records.then(|| self.paces.pace_for(context, replica, to)).flatten();
        let records = match &message.body {
            Body::Append(append) if has_records => {
                // A throttled Append gets no chunks of the tail, because a throttle could pin their memory for minutes.
                let chunks = if pace.is_some() {
                    Default::default()
                } else {
                    self.tail.between(append.prev.end, append.end)
                };
                Some(Records { log: log.view.clone(), limit: log.position_of(append.end), chunks })
            }
            _ => None,
        };
        let partition = context.id.partition_id();
        trace!(log = %context.id, %to, ?message, "sending a message to another replica");
        // A message that is lost in a full queue or a closed connection is sent again later.
        self.routes.send(&context.links, to, ToReplica { partition, message, records, pace });
    }

    /// Asks the controller for another ISR, in the request with this number.
    pub fn alter_partition(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        number: u64,
        leader_epoch: LeaderEpoch,
        partition_epoch: PartitionEpoch,
        isr: Vec<(NodeId, BrokerEpoch)>,
    ) {
        if !context.controller.image().are_joiners_active(&isr) {
            norn_env::sometimes!("rare: inactive broker is not proposed for an ISR");
            // Reject the request locally. A broker that is shutting down is caught up on thousands of partitions, and each
            // of them would wait for that broker until the controller had rejected all their requests.
            return self.reject(number);
        }
        if self.removes_blocked_follower(context, replica, &isr) {
            norn_env::sometimes!("rare: follower that waits for a read of its leader stays in the ISR");
            // The leader asks again after a pause. It resigns if the read reaches the stall timeout.
            return self.reject(number);
        }
        context.observe(|| ReplicaObservation::IsrRequested {
            request: number,
            partition_epoch,
            isr: isr.clone(),
        });

        let PartitionId { topic, index: partition } = context.id.partition_id();
        let change = IsrChange { topic, partition, leader_epoch, partition_epoch, isr };
        let controller = context.controller.clone();
        let altered = async move {
            if let Some(delay) = norn_env::fail_point!("AlterPartition is lost") {
                clock::idle_for(delay).await;
                return (number, AlterOutcome::Unknown);
            }
            (number, controller.alter_isr(change).await)
        };
        self.altering.get_or_insert_default().push(altered.boxed());
    }

    /// Rejects the AlterPartition request with this number, without asking the controller.
    fn reject(&mut self, number: u64) {
        let response = std::future::ready((number, AlterOutcome::Rejected));
        self.altering.get_or_insert_default().push(response.boxed());
    }

    /// Whether `isr` lacks a member that has spent most of `replica.lag.time.max.ms` waiting for one read of this broker's disk.
    /// Shorter reads do not count, since a busy sender is nearly always reading. Nor do members that a handover removes.
    fn removes_blocked_follower(
        &self,
        context: &PartitionContext,
        replica: &Replica,
        isr: &[(NodeId, BrokerEpoch)],
    ) -> bool {
        let Some(partition) = replica.partition() else { return false };
        let stays = |node: &NodeId| isr.iter().any(|(member, _)| member == node);
        let blocked = self.blocked_by_read(context, context.limits.lag / 2);
        let mut removed = blocked.iter().filter(|node| partition.isr.contains(node) && !stays(node));
        removed.any(|node| !replica.is_excluded_by_handover(*node))
    }

    /// The replicas whose messages wait behind a read of this broker's disk that has taken `time`.
    pub fn blocked_by_read(&self, context: &PartitionContext, time: Duration) -> Vec<NodeId> {
        self.routes.blocked_by_read(&context.links, context.id.partition_id(), time)
    }

    /// The AlterPartition requests without a response.
    pub fn request_count(&self) -> usize {
        self.altering.as_ref().map_or(0, |responses| responses.len())
    }

    /// Waits for the response to an AlterPartition request. Pending forever if there is none. Cancel-safe.
    pub async fn next_response(&mut self, context: &PartitionContext) -> Event {
        let Some((request, outcome)) = self.altering.get_or_insert_default().next().await else {
            return std::future::pending().await;
        };
        if outcome == AlterOutcome::Rejected {
            context.observe(|| ReplicaObservation::IsrRejected { request });
        }
        Event::AlterPartitionAnswered { request, outcome }
    }

    /// How long messages take to each of the other replicas.
    pub fn delays(&self, context: &PartitionContext, now: Instant) -> Vec<(NodeId, Duration)> {
        let mut delays = self.routes.delays(context.id.partition_id());
        delays.extend(self.paces.delays(now));
        delays
    }

    pub fn paces(&self) -> &Paces {
        &self.paces
    }

    /// Updates the followers' throttles. Must be called after each event.
    pub fn update_paces(&mut self, context: &PartitionContext, replica: &Replica) {
        self.paces.update(context, replica);
    }

    pub fn reads(&self) -> &FollowerReads {
        self.reads.published()
    }

    /// See [`ReadState::link_changed`].
    pub fn link_changed(&mut self) {
        self.reads.link_changed();
    }

    /// See [`ReadState::update`].
    pub fn update_reads(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        is_isolated: bool,
        is_stopping: bool,
    ) -> bool {
        self.reads.update(context, replica, is_isolated, is_stopping)
    }
}
