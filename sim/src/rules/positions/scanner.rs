//! A client that requests, during the faults, the positions that only monitoring tools use. It ignores the responses, because the
//! rule checks them like all others.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeProducersRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest,
};
use norn_clients::client::{CallError, Cluster, topic_name};
use norn_core::metadata::Image;
use norn_env::clock;
use norn_env::sim::{Stream, world};

use super::replica::{EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST, LATEST_TIERED};
use crate::world::{BrokerHost, Newest, addresses};

pub const NAME: &str = "surveyor";
const PAUSE: Duration = Duration::from_millis(1_300);
const REQUEST_TIMEOUT_MS: u64 = 2_000;
/// The partitions of each topic in a request.
const PARTITIONS_MAX: usize = 3;
const CONSUMER: BrokerId = BrokerId(-1);

/// Asks random brokers until the virtual time `until`.
pub async fn run(seed: u64, hosts: Arc<Vec<BrokerHost>>, newest: Newest, until: Duration) {
    let rng = Stream::detached(seed, NAME);
    let mut cluster = Cluster::unrecorded(NAME, &addresses(hosts.iter()), REQUEST_TIMEOUT_MS, rng.clone());
    while world().elapsed() + PAUSE < until {
        clock::sleep(PAUSE).await;
        let host = rng.pick(&hosts[..]);
        if host.is_broker() && host.serves() {
            // Other checks verify that brokers respond.
            let _ = ask(&mut cluster, host.address(), &newest.image(), &rng).await;
        }
    }
}

/// Asks about all topics, so that a follower which answers like a leader is noticed too.
async fn ask(cluster: &mut Cluster, addr: SocketAddr, image: &Image, rng: &Stream) -> Result<(), CallError> {
    let connection = cluster.connect(addr).await?;
    match rng.below(4) {
        0 => cluster.call(&connection, 0, |_| epoch_ends(image, rng)).await.map(drop),
        1 => cluster.call(&connection, 0, |_| producers(image)).await.map(drop),
        _ => cluster.call(&connection, 0, |_| bounds(image, rng)).await.map(drop),
    }
}

fn bounds(image: &Image, rng: &Stream) -> ListOffsetsRequest {
    let topics = image.topics_by_name().map(|topic| {
        let partitions = topic.partitions().take(PARTITIONS_MAX).map(|(index, _)| {
            let timestamp =
                *rng.pick(&[LATEST, EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD]);
            ListOffsetsPartition::default().with_partition_index(index.0).with_timestamp(timestamp)
        });
        ListOffsetsTopic::default().with_name(topic_name(&topic.name)).with_partitions(partitions.collect())
    });
    let request = ListOffsetsRequest::default().with_replica_id(CONSUMER).with_topics(topics.collect());
    request.with_isolation_level(rng.below(2) as i8)
}

fn epoch_ends(image: &Image, rng: &Stream) -> OffsetForLeaderEpochRequest {
    let topics = image.topics_by_name().map(|topic| {
        let partitions = topic.partitions().take(PARTITIONS_MAX).map(|(index, partition)| {
            let epoch = partition.leader_epoch.0.saturating_add(1) - rng.below(5) as i32;
            OffsetForLeaderPartition::default().with_partition(index.0).with_leader_epoch(epoch.max(0))
        });
        OffsetForLeaderTopic::default()
            .with_topic(topic_name(&topic.name))
            .with_partitions(partitions.collect())
    });
    OffsetForLeaderEpochRequest::default().with_replica_id(CONSUMER).with_topics(topics.collect())
}

fn producers(image: &Image) -> DescribeProducersRequest {
    // A message to a partition could end a stall that another rule should find. So only transactions' topics get one.
    let topics = image.topics_by_name().filter(|topic| topic.name.starts_with("txn-")).map(|topic| {
        let indexes = topic.partitions().take(PARTITIONS_MAX).map(|(index, _)| index.0);
        TopicRequest::default().with_name(topic_name(&topic.name)).with_partition_indexes(indexes.collect())
    });
    DescribeProducersRequest::default().with_topics(topics.collect())
}
