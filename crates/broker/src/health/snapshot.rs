//! The state of a node at one moment. The metrics render this value, and the status page takes the issues and nodes from it.

use std::fmt;

use norn_core::health::HealthIssue;
use norn_node::metrics::ClusterSnapshot;
use norn_partition::partition::Traffic;
use norn_protocol::types::NodeId;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};

use super::{LoadSnapshot, TopicLoad, gauges};

/// A node's health issues, its view of the cluster, and its load. `metrics.series.max` bounds the size of the load.
#[derive(Debug, Default)]
pub struct NodeSnapshot {
    pub issues: Vec<HealthIssue>,
    pub cluster: ClusterSnapshot,
    /// `None` once the broker has ended.
    pub load: Option<LoadSnapshot>,
    /// The traffic of clients since startup.
    pub traffic: Traffic,
    /// The open client connections. The metrics read this gauge directly.
    pub connections: i64,
}

impl Collector for NodeSnapshot {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        gauges::encode(&mut encoder, NodeId(self.cluster.node), &self.issues)?;
        self.cluster.encode(&mut encoder)?;
        match &self.load {
            Some(load) => load.encode(&mut encoder, &self.traffic),
            None => TopicLoad::default().encode(&mut encoder, &self.traffic),
        }
    }
}
