//! A client that requests much data and reads one byte per second, on consecutive connections. It must cost the
//! broker only socket buffers, and not affect other clients.

use std::collections::BTreeMap;

use kafka_protocol::messages::FetchRequest;
use norn_env::clock::Duration;

use super::{Actor, Role};
use crate::check::TopicPartition;
use crate::client::{Connection, FetchFrom, FetchLimits, Fetcher};

/// Fetch limits that request the largest response that a broker allows.
const APPETITE: FetchLimits =
    FetchLimits { max_wait_ms: 500, min_bytes: 1, max_bytes: 50 << 20, partition_max_bytes: 50 << 20 };

/// Sends requests until the end of the faults.
pub async fn run(actor: &mut Actor) {
    let Role::SlowReader { topic } = actor.me.role else { return };
    let partitions = actor.partitions(&[topic]);
    while actor.goes_on().await {
        let (connection, _) = actor.cluster.leader(&partitions[0].topic, partitions[0].partition).await;
        ask(actor, &connection, &partitions).await;
        actor.cluster.hang_up();
        actor.cluster.pause().await;
    }
}

/// Sends some fetches without waiting for their complete responses.
async fn ask(actor: &mut Actor, connection: &Connection, partitions: &[TopicPartition]) {
    let floor = actor.fetch_floor();
    let Ok(version) = actor.cluster.version::<FetchRequest>(connection, floor) else { return };
    let mut fetcher = Fetcher::without_sessions(version);
    let mut want = BTreeMap::new();
    for tp in partitions {
        let Some(topic) = actor.cluster.topic(&tp.topic) else { return };
        let from = FetchFrom { topic_id: topic.id, offset: 0, leader_epoch: -1 };
        want.insert((tp.topic.to_string(), tp.partition), from);
    }
    connection.read_slowly();
    for _ in 0..actor.cluster.rng().range(1..5) {
        let request = fetcher.request(&want, APPETITE);
        if connection.send_at(version, &request).await.is_err() {
            return;
        }
    }
    let longest_wait = actor.cluster.rng().range(1_000..20_000);
    actor.rest(Duration::from_millis(longest_wait)).await;
}
