//! The calls with which a node's status page reads the state of all nodes.

use bytes::Bytes;

use crate::rpc::Method;

impl Method for InspectRequest {
    const PATH: &str = "/norn.Broker/Inspect";
    type Response = InspectResponse;
}

/// A Kafka request that changes nothing and returns no records.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InspectRequest {
    /// The request without its size prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub frame: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct InspectResponse {
    /// The Kafka response without its size prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub frame: Bytes,
    /// Why there is no response; otherwise empty.
    #[prost(string, tag = "2")]
    pub refusal: String,
}

impl Method for TrafficRequest {
    const PATH: &str = "/norn.Broker/Traffic";
    type Response = TrafficResponse;
}

/// Requests the counters of the traffic of a broker's clients.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TrafficRequest {}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TrafficResponse {
    #[prost(message, repeated, tag = "1")]
    pub topics: Vec<TopicTraffic>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TopicTraffic {
    /// Empty for the sum of the topics beyond `metrics.series.max`.
    #[prost(string, tag = "1")]
    pub topic: String,
    #[prost(uint64, tag = "2")]
    pub records_in: u64,
    #[prost(uint64, tag = "3")]
    pub bytes_in: u64,
    #[prost(uint64, tag = "4")]
    pub bytes_out: u64,
}
