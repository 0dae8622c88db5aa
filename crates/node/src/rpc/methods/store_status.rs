//! Lets a newly started broker learn from a running one that their cluster is not a clone.

use crate::rpc::Method;

impl Method for StoreStatusRequest {
    const PATH: &str = "/norn.Broker/StoreStanding";
    type Response = StoreStatusResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct StoreStatusRequest {}

#[derive(Clone, PartialEq, prost::Message)]
pub struct StoreStatusResponse {
    /// Whether the broker's tiered partitions accept records.
    #[prost(bool, tag = "1")]
    pub accepts_records: bool,
    /// Whether running brokers have committed the cluster's owner epoch.
    #[prost(bool, tag = "2")]
    pub is_member: bool,
}
