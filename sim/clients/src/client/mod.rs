//! A small Kafka client. Connections negotiate versions, pipeline requests, time out and
//! reconnect. The client tracks metadata, leaders and coordinators, and records malformed responses and timeouts
//! itself. The workload decides what to send.

mod access;
mod allowance;
mod bare;
mod batch;
mod cluster;
mod connection;
mod error;
mod error_codes;
mod fetch;
mod first_error;
mod identity;
mod legacy;
mod message_set;
mod misbehaving;
pub(crate) mod needs;
mod private;
mod produce;
mod records;
mod response;
pub mod sasl;
mod share;
mod transactional;
mod wire;

pub use access::{Access, AccessSource};
pub use bare::BareConnection;
pub use batch::{COMPRESSION_TYPE, Compression, Defect, Sequenced};
pub(crate) use cluster::{ANY_VERSION, AUTO_CREATE, NO_AUTO_CREATE};
pub use cluster::{ClientOptions, Cluster, VersionChoice};
pub use connection::{Connection, Pending, REQUESTS};
pub use error::CallError;
pub use error_codes::ErrorCodes;
pub use fetch::{FetchFrom, FetchLimits, Fetched, Fetcher};
pub(crate) use first_error::LatestResponses;
pub use legacy::Release;
pub(crate) use misbehaving::Habits;
pub use private::call_private;
pub(crate) use produce::ACKS_ALL;
pub use produce::{ProduceResult, produce_request};
pub use records::{
    BatchSpec, Decoded, decode_batches, decode_messages, encode_batch, encode_keyed, encode_messages,
};
pub use response::{ObservedResponse, ResponseObserver};
pub use share::{GROUP_PREFIX, SharedBatches, ack_batches, decode_shared};
pub(crate) use transactional::in_transaction;
pub use transactional::{Aborted, Filtered, TxnBatch, filter_committed};
pub use wire::{group_id, text, topic_name};
