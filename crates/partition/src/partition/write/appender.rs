//! Assigns offsets to the batches that a leader appends, and tracks which coordinator may append.
//!
//! No step between the assignment of an offset and the write can fail, since a gap in the offsets would remain.

use norn_core::{
    Millis,
    admission::{Admission, Sender},
    metadata::{TimestampSource, TopicConfig},
    producer::{
        Ending, MarkerVerdict, Markers, ProduceError, ProducerTable, Rejections, Suspect, Suspects, Verdict,
    },
    replica::{Replica, Service},
};
use norn_env::clock;
use norn_node::{observation::ReplicaObservation, status::ProducerShare};
use norn_protocol::{
    ErrorCode,
    batch::{Batch, BatchHeader, EndMarker},
    types::{LeaderEpoch, Offset},
};

use super::pending_acks::{PendingResponse, WritingRequest, reject};
use crate::partition::{
    context::PartitionContext,
    mailbox::message::{CoordinatorIncarnation, Origin, Produce},
};

/// The batches of one write, with their offsets.
pub(in crate::partition) struct Write {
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

/// The state of other components that decides whether a batch is admitted.
pub(in crate::partition) struct Conditions<'a> {
    pub context: &'a PartitionContext,
    pub replica: &'a Replica,
    pub service: Service,
    pub blocks_producers: bool,
}

/// Admits the batches that a leader appends, and assigns their offsets.
pub(in crate::partition) struct Appender {
    /// The offset of the next record, after those of the write in progress.
    next_offset: Offset,
    rejections: Rejections,
    markers: Markers,
    suspects: Suspects,
    /// The newest coordinator that announced itself.
    coordinator: Option<CoordinatorIncarnation>,
    /// The partition's part of the node's memory for producer state.
    producer_memory: ProducerShare,
}

impl Appender {
    pub fn new(context: &PartitionContext, log_end: Offset) -> Self {
        Appender {
            next_offset: log_end,
            rejections: Rejections::default(),
            markers: Markers::default(),
            suspects: Suspects::default(),
            coordinator: None,
            producer_memory: ProducerShare::new(&context.shared_status),
        }
    }

    /// Updates the partition's part of the node's memory. A follower counts too, although only a leader rejects producers.
    pub fn count_producers(&mut self, context: &PartitionContext, producers: &ProducerTable) {
        self.producer_memory.set(&context.shared_status, producers, &self.markers);
    }

    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Handles a change to another leader epoch, or the loss of leadership. Copies of the markers written so far carry an
    /// earlier epoch.
    pub fn leader_changed(&mut self, context: &PartitionContext, replica: &Replica) {
        let is_later_leader = replica.leads_in() > Some(LeaderEpoch(0));
        if is_later_leader && context.controller.image().brokers().count() > 1 {
            self.rejections.elected(clock::now());
        }
        self.markers = Markers::default();
        self.suspects = match replica.leads_in() {
            Some(_) => Suspects::new(replica.end_before_unclean_election()),
            None => Suspects::default(),
        };
    }

    pub fn suspects(&self) -> &Suspects {
        &self.suspects
    }

    pub fn clear_suspect(&mut self, suspect: &Suspect) {
        self.suspects.clear(suspect);
    }

    pub fn expire_markers(&mut self, now: Millis) {
        self.markers.expire(now);
    }

    pub fn expire_markers_early(&mut self, now: Millis) {
        self.markers.expire_early(now);
    }

    /// Sets the next offset after the log was truncated, or has received records from the leader.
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
    pub fn reject(&mut self, producers: &ProducerTable, request: Produce, error: impl Into<ProduceError>) {
        let error = error.into();
        let header = &request.batch.header;
        let error = self.rejections.reject_unchecked(producers, header, request.predecessor, error);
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
        if let Origin::Marker(ending) | Origin::CoordinatorMarker { ending, .. } = request.origin {
            let epoch = conditions.replica.leads_in().unwrap_or(LeaderEpoch::NONE);
            let mut verdict = admission.marker_verdict(&ending, epoch, producers, &self.markers);
            let is_new = matches!(verdict, MarkerVerdict::New(_));
            if is_new && !has_memory_for_marker(conditions.context, producers, &request.batch.header) {
                // The producer has no open transaction here, so no consumer waits while the coordinator retries.
                verdict = MarkerVerdict::Rejected(ErrorCode::ConcurrentTransactions);
            }
            return self.assign_marker(producers, request, ending, verdict, write);
        }

        self.rejections.note_predecessor(producers, &request.batch.header, request.predecessor, clock::now);
        let Produce { batch, acks, deadline, reply, .. } = request;
        let log_append_time = write.log_append_time;
        let verdict = admission.verdict(&batch, producers, &mut self.rejections);
        let (first, last, log_append_time) = match verdict {
            Verdict::Rejected(error) => {
                // The ISR is large enough here, so a client gets this error only for an earlier batch.
                let lacks_replicas = error == ProduceError::Other(ErrorCode::NotEnoughReplicas);
                if lacks_replicas && matches!(admission.sender, Sender::Client) {
                    norn_env::sometimes!("rare: batch stays behind one that found too few replicas");
                }
                reject(reply, error);
                return None;
            }
            Verdict::Duplicate { first, last, timestamp } => {
                norn_env::sometimes!("duplicate batch answered from the window");
                (first, last, log_append_time.map(|_| timestamp.0))
            }
            Verdict::New if self.suspects.holds_batch(producers, &batch.header) => {
                // Both kinds of sender retry the batch after this error.
                let error = match admission.sender {
                    Sender::Client => ProduceError::CoordinatorUnavailable,
                    _ => ErrorCode::ConcurrentTransactions.into(),
                };
                self.rejections.add(producers, &batch.header, error);
                reject(reply, error);
                return None;
            }
            Verdict::New
                if admission.sender == Sender::Client
                    && !has_memory_for_batch(conditions.context, producers, &batch.header) =>
            {
                // As on a full disk, the producer retries in order until its delivery timeout.
                self.rejections.add(producers, &batch.header, ErrorCode::KafkaStorageError.into());
                reject(reply, ErrorCode::KafkaStorageError);
                return None;
            }
            Verdict::New => {
                let assigned = self.add(batch, write);
                producers.record(&assigned, write.now);
                (assigned.base_offset, assigned.last_offset(), log_append_time)
            }
        };
        let response = PendingResponse { reply, log_append_time, is_duplicate: verdict != Verdict::New };
        Some(WritingRequest { acks, first, last, deadline, response })
    }

    /// Like [`Appender::assign_offsets`], but for a request whose batch is a marker.
    fn assign_marker(
        &mut self,
        producers: &mut ProducerTable,
        request: Produce,
        ending: Ending,
        verdict: MarkerVerdict,
        write: &mut Write,
    ) -> Option<WritingRequest> {
        let Produce { batch, acks, deadline, reply, .. } = request;
        let (offset, is_duplicate) = match verdict {
            MarkerVerdict::Rejected(error) => {
                reject(reply, error);
                return None;
            }
            MarkerVerdict::Repeated(offset) => {
                norn_env::sometimes!("repeated marker answered from memory");
                (offset, true)
            }
            MarkerVerdict::New(_) if self.suspects.holds_marker(producers, &ending) => {
                reject(reply, ErrorCode::ConcurrentTransactions);
                return None;
            }
            MarkerVerdict::New(marker) => {
                norn_env::sometimes!("marker appended");
                let batch = if marker == ending.marker { batch } else { marker.batch(write.now.0) };
                let assigned = self.add(batch, write);
                producers.record_marker(&assigned, &marker, write.now);
                self.markers.record(&ending, assigned.base_offset, write.now);
                (assigned.base_offset, false)
            }
        };
        let response = PendingResponse { reply, log_append_time: None, is_duplicate };
        Some(WritingRequest { acks, first: offset, last: offset, deadline, response })
    }

    /// Adds a batch of a mirror, which has the next offset already.
    pub fn add_mirrored(&mut self, producers: &mut ProducerTable, batch: Batch, write: &mut Write) {
        assert_eq!(
            batch.header.base_offset, self.next_offset,
            "a mirrored batch must keep the offsets of its source"
        );
        let marker = EndMarker::of_batch(&batch.header, &batch.bytes);
        let header = self.add(batch, write);
        match marker {
            Some(marker) => producers.record_marker(&header, &marker, write.now),
            None => producers.record(&header, write.now),
        }
    }

    /// Adds a batch to `write`. Returns its header as the log will have it.
    fn add(&mut self, batch: Batch, write: &mut Write) -> BatchHeader {
        let mut assigned = batch.header;
        assigned.base_offset = self.next_offset;
        assigned.max_timestamp = write.log_append_time.unwrap_or(assigned.max_timestamp);
        self.next_offset = assigned.next_offset();
        write.batches.push((batch, assigned.base_offset));
        assigned
    }

    fn admission<'a>(&self, conditions: &Conditions<'a>, request: &Produce) -> Admission<'a> {
        let Conditions { context, replica, service, blocks_producers } = *conditions;
        let of_coordinator = |sender, epoch, incarnation: CoordinatorIncarnation| {
            let is_current = self.is_current(replica, incarnation, epoch);
            if is_current {
                context.observe(|| ReplicaObservation::CoordinatorAppends(incarnation.0));
            }
            (sender, is_current, context.free_space.admits_brokers())
        };
        let (sender, is_current, has_space) = match request.origin {
            Origin::Client | Origin::Transaction(_) => {
                (Sender::Client, service == Service::Full, context.free_space.admits_clients())
            }
            // Consumers wait for a marker, so it may use the disk space that is off limits to clients.
            Origin::Marker(_) => {
                (Sender::Coordinator, service == Service::Full, context.free_space.admits_brokers())
            }
            Origin::Coordinator { epoch, incarnation }
            | Origin::CoordinatorMarker { epoch, incarnation, .. } => {
                of_coordinator(Sender::Coordinator, epoch, incarnation)
            }
            Origin::CoordinatorInTransaction { epoch, incarnation, verified } => {
                of_coordinator(Sender::CoordinatorInTransaction(verified), epoch, incarnation)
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
            digests: request.digests,
        }
    }
}

fn has_memory_for_batch(context: &PartitionContext, producers: &ProducerTable, batch: &BatchHeader) -> bool {
    if batch.is_transactional() && !has_memory_for_marker(context, producers, batch) {
        return false;
    }
    context.shared_status.admits_producer_state(producers.growth(batch))
}

/// Returns whether the node can remember a marker of this batch's producer. That of a known producer always fits.
fn has_memory_for_marker(context: &PartitionContext, producers: &ProducerTable, batch: &BatchHeader) -> bool {
    producers.growth(batch).bytes == 0 || context.shared_status.admits_transactional_producer()
}
