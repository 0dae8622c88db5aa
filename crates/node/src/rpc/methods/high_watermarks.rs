//! Asks a leader how far consumers can read its partitions, for their lag.

use super::PartitionValue;
use crate::rpc::Method;

impl Method for HighWatermarks {
    const PATH: &str = "/norn.Broker/HighWatermarks";
    type Response = HighWatermarks;
}

/// Used as both the request, without offsets, and the response. The response omits the partitions that the node does not lead.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HighWatermarks {
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<PartitionValue>,
    /// In a response, the log start offset of each of those partitions.
    #[prost(int64, repeated, tag = "2")]
    pub log_starts: Vec<i64>,
}
