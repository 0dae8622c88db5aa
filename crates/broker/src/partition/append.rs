//! The append of Produce requests: check each, assign its offsets, write all with one operation, then wait for
//! acknowledgement.
//!
//! No step between the assignment of an offset and the write can fail, since a gap in the offsets would remain.

use norn_core::{
    metadata::TimestampSource,
    producer::Verdict,
    replica::{Event, Service},
    Millis,
};
use norn_env::clock::{self, Duration};
use norn_protocol::{
    batch::{Batch, BatchHeader},
    types::Offset,
    ErrorCode,
};

use super::{
    actor::Actor,
    message::{Origin, Produce},
    pending_acks::{reject, PendingResponse, WritingRequest},
    state::PartitionState,
};

impl Actor {
    /// Appends the batches of `requests` in their order. Each request is rejected, or waits for its acknowledgement.
    pub(super) async fn append(&mut self, requests: Vec<Produce>) {
        let epoch = match self.state.replica.leads_in() {
            _ if self.state.is_offline => Err(ErrorCode::KafkaStorageError),
            leads_in => leads_in.ok_or(ErrorCode::NotLeaderOrFollower),
        };
        let epoch = match epoch {
            Ok(epoch) => epoch,
            Err(error) => {
                for Produce { batch, reply, .. } in requests {
                    self.state.rejections.add(&self.state.producers, &batch.header, error);
                    reject(reply, error);
                }
                return;
            }
        };
        self.state.follow_shutdown();
        let now = clock::wall_ms();
        let source = self.state.config.message_timestamp_type;
        let log_append_time = (source == TimestampSource::LogAppendTime).then_some(now);
        let mut batches: Vec<(Batch, Offset)> = Vec::with_capacity(requests.len());
        for request in requests {
            self.state.assign_offsets(request, now, log_append_time, &mut batches);
        }
        if !batches.is_empty() {
            let log = &mut self.log;
            let write = async {
                let written = log.append(&batches, epoch, log_append_time).await;
                if norn_env::buggify!("a write is slow to be told of") {
                    clock::sleep(Duration::from_millis(20)).await;
                }
                written
            };
            self.state.step(Event::WriteStarted);
            match self.state.serve_during(write).await {
                Some(Ok(())) => self.appended(&batches),
                Some(Err(cause)) => return self.state.log_failed(&cause),
                None => return,
            }
        }
        self.state.await_acks();
    }

    /// Updates metrics and state after a successful write.
    fn appended(&mut self, batches: &[(Batch, Offset)]) {
        let state = &mut self.state;
        let records = batches.iter().map(|(batch, _)| batch.header.record_count.max(0) as u64).sum();
        let bytes = batches.iter().map(|(batch, _)| batch.bytes.len() as u64).sum();
        let (first, end) = (batches.first().map(|(_, first)| first.0), self.log.end());
        tracing::debug!(log = %state.id, first, %end, records, bytes, "records appended");
        state.metrics.produced(records, bytes);
        state.free_space.appended(bytes);
        state.credit_moves(bytes);
        state.log_changed(&self.log);
        state.step(Event::Appended { end });
    }
}

impl PartitionState {
    /// Checks one request, while this replica leads. A new batch gets its offsets and is added to `batches`. The response to a
    /// duplicate has the offsets of the original batch. Other requests are rejected.
    pub(super) fn assign_offsets(
        &mut self,
        request: Produce,
        now: i64,
        log_append_time: Option<i64>,
        batches: &mut Vec<(Batch, Offset)>,
    ) {
        let Produce { batch, acks, deadline, origin, reply } = request;
        let header = batch.header;
        let (is_current, has_space, without_space) = match origin {
            Origin::Client => (
                self.standing.service == Service::Full,
                self.free_space.admits_clients(),
                ErrorCode::KafkaStorageError,
            ),
            // A coordinator must know that nothing was written: after other errors it reads the whole log again.
            Origin::Coordinator { epoch, incarnation } => (
                self.is_current(incarnation, epoch),
                self.free_space.admits_brokers(),
                ErrorCode::NotEnoughReplicas,
            ),
        };
        if let (true, Origin::Coordinator { incarnation, .. }) = (is_current, &origin) {
            self.observe(|| crate::ReplicaObservation::CoordinatorAppends(incarnation.0));
        }
        // The Produce handler has validated the batches of clients, but not those of coordinators.
        let is_too_large = batch.bytes.len() > self.config.max_message_bytes.max(0) as usize;
        let verdict = match self.replica.admit(acks) {
            _ if !is_current => Verdict::Rejected(ErrorCode::NotLeaderOrFollower),
            // Producers retry, so the records arrive once the settings are corrected.
            _ if self.config.is_frozen => Verdict::Rejected(without_space),
            Err(error) => Verdict::Rejected(error),
            Ok(()) if is_too_large => Verdict::Rejected(ErrorCode::MessageTooLarge),
            // The producer may send a batch again that is corrupt here, and about to be replaced.
            Ok(()) if self.repairs.blocks_producers && header.producer_id.is_some() => {
                Verdict::Rejected(ErrorCode::KafkaStorageError)
            }
            Ok(()) => self.producers.check(&header, self.next_offset),
        };
        let verdict = self.in_order(&header, verdict, (!has_space).then_some(without_space));
        let (first, last, log_append_time) = match verdict {
            Verdict::Rejected(error) => return reject(reply, error),
            Verdict::Duplicate { first, last, timestamp } => {
                norn_env::sometimes!("duplicate batch answered from the window");
                (first, last, log_append_time.map(|_| timestamp.0))
            }
            Verdict::New => {
                let mut assigned = header;
                assigned.base_offset = self.next_offset;
                assigned.max_timestamp = log_append_time.unwrap_or(header.max_timestamp);
                self.producers.record(&assigned, Millis(now));
                self.next_offset = assigned.next_offset();
                batches.push((batch, assigned.base_offset));
                (assigned.base_offset, assigned.last_offset(), log_append_time)
            }
        };
        let response = PendingResponse { reply, log_append_time };
        self.acks.writing.push(WritingRequest { acks, first, last, deadline, response });
    }

    /// The final verdict: a new batch is rejected if the disk has `no_space`, or if the batch would overtake a rejected one.
    fn in_order(&mut self, header: &BatchHeader, verdict: Verdict, no_space: Option<ErrorCode>) -> Verdict {
        let error = match verdict {
            Verdict::Rejected(error) => Some(error),
            Verdict::New => no_space.or_else(|| self.rejections.overtaken_by(&self.producers, header)),
            Verdict::Duplicate { .. } => None,
        };
        let Some(error) = error else { return verdict };
        self.rejections.add(&self.producers, header, error);
        Verdict::Rejected(error)
    }
}
