//! The Produce requests of a partition that have no response yet.
//!
//! Each request has two phases. First the log writes its records; if that fails, the request is rejected. Then the replica
//! decides when its records are acknowledged, and identifies the request by a [`Slot`].

use std::collections::{BTreeMap, VecDeque};

use norn_core::{
    producer::ProduceError,
    replica::{Acks, Event, Replica, Slot},
};
use norn_env::{
    clock::{Duration, Instant},
    task,
};
use norn_node::observation::ReplicaObservation;
use norn_protocol::{ErrorCode, types::Offset};
use tokio::sync::oneshot;
use tracing::debug;

use crate::partition::{context::PartitionContext, mailbox::message::Produced};

/// The capacity, in requests, that an empty phase retains. More would add up over very many idle partitions.
const IDLE_CAPACITY: usize = 4;

/// A request whose records are in the current write, or a duplicate, whose original records are in the log. It does not
/// contain the records.
pub(in crate::partition) struct WritingRequest {
    pub acks: Acks,
    pub first: Offset,
    pub last: Offset,
    pub deadline: Instant,
    pub response: PendingResponse,
}

struct WrittenRequest {
    slot: Slot,
    acks: Acks,
    response: PendingResponse,
}

pub(in crate::partition) struct PendingResponse {
    pub reply: oneshot::Sender<Result<Produced, ProduceError>>,
    pub log_append_time: Option<i64>,
    pub is_duplicate: bool,
}

impl PendingResponse {
    pub fn send(self, result: Result<Offset, ErrorCode>, log_start: Offset) {
        let PendingResponse { reply, log_append_time, is_duplicate } = self;
        let produced =
            result.map(|base_offset| Produced { base_offset, log_append_time, log_start, is_duplicate });
        // The connection may have closed.
        let _ = reply.send(produced.map_err(ProduceError::Other));
    }
}

/// How long the other replicas may take to delete records. Their sender has a deadline of its own.
pub(in crate::partition) const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

/// Receives the new log start offset.
pub(in crate::partition) type DeletionReply = oneshot::Sender<Result<Offset, ErrorCode>>;

/// The requests of a partition that wait for their write or for its acknowledgement.
#[derive(Default)]
pub(in crate::partition) struct PendingAcks {
    writing: Vec<WritingRequest>,
    /// The requests of the second phase. Their slot numbers increase, and nearly all are answered in this order.
    written: VecDeque<WrittenRequest>,
    /// DeleteRecords requests, which wait until this log and all replicas in sync have deleted the records.
    deleting: BTreeMap<Slot, DeletionReply>,
    next_slot: u64,
}

/// Sends an error to a producer.
pub(in crate::partition) fn reject(
    reply: oneshot::Sender<Result<Produced, ProduceError>>,
    error: impl Into<ProduceError>,
) {
    // The connection may have closed.
    let _ = reply.send(Err(error.into()));
}

/// Shows in the wait-for report what the pending acks wait for. Pending forever.
pub(in crate::partition) fn report_pending_acks(replica: &Replica) -> impl Future<Output = ()> + use<> {
    let description = replica.describe_pending();
    let followers: Vec<_> = replica.awaited_followers().iter().map(|node| node.0).collect();
    task::wait(move || description.clone(), std::future::pending()).on_nodes(move || followers.clone())
}

impl PendingAcks {
    /// Adds a request to the first phase.
    pub fn add_writing(&mut self, request: WritingRequest) {
        // A quiet partition has one request at a time, but the vector's first growth would allocate space for four.
        if self.writing.capacity() == 0 {
            self.writing.reserve_exact(1);
            self.written.reserve_exact(1);
        }
        self.writing.push(request);
    }

    /// The earliest deadline in the first phase. The replica tracks the deadlines of the second phase.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.writing.iter().map(|request| request.deadline).min()
    }

    /// Rejects the matching requests of the first phase. The log may contain their records nevertheless.
    pub fn reject_writing(&mut self, error: ErrorCode, matches: impl Fn(&WritingRequest) -> bool) {
        for request in self.writing.extract_if(.., |request| matches(request)) {
            reject(request.response.reply, error);
        }
    }

    /// Moves all requests to the second phase. Passes an event for each to `await_ack`, which informs the replica.
    pub fn write_ended(&mut self, mut await_ack: impl FnMut(Event)) {
        for request in self.writing.drain(..) {
            let WritingRequest { acks, first, last, deadline, response } = request;
            let slot = Slot(self.next_slot);
            self.next_slot += 1;
            self.written.push_back(WrittenRequest { slot, acks, response });
            await_ack(Event::Await { slot, acks, first, last, deadline });
        }
        self.writing.shrink_to(IDLE_CAPACITY);
    }

    /// Adds a DeleteRecords request, which [`Self::respond`] answers.
    pub fn await_deletion(&mut self, reply: DeletionReply) -> Slot {
        let slot = Slot(self.next_slot);
        self.next_slot += 1;
        self.deleting.insert(slot, reply);
        slot
    }

    /// Rejects all DeleteRecords requests. The replica cannot answer one whose deletion from this log is still in progress.
    pub fn reject_deleting(&mut self, error: ErrorCode) {
        for reply in std::mem::take(&mut self.deleting).into_values() {
            norn_env::sometimes!("rare: leadership ends during a deletion of records");
            // The sender may have timed out.
            let _ = reply.send(Err(error));
        }
    }

    /// Sends the replica's response to a request of the second phase.
    pub fn respond(
        &mut self,
        context: &PartitionContext,
        slot: Slot,
        result: Result<Offset, ErrorCode>,
        log_start: Offset,
    ) {
        if let Some(reply) = self.deleting.remove(&slot) {
            if let Ok(start) = &result {
                context.observe(|| ReplicaObservation::Deleted(*start));
            }
            // The sender may have timed out.
            let _ = reply.send(result);
        } else if let Some(WrittenRequest { acks, response, .. }) = self.take_written(slot) {
            if let (Acks::All, Ok(first)) = (acks, result) {
                context.observe(|| ReplicaObservation::Acknowledged(first));
            } else if let (Acks::Leader, Ok(first)) = (acks, result) {
                context.observe(|| ReplicaObservation::AcknowledgedByLeader(first));
            }
            debug!(log = %context.id, ?result, "produce answered");
            response.send(result, log_start);
        }
    }

    fn take_written(&mut self, slot: Slot) -> Option<WrittenRequest> {
        let at = self.written.binary_search_by_key(&slot, |request| request.slot).ok()?;
        let request = self.written.remove(at);
        if self.written.is_empty() {
            self.written.shrink_to(IDLE_CAPACITY);
        }
        request
    }

    /// The number of requests in both phases.
    pub fn count(&self) -> usize {
        self.writing.len() + self.written.len() + self.deleting.len()
    }

    /// Closes all reply channels, which producers receive as NOT_LEADER_OR_FOLLOWER.
    pub fn clear(&mut self) {
        self.writing.clear();
        self.written.clear();
        self.deleting.clear();
    }
}
