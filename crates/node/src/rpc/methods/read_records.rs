//! Fetches records from another replica, to repair a replica whose own copy is corrupt.

use bytes::Bytes;

use crate::rpc::Method;

impl Method for ReadRecordsRequest {
    const PATH: &str = "/norn.Broker/ReadRecords";
    const AWAITS_SERVICE: bool = true;
    const HAS_RECORDS: bool = true;
    /// Bounds the memory for repairs when a disk has corrupted many logs.
    const PERMITS: Option<(&str, u64)> = Some(("records of other replicas", 8));
    type Response = ReadRecordsResponse;
}

/// Asks a replica of a partition for the batches from an offset on.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReadRecordsRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    pub partition: i32,
    #[prost(int64, tag = "3")]
    pub offset: i64,
    /// The offset up to which the replica must have compacted its log. Otherwise its batches could bring back deleted keys.
    #[prost(int64, tag = "4")]
    pub cleaned: i64,
    /// The leader epoch of the lost batch at `offset`. If it is set, the replica also sends uncommitted batches of that epoch.
    #[prost(int32, optional, tag = "5")]
    pub leader_epoch: Option<i32>,
    /// The caller's [`norn_core::replica::Cleaned::everywhere`], below which it may lack tombstones and markers. Earlier versions
    /// send 0.
    #[prost(int64, tag = "6")]
    pub everywhere: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ReadRecordsResponse {
    /// The batches as they are in the log. Empty if the replica lacks them too.
    #[prost(bytes = "bytes", tag = "1")]
    pub batches: Bytes,
    /// Whether the response has no batches yet, because the replica must first compact its log up to the request's `cleaned`
    /// offset.
    #[prost(bool, tag = "2")]
    pub is_cleaning: bool,
    /// See [`norn_core::replica::Cleaned::sparse_end`].
    #[prost(int64, tag = "3")]
    pub sparse_end: i64,
    /// Whether the batches are less compacted than requested, because the topic is no longer compacted, or because
    /// the replica cannot wait for its cleaner.
    #[prost(bool, tag = "4")]
    pub is_less_cleaned: bool,
    /// Whether the response has no batches because the replica leads, and its local log starts after the request's `offset`.
    #[prost(bool, tag = "5")]
    pub is_deleted: bool,
}
