//! Sends the offsets that a group had in a restored topic to the group's coordinator.

use crate::rpc::Method;

impl Method for RestoreOffsetsRequest {
    const PATH: &str = "/norn.Broker/RestoreOffsets";
    type Response = RestoreOffsetsResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoreOffsetsRequest {
    #[prost(string, tag = "1")]
    pub group: String,
    /// Whether the offsets are the start offsets of a share group.
    #[prost(bool, tag = "2")]
    pub is_share: bool,
    /// The id of the restored topic.
    #[prost(bytes = "vec", tag = "3")]
    pub topic: Vec<u8>,
    #[prost(message, repeated, tag = "4")]
    pub offsets: Vec<RestoredOffset>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoredOffset {
    #[prost(int32, tag = "1")]
    pub partition: i32,
    #[prost(int64, tag = "2")]
    pub offset: i64,
    #[prost(string, tag = "3")]
    pub metadata: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoreOffsetsResponse {
    /// The number of offsets that were set for the group.
    #[prost(uint32, tag = "1")]
    pub set: u32,
    /// Kafka's error code for an offset that could not be set.
    #[prost(int32, tag = "2")]
    pub code: i32,
}
