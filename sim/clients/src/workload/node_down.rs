//! The administrator of the check `failover` while a broker is down. It creates and grows a topic with a replica on every broker,
//! and fills it. The running brokers must share the preferred leaderships evenly, and the broker that is down must catch up when
//! it returns.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use kafka_protocol::messages::MetadataResponse;
use kafka_protocol::protocol::Request;
use norn_env::clock;
use norn_env::seeded::Stream;

use super::errors::{INVALID_PARTITIONS, TOPIC_ALREADY_EXISTS, passes};
use super::racks::RACKS;
use super::requests::{self, TIMEOUT_MS};
use super::scenarios::common;
use crate::check::Content;
use crate::client::{ANY_VERSION, BatchSpec, Cluster, FetchFrom, FetchLimits, Fetcher};

const TOPIC: &str = "node-down";
/// The partitions of the topic when it is created, and when it has grown.
const PARTITIONS: [i32; 2] = [3, 7];
/// The number of partitions that one broker leads beforehand, so that the brokers' leader counts differ.
const SKEW: usize = 4;
const REQUEST_TIMEOUT_MS: u64 = 5_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    let replicas = up.len() + 1;
    let absent = down.node;
    // One broker answers all requests, so each response shows the changes before it.
    let mut cluster = client(seed, "node-down", &bootstrap[..1]);
    let skewed = common::assigned("skewed", &[&up[..1]; SKEW]);
    let topic = requests::topic(TOPIC, PARTITIONS[0]).with_replication_factor(replicas as i16);
    for topic in [skewed, topic] {
        let create = requests::create(topic);
        change(&mut cluster, bootstrap[0], create, TOPIC_ALREADY_EXISTS, |response| {
            response.topics[0].error_code
        })
        .await?;
    }

    let grow = requests::grow(TOPIC, PARTITIONS[1]);
    change(&mut cluster, bootstrap[0], grow, INVALID_PARTITIONS, |response| response.results[0].error_code)
        .await?;
    let metadata = call(&mut cluster, bootstrap[0], common::metadata(TOPIC)).await;
    if down.was_stopped && metadata.brokers.iter().any(|broker| broker.node_id.0 == absent) {
        return Err(format!("Metadata lists node {absent}"));
    }
    check_placement(&metadata, &up)?;
    for partition in 0..PARTITIONS[1] {
        let batch = BatchSpec::single(Content { client: cluster.client(), stream: 0, counter: 0 });
        common::produce(&mut cluster, (TOPIC, partition), -1, TIMEOUT_MS, batch).await;
    }
    check_read_replicas(&mut cluster, absent).await
}

/// Checks that no consumer, in any rack, is redirected to the broker that is down.
async fn check_read_replicas(cluster: &mut Cluster, absent: i32) -> Result<(), String> {
    let (connection, topic_id) = cluster.leader(TOPIC, 0).await;
    let wanted =
        BTreeMap::from([((TOPIC.to_owned(), 0), FetchFrom { topic_id, offset: 0, leader_epoch: -1 })]);
    let limits = FetchLimits { max_wait_ms: 0, min_bytes: 0, max_bytes: 1, partition_max_bytes: 1 };
    for rack in RACKS {
        let request =
            |version| Fetcher::without_sessions(version).request(&wanted, limits).with_rack_id(rack.into());
        let Ok((response, _)) = cluster.call(&connection, 11, request).await else { continue };
        let mut responses = response.responses.iter().flat_map(|topic| &topic.partitions);
        if responses.any(|reply| reply.preferred_read_replica.0 == absent) {
            return Err(format!("consumers in rack {rack} are sent to node {absent}"));
        }
    }
    Ok(())
}

/// Waits until all replicas of the topic are in sync.
pub async fn until_in_sync(seed: u64, bootstrap: Vec<SocketAddr>) {
    let requested = bootstrap[0];
    let replicas = bootstrap.len();
    let mut cluster = client(seed, "node-back", &bootstrap);
    loop {
        let metadata = call(&mut cluster, requested, common::metadata(TOPIC)).await;
        let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        let in_sync = partitions.filter(|partition| partition.isr_nodes.len() == replicas).count();
        if in_sync == PARTITIONS[1] as usize {
            return;
        }
        clock::sleep(POLL_INTERVAL).await;
    }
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

fn client(seed: u64, name: &str, bootstrap: &[SocketAddr]) -> Cluster {
    common::client(name, bootstrap, REQUEST_TIMEOUT_MS, Stream::detached(seed, name))
}

/// Repeats a request until the broker responds.
async fn call<R: Request + Clone + 'static>(
    cluster: &mut Cluster,
    broker: SocketAddr,
    request: R,
) -> R::Response {
    loop {
        if let Ok(connection) = cluster.connect(broker).await
            && let Ok((response, _)) = cluster.call(&connection, ANY_VERSION, |_| request.clone()).await
        {
            return response;
        }
        cluster.hang_up();
        cluster.pause().await;
    }
}

/// Retries a change until it succeeds. `repeated` is the error code which means that an earlier attempt succeeded.
async fn change<R: Request + Clone + 'static>(
    cluster: &mut Cluster,
    broker: SocketAddr,
    request: R,
    repeated: i16,
    error_of: fn(&R::Response) -> i16,
) -> Result<(), String> {
    loop {
        let error = error_of(&call(cluster, broker, request.clone()).await);
        match error {
            _ if error == 0 || error == repeated => return Ok(()),
            _ if passes(error) => cluster.pause().await,
            _ => return Err(format!("a topic cannot be created or grown: error {error}")),
        }
    }
}
