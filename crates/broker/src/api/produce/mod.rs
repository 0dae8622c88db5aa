//! Produce (key 0), versions 0 to 13.
//!
//! Batches are validated here, in the order of the connection's requests, and then enter the queues of their partitions.
//! Only the acknowledgements are awaited later. The records remain slices of the request's frame, unless they are converted.
//!
//! As in Kafka 4, Produce does not create topics, and closes the connection after an error with `acks=0`.

mod access;
mod conversion;
mod legacy;
mod new_leaders;
mod rejection;
mod transactional;
mod validation;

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
};
use norn_env::{
    clock::{self, Duration, Instant},
    task,
};
use norn_node::{budgets::Budgets, metrics::Metrics};
use norn_partition::partition::{Acks, Origin, Partition, PartitionTable, Produce, Produced};
use norn_protocol::{
    ErrorCode,
    batch::{Batch, BatchHeader, message_set::is_message_set, produced_batch},
    compression::Compression,
    produce::{ProduceRequest, TopicRef},
    types::{ProducerId, TopicId},
};
use rejection::Rejection;
use tokio::sync::oneshot;
use validation::Validation;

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
        let appended = topics.iter().flat_map(|topic| &topic.partitions);
        let appended = appended.filter_map(|append| append.partition.as_deref());
        call.client.unacknowledged.add(appended, &replicas);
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
                let (batch, now) = self.in_time(converting).await??;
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
        let (rules, may_be_foreign) = match partition.view() {
            view if view.is_abandoned => return Err(ErrorCode::NotLeaderOrFollower.into()),
            view => (view.record_rules, view.foreign.may_contain(&batch.header)),
        };
        if batch.bytes.len() > rules.batch_bytes_max {
            return Err(ProduceError::TooLarge.into());
        }

        let as_sent = may_be_foreign.then(|| batch.clone());
        // A message set got the topic's codec already. Even if that has changed since, the batch must not wait for more of the memory
        // that it holds.
        let codec = if converted_at.is_some() { None } else { rules.codec_for(&batch.header) };
        let is_trusted = self.config.producers.trust_compressed_batches
            && batch.header.compression() != Ok(Compression::None);
        let now = converted_at.unwrap_or_else(|| Millis(clock::wall_ms()));
        let validation = Validation { batch, rules, now, record_errors_max, quota: call.quota.clone() };
        let validated = match codec {
            Some(codec) => self.in_time(Box::pin(validation.recompress(codec, partition, budgets))).await??,
            None if is_trusted => rules.trust(validation.batch, now),
            None => self.in_time(validation.run(budgets)).await?,
        };
        let batch = validated.map_err(|invalid| Rejection::invalid(invalid, partition))?;
        let digests = match as_sent {
            Some(sent) => self.in_time(Box::pin(validation::digests(sent, budgets))).await?,
            None => None,
        };

        let bytes = match call.memory {
            FrameMemory::Buffer => batch.bytes,
            FrameMemory::Call { .. } if converted_at.is_some() || codec.is_some() => batch.bytes,
            FrameMemory::Call { .. } => {
                let charged = budgets.charge(partition.dir(), batch.bytes);
                clock::timeout_at(deadline, charged).await.map_err(|_| ErrorCode::RequestTimedOut)?
            }
        };
        let batch = Batch { bytes, ..batch };
        let (reply, answered) = oneshot::channel();
        let produce = Produce { batch, acks, deadline, origin, predecessor, digests, reply };
        partition.produce(produce, deadline).await?;
        Ok(answered)
    }

    /// Awaits work on the records, up to the deadline of the request.
    async fn in_time<F: Future>(&self, work: F) -> Result<F::Output, ErrorCode> {
        clock::timeout_at(self.deadline + GRACE, work).await.map_err(|_| ErrorCode::RequestTimedOut)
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
