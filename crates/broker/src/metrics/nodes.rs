//! The cluster's nodes and totals, as this node knows them. Unlike the controller's counts, each node reports these, so they
//! remain when there is no controller.

use std::{collections::BTreeSet, fmt};

use norn_core::metadata::{Broker, Image};
use norn_protocol::types::NodeId;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{gauge::ConstGauge, MetricType},
};

use super::encode_gauges;
use crate::budgets::label_value;

pub(crate) fn encode_nodes(
    encoder: &mut DescriptorEncoder,
    own: NodeId,
    image: &Image,
    voters: &BTreeSet<u64>,
) -> fmt::Result {
    let identity = vec![
        ("node_id", own.0.to_string()),
        ("cluster_id", label_value(image.cluster_id().unwrap_or_default())),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    encode_family(encoder, "norn_node_info", "Always 1; the labels identify this node", [(identity, 1)])?;

    let nodes = image.registrations().map(|node| (labels(node, image, voters), 1));
    encode_family(
        encoder,
        "norn_cluster_node_info",
        "1 for each registered node, as this node knows it",
        nodes,
    )?;

    let replicas = image.registrations().map(|broker| {
        (vec![("node_id", broker.node.0.to_string())], image.replicas_on(broker.node).all as i64)
    });
    encode_family(
        encoder,
        "norn_cluster_node_replicas",
        "Replicas that are assigned to each node",
        replicas,
    )?;

    let partitions = image.partition_totals();
    let totals = [
        ("norn_cluster_topics", "Topics of the cluster, as this node knows them", image.topic_count() as i64),
        (
            "norn_cluster_partitions",
            "Partitions of the cluster, as this node knows them",
            partitions.all as i64,
        ),
        (
            "norn_cluster_leaderless_partitions",
            "Partitions without a leader, as this node knows them",
            partitions.leaderless as i64,
        ),
    ];
    encode_gauges(encoder, totals)
}

type Labels = Vec<(&'static str, String)>;

fn labels(node: &Broker, image: &Image, voters: &BTreeSet<u64>) -> Labels {
    let state = match node {
        Broker { fenced: true, .. } => "fenced",
        Broker { shutting_down: true, .. } => "stopping",
        _ if image.is_leaving(node.node) => "leaving",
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
    vec![
        ("node_id", node.node.0.to_string()),
        ("state", state.to_owned()),
        ("roles", roles.to_owned()),
        ("host", label_value(endpoint.map_or("", |endpoint| &endpoint.host))),
        ("rack", label_value(node.rack.as_deref().unwrap_or_default())),
    ]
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
