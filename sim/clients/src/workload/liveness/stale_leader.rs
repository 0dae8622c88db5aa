//! Sends a record with `acks=1` to a former leader that is still isolated.
//!
//! The other clients of the phase use `acks=all` and follow the metadata, so they never tempt it to acknowledge. The invariant
//! `isolated-leader` judges the broker's response.

use std::net::SocketAddr;
use std::time::Duration;

use norn_env::clock;
use norn_env::seeded::Stream;

use super::Settings;
use super::session::Session;
use crate::check::TopicPartition;

/// Asks the `healthy` brokers for the topic's id, and sends one batch to `former_leader`. Does the same again after the pause.
pub async fn produce_twice(
    healthy: Vec<SocketAddr>,
    former_leader: SocketAddr,
    tp: TopicPartition,
    settings: Settings,
    pause: Duration,
    rng: Stream,
) {
    for delay in [Duration::ZERO, pause] {
        clock::sleep(delay).await;
        let mut session = Session::new(healthy.clone(), settings, rng.clone());
        let response = session.produce_with_acks_one(former_leader, &tp).await;
        tracing::debug!(target: "norn_sim::liveness", "the former leader at {former_leader} returned {response:?}");
    }
}
