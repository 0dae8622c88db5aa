//! A consumer in the rack of a follower.

use std::time::Duration;

use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::protocol::StrBytes;
use norn_env::clock;
use uuid::Uuid;

use super::records::{plain, produce};
use super::session::{KNOWN_WITHIN, Session, Stop, ensure};
use crate::client::{FetchLimits, decode_batches};
use crate::workload::errors::OFFSET_NOT_AVAILABLE;
use crate::workload::requests;

/// The last version that names topics.
const VERSION: i16 = 12;
/// The `max_wait_ms` of the fetches. None of them should actually wait.
const WAIT: Duration = Duration::from_secs(8);
/// The number of attempts. The leader or the ISR may change between two requests, but not in every attempt.
const ATTEMPTS: usize = 3;

/// Checks follower fetching (KIP-392). The leader must redirect the consumer at once. The follower must serve the records, and
/// return OFFSET_NOT_AVAILABLE for an offset beyond its log.
pub async fn in_rack(session: &mut Session) -> Result<(), Stop> {
    let offset = produce(session, None, plain()).await?;
    for _ in 1..ATTEMPTS {
        if read_from_follower(session, offset).await.is_ok() {
            return Ok(());
        }
        clock::sleep(KNOWN_WITHIN).await;
    }
    read_from_follower(session, offset).await
}

async fn read_from_follower(session: &mut Session, offset: i64) -> Result<(), Stop> {
    let request = requests::metadata(&session.name);
    let metadata = session.call(VERSION, &request).await?;
    let rack_of =
        |node: BrokerId| metadata.brokers.iter().find(|broker| broker.node_id == node)?.rack.clone();
    let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    let partition = partitions.find(|partition| partition.partition_index == 0).ok_or(Stop::LeaderMoved)?;
    let leader = partition.leader_id;
    let mut racks = partition.isr_nodes.iter().filter_map(|node| rack_of(*node));
    let Some(rack) = racks.find(|rack| Some(rack) != rack_of(leader).as_ref()) else { return Ok(()) };
    let follower = fetch(session, leader, &rack, offset).await?.preferred_read_replica;
    let is_right = partition.isr_nodes.contains(&follower) && rack_of(follower).as_ref() == Some(&rack);
    ensure(is_right, format!("a consumer in rack {} is sent to node {}", rack.as_str(), follower.0))?;

    let read = fetch(session, follower, &rack, offset).await?;
    let records = decode_batches(&read.records.unwrap_or_default(), offset).records.len();
    ensure(
        records == 1,
        format!("a follower returned {records} records instead of one, with error {}", read.error_code),
    )?;

    let error = fetch(session, follower, &rack, offset + 2).await?.error_code;
    ensure(
        error == OFFSET_NOT_AVAILABLE,
        format!("a follower returned error {error} for an offset beyond its log"),
    )
}

async fn fetch(
    session: &mut Session,
    node: BrokerId,
    rack: &StrBytes,
    offset: i64,
) -> Result<PartitionData, Stop> {
    let max_wait_ms = WAIT.as_millis() as i32;
    let max_bytes = 1 << 20;
    let limits = FetchLimits { max_wait_ms, min_bytes: 1, max_bytes, partition_max_bytes: max_bytes };
    let request = requests::fetch(VERSION, (&session.name, 0), Uuid::nil(), offset, limits);
    let request = request.with_rack_id(rack.clone());
    let connection = session.cluster.broker(node.0).await?;
    let (response, span) = session.cluster.call_at(&connection, VERSION, &request).await?;
    let took = span.done - span.sent;
    ensure(took < WAIT / 2, format!("node {} answers a consumer with a rack after {took:?}", node.0))?;
    let reply = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    reply.ok_or_else(|| Stop::Wrong("a fetch response lacks the requested partition".to_owned()))
}
