//! The administrator of the check `failover` while a broker is down. It creates and grows a topic with a replica on every broker,
//! and fills it. The running brokers must share the preferred leaderships evenly, and the broker that is down must catch up when
//! it returns.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use kafka_protocol::messages::MetadataResponse;
use norn_env::seeded::Stream;

use super::session::Session;
use super::{Failure, Settings, new_topic};
use crate::client::{Cluster, FetchLimits};
use crate::workload::errors::{INVALID_PARTITIONS, passes};
use crate::workload::plain;
use crate::workload::racks::RACKS;
use crate::workload::requests::{self, TIMEOUT_MS};

pub const TOPIC: &str = "node-down";
/// The partitions of the topic when it is created, and when it has grown.
const PARTITIONS: [i32; 2] = [3, 7];
/// The number of partitions that one broker leads beforehand, so that the brokers' leader counts differ.
const SKEW: usize = 4;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The broker that is down.
#[derive(Clone, Copy, Debug)]
pub struct Down {
    pub node: i32,
    /// Whether it has shut down cleanly.
    pub was_stopped: bool,
}

/// Creates, grows and fills the topic through the `others`, given by id and address. An error says what was wrong.
pub async fn administer(seed: u64, others: Vec<(i32, SocketAddr)>, down: Down) -> Result<(), String> {
    let (up, bootstrap): (Vec<i32>, Vec<SocketAddr>) = others.into_iter().unzip();
    let absent = down.node;
    // One broker answers all requests, so each response shows the changes before it.
    let settings = Settings::impatient(REQUEST_TIMEOUT);
    let mut session = Session::new(bootstrap[..1].to_vec(), settings, Stream::detached(seed, TOPIC));
    let metadata = loop {
        match create_and_grow(&mut session, &up).await {
            Ok(metadata) => break metadata,
            Err(failure) if failure.error_code().is_none_or(passes) => session.cluster.pause().await,
            Err(failure) => return Err(format!("a topic cannot be created or grown: {failure}")),
        }
    };

    let mut cluster = session.cluster;
    if down.was_stopped && metadata.brokers.iter().any(|broker| broker.node_id.0 == absent) {
        return Err(format!("Metadata lists node {absent}"));
    }
    check_placement(&metadata, &up)?;
    for partition in 0..PARTITIONS[1] {
        plain::produce_one(&mut cluster, (TOPIC, partition), -1, TIMEOUT_MS, 0).await;
    }
    check_read_replicas(&mut cluster, absent).await
}

/// Returns the metadata of the grown topic. An earlier attempt may have completed any step.
async fn create_and_grow(session: &mut Session, up: &[i32]) -> Result<MetadataResponse, Failure> {
    session.create(requests::assigned("skewed", &[&up[..1]; SKEW])).await?;
    session.create(new_topic(TOPIC, PARTITIONS[0], up.len() as i16 + 1, &[])).await?;

    let broker = session.any_broker().await?;
    let grown = session.send(&broker, |_| requests::grow(TOPIC, PARTITIONS[1])).await?;
    if grown.results[0].error_code != INVALID_PARTITIONS {
        session.check(grown.results[0].error_code)?;
    }
    let metadata = session.send(&broker, |_| requests::metadata(TOPIC)).await?;
    session.check(metadata.error_code)?;
    Ok(metadata)
}

/// Checks that no consumer, in any rack, is redirected to the broker that is down.
async fn check_read_replicas(cluster: &mut Cluster, absent: i32) -> Result<(), String> {
    let (connection, topic_id) = cluster.leader(TOPIC, 0).await;
    let limits = FetchLimits { max_wait_ms: 0, min_bytes: 0, max_bytes: 1, partition_max_bytes: 1 };
    for rack in RACKS {
        let request =
            |version| requests::fetch(version, (TOPIC, 0), topic_id, 0, limits).with_rack_id(rack.into());
        let Ok((response, _)) = cluster.call(&connection, 11, request).await else { continue };
        let mut responses = response.responses.iter().flat_map(|topic| &topic.partitions);
        if responses.any(|reply| reply.preferred_read_replica.0 == absent) {
            return Err(format!("consumers in rack {rack} are sent to node {absent}"));
        }
    }
    Ok(())
}

fn check_placement(metadata: &MetadataResponse, up: &[i32]) -> Result<(), String> {
    let mut preferred: BTreeMap<i32, i32> = up.iter().map(|node| (*node, 0)).collect();
    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        let replicas = &partition.replica_nodes;
        match replicas.first().and_then(|first| preferred.get_mut(&first.0)) {
            Some(count) if replicas.len() == up.len() + 1 => *count += 1,
            _ => return Err(format!("{TOPIC}-{} has the replicas {replicas:?}", partition.partition_index)),
        }
    }

    let total = PARTITIONS[1];
    let share = total / up.len() as i32;
    let is_even = preferred.values().all(|count| (share..=share + 1).contains(count));
    if is_even && preferred.values().sum::<i32>() == total {
        Ok(())
    } else {
        Err(format!("the {total} partitions of {TOPIC} have these preferred leaders: {preferred:?}"))
    }
}
