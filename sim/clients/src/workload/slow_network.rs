//! The client of the check `slow-network`: it gives a follower one batch to copy.

use std::net::SocketAddr;

use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest};
use norn_env::clock;
use norn_env::seeded::Stream;

use super::errors::TOPIC_ALREADY_EXISTS;
use crate::check::{Content, History};
use crate::client::{
    encode_batch, produce_request, topic_name, BatchSpec, ClientOptions, Cluster, Compression, ProduceAnswer,
    VersionChoice,
};

pub const TOPIC: &str = "slow-network";
const REQUEST_TIMEOUT_MS: i32 = 10_000;

/// Creates the topic on the nodes with these ids, and returns when its leader has acknowledged a batch of at least `bytes`.
pub async fn produce_batch(seed: u64, bootstrap: Vec<SocketAddr>, replicas: [i32; 2], bytes: usize) {
    let options =
        ClientOptions { versions: VersionChoice::Newest, request_timeout_ms: REQUEST_TIMEOUT_MS as u64 };
    // The history of the world has ended.
    let mut cluster =
        Cluster::new(0, TOPIC, bootstrap, &options, History::new(), Stream::detached(seed, TOPIC));
    while !create_topic(&mut cluster, replicas).await {
        cluster.pause().await;
    }
    let batch = encode_batch(&BatchSpec {
        first: Content { client: cluster.client(), stream: 0, counter: 0 },
        count: 1,
        padding: bytes,
        compression: Compression::None,
        producer: None,
        timestamp: clock::wall_ms(),
        scatter_ms: 0,
    });
    while !produce(&mut cluster, batch.clone()).await {
        cluster.forget(TOPIC);
        cluster.pause().await;
    }
}

async fn create_topic(cluster: &mut Cluster, replicas: [i32; 2]) -> bool {
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(replicas.map(BrokerId).to_vec());
    let topic = CreatableTopic::default()
        .with_name(topic_name(TOPIC))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![assignment]);
    let request =
        |_| CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(REQUEST_TIMEOUT_MS / 2);
    let connection = cluster.any().await;
    let created = cluster.call(&connection, 2, request).await;
    created.is_ok_and(|(response, _)| {
        response.topics.iter().any(|it| matches!(it.error_code, 0 | TOPIC_ALREADY_EXISTS))
    })
}

async fn produce(cluster: &mut Cluster, batch: Bytes) -> bool {
    let (connection, id) = cluster.leader(TOPIC, 0).await;
    let request =
        |version| produce_request(version, 1, REQUEST_TIMEOUT_MS / 2, (TOPIC, id), vec![(0, batch)]);
    let answered = cluster.call(&connection, 7, request).await;
    answered.is_ok_and(|(response, _)| ProduceAnswer::all(&response).iter().any(|answer| answer.error == 0))
}
