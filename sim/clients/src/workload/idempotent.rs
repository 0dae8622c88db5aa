//! An idempotent producer with several requests in flight. It retries each batch unchanged until it is acknowledged.
//! After the broker rejects its next sequence, the producer starts again with a new id and new streams, and the
//! outcome of unacknowledged batches remains unknown.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use norn_env::clock;

use super::errors::{DUPLICATE_SEQUENCE, is_about_sequence, passes};
use super::{Actor, Role};
use crate::check::{Content, Event, OpGuard, Span, TopicPartition};
use crate::client::{
    ANY_VERSION, BatchSpec, CallError, Compression, Connection, Pending, ProduceResult, Sequenced,
    encode_batch, encode_keyed, produce_request,
};

/// Kafka's limit on in-flight requests that preserves the order.
const WINDOW_MAX: usize = 5;
/// The probability that a producer without unacknowledged batches bumps its epoch.
const EPOCH_RAISED: f64 = 0.1;
/// The time limit for the replicas' acknowledgements.
const TIMEOUT_MS: i32 = 3_000;

/// A partition with the producer's stream and its next record.
struct PartitionStream {
    tp: TopicPartition,
    stream: u32,
    next: u64,
}

/// An unacknowledged batch.
#[derive(Clone)]
struct Batch {
    /// The batch's number, in order of creation.
    number: u64,
    partition: usize,
    first: Content,
    count: u32,
    bytes: Bytes,
    is_retry: bool,
    /// The guard of the history operation, which finishes when the batch is dropped.
    _op: Arc<OpGuard>,
}

type InFlight<'a> = VecDeque<(Pending<'a, ProduceRequest>, Vec<Batch>)>;

/// The result of producing over one connection. A later variant overrides the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SessionEnd {
    /// All batches are acknowledged.
    Done,
    /// The connection, the leader or the sequence has changed: retry.
    Retry,
    /// The broker rejects the sequence: start again with a new id.
    StartOver,
}

struct Producer<'a> {
    actor: &'a mut Actor,
    partitions: Vec<PartitionStream>,
    /// The producer id and epoch.
    id: (i64, i16),
    pending: VecDeque<Batch>,
    batches_created: u64,
    /// The sequence of each partition's first record.
    first_sequence: i32,
}

/// Produces until the end of the faults, and then until all batches are acknowledged.
pub async fn run(actor: &mut Actor) {
    loop {
        let id = init_producer_id(actor).await;
        let Role::Idempotent { topics, .. } = actor.me.role.clone() else { return };
        let mut partitions = vec![];
        for tp in actor.partitions(&topics) {
            partitions.push(PartitionStream { tp, stream: actor.new_stream(), next: 0 });
        }

        // Some producers start near the maximum sequence number, so that it soon wraps around to 0.
        let first_sequence = if actor.cluster.rng().chance(0.2) { i32::MAX - 30 } else { 0 };
        let pending = VecDeque::new();
        let batches_created = 0;
        let mut producer = Producer { actor, partitions, id, pending, batches_created, first_sequence };
        if producer.produce().await {
            return;
        }
    }
}

/// Obtains a producer id. Retries until it succeeds.
async fn init_producer_id(actor: &mut Actor) -> (i64, i16) {
    let _op = actor.begin("get a producer id");
    loop {
        let connection = actor.cluster.any().await;
        let request = |_| {
            InitProducerIdRequest::default().with_transactional_id(None).with_transaction_timeout_ms(60_000)
        };
        if let Ok((response, _)) = actor.cluster.call(&connection, ANY_VERSION, request).await {
            if !matches!(response.error_code, 0 | 14 | 15 | 16 | 41) && !passes(response.error_code) {
                actor.unexpected(format!("InitProducerId was answered with error {}", response.error_code));
            }
            if response.error_code == 0 {
                actor.cluster.worked();
                return (response.producer_id.0, response.producer_epoch);
            }
        }
        actor.cluster.pause().await;
    }
}

impl Producer<'_> {
    /// Produces all batches. Returns false if the producer must start again with a new id.
    async fn produce(&mut self) -> bool {
        loop {
            if self.pending.is_empty() {
                if !self.actor.goes_on().await {
                    return true;
                }
                if self.actor.cluster.rng().chance(EPOCH_RAISED) {
                    self.raise_epoch();
                }
                self.create_batch();
            }

            let Some(partition) = self.pending.front().map(|batch| batch.partition) else { continue };
            let tp = self.partitions[partition].tp.clone();
            let (connection, id) = self.actor.cluster.leader(&tp.topic, tp.partition).await;
            let leader = self.actor.cluster.leader_of(&tp.topic, tp.partition);
            match self.session(&connection, leader, &tp.topic, id).await {
                SessionEnd::Done => {}
                SessionEnd::Retry => self.actor.cluster.pause().await,
                SessionEnd::StartOver => return false,
            }
        }
    }

    /// Restarts with sequence 0 in the next epoch, as clients do after some errors (KIP-360).
    fn raise_epoch(&mut self) {
        let Producer { actor, partitions, id, first_sequence, .. } = self;
        id.1 += 1;
        *first_sequence = 0;
        for at in partitions.iter_mut() {
            at.stream = actor.new_stream();
            at.next = 0;
        }
    }

    /// Creates a batch for a random partition.
    fn create_batch(&mut self) {
        let Role::Idempotent { records_max, padding_max, .. } = self.actor.me.role else { return };
        let rng = self.actor.cluster.rng().clone();
        let partition = rng.below(self.partitions.len() as u64) as usize;
        let count = rng.range(1..records_max + 1) as u32;
        let compression = compression(&rng, self.actor.plan.zstd);
        let first_sequence = self.first_sequence as u64;
        let at = &mut self.partitions[partition];
        let first = Content { client: self.actor.cluster.client(), stream: at.stream, counter: at.next };
        let (id, epoch) = self.id;
        let base = ((first_sequence + at.next) & i32::MAX as u64) as i32;
        at.next += u64::from(count);

        let encode = if self.actor.plan.is_compacted(&at.tp.topic) { encode_keyed } else { encode_batch };
        let bytes = encode(&BatchSpec {
            first,
            count,
            padding: rng.range(0..padding_max + 1) as usize,
            compression,
            producer: Some(Sequenced { id, epoch, base }),
            timestamp: clock::wall_ms(),
            scatter_ms: scatter_ms(&rng),
        });
        let tp = at.tp.clone();
        let op = Arc::new(self.actor.begin(format!("produce {first} to {tp}")));
        let at = self.actor.history().now();
        self.actor.record(Event::Produced { tp, first, count, idempotent: true, at });
        self.batches_created += 1;
        let number = self.batches_created;
        self.pending.push_back(Batch { number, partition, first, count, bytes, is_retry: false, _op: op });
    }

    /// Selects a version of Produce: one without topic ids if the topic's is unknown.
    fn version(&self, connection: &Connection, id: uuid::Uuid) -> Option<i16> {
        let floor = if self.actor.plan.zstd { 7 } else { 3 };
        let version = self.actor.cluster.version::<ProduceRequest>(connection, floor).ok()?;
        Some(if id.is_nil() { version.min(12) } else { version })
    }

    /// Sends batches and handles responses over one connection, in one version, for the partitions of one topic with this
    /// leader.
    async fn session(
        &mut self,
        connection: &Connection,
        leader: Option<i32>,
        topic: &str,
        id: uuid::Uuid,
    ) -> SessionEnd {
        let Role::Idempotent { window, acks, .. } = self.actor.me.role else { return SessionEnd::Done };
        let Some(version) = self.version(connection, id) else { return SessionEnd::Retry };
        let mut in_flight: InFlight<'_> = VecDeque::new();
        let mut failed: Vec<Batch> = vec![];
        let mut end = SessionEnd::Done;
        loop {
            // After a failure, no batch is sent until all responses have arrived.
            while failed.is_empty() && in_flight.len() < window.min(WINDOW_MAX) {
                if self.pending.is_empty() && self.actor.is_active() && self.actor.cluster.rng().chance(0.7) {
                    self.create_batch();
                }
                let batches = self.next_batches(topic, leader);
                if batches.is_empty() {
                    break;
                }
                let request = self.request(version, acks, (topic, id), &batches);
                match connection.send_at(version, &request).await {
                    Ok(pending) => in_flight.push_back((pending, batches)),
                    Err(_) => {
                        failed.extend(batches);
                        end = SessionEnd::Retry;
                    }
                }
            }
            let Some((pending, batches)) = in_flight.pop_front() else { break };
            let deadline = self.actor.cluster.deadline();
            match pending.response(deadline).await {
                Ok((response, span)) => {
                    let responses = self.actor.cluster.take_responses(topic, &response);
                    for batch in batches {
                        if let Err((batch, why)) =
                            self.record_response(batch, &responses, connection.broker(), span, &failed)
                        {
                            failed.push(batch);
                            end = end.max(why);
                        }
                    }
                }
                Err(error) => {
                    failed.extend(batches);
                    end = end.max(SessionEnd::Retry);
                    if matches!(error, CallError::Lost) {
                        connection.close();
                    }
                }
            }
            if failed.is_empty() {
                self.actor.think().await;
            }
        }
        self.pending.extend(failed.into_iter().map(|batch| Batch { is_retry: true, ..batch }));
        self.pending.make_contiguous().sort_by_key(|batch| batch.number);
        if matches!(end, SessionEnd::Retry) {
            self.actor.cluster.prepare_retry(topic);
        }
        end
    }

    fn request(
        &self,
        version: i16,
        acks: i16,
        topic: (&str, uuid::Uuid),
        batches: &[Batch],
    ) -> ProduceRequest {
        let part = |batch: &Batch| (self.partitions[batch.partition].tp.partition, batch.bytes.clone());
        produce_request(version, acks, TIMEOUT_MS, topic, batches.iter().map(part).collect())
    }

    /// Takes the next batches for a topic, at most one per partition. Stops at the first batch for another topic or another
    /// leader, since an isolated former leader would reject its sequence number.
    fn next_batches(&mut self, topic: &str, leader: Option<i32>) -> Vec<Batch> {
        let mut batches: Vec<Batch> = vec![];
        let mut partitions = BTreeSet::new();
        while let Some(next) = self.pending.front() {
            let tp = &self.partitions[next.partition].tp;
            let is_led_elsewhere = self.actor.cluster.leader_of(topic, tp.partition) != leader;
            if *tp.topic != *topic || is_led_elsewhere || !partitions.insert(next.partition) {
                break;
            }
            batches.extend(self.pending.pop_front());
        }
        batches
    }

    /// Handles the response for a batch. Returns the batch if it must be retried.
    fn record_response(
        &self,
        batch: Batch,
        responses: &[ProduceResult],
        broker: usize,
        span: Span,
        failed: &[Batch],
    ) -> Result<(), (Batch, SessionEnd)> {
        let tp = &self.partitions[batch.partition].tp;
        let Some(response) = responses.iter().find(|response| response.partition == tp.partition) else {
            self.actor.unexpected(format!("a produce to {tp} was answered without that partition"));
            return Err((batch, SessionEnd::Retry));
        };
        // After a failed batch, the sequences of later ones cannot be valid.
        let is_next = !failed.iter().any(|other| other.partition == batch.partition);
        match response.error {
            0 | DUPLICATE_SEQUENCE => {
                let tp = tp.clone();
                let first = batch.first;
                let count = batch.count;
                let base = (response.error == 0 && response.base_offset >= 0).then_some(response.base_offset);
                // For a duplicate, Kafka returns the batch's timestamp even if the topic uses CreateTime.
                let is_meant = !batch.is_retry || self.actor.plan.has_append_time(&tp.topic);
                let append_time = (is_meant && response.append_time >= 0).then_some(response.append_time);
                self.actor.record(Event::Acked { tp, first, count, base, append_time, span });
                Ok(())
            }
            error if is_about_sequence(error) && is_next => {
                let tp = tp.clone();
                let first = batch.first;
                let at = span.done;
                let error = format!("error {error}");
                self.actor.record(Event::SequenceRejected { tp, first, error, at, by: Some((broker, span)) });
                Err((batch, SessionEnd::StartOver))
            }
            error if is_about_sequence(error) || passes(error) => Err((batch, SessionEnd::Retry)),
            error => {
                let detail = format!("a produce of {} to {tp} was answered with error {error}", batch.first);
                self.actor.unexpected(detail);
                Err((batch, SessionEnd::Retry))
            }
        }
    }
}

/// A random range for the timestamps within a batch.
pub fn scatter_ms(rng: &norn_env::seeded::Stream) -> u64 {
    if rng.chance(0.3) { rng.range(1..5_000) } else { 0 }
}

/// A random codec.
pub fn compression(rng: &norn_env::seeded::Stream, zstd: bool) -> Compression {
    let codecs = if zstd { 5 } else { 4 };
    if rng.chance(0.5) { Compression::None } else { Compression::ALL[rng.below(codecs) as usize] }
}
