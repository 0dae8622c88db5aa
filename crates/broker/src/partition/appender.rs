//! Assigns offsets to the batches that a leader appends, and knows which coordinator may append.
//!
//! No step between the assignment of an offset and the write can fail, since a gap in the offsets would remain.

use norn_core::{
    admission::{Admission, Sender},
    metadata::{TimestampSource, TopicConfig},
    producer::{ProducerTable, Rejections, Verdict},
    replica::{Replica, Service},
    Millis,
};
use norn_protocol::{
    batch::Batch,
    types::{LeaderEpoch, Offset},
    ErrorCode,
};

use super::{
    context::PartitionContext,
    message::{CoordinatorIncarnation, Origin, Produce},
    pending_acks::{reject, PendingResponse, WritingRequest},
};
use crate::ReplicaObservation;

/// The batches of one write, with their offsets.
pub(super) struct Write {
    pub batches: Vec<(Batch, Offset)>,
    /// Set if the topic has `message.timestamp.type=LogAppendTime`.
    pub log_append_time: Option<i64>,
    now: Millis,
}

impl Write {
    pub fn new(config: &TopicConfig, now: i64, capacity: usize) -> Self {
        let log_append_time =
            (config.message_timestamp_type == TimestampSource::LogAppendTime).then_some(now);
        Write { batches: Vec::with_capacity(capacity), log_append_time, now: Millis(now) }
    }
}

/// What the other components know that decides on a batch.
pub(super) struct Conditions<'a> {
    pub context: &'a PartitionContext,
    pub replica: &'a Replica,
    pub service: Service,
    pub blocks_producers: bool,
}

/// See the module.
pub(super) struct Appender {
    /// The offset of the next record, after those of the write in progress.
    next_offset: Offset,
    rejections: Rejections,
    /// The newest coordinator that announced itself.
    coordinator: Option<CoordinatorIncarnation>,
}

impl Appender {
    pub fn new(log_end: Offset) -> Self {
        Appender { next_offset: log_end, rejections: Rejections::default(), coordinator: None }
    }

    /// The log was truncated, or has got records of the leader.
    pub fn continue_at(&mut self, log_end: Offset) {
        self.next_offset = log_end;
    }

    /// Accepts a coordinator, and rejects appends of earlier ones from now on. Returns the offset up to which the coordinator
    /// has to load the log, which includes the write in progress.
    pub fn announce(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        epoch: LeaderEpoch,
        incarnation: CoordinatorIncarnation,
    ) -> Result<Offset, ErrorCode> {
        if replica.leads_in() != Some(epoch) || self.coordinator > Some(incarnation) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.coordinator = Some(incarnation);
        context.observe(|| ReplicaObservation::CoordinatorLoads(incarnation.0));
        Ok(self.next_offset)
    }

    /// Whether a coordinator that loaded the log in `loaded_in` may still append.
    fn is_current(
        &self,
        replica: &Replica,
        incarnation: CoordinatorIncarnation,
        loaded_in: LeaderEpoch,
    ) -> bool {
        replica.leads_in() == Some(loaded_in) && self.coordinator == Some(incarnation)
    }

    /// Rejects a request without checking it.
    pub fn reject(&mut self, producers: &ProducerTable, request: Produce, error: ErrorCode) {
        self.rejections.add(producers, &request.batch.header, error);
        reject(request.reply, error);
    }

    /// Checks one request, while this replica leads. A new batch gets its offsets and is added to `write`. The response to a
    /// duplicate has the offsets of the original batch. Other requests are rejected, and not returned.
    pub fn assign_offsets(
        &mut self,
        conditions: &Conditions<'_>,
        producers: &mut ProducerTable,
        request: Produce,
        write: &mut Write,
    ) -> Option<WritingRequest> {
        let admission = self.admission(conditions, &request);
        let Produce { batch, acks, deadline, reply, .. } = request;
        let log_append_time = write.log_append_time;
        let (first, last, log_append_time) = match admission.verdict(&batch, producers, &mut self.rejections)
        {
            Verdict::Rejected(error) => {
                reject(reply, error);
                return None;
            }
            Verdict::Duplicate { first, last, timestamp } => {
                norn_env::sometimes!("duplicate batch answered from the window");
                (first, last, log_append_time.map(|_| timestamp.0))
            }
            Verdict::New => {
                let mut assigned = batch.header;
                assigned.base_offset = self.next_offset;
                assigned.max_timestamp = log_append_time.unwrap_or(assigned.max_timestamp);
                producers.record(&assigned, write.now);
                self.next_offset = assigned.next_offset();
                write.batches.push((batch, assigned.base_offset));
                (assigned.base_offset, assigned.last_offset(), log_append_time)
            }
        };
        let response = PendingResponse { reply, log_append_time };
        Some(WritingRequest { acks, first, last, deadline, response })
    }

    fn admission<'a>(&self, conditions: &Conditions<'a>, request: &Produce) -> Admission<'a> {
        let Conditions { context, replica, service, blocks_producers } = *conditions;
        let (sender, is_current, has_space) = match request.origin {
            Origin::Client => (Sender::Client, service == Service::Full, context.free_space.admits_clients()),
            Origin::Coordinator { epoch, incarnation } => {
                let is_current = self.is_current(replica, incarnation, epoch);
                if is_current {
                    context.observe(|| ReplicaObservation::CoordinatorAppends(incarnation.0));
                }
                (Sender::Coordinator, is_current, context.free_space.admits_brokers())
            }
        };
        Admission {
            sender,
            is_current,
            has_space,
            replica: replica.admit(request.acks),
            blocks_producers,
            config: &context.config,
            next_offset: self.next_offset,
        }
    }
}
