//! Metrics of the cluster and its metadata quorum, read from the metadata when `/metrics` is requested.

use std::{fmt, sync::Arc};

use norn_core::metadata::{Balance, Image, PartitionTotals};
use norn_node::controller::Controller;
use norn_protocol::types::NodeId;
use norn_quorum::Status;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use tokio::sync::watch;

/// The metrics of the cluster. Only the controller counts brokers and partitions, as in Kafka: dashboards add up the values of
/// all nodes.
pub(crate) struct ClusterMetrics {
    node: NodeId,
    images: watch::Receiver<Arc<Image>>,
    quorum: watch::Receiver<Status>,
}

impl ClusterMetrics {
    pub fn new(controller: &Controller) -> ClusterMetrics {
        let images = controller.images();
        let quorum = controller.quorum_status();
        ClusterMetrics { node: controller.node(), images, quorum }
    }
}

impl fmt::Debug for ClusterMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterMetrics").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Collector for ClusterMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let image = self.images.borrow().clone();
        let quorum = *self.quorum.borrow();
        let leader = quorum.leader.map_or(-1, |leader| leader as i64);
        let is_controller = leader == i64::from(self.node.0);
        let counts = if is_controller { Counts::new(&image) } else { Counts::default() };
        let controller = "kafka_controller_kafkacontroller";
        let raft = "kafka_server_raftmetrics";
        let applied = "kafka_server_brokermetadatametrics_last_applied_record_offset";
        let level_max = image.broker(self.node).map_or(0, |broker| i64::from(broker.features.max));
        let gauges = [
            (
                format!("{controller}_activecontrollercount"),
                "1 on the broker that is the controller",
                i64::from(is_controller),
            ),
            (format!("{controller}_activebrokercount"), "Brokers that are not fenced", counts.active),
            (format!("{controller}_fencedbrokercount"), "Brokers that are fenced", counts.fenced),
            (format!("{controller}_globaltopiccount"), "Topics of the cluster", counts.topics),
            (format!("{controller}_globalpartitioncount"), "Partitions of the cluster", counts.partitions),
            (
                format!("{controller}_offlinepartitionscount"),
                "Partitions without a leader",
                counts.leaderless,
            ),
            (
                format!("{controller}_preferredreplicaimbalancecount"),
                "Partitions whose leader is not the preferred replica",
                counts.imbalanced,
            ),
            (
                "norn_nodes_leaving".to_owned(),
                "Nodes whose removal has begun and is not complete",
                counts.leaving,
            ),
            (
                "norn_balance_running".to_owned(),
                "1 while `norn cluster balance` is moving replicas",
                counts.balancing,
            ),
            (format!("{raft}_current_epoch"), "Term of the metadata quorum", quorum.term as i64),
            (format!("{raft}_current_leader"), "Node that leads the metadata quorum, or -1", leader),
            (
                format!("{raft}_high_watermark"),
                "Last committed entry of the metadata log",
                quorum.commit as i64,
            ),
            (format!("{raft}_log_end_offset"), "Last entry of the metadata log", quorum.last as i64),
            ("norn_feature_level".to_owned(), "Feature level of the cluster", image.feature_level().0.into()),
            ("norn_feature_level_max".to_owned(), "Highest feature level of this node's build", level_max),
            (applied.to_owned(), "Last entry of the metadata log that is applied", image.applied() as i64),
        ];
        for (name, help, value) in &gauges {
            let gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(*value).encode(gauge)?;
        }
        Ok(())
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    active: i64,
    fenced: i64,
    topics: i64,
    partitions: i64,
    leaderless: i64,
    imbalanced: i64,
    leaving: i64,
    balancing: i64,
}

impl Counts {
    fn new(image: &Image) -> Counts {
        let PartitionTotals { all, leaderless, imbalanced } = image.partition_totals();
        Counts {
            active: image.brokers().filter(|broker| !broker.fenced).count() as i64,
            fenced: image.brokers().filter(|broker| broker.fenced).count() as i64,
            topics: image.topic_count() as i64,
            partitions: all as i64,
            leaderless: leaderless as i64,
            imbalanced: imbalanced as i64,
            leaving: image.node_changes().leaving().count() as i64,
            balancing: i64::from(image.node_changes().balance == Balance::Running),
        }
    }
}
