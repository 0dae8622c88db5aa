//! The faults that stop, kill or freeze a node's process.

use kafka_protocol::messages::DescribeClusterRequest;
use norn_env::clock::{self, Duration};

use super::injection::{Injection, POLL_INTERVAL};
use super::spacing::persist_outage;
use super::{FaultError, HEALING_TIMEOUT};
use crate::client::ClientError;
use crate::dev::cluster::Nodes;

/// How long a leader may take to acknowledge records with `acks=1`.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a leader goes on taking records that it cannot replicate.
const UNREPLICATED_PERIOD: Duration = Duration::from_millis(100);
const FENCING_TIMEOUT: Duration = Duration::from_secs(15);
/// A smaller cluster has no controller while one of its nodes is down.
pub const FAILOVER_NODES_MIN: usize = 3;

pub async fn restart(injection: &Injection) -> Result<(), FaultError> {
    let node = injection.fault.target.node;
    injection.nodes.stop(node).await?;
    injection.shared_schedule.update(|schedule| schedule.stopped_node = Some(node));
    persist_outage(injection, format!("node {node} was restarted")).await;
    start_again(injection).await
}

pub async fn kill(injection: &Injection) -> Result<(), FaultError> {
    kill_with_effect(injection, format!("node {} was killed", injection.fault.target.node)).await
}

/// The relays hold back all replication from the moment when this fault is due, and drop it once the fault has struck.
pub async fn kill_leader(injection: &Injection) -> Result<(), FaultError> {
    let target = &injection.fault.target;
    if target.acks() == Some(1) {
        injection.until_client_is_reached(ACKNOWLEDGEMENT_TIMEOUT).await;
    }
    clock::idle_for(UNREPLICATED_PERIOD).await;
    kill_with_effect(injection, format!("node {} was killed while replication was stalled", target.node))
        .await
}

async fn kill_with_effect(injection: &Injection, effect: String) -> Result<(), FaultError> {
    let node = injection.fault.target.node;
    // The controller dials a node as soon as its connection ends, and fences it at once only if that is refused.
    injection.shared_schedule.update(|schedule| schedule.stopped_node = Some(node));
    injection.nodes.kill(node).await?;
    persist_outage(injection, effect).await;

    if injection.nodes.ids().len() >= FAILOVER_NODES_MIN {
        // A leader that returned before its failover would keep its records. It must return in any case.
        let _either =
            clock::wait_until(clock::now() + FENCING_TIMEOUT, until_fenced(&injection.nodes, node)).await;
    }
    start_again(injection).await
}

async fn until_fenced(nodes: &Nodes, node: i32) -> Result<(), ClientError> {
    let mut client = nodes.client().await?;
    // Metadata goes on listing a fenced broker for some seconds.
    let request = DescribeClusterRequest::default();
    while client.call(&request).await?.brokers.iter().any(|broker| broker.broker_id.0 == node) {
        clock::idle_for(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn start_again(injection: &Injection) -> Result<(), FaultError> {
    injection.shared_schedule.update(|schedule| schedule.stopped_node = None);
    injection.nodes.start(injection.fault.target.node).await?;
    Ok(injection.nodes.until_healthy(clock::now() + HEALING_TIMEOUT).await?)
}

pub async fn freeze(injection: &Injection) -> Result<(), FaultError> {
    let node = injection.fault.target.node;
    injection.nodes.freeze(node).await?;
    persist_outage(injection, format!("node {node} was frozen")).await;
    injection.nodes.thaw(node).await?;
    Ok(injection.nodes.until_healthy(clock::now() + HEALING_TIMEOUT).await?)
}
