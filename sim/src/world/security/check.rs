//! The final checks of a world with TLS: a new certificate authority, a reset of all connections, unauthorised peers, and
//! handshakes that never complete.
//!
//! - `admission`: the peer port admits only nodes. No port accepts plaintext, an untrusted certificate, or
//!   one that expired 2 s ago or more by the broker's clock.
//! - `liveness`: with the new authority, the nodes reconnect within 30 s, and each port admits a valid
//!   certificate.
//! - `bounded`: a stalled handshake is closed within 15 s.

use std::time::Duration;

use norn_env::clock;
use norn_env::sim::{NetCtl, Stream};
use norn_env::task::Tasks;

use super::Secured;
use super::visitor::{BrokerClock, UnknownPeer, Visitor};
use crate::report::Finding;
use crate::world::idle::Busy;
use crate::world::{BrokerHost, DisruptionLog, Scope, members};

/// A handshake has 10 s.
const STALL_ENDS_WITHIN: Duration = Duration::from_secs(15);
const CONNECTED_WITHIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the cluster is left to recover afterwards.
const RECOVERS_FOR: Duration = Duration::from_secs(2);

/// Checks the members of a world, if it has TLS.
pub async fn after_faults(seed: u64, hosts: &[BrokerHost], disruptions: &DisruptionLog) -> Option<Finding> {
    let nodes = &members(hosts);
    let keys = Secured::current().keys?;
    let rng = Stream::detached(seed, "tls-check");
    tracing::info!(target: "norn_sim::tls", "the checks of TLS begin");
    let _disruption = disruptions.declare("handshakes stall, and all links are reset", &[Scope::Anything]);
    let mut visitors = vec![];
    for host in nodes {
        let visitor = |at_peer_port| Visitor { keys: keys.clone(), host: host.clone(), at_peer_port };
        if host.is_broker() {
            visitors.push(visitor(false));
        }
        if hosts.len() > 1 {
            visitors.push(visitor(true));
        }
    }

    let mut stalls = Tasks::new();
    for visitor in &visitors {
        let name = visitor.port_name();
        let until = clock::now() + STALL_ENDS_WITHIN;
        let stall = visitor.clone().stall(rng.u64(), until);
        stalls.spawn("stalled handshake", async move {
            let has_ended = stall.await;
            if has_ended { None } else { Some(name) }
        });
    }
    keys.replace_authority().await;
    while let Some((_, ended)) = stalls.join_next().await {
        if let Ok(Some(port)) = ended {
            let detail = format!("{port} did not close a stalled handshake within {STALL_ENDS_WITHIN:?}");
            return Some(Finding::new("bounded", detail));
        }
    }
    if let Some(finding) = reconnect(nodes).await {
        return Some(finding);
    }
    for visitor in &visitors {
        if let Some(finding) = admission(visitor).await {
            return Some(finding);
        }
    }
    clock::sleep(RECOVERS_FOR).await;
    None
}

/// Open connections outlive their certificates, so only new ones show whether the nodes dial with the new keys.
async fn reconnect(nodes: &[BrokerHost]) -> Option<Finding> {
    for host in nodes {
        NetCtl::current().reset_connections(host.key, None);
    }
    let deadline = clock::now() + CONNECTED_WITHIN;
    clock::sleep(POLL_INTERVAL).await;
    let mut closed = Busy::now(|table| {
        table.name == "connections to open" && nodes.iter().any(|host| host.key == table.node)
    });
    let detail = format!(
        "the nodes did not reconnect within {CONNECTED_WITHIN:?} after the certificate authority was \
         replaced"
    );
    if closed.empties(deadline, POLL_INTERVAL).await {
        return None;
    }
    Some(Finding::new("liveness", detail))
}

/// Checks which peers a port accepts. A port that accepted nobody would pass the tests with unauthorised peers.
async fn admission(visitor: &Visitor) -> Option<Finding> {
    if !visitor.admits_node().await {
        let detail = format!(
            "{} does not accept certificates from the new certificate authority",
            visitor.port_name()
        );
        return Some(Finding::new("liveness", detail));
    }
    for unknown_peer in UnknownPeer::ALL {
        if let Some(finding) = visitor.try_as(unknown_peer, BrokerClock::Steady).await {
            return Some(finding);
        }
    }
    None
}
