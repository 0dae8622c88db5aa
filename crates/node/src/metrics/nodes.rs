//! The cluster's nodes and totals, as this node knows them. Unlike the controller's counts, each node reports these, so they
//! remain when there is no controller.

use std::{collections::BTreeSet, fmt};

use norn_core::metadata::{Broker, Image};
use norn_protocol::types::NodeId;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use serde::Serialize;

use super::encode_gauges;

/// The cluster, as one node knows it.
#[derive(Debug, Default, Serialize)]
pub struct ClusterSnapshot {
    /// The id of the node that took the snapshot.
    pub node: i32,
    pub cluster_id: String,
    /// The version of this node's build.
    pub version: &'static str,
    pub controller: Option<u64>,
    pub nodes: Vec<RegisteredNode>,
    pub topics: usize,
    pub partitions: usize,
    pub leaderless: usize,
}

/// A node of the cluster. The texts are also the labels of its metrics.
#[derive(Debug, Default, Serialize)]
pub struct RegisteredNode {
    pub id: i32,
    pub state: &'static str,
    pub roles: &'static str,
    pub host: String,
    pub rack: String,
    pub replicas: usize,
}

type Labels = Vec<(&'static str, String)>;

impl ClusterSnapshot {
    pub fn new(own: NodeId, image: &Image, voters: &BTreeSet<u64>, controller: Option<u64>) -> Self {
        let partitions = image.partition_totals();
        ClusterSnapshot {
            node: own.0,
            cluster_id: image.cluster_id().unwrap_or_default().to_owned(),
            version: env!("CARGO_PKG_VERSION"),
            controller,
            nodes: image.registrations().map(|node| RegisteredNode::new(node, image, voters)).collect(),
            topics: image.topic_count(),
            partitions: partitions.all,
            leaderless: partitions.leaderless,
        }
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let identity = vec![
            ("node_id", self.node.to_string()),
            ("cluster_id", self.cluster_id.clone()),
            ("version", self.version.to_owned()),
        ];
        encode_family(encoder, "norn_node_info", "Always 1; the labels identify this node", [(identity, 1)])?;

        let nodes = self.nodes.iter().map(|node| (node.labels(), 1));
        let help = "1 for each registered node, as this node knows it";
        encode_family(encoder, "norn_cluster_node_info", help, nodes)?;

        let replicas =
            self.nodes.iter().map(|node| (vec![("node_id", node.id.to_string())], node.replicas as i64));
        let help = "Replicas that are assigned to each node";
        encode_family(encoder, "norn_cluster_node_replicas", help, replicas)?;

        let totals = [
            ("norn_cluster_topics", "Topics of the cluster, as this node knows them", self.topics),
            (
                "norn_cluster_partitions",
                "Partitions of the cluster, as this node knows them",
                self.partitions,
            ),
            (
                "norn_cluster_leaderless_partitions",
                "Partitions without a leader, as this node knows them",
                self.leaderless,
            ),
        ];
        encode_gauges(encoder, totals.map(|(name, help, value)| (name, help, value as i64)))
    }
}

impl RegisteredNode {
    fn new(node: &Broker, image: &Image, voters: &BTreeSet<u64>) -> Self {
        let state = match node {
            Broker { fenced: true, .. } => "fenced",
            Broker { shutting_down: true, .. } => "stopping",
            _ if image.is_leaving(node.node) => "leaving",
            _ if image.is_drained(node.node) => "drained",
            _ => "active",
        };
        let votes = u64::try_from(node.node.0).is_ok_and(|id| voters.contains(&id));
        let roles = match (node.is_broker(), votes) {
            (true, true) => "broker,voter",
            (true, false) => "broker",
            (false, true) => "voter",
            (false, false) => "observer",
        };
        let endpoint = node.rpc.as_ref().or(node.endpoints.values().next());
        RegisteredNode {
            id: node.node.0,
            state,
            roles,
            host: endpoint.map_or("", |endpoint| &endpoint.host).to_owned(),
            rack: node.rack.as_deref().unwrap_or_default().to_owned(),
            replicas: image.replicas_on(node.node).all,
        }
    }

    fn labels(&self) -> Labels {
        vec![
            ("node_id", self.id.to_string()),
            ("state", self.state.to_owned()),
            ("roles", self.roles.to_owned()),
            ("host", self.host.clone()),
            ("rack", self.rack.clone()),
        ]
    }
}

fn encode_family(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    series: impl IntoIterator<Item = (Labels, i64)>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, value) in series {
        ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
