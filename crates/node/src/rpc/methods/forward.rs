//! Forwards a controller request to the node that leads the quorum. A failed call may still have been executed, so its sender
//! retries it with the same request id.

use bytes::Bytes;

use crate::rpc::{Address, Method};

impl Method for ForwardRequest {
    const PATH: &str = "/norn.Controller/Forward";
    const ADDRESS: Address = Address::OfPeers;
    const AWAITS_SERVICE: bool = true;
    const IS_REPEATABLE: bool = false;
    type Response = ForwardResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ForwardRequest {
    /// JSON of a `Forwarded` of the controller, which is rejected unless all its fields are known.
    #[prost(bytes = "bytes", tag = "1")]
    pub request: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ForwardResponse {
    /// The encoded response; missing if the node is not the controller.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub response: Option<Bytes>,
    /// The metadata log index that must be applied for the response to take effect.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
}
