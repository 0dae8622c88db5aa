//! Hands a request for the controller to the node that leads the quorum. A call that fails may have been executed, so its sender
//! repeats it under the same id.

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
pub(crate) struct ForwardRequest {
    /// JSON of a `Forwarded` of the controller, which is rejected unless all its fields are known.
    #[prost(bytes = "bytes", tag = "1")]
    pub request: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ForwardResponse {
    /// The encoded response; missing if the node is not the controller.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub response: Option<Bytes>,
    /// The index of the metadata log up to which the response takes effect.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
}
