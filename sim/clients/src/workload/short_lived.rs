//! Topics that a single client uses. It creates, fills, reads and deletes them, and creates them again with the same
//! name; then they must be empty. Their records are identified by the topic's id, so that records of a deleted topic
//! are noticed.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::ProduceRequest;
use norn_env::clock::{self, Duration};
use uuid::Uuid;

use super::admin::set_config;
use super::errors::*;
use super::reading::{Reading, TRANSFERRED_IN_TIME, latest, read_to, wait_until_new};
use super::requests::{self, TIMEOUT_MS};
use super::{Actor, limits, own_group};
use crate::check::{Content, Event, TopicFacts, TopicPartition, Trim};
use crate::client::{
    ACKS_ALL, ANY_VERSION, BatchSpec, CallError, Connection, Pending, ProduceResult, encode_batch,
    produce_request,
};

/// How long a reader trusts the latest offset of a topic that may lose records in a power loss.
const LATEST_HOLDS: Duration = Duration::from_secs(10);
/// A value of `max.message.bytes` that every batch exceeds.
const SMALL_BYTES: i64 = 50;
/// How long brokers of a cluster may take to know of a new topic or setting.
const KNOWN_WITHIN: Duration = Duration::from_secs(45);

/// The names of a process's topics. It uses a new name if the state of the last topic is unknown.
pub struct Names {
    process: u32,
    next: u32,
}

impl Names {
    pub fn new(actor: &Actor) -> Self {
        Self { process: actor.process, next: 0 }
    }

    fn next(&mut self, actor: &Actor) -> Arc<str> {
        self.next += 1;
        let name: Arc<str> = format!("own-{}-{}-{}", actor.cluster.client(), self.process, self.next).into();
        let sync = actor.plan.default_sync;
        let append_time = actor.plan.default_append_time;
        let facts = TopicFacts { sync, trim: Trim::Never, append_time };
        actor.record(Event::Topic { topic: name.clone(), facts });
        name
    }
}

/// Creates, uses and deletes a topic, once or twice with the same name. Stops at the first error.
pub async fn run_lifecycle(actor: &mut Actor, names: &mut Names) {
    let name = names.next(actor);
    for again in 0..2 {
        let Some(id) = create(actor, &name).await else { return };
        let tp = TopicPartition { topic: name.clone(), id, partition: 0 };
        expect_empty(actor, &tp).await;
        if !fill(actor, &tp).await {
            return;
        }
        for _ in 0..actor.cluster.rng().below(3) {
            if limits::produce(actor, &tp).await.is_err() {
                return;
            }
        }

        // A coordinator with stale metadata would confuse the topic with the deleted one, as in Kafka.
        let is_known = again == 0 || actor.plan.replication_factor == 1;
        if is_known && own_group::commit(actor, &tp).await.is_err() {
            return;
        }
        if actor.cluster.rng().chance(0.2) && !limit_records(actor, &tp).await {
            return;
        }
        read_all(actor, &tp).await;
        if actor.cluster.rng().chance(0.4) && !grow(actor, &tp).await {
            return;
        }

        // The last topic is not deleted, for the final read.
        if again == 1 || actor.cluster.rng().chance(0.3) {
            return;
        }

        let is_pending = actor.cluster.rng().chance(0.5);
        if is_pending {
            send_without_waiting(actor, &tp).await;
        }

        // In a cluster, a slow leader may append pending records to the next topic of this name, as in Kafka.
        let must_rename = is_pending && actor.plan.replication_factor > 1;
        if !delete(actor, &tp).await || must_rename {
            return;
        }
    }
}

/// Reads to the latest offset. With `flush.mode=async`, that offset is looked up again periodically, since a power loss may lower
/// it.
async fn read_all(actor: &mut Actor, tp: &TopicPartition) {
    let mut reading = Reading::new(false);
    reading.seek(actor, tp, 0);
    let kept = actor.plan.default_sync;
    loop {
        let ends = BTreeMap::from([((tp.topic.to_string(), tp.partition), latest(actor, tp).await)]);
        let whole = read_to(actor, &mut reading, &ends, TRANSFERRED_IN_TIME);
        if kept {
            return whole.await;
        }
        if clock::timeout_at(clock::now() + LATEST_HOLDS, whole).await.is_ok() {
            return;
        }
    }
}

/// Creates a topic with one partition. Returns its id if this request created it.
async fn create(actor: &mut Actor, name: &Arc<str>) -> Option<Uuid> {
    let connection = actor.cluster.any().await;
    let limit = requests::configs(&[("max.message.bytes", limits::BATCH_BYTES_MAX.to_string().as_str())]);
    let request = |_| requests::create(requests::topic(name, 1).with_configs(limit));
    // From version 7 on, the response contains the id.
    let (response, span) = actor.cluster.call(&connection, 7, request).await.ok()?;
    let [result] = &response.topics[..] else {
        actor.unexpected(format!(
            "CreateTopics of {name} returned results for {} topics",
            response.topics.len()
        ));
        return None;
    };
    match result.error_code {
        0 if !result.topic_id.is_nil() => {
            let topic = name.clone();
            let id = result.topic_id;
            let at = span.done;
            actor.record(Event::PartitionsAcked { topic, id, count: 1, at });
            Some(id)
        }
        TOPIC_ALREADY_EXISTS if actor.plan.forwards_twice => None,
        0 | TOPIC_ALREADY_EXISTS => {
            actor.unexpected(format!(
                "CreateTopics of {name}, which did not exist, was answered with {result:?}"
            ));
            None
        }
        _ => None,
    }
}

/// Checks that a new partition has no records. In a cluster, a broker that lags may still have one of a deleted topic.
async fn expect_empty(actor: &mut Actor, tp: &TopicPartition) {
    actor.cluster.forget(&tp.topic);
    if actor.plan.replication_factor > 1 && !wait_until_new(actor, tp, KNOWN_WITHIN).await {
        actor.unexpected(format!("the new partition {tp} still has records of a deleted one"));
    }
    let end = latest(actor, tp).await;
    if end != 0 {
        actor.unexpected(format!("the new partition {tp} already has records, up to {end}"));
    }
}

/// Produces some batches. Returns whether all were acknowledged.
async fn fill(actor: &mut Actor, tp: &TopicPartition) -> bool {
    let (connection, id) = actor.cluster.leader(&tp.topic, tp.partition).await;
    if id != tp.id && !id.is_nil() {
        actor.unexpected(format!("Metadata reports a different topic id for {tp}: {id}"));
        return false;
    }

    let stream = actor.new_stream();
    let mut counter = 0;
    for _ in 0..actor.cluster.rng().range(1..6) {
        let count = actor.cluster.rng().range(1..10) as u32;
        let first = Content { client: actor.cluster.client(), stream, counter };
        counter += u64::from(count);
        if produce(actor, &connection, tp, first, count).await != Some(0) {
            return false;
        }
    }
    true
}

/// Produces a batch. Returns the error code, or `None` without a response.
async fn produce(
    actor: &mut Actor,
    connection: &Connection,
    tp: &TopicPartition,
    first: Content,
    count: u32,
) -> Option<i16> {
    let pending = send(actor, connection, tp, first, count).await.ok()?;
    let (response, span) = pending.response(actor.cluster.deadline()).await.ok()?;
    match ProduceResult::all(&response)[..] {
        [ProduceResult { error: 0, base_offset, append_time, .. }] => {
            let tp = tp.clone();
            let base = Some(base_offset);
            let append_time = (append_time >= 0).then_some(append_time);
            actor.record(Event::Acked { tp, first, count, base, append_time, span });
            Some(0)
        }
        [ProduceResult { error: error @ MESSAGE_TOO_LARGE, .. }] => {
            actor.record(Event::Rejected { tp: tp.clone(), first, count, error, at: span.done });
            Some(error)
        }
        [ProduceResult { error, .. }] => Some(error),
        _ => None,
    }
}

/// Lowers `max.message.bytes` below the usual batch size, and then restores it. The leader must apply each change promptly.
/// Returns whether all other requests succeeded.
async fn limit_records(actor: &mut Actor, tp: &TopicPartition) -> bool {
    let stream = actor.new_stream();
    let mut counter = 0;
    for (limit, expected) in [(Some(SMALL_BYTES), MESSAGE_TOO_LARGE), (None, 0)] {
        if !set_config(actor, &tp.topic, "max.message.bytes", limit).await {
            return false;
        }
        let deadline = clock::now() + KNOWN_WITHIN;
        loop {
            let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
            let first = Content { client: actor.cluster.client(), stream, counter };
            counter += 1;
            match produce(actor, &connection, tp, first, 1).await {
                Some(error) if error == expected => break,
                Some(0 | MESSAGE_TOO_LARGE) if clock::now() < deadline => actor.cluster.pause().await,
                Some(0 | MESSAGE_TOO_LARGE) => {
                    actor.unexpected(format!("max.message.bytes={limit:?} of {tp} has no effect"));
                    return false;
                }
                _ => return false,
            }
        }
    }
    true
}

/// Produces some batches without waiting, so that the topic's deletion races with pending writes and fsyncs.
async fn send_without_waiting(actor: &mut Actor, tp: &TopicPartition) {
    let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
    let stream = actor.new_stream();
    for counter in 0..actor.cluster.rng().range(1..20) {
        let first = Content { client: actor.cluster.client(), stream, counter };
        let Ok(_pending) = send(actor, &connection, tp, first, 1).await else { return };
    }
}

async fn send<'a>(
    actor: &Actor,
    connection: &'a Connection,
    tp: &TopicPartition,
    first: Content,
    count: u32,
) -> Result<Pending<'a, ProduceRequest>, CallError> {
    let version = actor.cluster.version::<ProduceRequest>(connection, 3)?;
    let spec = BatchSpec { count, padding: 30, ..BatchSpec::single(first) };
    let parts = vec![(tp.partition, encode_batch(&spec))];
    let request = produce_request(version, ACKS_ALL, TIMEOUT_MS, (&tp.topic, tp.id), parts);
    connection.send_at(version, &request).await
}

/// Adds partitions, which must be empty, and fills the last one. Returns whether all batches were acknowledged.
async fn grow(actor: &mut Actor, tp: &TopicPartition) -> bool {
    let total = actor.cluster.rng().range(2..5) as i32;
    let connection = actor.cluster.any().await;
    let request = requests::grow(&tp.topic, total);
    actor.record(Event::PartitionsRequested { topic: tp.topic.clone(), id: tp.id, count: total });
    let Ok((response, span)) = actor.cluster.call(&connection, ANY_VERSION, |_| request).await else {
        return false;
    };
    match response.results.first().map(|result| result.error_code) {
        Some(0) => {
            let topic = tp.topic.clone();
            let id = tp.id;
            let at = span.done;
            actor.record(Event::PartitionsAcked { topic, id, count: total, at });
        }
        None | Some(UNKNOWN_TOPIC_OR_PARTITION | INVALID_PARTITIONS) => {
            actor.unexpected(format!(
                "CreatePartitions of {tp}, whose topic had one partition, got {response:?}"
            ));
            return false;
        }
        _ => return false,
    }

    let last = TopicPartition { partition: total - 1, ..tp.clone() };
    expect_empty(actor, &last).await;
    fill(actor, &last).await
}

/// Deletes the topic. Returns whether the deletion is certain.
async fn delete(actor: &mut Actor, tp: &TopicPartition) -> bool {
    let connection = actor.cluster.any().await;
    actor.record(Event::DeleteTopicRequested { topic: tp.topic.clone(), id: tp.id });
    let request = |version: i16| {
        let mut request = requests::delete(version, &[&*tp.topic]);
        // The versions that have this list take the id instead of the name.
        for topic in &mut request.topics {
            topic.name = None;
            topic.topic_id = tp.id;
        }
        request
    };
    let Ok((response, span)) = actor.cluster.call(&connection, 1, request).await else { return false };
    match response.responses.first().map(|result| result.error_code) {
        Some(0) => {
            actor.record(Event::DeleteTopicAcked { topic: tp.topic.clone(), id: tp.id, at: span.done });
            true
        }
        Some(UNKNOWN_TOPIC_OR_PARTITION) => {
            actor.unexpected(format!("DeleteTopics did not find {tp}, although no client had deleted it"));
            false
        }
        _ => false,
    }
}
