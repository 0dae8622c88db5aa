//! A call that returns once a broker leads the new partitions assigned to it, so that the client that created them can use them
//! immediately. Without topics, it returns once the broker has applied the metadata up to an index; a shutdown waits for that.

use crate::rpc::Method;

impl Method for AwaitLeadersRequest {
    const PATH: &str = "/norn.Broker/AwaitLeaders";
    const AWAITS_SERVICE: bool = true;
    type Response = ();
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct AwaitLeadersRequest {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub topics: Vec<Vec<u8>>,
    /// The metadata log index at which the partitions got their leaders.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
}
