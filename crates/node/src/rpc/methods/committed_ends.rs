//! Asks another replica for the high watermarks that it knows.

use super::PartitionValue;
use crate::rpc::{Address, Method};

impl Method for CommittedEnds {
    const PATH: &str = "/norn.Broker/CommittedEnds";
    const ADDRESS: Address = Address::OfPeers;
    const AWAITS_SERVICE: bool = true;
    type Response = CommittedEnds;
}

/// The request, without offsets, and the response with high watermarks. The response omits logs without committed records.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CommittedEnds {
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<PartitionValue>,
    /// In a response, the leader epoch of the last committed record of each of those partitions.
    #[prost(int32, repeated, tag = "2")]
    pub epochs: Vec<i32>,
}
