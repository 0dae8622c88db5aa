//! gRPC between nodes: real `tonic` and `hyper` in both builds, over `norn_env`'s network, tasks and clock, so that the
//! simulator's faults reach them.
//!
//! - `norn.Controller/Forward` hands a request for the controller to the node that leads the quorum. A call that fails may have
//!   been carried out, so its sender repeats it under the same id.
//! - `norn.Broker/AwaitLeaders` ends once a broker leads the new partitions that are its own, so that the answer to a client
//!   that has created them comes when they can be used. Without topics it ends once the broker knows the metadata up to an index,
//!   for which a shutdown waits.
//! - `norn.Broker/ReadRecords` gives a replica the records that its own disk has corrupted.
//! - `norn.Broker/DrainLeaders` prepares the election of preferred leaders (`drain`).
//! - `norn.Broker/Usage` reports the sizes of logs and the space on disks, for plans of moves (`usage`).
//! - `norn.Broker/HighWatermarks` says where the partitions of a leader end, for the lag of consumers (`high_watermarks`).
//! - `norn.Broker/Transactions` verifies partitions, writes markers, and looks for open transactions (`transactions`).
//! - `norn.Broker/ShareState` reads and changes the stored state of share-partitions (`share_state`).
//! - `norn.Quorum/LogEnd` says where the metadata log of a node ends, for DescribeQuorum.
//! - `norn.Quorum/ChangeMembers` hands a change of the voters to the leader of the quorum (`members`).
//!
//! Each call names the node and the cluster that it is meant for, since a name may resolve to the address of another node. It also names
//! the process that calls, since a copy of a node has its ids.

mod client;
mod drain;
mod high_watermarks;
mod local;
mod members;
mod runtime;
mod server;
mod share_state;
mod transactions;
mod usage;
mod watched;

pub(crate) use client::Clients;
pub(crate) use drain::{drain_leaders, DrainRequest};
pub(crate) use local::Local;
pub(crate) use members::{change_members, failure_of, ChangeRequest};
pub(crate) use server::serve;
pub(crate) use share_state::{ShareRequests, ShareService};
pub(crate) use transactions::{
    FindOpen, LocalService, Question, Target, TxnAnswer, TxnService, Verify, WriteMarkers,
};

use bytes::Bytes;

const FORWARD: &str = "/norn.Controller/Forward";
const AWAIT_LEADERS: &str = "/norn.Broker/AwaitLeaders";
const READ_RECORDS: &str = "/norn.Broker/ReadRecords";
const LOG_END: &str = "/norn.Quorum/LogEnd";
/// The headers with the addressee of a call. The cluster is missing until the caller knows its id.
const TO_NODE: &str = "norn-node-id";
const TO_CLUSTER: &str = "norn-cluster-id";
/// The header with the caller's node id and incarnation, separated by a slash. Older builds send none.
const FROM: &str = "norn-caller";
/// The status of a call that has reached another node than its addressee, and was not carried out.
const MISDIRECTED: tonic::Code = tonic::Code::FailedPrecondition;
/// The longest message without records. A request for thousands of topics is far below it.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A request for the controller.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ForwardRequest {
    /// JSON of a `Forwarded` of the controller, which is rejected unless all its fields are known.
    #[prost(bytes = "bytes", tag = "1")]
    pub request: Bytes,
}

/// Topics whose partitions are awaited; none to wait only for the metadata.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct AwaitLeadersRequest {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub topics: Vec<Vec<u8>>,
    /// The index of the metadata log that gives them their leaders.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct AwaitLeadersResponse {}

/// Asks a replica of a partition for the batches from an offset on.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReadRecordsRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    pub partition: i32,
    #[prost(int64, tag = "3")]
    pub offset: i64,
    /// The replica must have cleaned its log this far, or deleted keys could return with its batches.
    #[prost(int64, tag = "4")]
    pub cleaned: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReadRecordsResponse {
    /// As they are in the log. Empty if the replica lacks them too.
    #[prost(bytes = "bytes", tag = "1")]
    pub batches: Bytes,
    /// There are no batches yet, since the replica first cleans its log as far as asked.
    #[prost(bool, tag = "2")]
    pub is_cleaning: bool,
    /// See [`norn_core::replica::Cleaned::sparse_end`].
    #[prost(int64, tag = "3")]
    pub sparse_end: i64,
    /// The batches are less cleaned than asked, since the topic is no longer compacted.
    #[prost(bool, tag = "4")]
    pub is_less_cleaned: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LogEndRequest {}

/// Where a metadata log ends.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LogEndResponse {
    /// The id of the data directory that contains it.
    #[prost(bytes = "vec", tag = "1")]
    pub directory: Vec<u8>,
    /// The index of its last entry.
    #[prost(uint64, tag = "2")]
    pub last: u64,
}

/// The controller's answer.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ForwardResponse {
    /// The encoded response; missing if the node is not the controller.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub response: Option<Bytes>,
    /// The index of the metadata log up to which the response takes effect.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
}
