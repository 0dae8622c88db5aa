//! Produce (key 0), versions 0 to 13.
//!
//! Batches are validated here, in the order of the connection's requests, and then enter the queues of their partitions.
//! Only the acknowledgements are awaited later. The records remain slices of the request's frame.
//!
//! As in Kafka 4, Produce does not create topics, and closes the connection after an error with `acks=0`.

mod access;
mod legacy;
mod new_leaders;
mod rejection;
mod transactional;

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::{
    ProduceResponse, TopicName,
    produce_response::{PartitionProduceResponse, TopicProduceResponse},
};
use norn_config::Config;
use norn_core::{
    Millis,
    producer::{Predecessor, ProduceError},
    record_rules::Invalid,
};
use norn_env::{
    clock::{self, Duration, Instant},
    task,
};
use norn_node::{budgets::Budgets, metrics::Metrics};
use norn_partition::partition::{Acks, Origin, Partition, PartitionTable, Produce, Produced};
use norn_protocol::{
    ErrorCode,
    batch::{
        Batch, BatchError, BatchHeader, CLIENT_BUFFER_MAX, HEADER_LEN, message_set::is_message_set,
        produced_batch,
    },
    compression::{Compression, Decompressor},
    produce::{ProduceRequest, TopicRef},
    types::{ProducerId, TopicId},
};
use rejection::Rejection;
use tokio::sync::oneshot;

use super::{
    Call, FrameMemory, REQUEST_TIMEOUT, Replicas, Yielder, common::partitions::lookup::missing_here,
};
use crate::server::Reply;

/// The partition responds at the request's deadline. If its disk hangs and the request stays in the queue, the
/// handler responds this much later instead.
const GRACE: Duration = Duration::from_millis(250);

/// The maximum number of invalid records that one response lists. A few kilobytes of compressed records may contain millions of
/// them.
const RECORD_ERRORS_MAX: usize = 1000;

/// Clients before this version do not know KAFKA_STORAGE_ERROR, and would not retry.
const STORAGE_ERROR_SINCE: i16 = 4;

/// The decoder memory allowed for a batch of up to 1 MiB, and per MiB of a larger batch.
const DECODER_BYTES_PER_MIB: u64 = 80 << 20;

pub(super) async fn handle(
    call: Call,
    request: ProduceRequest,
    replicas: &Arc<Replicas>,
    budgets: &Budgets,
    config: &Config,
) -> Reply {
    let acks = Acks::try_from(request.acks);
    let open_deadline = call.deadline(request.timeout_ms);
    let deadline = match acks {
        Ok(Acks::All) => call.deadline_of_replicas(request.timeout_ms),
        _ => call.deadline(request.timeout_ms).max(call.received + REQUEST_TIMEOUT),
    };
    let transactional_id = request.transactional_id.as_ref().map(|id| id.as_str());
    let may_transact = access::check_transaction(&call.access, transactional_id).await;
    let mut appender = Appender {
        call: &call,
        budgets,
        config,
        replicas,
        transactional_id,
        deadline,
        producer: ProducerId::NONE,
        predecessor: Predecessor::Unknown,
    };
    let mut table = replicas.table();
    let mut yielder = Yielder::default();
    let mut record_errors_left = RECORD_ERRORS_MAX;
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        yielder.tick().await;
        let allowed = match may_transact {
            Ok(()) => access::check_topic(&call.access, &replicas.controller, &topic.topic).await,
            denied => denied,
        };
        let (name, id) = topic.topic.name_or_id();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for data in topic.partitions {
            yielder.tick().await;
            let index = data.index.0;
            let found = match allowed.and(acks) {
                Err(error) => Err(error),
                Ok(acks) => match resolve(replicas, &mut table, name, id, index, open_deadline).await {
                    Ok(partition) => Ok((partition, acks)),
                    Err(Unresolved::Error(error)) => Err(error),
                    Err(Unresolved::StillOpening) => return close_for_unopened(&topic.topic, index),
                },
            };
            let gaps = &call.client.produce_gaps;
            let header = data.records.as_deref().and_then(|records| BatchHeader::parse(records).ok());
            let follows_gap = header.is_some_and(|header| gaps.lock().take(&topic.topic, index, &header));
            let (partition, enqueued) = match found {
                Err(error) => (None, Err(error.into())),
                Ok((partition, acks)) => {
                    if let Some(header) = &header {
                        appender.note_producer(header.producer_id);
                    }
                    let predecessor = if follows_gap { Predecessor::Rejected } else { appender.predecessor };
                    let enqueued = appender
                        .enqueue(&partition, data.records, acks, predecessor, record_errors_left)
                        .await;
                    (Some(partition), enqueued)
                }
            };
            let append = enqueued.map_or_else(Append::Rejected, Append::Enqueued);
            if let Append::Rejected(rejection) = &append {
                record_errors_left = record_errors_left.saturating_sub(rejection.record_errors());
                if let (Some(header), true) = (header, rejection.is_sent_again()) {
                    gaps.lock().add(&topic.topic, index, &header);
                }
            }
            partitions.push(PartitionAppend { index, partition, append });
        }
        // The response future keeps no slice of the frame, so the frame's memory is released once its records are written.
        topics.push(TopicAppends { topic: topic.topic.into_owned(), partitions });
    }
    reply(&call, replicas.clone(), topics, acks == Ok(Acks::None), deadline + GRACE)
}

/// Closes the connection: the client may have sent the next batch already, which must not be appended without this one.
fn close_for_unopened(topic: &TopicRef, index: i32) -> Reply {
    Reply::Close(format!(
        "partition {index} of {topic:?} was not opened within the timeout of a Produce request"
    ))
}

/// Awaits the acknowledgements in the response.
fn reply(
    call: &Call,
    replicas: Arc<Replicas>,
    topics: Vec<TopicAppends>,
    is_unanswered: bool,
    deadline: Instant,
) -> Reply {
    let responder = call.responder();
    if is_unanswered {
        return Reply::NoResponse(Box::pin(async move {
            let response = await_appends(topics, deadline, &replicas.metrics).await;
            match first_error(&response) {
                Some(error) => Err(error),
                None => Ok(()),
            }
        }));
    }
    let client = call.client.clone();
    Reply::Pending(Box::pin(async move {
        let response = await_appends(topics, deadline, &replicas.metrics).await;
        let response = transactional::with_known_errors(response, responder.version);
        let response = match responder.version {
            new_leaders::SINCE.. => new_leaders::add(response, &replicas, &client.listener),
            ..STORAGE_ERROR_SINCE => without_storage_errors(response),
            _ => response,
        };
        responder.respond(&response)
    }))
}

fn without_storage_errors(mut response: ProduceResponse) -> ProduceResponse {
    for partition in response.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses) {
        if partition.error_code == ErrorCode::KafkaStorageError.code() {
            partition.error_code = ErrorCode::NotLeaderOrFollower.code();
        }
    }
    response
}

struct TopicAppends {
    topic: TopicRef,
    partitions: Vec<PartitionAppend>,
}

struct PartitionAppend {
    index: i32,
    /// `None` if this broker does not have the partition open.
    partition: Option<Arc<Partition>>,
    append: Append,
}

enum Append {
    Rejected(Rejection),
    /// The partition will send the outcome.
    Enqueued(oneshot::Receiver<Result<Produced, ProduceError>>),
}

/// The reason why a batch's partition could not be resolved.
enum Unresolved {
    Error(ErrorCode),
    /// The partition's log was not opened within the timeout of the request.
    StillOpening,
}

/// Looks up a partition. If this broker leads it and its log is still being opened, waits for that: rejecting one batch and
/// accepting the next would leave a gap in the records of an idempotent producer. A log that exceeds the stall timeout
/// gets the error of an offline one, so that the connection's other partitions do not wait for it.
async fn resolve(
    replicas: &Replicas,
    table: &mut Arc<PartitionTable>,
    name: Option<&str>,
    id: TopicId,
    index: i32,
    deadline: Instant,
) -> Result<Arc<Partition>, Unresolved> {
    let mut found = table.resolve(name, id, index);
    if found.is_err()
        && let Some(led) = replicas.wait_for_led_partition(name, id, index, deadline).await
    {
        *table = replicas.table();
        found = table.resolve(name, id, index);
        if found.is_err() && table.is_stalled(led) {
            return Err(Unresolved::Error(ErrorCode::KafkaStorageError));
        }
        if found.is_err() && clock::now() >= deadline {
            return Err(Unresolved::StillOpening);
        }
    }
    found.map_err(|error| {
        let image = replicas.controller.image();
        let node = replicas.controller.node();
        Unresolved::Error(missing_here(&image, node, error, name, id, index))
    })
}

/// Passes the batches of one request to their partitions.
struct Appender<'a> {
    call: &'a Call,
    budgets: &'a Budgets,
    config: &'a Config,
    replicas: &'a Replicas,
    transactional_id: Option<&'a str>,
    deadline: Instant,
    /// The producer of the current batch.
    producer: ProducerId,
    /// The broker's knowledge of that producer's earlier batches.
    predecessor: Predecessor,
}

impl Appender<'_> {
    /// Notes the producer of the next batch, which is usually the same for the whole request.
    fn note_producer(&mut self, producer: ProducerId) {
        // The Java client is never exempt: it does send to a new leader while a batch is in flight to the former one, and a retry
        // does not harm it.
        if !producer.is_some() || producer == self.producer || self.call.client.is_java() {
            return;
        }
        let id_expiration = self.config.producers.id_expiration;
        self.producer = producer;
        self.predecessor = self.replicas.arrivals.lock().note(producer, self.call.received, id_expiration);
    }

    /// Validates one partition's batch and puts it into the partition's queue. Waits while the memory budget of the log
    /// directory is exhausted or the queue is full. A rejection lists at most `record_errors_max` invalid records.
    async fn enqueue(
        &self,
        partition: &Arc<Partition>,
        records: Option<Bytes>,
        acks: Acks,
        predecessor: Predecessor,
        record_errors_max: usize,
    ) -> Result<oneshot::Receiver<Result<Produced, ProduceError>>, Rejection> {
        let Appender { call, budgets, deadline, .. } = *self;
        let (batch, converted_at) = match records {
            Some(set) if is_message_set(&set, call.version) => {
                // Boxed, so that the futures of all other requests stay small.
                let converting = Box::pin(legacy::convert(set, partition, budgets));
                let converted = clock::timeout_at(deadline + GRACE, converting).await;
                let converted = converted.map_err(|_| ErrorCode::RequestTimedOut)?;
                let (batch, now) = converted?;
                self.replicas.metrics.conversions.produced.inc_by(batch.header.record_count as u64);
                (batch, Some(now))
            }
            records => (produced_batch(records, call.version)?, None),
        };
        if partition.is_internal() {
            return Err(ErrorCode::InvalidTopicException.into());
        }

        let origin = if batch.header.is_transactional() {
            transactional::origin(call.version, self.transactional_id, partition, &batch.header)?
        } else {
            Origin::Client
        };
        let now = converted_at.unwrap_or_else(|| Millis(clock::wall_ms()));
        let batch = self.validate(partition, batch, now, record_errors_max).await?;
        let bytes = match call.memory {
            FrameMemory::Buffer => batch.bytes,
            FrameMemory::Call { .. } if converted_at.is_some() => batch.bytes,
            FrameMemory::Call { .. } => {
                let charged = budgets.charge(partition.dir(), batch.bytes);
                clock::timeout_at(deadline, charged).await.map_err(|_| ErrorCode::RequestTimedOut)?
            }
        };
        let batch = Batch { bytes, ..batch };
        let (reply, answered) = oneshot::channel();
        let produce = Produce { batch, acks, deadline, origin, predecessor, reply };
        partition.produce(produce, deadline).await?;
        Ok(answered)
    }

    /// Validates the records of a batch by the topic's current settings. Compressed records are decompressed as a stream, in
    /// bounded memory. The connection reads no further request meanwhile, which preserves their order.
    async fn validate(
        &self,
        partition: &Partition,
        batch: Batch,
        now: Millis,
        record_errors_max: usize,
    ) -> Result<Batch, Rejection> {
        let rules = match partition.view() {
            view if view.is_abandoned => return Err(ErrorCode::NotLeaderOrFollower.into()),
            view => view.record_rules,
        };
        if batch.bytes.len() > rules.batch_bytes_max {
            return Err(ProduceError::TooLarge.into());
        }
        let compressed = batch.header.compression() != Ok(Compression::None);
        let validated = if compressed && self.config.producers.trust_compressed_batches {
            rules.trust(batch, now)
        } else {
            let records = batch.clone();
            let quota = self.call.quota.clone();
            let validating = self.budgets.decoding().run(&batch, move |limit| {
                let plain_max = if limit == CLIENT_BUFFER_MAX { plain_bytes_max(&records) } else { limit };
                let validate = || rules.validate(&records, now, record_errors_max, plain_max);
                match &quota {
                    // With this limit the validation runs on a blocking thread, so its time must be measured separately from the
                    // handler's polls.
                    Some(account) if limit == CLIENT_BUFFER_MAX => account.measure(validate),
                    _ => validate(),
                }
            });
            let validated = clock::timeout_at(self.deadline + GRACE, validating).await;
            let validated = validated.map_err(|_| ErrorCode::RequestTimedOut)?;
            validated.unwrap_or_else(|| Err(Invalid::Batch(BatchError::Oversized(plain_bytes_max(&batch)))))
        };
        validated.map_err(|invalid| Rejection::invalid(invalid, partition))
    }
}

/// Returns the maximum decompressed size of a batch. A decoder uses only as much of its window as the records fill. So zstd's
/// highest level, with a window of 128 MiB, works unless a small batch would fill that window.
fn plain_bytes_max(batch: &Batch) -> u64 {
    let codec = batch.header.compression().unwrap_or_default();
    let affordable = DECODER_BYTES_PER_MIB * (batch.bytes.len() as u64).div_ceil(1 << 20);
    if Decompressor::memory(codec, &batch.bytes.slice(HEADER_LEN..)) as u64 > affordable {
        affordable
    } else {
        CLIENT_BUFFER_MAX
    }
}

/// Waits until all batches are acknowledged or rejected.
async fn await_appends(topics: Vec<TopicAppends>, deadline: Instant, metrics: &Metrics) -> ProduceResponse {
    let mut failed = false;
    let mut responses = Vec::with_capacity(topics.len());
    for topic in topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let mut failed_partition = None;
        for PartitionAppend { index, partition, append } in topic.partitions {
            let result = match append {
                Append::Rejected(rejection) => Err(rejection),
                // The partitions of a request are acknowledged together, so most need no timer.
                Append::Enqueued(mut outcome) if !outcome.is_empty() => {
                    let result = outcome.try_recv().unwrap_or(Err(ErrorCode::NotLeaderOrFollower.into()));
                    result.map_err(Rejection::from)
                }
                Append::Enqueued(outcome) => {
                    let name = || match &topic.topic {
                        TopicRef::Name(name) => format!("the acknowledgement of {name}-{index}"),
                        TopicRef::Id(id) => format!("the acknowledgement of partition {index} of topic {id}"),
                    };
                    let is_abandoned =
                        || partition.as_ref().is_some_and(|partition| partition.view().is_abandoned);
                    match task::wait(name, clock::timeout_at(deadline, outcome)).await {
                        Ok(Ok(result)) => result.map_err(Rejection::from),
                        // The partition has stopped, so this broker no longer leads the partition.
                        Ok(Err(_)) => Err(ErrorCode::NotLeaderOrFollower.into()),
                        // After REQUEST_TIMED_OUT a client would not look for the new leader.
                        Err(_) if is_abandoned() => Err(ErrorCode::NotLeaderOrFollower.into()),
                        Err(_) => Err(ErrorCode::RequestTimedOut.into()),
                    }
                }
            };
            let has_failed = result.is_err();
            partitions.push(partition_response(index, partition.as_deref(), result));
            if has_failed {
                failed = true;
                failed_partition = failed_partition.or(partition);
            }
        }
        // A request counts once for each topic with an error.
        if let Some(partition) = failed_partition {
            partition.traffic().produce_failed();
        }
        let response = TopicProduceResponse::default().with_partition_responses(partitions);
        responses.push(match topic.topic {
            TopicRef::Name(name) => response.with_name(TopicName(name)),
            TopicRef::Id(id) => response.with_topic_id(id.0),
        });
    }
    if failed {
        metrics.produce_failed();
    }
    ProduceResponse::default().with_responses(responses)
}

/// The first error of a request with `acks=0`, which becomes the reason for closing the connection.
fn first_error(response: &ProduceResponse) -> Option<String> {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let failed = partitions.find(|partition| partition.error_code != 0)?;
    let message = failed.error_message.as_ref().map(|message| format!(": {}", message.as_str()));
    let code = failed.error_code;
    let index = failed.index;
    Some(format!(
        "Produce with acks=0 failed for partition {index} with error {code}{}",
        message.unwrap_or_default()
    ))
}

fn partition_response(
    index: i32,
    partition: Option<&Partition>,
    result: Result<Produced, Rejection>,
) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default().with_index(index);
    match result {
        Ok(produced) => response
            .with_base_offset(produced.base_offset.0)
            .with_log_append_time_ms(produced.log_append_time.unwrap_or(-1))
            .with_log_start_offset(produced.log_start.0),
        Err(rejection) => rejection.fill(response, partition),
    }
}
