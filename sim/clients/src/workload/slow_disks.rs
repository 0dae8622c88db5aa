//! The client of the check `failover` on slow disks, which waits for each response as long as a real one does.

use std::net::SocketAddr;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::CreateTopicsRequest;
use norn_env::seeded::Stream;

use super::errors::TOPIC_ALREADY_EXISTS;
use super::failover::TOPIC;
use crate::check::{Content, History};
use crate::client::{
    encode_batch, produce_request, topic_name, BatchSpec, ClientOptions, Cluster, ProduceAnswer,
    VersionChoice,
};

const REQUEST_TIMEOUT_MS: i32 = 15_000;

/// Returns once a topic is created, and, if the client `produces`, once a record is acknowledged with `acks=all`.
pub async fn go_on(seed: u64, bootstrap: Vec<SocketAddr>, produces: bool) {
    let options =
        ClientOptions { versions: VersionChoice::Newest, request_timeout_ms: 2 * REQUEST_TIMEOUT_MS as u64 };
    let rng = Stream::detached(seed, "slow-disks/client");
    let mut client = Cluster::new(0, "slow-disks", bootstrap, &options, History::new(), rng);
    while !create_topic(&mut client).await {
        client.hang_up();
        client.pause().await;
    }
    while produces && !produce(&mut client).await {
        client.forget(TOPIC);
        client.pause().await;
    }
}

async fn create_topic(client: &mut Cluster) -> bool {
    let topic = CreatableTopic::default()
        .with_name(topic_name("on-slow-disks"))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request =
        |_| CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(REQUEST_TIMEOUT_MS);
    let connection = client.any().await;
    let exists = |code: i16| code == 0 || code == TOPIC_ALREADY_EXISTS;
    let answered = client.call(&connection, 2, request).await;
    answered.is_ok_and(|(response, _)| response.topics.iter().any(|topic| exists(topic.error_code)))
}

async fn produce(client: &mut Cluster) -> bool {
    let batch = encode_batch(&BatchSpec::single(Content { client: client.client(), stream: 1, counter: 0 }));
    let (connection, id) = client.leader(TOPIC, 0).await;
    let request = |version| produce_request(version, -1, REQUEST_TIMEOUT_MS, (TOPIC, id), vec![(0, batch)]);
    let answered = client.call(&connection, 7, request).await;
    answered.is_ok_and(|(response, _)| ProduceAnswer::all(&response).iter().any(|answer| answer.error == 0))
}
