//! Asks each node for the health issues that only that node can detect: problems with its disks, partitions, keys and
//! connections.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use norn_broker::HEALTH_ISSUES_TAG;
use norn_env::clock::{self, Duration};

use crate::client::{ClientSettings, Connection, host_port};

/// The timeout for a node's response. A node that hangs is reported by the other nodes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Builds a DescribeCluster request for all brokers, and for the health issues of the responding node.
pub fn request() -> DescribeClusterRequest {
    DescribeClusterRequest::default()
        .with_endpoint_type(1)
        .with_include_fenced_brokers(true)
        .with_unknown_tagged_field(HEALTH_ISSUES_TAG, Bytes::new())
}

/// Builds a request for only the issues that are local to the responding node.
pub fn local_request() -> DescribeClusterRequest {
    request().with_unknown_tagged_field(HEALTH_ISSUES_TAG, Bytes::from_static(b"node"))
}

/// The health issues that the nodes report.
#[derive(Default)]
pub struct HealthIssues {
    /// A line for each problem, with the node that reports it.
    pub lines: Vec<String>,
    /// The nodes that did not respond. This alone is not a cluster problem, because this machine may be unable to reach some
    /// nodes.
    pub silent: Vec<i32>,
}

/// Collects the health issues from the `first` response and from all other brokers that it lists. Returns none if the brokers do
/// not support the tagged field.
pub async fn query_all(first: &DescribeClusterResponse, settings: &Arc<ClientSettings>) -> HealthIssues {
    let mut issues = HealthIssues::default();
    if !first.unknown_tagged_fields.contains_key(&HEALTH_ISSUES_TAG) {
        return issues;
    }
    issues.lines.extend(lines(first));

    // Each node reports its own id as `controller_id`, so this skips the node that has already responded.
    let others = first.brokers.iter().filter(|broker| broker.broker_id != first.controller_id);
    let responses =
        join_all(others.clone().map(|broker| ask(host_port(&broker.host, broker.port), settings))).await;
    for (node, response) in others.map(|broker| broker.broker_id).zip(responses) {
        match response
            .filter(|response| response.controller_id == node && response.cluster_id == first.cluster_id)
        {
            Some(response) => issues.lines.extend(lines(&response)),
            None => issues.silent.push(node.0),
        }
    }
    issues
}

async fn ask(address: String, settings: &Arc<ClientSettings>) -> Option<DescribeClusterResponse> {
    // Request only node-local issues, because the first node has already reported the cluster-wide ones.
    let request = local_request();
    let requested = async { Connection::open(&address, settings).await?.call(&request).await };
    clock::timeout_at(clock::now() + RESPONSE_TIMEOUT, requested).await.ok()?.ok()
}

/// Returns a line for each issue in the response, which names the node.
pub fn lines(response: &DescribeClusterResponse) -> Vec<String> {
    let text =
        response.unknown_tagged_fields.get(&HEALTH_ISSUES_TAG).map(|bytes| String::from_utf8_lossy(bytes));
    let of_node = |line: &str| {
        format!("node {} says: {}", response.controller_id.0, line.replace(char::is_control, " "))
    };
    text.unwrap_or_default().lines().map(of_node).collect()
}
