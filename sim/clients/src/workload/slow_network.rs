//! The client of the check `slow-network`: it gives a follower one batch to copy.

use std::net::SocketAddr;

use norn_env::seeded::Stream;

use super::errors::TOPIC_ALREADY_EXISTS;
use super::{plain, requests};
use crate::client::Cluster;

pub const TOPIC: &str = "slow-network";
const REQUEST_TIMEOUT_MS: i32 = 10_000;

/// Creates the topic on the nodes with these ids, and returns when its leader has acknowledged a batch of at least `bytes`.
pub async fn produce_batch(seed: u64, bootstrap: Vec<SocketAddr>, replicas: [i32; 2], bytes: usize) {
    let rng = Stream::detached(seed, TOPIC);
    let mut cluster = Cluster::unrecorded(TOPIC, &bootstrap, REQUEST_TIMEOUT_MS as u64, rng);
    let timeout_ms = REQUEST_TIMEOUT_MS / 2;
    let request = requests::create(requests::assigned(TOPIC, &[&replicas[..]])).with_timeout_ms(timeout_ms);
    loop {
        let connection = cluster.any().await;
        match cluster.error_of(&connection, 2, |_| request.clone()).await {
            Some(0 | TOPIC_ALREADY_EXISTS) => break,
            _ => cluster.pause().await,
        }
    }
    plain::produce_one(&mut cluster, (TOPIC, 0), 1, timeout_ms, bytes).await;
}
