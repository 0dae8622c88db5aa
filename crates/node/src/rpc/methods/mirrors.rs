//! The calls between the mirror supervisor, the brokers that copy records, and the broker that received the operator's command.

use crate::rpc::Method;

impl Method for MirrorCall {
    const PATH: &str = "/norn.Broker/Mirror";
    type Response = MirrorCall;
}

/// The request and the response.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MirrorCall {
    #[prost(bytes = "vec", tag = "1")]
    pub json: Vec<u8>,
}
