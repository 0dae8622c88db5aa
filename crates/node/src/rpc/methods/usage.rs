//! Asks a node for the sizes of its logs and the space on its disks, to plan replica moves.

use norn_core::nodes::{Space, UsageReport};

use super::PartitionValue;
use crate::rpc::Method;

impl Method for UsageRequest {
    const PATH: &str = "/norn.Broker/Usage";
    type Response = UsageResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct UsageRequest {}

#[derive(Clone, PartialEq, prost::Message)]
pub struct UsageResponse {
    #[prost(uint64, optional, tag = "1")]
    total_bytes: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    free_bytes: Option<u64>,
    /// The node's logs, each with its size in bytes.
    #[prost(message, repeated, tag = "3")]
    logs: Vec<PartitionValue>,
    #[prost(bool, tag = "4")]
    bootstraps_alone: bool,
}

impl UsageResponse {
    pub fn new(report: UsageReport) -> UsageResponse {
        let UsageReport { space, logs, bootstraps_alone } = report;
        UsageResponse {
            total_bytes: space.map(|space| space.total),
            free_bytes: space.map(|space| space.free),
            logs: logs.into_iter().map(|(id, bytes)| PartitionValue::new(id, bytes as i64)).collect(),
            bootstraps_alone,
        }
    }

    pub fn into_report(self) -> UsageReport {
        UsageReport {
            space: self.total_bytes.zip(self.free_bytes).map(|(total, free)| Space { total, free }),
            logs: self.logs.iter().filter_map(|log| Some((log.id()?, log.value as u64))).collect(),
            bootstraps_alone: self.bootstraps_alone,
        }
    }
}
