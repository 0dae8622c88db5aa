//! Says where the metadata log of a node ends, for DescribeQuorum.

use crate::rpc::{Address, Method};

impl Method for LogEndRequest {
    const PATH: &str = "/norn.Quorum/LogEnd";
    const ADDRESS: Address = Address::OfPeers;
    const AWAITS_SERVICE: bool = true;
    type Response = LogEndResponse;
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct LogEndRequest {}

/// Where a metadata log ends.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LogEndResponse {
    /// The id of the data directory that contains it.
    #[prost(bytes = "vec", tag = "1")]
    pub directory: Vec<u8>,
    /// The index of its last entry.
    #[prost(uint64, tag = "2")]
    pub last: u64,
}
