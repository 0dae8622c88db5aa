//! Finds out whether all brokers reach the same object store, before a topic depends on it.

use crate::rpc::Method;

impl Method for ProbeStoreRequest {
    const PATH: &str = "/norn.Broker/ProbeStore";
    const AWAITS_SERVICE: bool = true;
    type Response = ProbeStoreResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ProbeStoreRequest {
    /// The store id whose marker the broker reads. If it is empty, the broker coordinates the whole probe.
    #[prost(bytes = "vec", tag = "1")]
    pub store: Vec<u8>,
    /// Whether the broker also tests list, put and delete operations.
    #[prost(bool, tag = "2")]
    pub tries_all: bool,
    /// With the id of a topic, the broker only checks that the store has no objects of that topic.
    #[prost(bytes = "vec", tag = "3")]
    pub topic: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ProbeStoreResponse {
    /// Kafka's error code.
    #[prost(int32, tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub message: String,
}
