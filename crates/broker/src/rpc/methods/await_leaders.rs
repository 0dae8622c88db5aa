//! Ends once a broker leads the new partitions that are its own, so that the client that has created them can use them at once.
//! Without topics it ends once the broker knows the metadata up to an index, for which a shutdown waits.

use crate::rpc::Method;

impl Method for AwaitLeadersRequest {
    const PATH: &str = "/norn.Broker/AwaitLeaders";
    const AWAITS_SERVICE: bool = true;
    type Response = ();
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct AwaitLeadersRequest {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub topics: Vec<Vec<u8>>,
    /// The index of the metadata log that gives them their leaders.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
}
