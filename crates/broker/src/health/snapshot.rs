//! The state of a node at one moment. The metrics and the status page both render this value.

use std::fmt;

use norn_core::health::HealthIssue;
use norn_node::metrics::ClusterSnapshot;
use norn_protocol::types::NodeId;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};

use super::{LoadSnapshot, gauges};

/// A node's health issues, its view of the cluster, and its load. `metrics.series.max` bounds the size of the load.
#[derive(Debug, Default)]
pub struct NodeSnapshot {
    pub issues: Vec<HealthIssue>,
    pub cluster: ClusterSnapshot,
    /// `None` once the broker has ended.
    pub load: Option<LoadSnapshot>,
    /// The partitions led here with a replica that is not in sync. The metrics read this gauge and the next one directly.
    pub under_replicated: i64,
    /// The open client connections.
    pub connections: i64,
}

impl Collector for NodeSnapshot {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        gauges::encode(&mut encoder, NodeId(self.cluster.node), &self.issues)?;
        self.cluster.encode(&mut encoder)?;
        match &self.load {
            Some(load) => load.encode(&mut encoder),
            None => Ok(()),
        }
    }
}
