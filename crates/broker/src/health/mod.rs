//! The health of this node as a member of its cluster.
//!
//! - Connections record in `status` whether they are open. Partitions record stuck followers in the shared status.
//! - The `watcher` checks whether the quorum responds, and which topics are `frozen`. It logs health issues, and publishes them
//!   in the shared status. If the quorum is unreachable, it notifies the partitions, which may stop serving (`isolation`).
//! - `problems` adds the issues of disks, partitions, keys and the metadata. Its list is the only source of `/healthz`, the
//!   `gauges` and `norn cluster health`.
//! - `stopping` finds out on request whether the node can be stopped safely.
//! - `load` measures topics, consumer groups and disks for the metrics.
//! - A `snapshot` holds the issues, the cluster's nodes and the load, for the metrics and the status page.
//! - The HTTP server reads the `progress` of startup, and then health and metrics through the `monitor`.

mod cluster_metrics;
mod frozen;
mod gauges;
mod invariants;
mod isolation;
mod load;
mod monitor;
mod problems;
mod progress;
mod snapshot;
mod stopping;
mod watcher;

pub(crate) use cluster_metrics::ClusterMetrics;
pub(crate) use load::Load;
use load::{LoadSnapshot, TopicLoad};
pub use monitor::Monitor;
pub(crate) use problems::{Problems, peer_protocol_warning};
pub(crate) use progress::Progress;
pub use progress::StartStep;
pub use snapshot::NodeSnapshot;
pub(crate) use stopping::Questions;
pub(crate) use watcher::{Watched, start};

/// A tagged field of DescribeCluster for health issues. Its tag is far above Kafka's, whose brokers ignore it. If
/// the request has the field, the response lists the responding node's issues in it, as lines of UTF-8. If the request's field is
/// not empty, the response has only node-local issues.
pub const HEALTH_ISSUES_TAG: i32 = 0x4E4F_524E;

/// A further field of such a response: the dedicated controllers in JSON, each as `[id, {"host": …, "port": …}, is fenced]`.
pub const CONTROLLERS_TAG: i32 = HEALTH_ISSUES_TAG + 2;
