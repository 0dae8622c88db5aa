//! Kafka's protocol: frames, request and response headers, API versions, record batches, topic names, and codecs for the
//! messages with records (Produce requests, Fetch and ShareFetch responses). Without runtime, clock and I/O, so that the
//! broker, its tools and the simulator can share it.
//!
//! The `kafka-protocol` crate encodes and decodes all other messages. [`layout`] checks requests before that crate
//! decodes them, because its decoders reserve memory for unchecked lengths.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

pub mod batch;
pub mod client;
pub mod compression;
pub mod fetch;
pub mod frame;
pub mod layout;
mod legacy;
pub mod private;
pub mod produce;
pub mod request;
pub mod response;
pub mod throttle;
pub mod topic;
pub mod types;
pub mod versions;
mod wire;

pub use kafka_protocol::ResponseError as ErrorCode;
pub use kafka_protocol::messages::{self, ApiKey};
pub use kafka_protocol::protocol::StrBytes;
pub use types::{
    BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionId, PartitionIndex, ProducerEpoch, ProducerId,
    Sequence, TopicId,
};
