//! A consumer with assigned partitions. It fetches with or without sessions, with small and large limits, seeks
//! occasionally, and looks up offsets. After the faults it reads to the end.

use std::collections::BTreeMap;

use norn_env::clock;

use super::racks::ReadReplicas;
use super::reading::{
    EARLIEST, LATEST, MAX_TIMESTAMP, Reading, TRANSFERRED_IN_TIME, epoch_end, latest, list_offset, read_to,
};
use super::{Actor, Role};
use crate::check::TopicPartition;
use crate::client::{CallError, Connection, FetchLimits};

/// The limit on the epochs that OffsetForLeaderEpoch requests. It is about the number of leader epochs in a run.
const EPOCHS_REQUESTED: u64 = 8;

/// Reads until the end of the faults, and then to the end of the partitions.
pub async fn run(actor: &mut Actor) {
    let Role::Consumer { topics, sessions, .. } = actor.me.role.clone() else { return };
    let mut partitions = actor.partitions(&topics);
    let mut reading = Reading::new(sessions);
    reading.replicas = ReadReplicas::for_client(actor.cluster.client());
    for tp in &partitions {
        reading.seek(actor, tp, 0);
    }
    while actor.goes_on().await {
        for tp in &partitions {
            if actor.cluster.topic(&tp.topic).is_none() {
                actor.cluster.leader(&tp.topic, tp.partition).await;
            }
        }
        reading.reconnected();
        if !matches!(read(actor, &mut reading, &partitions).await, Ok(true)) {
            for tp in &partitions {
                actor.cluster.forget(&tp.topic);
            }
            actor.cluster.pause().await;
        }
    }

    let _op = actor.begin("read to the end");
    partitions.retain(|tp| actor.can_reach_end(&tp.topic));
    reading.partitions.retain(|(topic, _), _| actor.can_reach_end(topic));
    let mut ends = BTreeMap::new();
    for tp in &partitions {
        ends.insert((tp.topic.to_string(), tp.partition), latest(actor, tp).await);
    }
    read_to(actor, &mut reading, &ends, TRANSFERRED_IN_TIME).await;

    // Checks that a batch larger than the fetch limit is still returned, even when other partitions have no new records.
    for tp in &partitions {
        let again = actor.cluster.rng().below(4) as i64;
        let end = ends[&(tp.topic.to_string(), tp.partition)];
        reading.seek(actor, tp, (end - again).max(0));
    }
    read_to(actor, &mut reading, &ends, 1).await;
}

/// Reads for a while. Returns whether no error occurred.
async fn read(
    actor: &mut Actor,
    reading: &mut Reading,
    partitions: &[TopicPartition],
) -> Result<bool, CallError> {
    let Role::Consumer { max_wait_ms, min_bytes, max_bytes, seeks, .. } = actor.me.role else {
        return Ok(true);
    };
    let limits =
        FetchLimits { max_wait_ms, min_bytes, max_bytes, partition_max_bytes: max_bytes.min(1 << 20) };
    if actor.cluster.rng().chance(0.7) {
        // The partition's leader has often just changed, so it may not know the high watermark yet.
        let tp = &partitions[actor.cluster.rng().below(partitions.len() as u64) as usize];
        let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
        list_offset(actor, &connection, tp, LATEST).await?;
    }

    let polls = actor.cluster.rng().range(5..400);
    for _ in 0..polls {
        if !actor.is_active() {
            break;
        }

        let rng = actor.cluster.rng().clone();
        let tp = rng.pick(partitions);
        // An application may pause a partition, which its fetch session then forgets.
        let paused =
            rng.chance(0.03).then(|| reading.partitions.remove_entry(&(tp.topic.to_string(), tp.partition)));
        let polled = reading.poll(actor, limits).await;
        reading.partitions.extend(paused.flatten());
        if polled?.stale {
            return Ok(false);
        }

        // A consumer that keeps up never needs the object store, so it seeks and searches more often in tiered topics.
        let (asks, goes_back) = if actor.plan.is_tiered(&tp.topic) { (0.15, 0.25) } else { (0.05, 0.03) };
        if rng.chance(asks) {
            let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
            ask(actor, &connection, tp).await?;
        }
        if seeks && rng.chance(goes_back) {
            let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
            let start = list_offset(actor, &connection, tp, EARLIEST).await?;
            let end = list_offset(actor, &connection, tp, LATEST).await?;
            if let (Some(start), Some(end)) = (start, end) {
                // The position is often within a batch.
                let to = rng.range(start as u64..(end as u64).max(start as u64) + 1);
                reading.seek(actor, tp, to as i64);
            }
        }
        actor.think().await;
    }
    if actor.cluster.rng().chance(0.3) {
        reading.close_sessions(actor).await?;
        actor.cluster.hang_up();
    }
    Ok(true)
}

/// Looks up an offset in a random way.
async fn ask(actor: &mut Actor, connection: &Connection, tp: &TopicPartition) -> Result<(), CallError> {
    match actor.cluster.rng().below(4) {
        0 => list_offset(actor, connection, tp, LATEST).await.map(drop),
        1 => {
            let age = actor.cluster.rng().range(0..60_000) as i64;
            list_offset(actor, connection, tp, clock::wall_ms() - age).await.map(drop)
        }
        2 => match list_offset(actor, connection, tp, MAX_TIMESTAMP).await {
            Err(CallError::Unsupported) => Ok(()),
            other => other.map(drop),
        },
        _ => {
            let epoch = actor.cluster.rng().below(EPOCHS_REQUESTED) as i32;
            epoch_end(actor, connection, tp, epoch).await
        }
    }
}
