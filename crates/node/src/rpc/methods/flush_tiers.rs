//! Asks a leader to upload the newest records of topics that are about to be deleted.

use super::PartitionValue;
use crate::rpc::Method;

impl Method for FlushTiersRequest {
    const PATH: &str = "/norn.Broker/FlushTiers";
    type Response = FlushTiersResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct FlushTiersRequest {
    /// The values are unused.
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<PartitionValue>,
}

/// Omits the partitions that the node does not lead.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FlushTiersResponse {
    /// Each partition, with the first offset that is not in the object store yet.
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<PartitionValue>,
    /// The log end offset of each of those partitions.
    #[prost(int64, repeated, tag = "2")]
    pub log_ends: Vec<i64>,
}
