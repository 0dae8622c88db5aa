//! Asks a broker to drain some of its leaders before their preferred replicas are elected.

use super::PartitionValue;
use crate::rpc::Method;

impl Method for DrainRequest {
    const PATH: &str = "/norn.Broker/DrainLeaders";
    const AWAITS_SERVICE: bool = true;
    type Response = DrainResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct DrainRequest {
    /// The partitions, each with its leader epoch.
    #[prost(message, repeated, tag = "1")]
    pub leaders: Vec<PartitionValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct DrainResponse {
    /// For each leader of the request, whether it is drained.
    #[prost(bool, repeated, tag = "1")]
    pub drained: Vec<bool>,
}
