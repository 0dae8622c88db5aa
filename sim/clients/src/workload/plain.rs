//! A producer without idempotence: it sends each batch once, with many in flight. An unacknowledged batch may have
//! been written or not. On one connection requests keep their order, so each connection's records form new streams.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kafka_protocol::messages::ProduceRequest;
use norn_env::clock;
use uuid::Uuid;

use super::errors::{NOT_ENOUGH_REPLICAS, passes};
use super::idempotent::{compression, scatter_ms};
use super::{Actor, Role};
use crate::check::{Content, Event, TopicPartition};
use crate::client::{
    BatchSpec, Cluster, Connection, Pending, ProduceResult, encode_batch, encode_keyed, encode_messages,
    produce_request,
};

const TIMEOUT_MS: i32 = 3_000;

/// A request to one partition.
struct Sent {
    tp: TopicPartition,
    first: Content,
    count: u32,
}

/// Produces until the end of the faults, and once more.
pub async fn run(actor: &mut Actor) {
    let Role::Plain { topics, acks, .. } = actor.me.role.clone() else { return };
    let partitions = actor.partitions(&topics);
    // A request for a partition of another leader would refresh the metadata, and so end the writes to a leader that was replaced.
    let stays_with_leader = acks == 1 && actor.plan.replication_factor > 1;
    while actor.goes_on().await {
        let tp = &partitions[actor.cluster.rng().below(partitions.len() as u64) as usize];
        let (connection, id) = actor.cluster.leader(&tp.topic, tp.partition).await;
        let is_written =
            |other: &&TopicPartition| other.topic == tp.topic && (*other == tp || !stays_with_leader);
        let of_topic: Vec<TopicPartition> = partitions.iter().filter(is_written).cloned().collect();
        let topic = tp.topic.to_string();
        if session(actor, &connection, &of_topic, id).await {
            continue;
        }
        actor.cluster.forget(&topic);
        actor.cluster.pause().await;
    }

    // One more batch checks that producing works again.
    let _op = actor.begin(format!("produce to {}", partitions[0]));
    loop {
        let (connection, id) = actor.cluster.leader(&partitions[0].topic, 0).await;
        if session(actor, &connection, &partitions[..1], id).await {
            return;
        }
        actor.cluster.forget(&partitions[0].topic);
        actor.cluster.pause().await;
    }
}

/// Sends up to 40 requests over one connection. Returns whether all succeeded.
async fn session(
    actor: &mut Actor,
    connection: &Connection,
    partitions: &[TopicPartition],
    id: Uuid,
) -> bool {
    let Role::Plain { window, acks, records_max, padding_max, .. } = actor.me.role.clone() else {
        return true;
    };
    let floor = if has_zstd(actor) { 7 } else { 0 };
    let Ok(mut version) = actor.cluster.version::<ProduceRequest>(connection, floor) else {
        return false;
    };
    if id.is_nil() {
        version = version.min(12);
    }

    let mut streams: BTreeMap<i32, (u32, u64)> = BTreeMap::new();
    let mut in_flight: VecDeque<(Pending<'_, ProduceRequest>, Sent)> = VecDeque::new();
    let mut well = true;
    for round in 0..40 {
        if round > 0 && (!actor.is_active() || !well) {
            break;
        }

        let rng = actor.cluster.rng().clone();
        let tp = &partitions[rng.below(partitions.len() as u64) as usize];
        let (stream, counter) = *streams.entry(tp.partition).or_insert_with(|| (actor.new_stream(), 0));
        let count = rng.range(1..records_max + 1) as u32;
        streams.insert(tp.partition, (stream, counter + u64::from(count)));
        let first = Content { client: actor.cluster.client(), stream, counter };
        let bytes = draw_records(actor, tp, first, count, padding_max);
        let at = actor.history().now();
        actor.record(Event::Produced { tp: tp.clone(), first, count, idempotent: false, at });

        let request =
            produce_request(version, acks, TIMEOUT_MS, (&tp.topic, id), vec![(tp.partition, bytes)]);
        if acks == 0 {
            well &= connection.send_unanswered(version, &request).await.is_ok() && connection.is_open();
        } else {
            match connection.send_at(version, &request).await {
                Ok(pending) => in_flight.push_back((pending, Sent { tp: tp.clone(), first, count })),
                Err(_) => well = false,
            }
        }
        if in_flight.len() >= window {
            well &= record_response(actor, in_flight.pop_front()).await;
        }
        actor.think().await;
    }
    while !in_flight.is_empty() {
        well &= record_response(actor, in_flight.pop_front()).await;
    }
    well
}

fn has_zstd(actor: &Actor) -> bool {
    actor.plan.zstd && actor.cluster.release().is_none()
}

/// A batch, or the message set of an old client.
fn draw_records(actor: &Actor, tp: &TopicPartition, first: Content, count: u32, padding_max: u64) -> Bytes {
    let rng = actor.cluster.rng();
    let spec = BatchSpec {
        first,
        count,
        padding: rng.range(0..padding_max + 1) as usize,
        compression: compression(rng, has_zstd(actor)),
        producer: None,
        timestamp: clock::wall_ms(),
        scatter_ms: scatter_ms(rng),
    };
    match actor.cluster.release() {
        Some(release) => encode_messages(&spec, release),
        None if actor.plan.is_compacted(&tp.topic) => encode_keyed(&spec),
        None => encode_batch(&spec),
    }
}

/// Handles one response. Returns whether the request succeeded.
async fn record_response(actor: &mut Actor, oldest: Option<(Pending<'_, ProduceRequest>, Sent)>) -> bool {
    let Some((pending, Sent { tp, first, count })) = oldest else { return true };
    let Ok((response, span)) = pending.response(actor.cluster.deadline()).await else { return false };
    let may_be_lost =
        matches!(actor.me.role, Role::Plain { acks: 1, .. }) && actor.plan.replication_factor > 1;
    match ProduceResult::all(&response)[..] {
        // For the checkers the outcome stays unknown. Whether a fault explains a loss depends on how the leader changed, which only the
        // simulator's invariant `leader-acked` sees.
        [ProduceResult { error: 0, .. }] if may_be_lost => {
            actor.cluster.worked();
            true
        }
        [ProduceResult { error: 0, base_offset, append_time, .. }] => {
            actor.cluster.worked();
            let base = Some(base_offset);
            let append_time = (append_time >= 0).then_some(append_time);
            actor.record(Event::Acked { tp, first, count, base, append_time, span });
            true
        }
        [ProduceResult { error: error @ NOT_ENOUGH_REPLICAS, .. }] => {
            actor.record(Event::Rejected { tp, first, count, error, at: span.done });
            false
        }
        [ProduceResult { error, .. }] if passes(error) => false,
        ref responses => {
            actor.unexpected(format!("a produce to {tp} was answered with {responses:?}"));
            false
        }
    }
}

/// Sends one record with this padding until the partition's leader acknowledges it. The history gets no event.
pub async fn produce_one(cluster: &mut Cluster, to: (&str, i32), acks: i16, timeout_ms: i32, padding: usize) {
    let (topic, partition) = to;
    let record = BatchSpec::single(Content { client: cluster.client(), stream: 0, counter: 0 });
    let batch = BatchSpec { padding, ..record };
    loop {
        let (connection, id) = cluster.leader(topic, partition).await;
        let batches = vec![(partition, encode_batch(&batch))];
        let request = |version| produce_request(version, acks, timeout_ms, (topic, id), batches);
        if cluster.error_of(&connection, 7, request).await == Some(0) {
            return;
        }
        cluster.forget(topic);
        cluster.pause().await;
    }
}
