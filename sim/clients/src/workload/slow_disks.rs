//! The client that the check `failover` uses on slow disks. It has the request timeout of a real Kafka client.

use std::net::SocketAddr;

use norn_env::seeded::Stream;

use super::failover::TOPIC;
use super::requests;
use super::scenarios::common;
use crate::check::Content;
use crate::client::BatchSpec;

const REQUEST_TIMEOUT_MS: i32 = 15_000;

/// Returns once a topic is created. With `produces`, it also waits until a record is acknowledged with `acks=all`.
pub async fn go_on(seed: u64, bootstrap: Vec<SocketAddr>, produces: bool) {
    let rng = Stream::detached(seed, "slow-disks/client");
    let mut client = common::client("slow-disks", &bootstrap, 2 * REQUEST_TIMEOUT_MS as u64, rng);
    let topic = requests::topic("on-slow-disks", 1).with_replication_factor(1);
    while !common::create(&mut client, topic.clone(), REQUEST_TIMEOUT_MS).await {
        client.hang_up();
        client.pause().await;
    }
    if produces {
        let batch = BatchSpec::single(Content { client: client.client(), stream: 1, counter: 0 });
        common::produce(&mut client, (TOPIC, 0), -1, REQUEST_TIMEOUT_MS, batch).await;
    }
}
