//! Scenarios in which producers, committed offsets and segments expire within seconds. Each must expire soon after its time and
//! not before, and must not affect the others.

use std::time::Duration;

use norn_env::clock::{self, Instant};

use super::records::{plain, produce, produce_unchecked, sequenced};
use super::session::{CLUSTER, KNOWN_WITHIN, Session, Stop, ensure};
use crate::check::TopicPartition;
use crate::client::{BatchSpec, encode_batch};
use crate::workload::commits::fetch_request;
use crate::workload::reading::EARLIEST;
use crate::workload::requests::{self, TOPIC};

pub const CHECK_INTERVAL: &str = "offsets.retention.check.interval.ms";
const LIFETIME: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long an offset is watched. This would expose `offsets.retention.minutes` being misread as seconds.
const OFFSET_WATCHED_FOR: Duration = Duration::from_secs(115);

/// Checks the expiry of something that was last used at `used`. The broker looks for expired entries every `interval`.
fn expires_in_time(what: &str, is_there: bool, used: Instant, interval: Duration) -> Result<(), Stop> {
    let age = clock::now() - used;
    if is_there {
        ensure(
            age < LIFETIME + interval + 2 * KNOWN_WITHIN,
            format!("{what} has existed for {age:?}, but should expire after {LIFETIME:?}"),
        )
    } else {
        ensure(
            age + KNOWN_WITHIN > LIFETIME,
            format!("{what} expired after {age:?}, but should last {LIFETIME:?}"),
        )
    }
}

/// An idle producer is forgotten after `producer.id.expiration.ms`, and an active one is not, although its records are old.
pub async fn producers(session: &mut Session) -> Result<(), Stop> {
    let idle = 1;
    let active = 2;
    let interval = session.duration("log.retention.check.interval.ms").await?;
    session.set(CLUSTER, "producer.id.expiration.ms", Some(&LIFETIME.as_millis().to_string())).await?;
    let request = requests::describe_producers(&session.name, vec![0]);
    produce(session, None, sequenced(idle, 0, 0)).await?;

    let used = clock::now();
    for sequence in 0.. {
        produce(session, None, sequenced(active, 0, sequence)).await?;
        clock::sleep(POLL_INTERVAL).await;
        let response = session.expect(None, (0, request.clone())).await?;
        let has =
            |id| response.topics[0].partitions[0].active_producers.iter().any(|one| one.producer_id.0 == id);
        ensure(has(active), "an active producer has expired")?;
        expires_in_time("an idle producer", has(idle), used, interval)?;
        if !has(idle) {
            break;
        }
    }
    // The producer does not know that it has expired, and continues (KIP-360).
    produce_unchecked(session, sequenced(idle, 0, 1)).await
}

/// Checks that an offset expires after its commit's retention time, while another offset of the group with the default retention
/// remains.
pub async fn offsets(session: &mut Session) -> Result<(), Stop> {
    session.use_coordinator().await;
    let interval = session.duration(CHECK_INTERVAL).await?;
    let expiring = requests::commit(&session.name, 0);
    let staying = requests::commit(&session.name, 1);
    session.expect(None, (4, staying)).await?;
    session.expect(None, (4, expiring.with_retention_time_ms(LIFETIME.as_millis() as i64))).await?;

    let used = clock::now();
    let partitions = [(session.name.as_str(), vec![0, 1])].into();
    let request = fetch_request(5, &session.name, Some(&partitions), false);
    while clock::now() - used < OFFSET_WATCHED_FOR {
        clock::sleep(POLL_INTERVAL).await;
        let response = session.expect(None, (5, request.clone())).await?;
        let has = |partition: usize| response.topics[0].partitions[partition].committed_offset >= 0;
        ensure(
            has(1),
            format!("an offset with the default retention is gone after {:?}", clock::now() - used),
        )?;
        expires_in_time("an offset", has(0), used, interval)?;
    }
    Ok(())
}

/// Checks that `retention.bytes` keeps exactly the segments that add up to its value. This needs a scenario, since the segment
/// boundaries are unknown after a fault.
pub async fn segments(session: &mut Session) -> Result<(), Stop> {
    let name = session.name.clone();
    let written = 9;
    let kept = 4;
    let batch = BatchSpec { padding: 1_000, ..plain() };
    let len = encode_batch(&batch).len() as i64;
    session.set((TOPIC, &name), "internal.segment.bytes", Some(&len.to_string())).await?;
    for _ in 0..written {
        produce(session, None, batch).await?;
    }
    session.set((TOPIC, &name), "retention.bytes", Some(&(kept * len).to_string())).await?;

    let deadline = clock::now() + session.duration("log.retention.check.interval.ms").await? + KNOWN_WITHIN;
    let request = requests::list_offset(&TopicPartition::new(&name.as_str().into(), 0), EARLIEST);
    let mut start = 0;
    while start == 0 && clock::now() < deadline {
        clock::sleep(POLL_INTERVAL).await;
        let response = session.expect(None, (3, request.clone())).await?;
        start = response.topics[0].partitions[0].offset;
    }
    ensure(
        start == written - kept,
        format!("{} segments are left, but retention.bytes should keep {kept}", written - start),
    )
}
