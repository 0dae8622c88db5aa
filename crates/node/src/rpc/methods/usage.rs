//! Asks a node for the sizes of its logs, the space on its disks and its replication settings, to plan replica moves.

use norn_core::nodes::{InternalFactors, InternalSettings, Space, UsageReport};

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
    #[prost(message, repeated, tag = "5")]
    internal_topics: Vec<InternalTopic>,
}

/// The fields of [`InternalSettings`].
#[derive(Clone, PartialEq, prost::Message)]
struct InternalTopic {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, optional, tag = "2")]
    factor: Option<u32>,
    #[prost(bool, tag = "3")]
    adapts_min_isr: bool,
}

impl UsageResponse {
    pub fn new(report: UsageReport) -> UsageResponse {
        let UsageReport { space, logs, bootstraps_alone, internal } = report;
        let internal_topics = internal.0.into_iter().map(|settings| InternalTopic {
            name: settings.topic,
            factor: settings.factor.map(|factor| factor as u32),
            adapts_min_isr: settings.adapts_min_isr,
        });
        UsageResponse {
            total_bytes: space.map(|space| space.total),
            free_bytes: space.map(|space| space.free),
            logs: logs.into_iter().map(|(id, bytes)| PartitionValue::new(id, bytes as i64)).collect(),
            bootstraps_alone,
            internal_topics: internal_topics.collect(),
        }
    }

    pub fn into_report(self) -> UsageReport {
        let internal = self.internal_topics.into_iter().map(|topic| InternalSettings {
            topic: topic.name,
            factor: topic.factor.map(|factor| factor.max(1) as usize),
            adapts_min_isr: topic.adapts_min_isr,
        });
        UsageReport {
            space: self.total_bytes.zip(self.free_bytes).map(|(total, free)| Space { total, free }),
            logs: self.logs.iter().filter_map(|log| Some((log.id()?, log.value as u64))).collect(),
            bootstraps_alone: self.bootstraps_alone,
            internal: InternalFactors(internal.collect()),
        }
    }
}
