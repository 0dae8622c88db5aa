//! Invariants of calls between nodes. Only a simulation checks them, since its tasks never run in parallel.

use norn_env::task::Handle;
use norn_protocol::types::NodeId;

use super::server::{caller_of, is_addressed_to, timeout_of};
use crate::peers::PeerContext;

/// Checks how other nodes would read the headers of a call to `node`.
pub(super) fn check_headers(headers: &http::HeaderMap, node: NodeId, peers: &PeerContext) {
    let node = node.0 as u64;
    let image = peers.image.borrow();
    let cluster = image.cluster_id();
    assert!(is_addressed_to(headers, node, cluster), "the node to which a call is addressed must accept it");
    assert!(
        !is_addressed_to(headers, node.wrapping_add(1), cluster),
        "a node with another id must reject the call"
    );
    assert!(
        cluster.is_none() || !is_addressed_to(headers, node, Some("")),
        "a node of another cluster must reject the call"
    );
    assert!(caller_of(headers).is_some(), "a call must identify the calling process");
    assert!(timeout_of(headers).is_some(), "a call carries its deadline");
}

pub(super) fn check_tasks(tasks: &[Handle<()>], finished_max: usize) {
    let finished = tasks.iter().filter(|task| task.is_finished()).count();
    assert!(finished <= finished_max, "the finished tasks of a connection must not accumulate");
}
