//! Requests at and beyond the broker's limits: batches of the maximum size and larger, malformed batches, and invalid topics.
//! Each has one correct response, and rejected records must never be read.

use bytes::Bytes;

use super::actor::Actor;
use super::errors::*;
use super::idempotent::compression;
use super::requests::{self, TIMEOUT_MS, assigned, configs};
use crate::check::{Content, Event, TopicPartition};
use crate::client::{
    ACKS_ALL, BatchSpec, CallError, Connection, Defect, ProduceResult, encode_batch, produce_request,
    topic_name,
};

/// The value of `max.message.bytes` of the topics that get these batches. Kafka's default would take too long on slow networks.
pub const BATCH_BYTES_MAX: usize = 100_000;
/// A time shift that exceeds `message.timestamp.after.max.ms` plus all clock jumps.
const NEXT_MONTH_MS: i64 = 30 * 24 * 3_600_000;

/// Produces a batch at or beyond the limits to a topic with [`BATCH_BYTES_MAX`].
pub async fn produce(actor: &mut Actor, tp: &TopicPartition) -> Result<(), CallError> {
    let first = Content { client: actor.cluster.client(), stream: actor.new_stream(), counter: 0 };
    let (what, bytes, expected) = draw_batch(actor, first);
    let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
    let request = |version| {
        produce_request(version, ACKS_ALL, TIMEOUT_MS, (&tp.topic, tp.id), vec![(tp.partition, bytes)])
    };
    let (response, span) = actor.cluster.call(&connection, 7, request).await?;
    let tp = tp.clone();
    let count = 1;
    match ProduceResult::all(&response)[..] {
        [ProduceResult { error: 0, base_offset, append_time, .. }] if expected.contains(&0) => {
            let base = Some(base_offset);
            let append_time = (append_time >= 0).then_some(append_time);
            actor.record(Event::Acked { tp, first, count, base, append_time, span });
        }
        [ProduceResult { error, .. }] if expected.contains(&error) => {
            actor.record(Event::Rejected { tp, first, count, error, at: span.done });
        }
        // The batch may still be written.
        [ProduceResult { error, .. }] if passes(error) => return Err(CallError::TimedOut),
        ref responses => actor.unexpected(format!(
            "{what} for {tp} was answered with {responses:?}, not with one of {expected:?}"
        )),
    }
    Ok(())
}

/// An uncompressed batch with one record, padded so that it has `len` bytes.
pub fn padded_to(batch: BatchSpec, len: usize) -> BatchSpec {
    let fit = |padding: usize| padding + len - encode_batch(&BatchSpec { padding, ..batch }).len();
    // The lengths in a record are varints, which the first correction may shorten, so a second one follows.
    BatchSpec { padding: fit(fit(len)), ..batch }
}

/// Returns a random batch with one record: its description, its bytes, and the acceptable error codes.
fn draw_batch(actor: &Actor, first: Content) -> (String, Bytes, &'static [i16]) {
    let rng = actor.cluster.rng();
    let small = BatchSpec { padding: 30, ..BatchSpec::single(first) };
    let compressed =
        |spec: BatchSpec| encode_batch(&BatchSpec { compression: compression(rng, actor.plan.zstd), ..spec });
    let of_len = |len| encode_batch(&padded_to(small, len));
    match rng.below(6) {
        0 => ("a batch of the largest size".into(), of_len(BATCH_BYTES_MAX), &[0]),
        1 => (
            "a batch one byte above the size limit".into(),
            of_len(BATCH_BYTES_MAX + 1),
            &[MESSAGE_TOO_LARGE, RECORD_LIST_TOO_LARGE],
        ),
        2 => {
            let large = BatchSpec { padding: BATCH_BYTES_MAX * 9 / 10, ..small };
            ("a large compressed batch".into(), compressed(large), &[0])
        }
        3 => {
            let early = BatchSpec { timestamp: small.timestamp + NEXT_MONTH_MS, ..small };
            let expected: &[i16] = if actor.plan.default_append_time { &[0] } else { &[INVALID_TIMESTAMP] };
            ("a record with a future timestamp".into(), compressed(early), expected)
        }
        _ => {
            let defect = rng.pick(&Defect::ALL);
            let bytes = defect.apply(&encode_batch(&small));
            (format!("a batch with the defect {defect:?}"), bytes, &[CORRUPT_MESSAGE, INVALID_RECORD])
        }
    }
}

/// Sends CreateTopics for an invalid topic, or only validates a topic. A later response would show if the topic was created
/// anyway.
pub async fn create_nothing(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let valid = requests::topic("never", 1).with_replication_factor(1);
    let (topic, expected) = match actor.cluster.rng().below(9) {
        0 => (valid.with_name(topic_name("never/ever")), INVALID_TOPIC),
        1 => (valid.with_num_partitions(0), INVALID_PARTITIONS),
        2 => (valid.with_replication_factor(99), INVALID_REPLICATION_FACTOR),
        3 => (valid.with_configs(configs(&[("retention.ms", "soon")])), INVALID_CONFIG),
        4 => (valid.with_configs(configs(&[("no.such.setting", "soon")])), INVALID_CONFIG),
        5 => (assigned("never", &[&[1, 1]]), INVALID_REPLICA_ASSIGNMENT),
        6 => (assigned("never", &[&[99]]), INVALID_REPLICA_ASSIGNMENT),
        _ => (valid, 0),
    };
    let request = requests::create(topic.clone());
    let request = request.with_validate_only(expected == 0 || actor.cluster.rng().chance(0.5));
    let (response, _) = actor.cluster.call(connection, 4, |_| request).await?;

    // All brokers may be fenced.
    let is_right = |error| error == expected || error == INVALID_REPLICATION_FACTOR || passes(error);
    if !matches!(&response.topics[..], [result] if is_right(result.error_code)) {
        actor.unexpected(format!(
            "CreateTopics was answered with {:?}, not with error {expected}, for {topic:?}",
            response.topics
        ));
    }
    Ok(())
}
