//! Asks a leader how far consumers can read its partitions, for their lag. From feature level 4 on.

use super::PartitionValue;
use crate::rpc::Method;

impl Method for HighWatermarks {
    const PATH: &str = "/norn.Broker/HighWatermarks";
    type Response = HighWatermarks;
}

/// The request, without offsets, and the response. That omits the partitions which the node does not lead.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct HighWatermarks {
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<PartitionValue>,
}
