//! Checks that a faulty broker does not answer administrative requests from outdated metadata.
//!
//! The faults of a tape seldom keep the metadata from a broker for longer than a request's timeout. A permanent fault does. A client
//! therefore creates a topic through a healthy broker, and sends each kind of operation on that topic to a faulty one. The faulty
//! broker may time out, but its definite responses must be linearizable.
//!
//! # Not covered
//!
//! - The topic is new, so the faulty broker has no outdated version of it.
//! - No client waits for the broker's own timeout of a configuration change, which is 25 s.

use std::net::SocketAddr;

use norn_env::clock;
use norn_env::seeded::Stream;
use norn_env::task::Tasks;

use super::RETRY_PAUSE;
use crate::check::{Event, History, TopicOp, Violation, linearizability_violation};
use crate::client::Cluster;
use crate::workload::{contender, requests};

const TOPIC: &str = "liveness-shared";
/// The clients wait longer than the timeout in their requests, to see how the broker answers once that has expired.
const REQUEST_TIMEOUT_MS: u64 = requests::TIMEOUT_MS as u64 + 1_000;
/// The number of attempts to create the topic. The other clients of the phase check that a creation succeeds.
const CREATIONS_MAX: usize = 3;
/// The operations that are sent concurrently. The deletion follows them, since an unanswered one would explain any response that the
/// topic is unknown.
const BEFORE_DELETION: [TopicOp; 7] = [
    TopicOp::Create,
    TopicOp::Grow(2),
    TopicOp::Append(1),
    TopicOp::Subtract(1),
    TopicOp::Replace(Some(2)),
    TopicOp::DescribeList,
    TopicOp::DescribePartitions,
];

/// The recipient of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Broker {
    /// The position among all hosts, from which a finding derives the broker's name.
    pub index: usize,
    pub address: SocketAddr,
}

/// Returns the first response that no order of the operations explains.
pub async fn find(healthy: Vec<Broker>, faulty: Broker, rng: Stream) -> Option<Violation> {
    let history = History::new();
    if !create(&healthy, &history, &rng).await {
        return None;
    }

    let mut operations = Tasks::new();
    for op in BEFORE_DELETION {
        operations.spawn("topic operation", send(faulty, op, history.clone(), rng.clone()));
    }
    while operations.join_next().await.is_some() {}

    send(faulty, TopicOp::Delete, history.clone(), rng).await;
    history.with(linearizability_violation)
}

/// Creates the topic through one of these brokers. Returns whether it exists for certain.
async fn create(healthy: &[Broker], history: &History, rng: &Stream) -> bool {
    for broker in healthy.iter().cycle().take(CREATIONS_MAX) {
        if send(*broker, TopicOp::Create, history.clone(), rng.clone()).await {
            return true;
        }
        clock::sleep(RETRY_PAUSE).await;
    }
    false
}

/// Sends the operation on a connection of its own, and records it. Returns whether it got a definite response.
async fn send(broker: Broker, op: TopicOp, history: History, rng: Stream) -> bool {
    let mut cluster = Cluster::unrecorded("liveness", &[broker.address], REQUEST_TIMEOUT_MS, rng);
    let Ok(connection) = cluster.connect(broker.address).await else { return false };

    let call = history.next_id();
    let at = history.now();
    history.record(Event::TopicOpSent { call, topic: TOPIC.into(), op, broker: broker.index, at });
    let response = contender::send(&mut cluster, &connection, TOPIC, op).await;
    tracing::debug!(target: "norn_sim::liveness", "{op:?} at {} returned {response:?}", broker.address);

    let Some(response) = response else { return false };
    history.record(Event::TopicOpDone { call, response, at: history.now() });
    true
}
