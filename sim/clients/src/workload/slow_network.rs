//! The client of the check `slow-network`: it gives a follower one batch to copy.

use std::net::SocketAddr;

use norn_env::seeded::Stream;

use super::scenarios::common;
use crate::check::Content;
use crate::client::BatchSpec;

pub const TOPIC: &str = "slow-network";
const REQUEST_TIMEOUT_MS: i32 = 10_000;

/// Creates the topic on the nodes with these ids, and returns when its leader has acknowledged a batch of at least `bytes`.
pub async fn produce_batch(seed: u64, bootstrap: Vec<SocketAddr>, replicas: [i32; 2], bytes: usize) {
    let rng = Stream::detached(seed, TOPIC);
    let mut cluster = common::client(TOPIC, &bootstrap, REQUEST_TIMEOUT_MS as u64, rng);
    let topic = common::assigned(TOPIC, &[&replicas[..]]);
    while !common::create(&mut cluster, topic.clone(), REQUEST_TIMEOUT_MS / 2).await {
        cluster.pause().await;
    }
    let record = BatchSpec::single(Content { client: cluster.client(), stream: 0, counter: 0 });
    let batch = BatchSpec { padding: bytes, ..record };
    common::produce(&mut cluster, (TOPIC, 0), 1, REQUEST_TIMEOUT_MS / 2, batch).await;
}
