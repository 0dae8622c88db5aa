//! Fetches, for an empty replica of a tiered partition, the producer state that precedes its first record.

use bytes::Bytes;

use crate::rpc::Method;

impl Method for ReadProducersRequest {
    const PATH: &str = "/norn.Broker/ReadProducers";
    /// A partition may have any number of producers.
    const HAS_RECORDS: bool = true;
    const PERMITS: Option<(&str, u64)> = Some(("producers of other replicas", 32));
    type Response = ReadProducersResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ReadProducersRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    pub partition: i32,
    #[prost(int32, tag = "3")]
    pub leader_epoch: i32,
    #[prost(int64, tag = "4")]
    pub before: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ReadProducersResponse {
    /// A producer snapshot.
    #[prost(bytes = "bytes", tag = "1")]
    pub snapshot: Bytes,
}
