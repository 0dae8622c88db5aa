//! The health of this node as a member of its cluster.
//!
//! - Connections note in `status` whether they are open, and partitions on its board which followers are stuck.
//! - The `watcher` adds whether the quorum answers, and which topics are `frozen`. It logs the troubles, and publishes them on the
//!   board for `/healthz`, the `gauges` and `norn cluster health`. Without a quorum it tells the partitions, which may stop to serve
//!   (`isolation`).
//! - `problems` adds what disks, partitions, keys and the metadata show.
//! - `stopping` finds out on request whether the node can be stopped safely.
//! - `load` measures topics, consumer groups and disks for the metrics.
//! - The HTTP server reads the `progress` of a start, and then health and metrics through the `monitor`.

mod cluster_metrics;
mod frozen;
mod gauges;
mod invariants;
mod isolation;
mod load;
mod monitor;
mod problems;
mod progress;
mod stopping;
mod watcher;

pub(crate) use cluster_metrics::ClusterMetrics;
pub(crate) use load::{read_share_offsets, Load};
pub use monitor::Monitor;
pub(crate) use problems::Problems;
pub(crate) use progress::Progress;
pub use progress::StartStep;
pub(crate) use stopping::Questions;
pub(crate) use watcher::{start, Watched};

/// A tagged field of DescribeCluster, far above those of Kafka, whose brokers ignore it. If the request has the field, the response has
/// it too, with the troubles of the answering node as lines of UTF-8. A request whose field is not empty gets only those that
/// no other node knows.
pub const TROUBLES_TAG: i32 = 0x4E4F_524E;

/// A further field of such a response: the dedicated controllers in JSON, each as `[id, {"host": …, "port": …}, is fenced]`.
pub const CONTROLLERS_TAG: i32 = TROUBLES_TAG + 2;
