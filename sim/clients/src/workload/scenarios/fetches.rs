//! Scenarios that check how size limits determine what a Fetch returns.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError::MessageTooLarge;
use uuid::Uuid;

use super::records::{plain, produce, produce_to};
use super::session::{Session, Stop, ensure};
use crate::client::{FetchFrom, FetchLimits, Fetcher, decode_batches};
use crate::workload::limits::padded_to;

/// The last version that names topics.
const VERSION: i16 = 12;
/// The default of `message.max.bytes`.
const BATCH_BYTES_MAX: usize = 1_048_588;

/// Fetches once from these positions, one for each partition, and advances them. Returns whether the broker keeps a session.
async fn fetch(
    session: &mut Session,
    fetcher: &mut Fetcher,
    positions: &mut [i64],
    max_bytes: i32,
) -> Result<bool, Stop> {
    let from = |offset: &i64| FetchFrom { topic_id: Uuid::nil(), offset: *offset, leader_epoch: -1 };
    let keys = (0..).map(|partition| (session.name.clone(), partition));
    let wanted: BTreeMap<_, _> = keys.zip(positions.iter().map(from)).collect();
    let limits = FetchLimits { max_wait_ms: 500, min_bytes: 1, max_bytes, partition_max_bytes: max_bytes };
    let request = fetcher.request(&wanted, limits);
    let response = session.call(VERSION, &request).await?;
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let code = partitions.map(|partition| partition.error_code).max().unwrap_or_default();
    session.expect_code(None, code, &request).await?;

    let has_session = response.session_id != 0;
    for part in
        fetcher.take(response).map_err(|error| Stop::Wrong(format!("a fetch fails with error {error}")))?
    {
        let position = &mut positions[part.partition as usize];
        *position += decode_batches(&part.records, *position).records.len() as i64;
    }
    Ok(has_session)
}

/// Checks that a fetch with a large limit returns the records of all its partitions, and that a session with a small limit
/// rotates its partitions (KIP-227).
pub async fn shares(session: &mut Session) -> Result<(), Stop> {
    let written = 4;
    if session.cluster.leader(&session.name, 1).await.0.broker() != session.broker {
        return Ok(());
    }
    for partition in [0, 1].repeat(written as usize) {
        produce_to(session, partition, None, plain()).await?;
    }

    let mut positions = [0, 0];
    fetch(session, &mut Fetcher::without_sessions(VERSION), &mut positions, 1 << 20).await?;
    ensure(
        positions == [written; 2],
        format!("a large fetch returned {positions:?} records per partition, not {written} each"),
    )?;

    let mut fetcher = Fetcher::with_sessions(VERSION);
    let mut positions = [0, 0];
    for _ in 0..written {
        if !fetch(session, &mut fetcher, &mut positions, 1).await? {
            return Ok(());
        }
    }
    ensure(
        !positions.contains(&0),
        format!("a partition of a session starves: the positions are {positions:?}"),
    )
}

/// Checks that a batch of the default maximum size is accepted, and that a fetch returns it regardless of its limit (KIP-74).
pub async fn largest_batch(session: &mut Session) -> Result<(), Stop> {
    produce(session, Some(MessageTooLarge), padded_to(plain(), BATCH_BYTES_MAX + 1)).await?;
    produce(session, None, padded_to(plain(), BATCH_BYTES_MAX)).await?;
    let mut positions = [0];
    fetch(session, &mut Fetcher::without_sessions(VERSION), &mut positions, 1).await?;
    ensure(positions == [1], "a fetch does not return a batch of the maximum size")
}
