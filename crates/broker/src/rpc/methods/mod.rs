//! The protocol of calls between nodes: one file for each [`Method`](super::Method), with its properties and its messages. The
//! module that owns a method has its handler.

pub(crate) mod await_leaders;
pub(crate) mod change_members;
pub(crate) mod drain_leaders;
pub(crate) mod forward;
pub(crate) mod high_watermarks;
pub(crate) mod log_end;
pub(crate) mod read_records;
pub(crate) mod share_state;
pub(crate) mod transactions;
pub(crate) mod usage;

use norn_core::nodes::PartitionId;
use norn_protocol::types::{PartitionIndex, TopicId};
use uuid::Uuid;

use super::services::Route;

/// A node knows all methods before it serves any, since "unimplemented" tells a caller that the node has an older build.
pub(super) fn all() -> Vec<Route> {
    vec![
        Route::of::<await_leaders::AwaitLeadersRequest>(),
        Route::of::<change_members::ChangeRequest>(),
        Route::of::<drain_leaders::DrainRequest>(),
        Route::of::<forward::ForwardRequest>(),
        Route::of::<high_watermarks::HighWatermarks>(),
        Route::of::<log_end::LogEndRequest>(),
        Route::of::<read_records::ReadRecordsRequest>(),
        Route::of::<share_state::ShareCall>(),
        Route::of::<transactions::TxnCall>(),
        Route::of::<usage::UsageRequest>(),
    ]
}

pub(crate) fn topic_id(bytes: &[u8]) -> Option<TopicId> {
    Uuid::from_slice(bytes).ok().map(TopicId)
}

/// A partition and a number, whose meaning the message states.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PartitionValue {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(int64, tag = "3")]
    pub value: i64,
}

impl PartitionValue {
    pub fn new((topic, index): PartitionId, value: i64) -> PartitionValue {
        PartitionValue { topic: topic.0.as_bytes().to_vec(), partition: index.0, value }
    }

    pub fn id(&self) -> Option<PartitionId> {
        Some((topic_id(&self.topic)?, PartitionIndex(self.partition)))
    }
}
