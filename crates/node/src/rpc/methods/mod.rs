//! The protocol of calls between nodes: one file for each [`Method`](super::Method), with its properties and its messages. The
//! module that owns a method has its handler.

mod await_leaders;
mod change_members;
mod committed_ends;
mod drain_leaders;
mod flush_tiers;
mod forward;
mod high_watermarks;
mod inspect;
mod log_end;
mod mirrors;
mod probe_store;
mod read_producers;
mod read_records;
mod restore_offsets;
mod share_state;
mod store_status;
mod transactions;
mod usage;

use norn_protocol::types::{PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

pub use self::{
    await_leaders::*, change_members::*, committed_ends::*, drain_leaders::*, flush_tiers::*, forward::*,
    high_watermarks::*, inspect::*, log_end::*, mirrors::*, probe_store::*, read_producers::*,
    read_records::*, restore_offsets::*, share_state::*, store_status::*, transactions::*, usage::*,
};
use super::services::Route;

/// The routes of all methods. A node knows all methods before it serves any, since "unimplemented" tells a caller that the node
/// has an older build.
pub(super) fn all() -> Vec<Route> {
    vec![
        Route::for_method::<AwaitLeadersRequest>(),
        Route::for_method::<ChangeRequest>(),
        Route::for_method::<CommittedEnds>(),
        Route::for_method::<DrainRequest>(),
        Route::for_method::<FlushTiersRequest>(),
        Route::for_method::<ForwardRequest>(),
        Route::for_method::<HighWatermarks>(),
        Route::for_method::<InspectRequest>(),
        Route::for_method::<LogEndRequest>(),
        Route::for_method::<MirrorCall>(),
        Route::for_method::<ProbeStoreRequest>(),
        Route::for_method::<StoreStatusRequest>(),
        Route::for_method::<ReadProducersRequest>(),
        Route::for_method::<ReadRecordsRequest>(),
        Route::for_method::<RestoreOffsetsRequest>(),
        Route::for_method::<ShareCall>(),
        Route::for_method::<TrafficRequest>(),
        Route::for_method::<TxnCall>(),
        Route::for_method::<UsageRequest>(),
    ]
}

pub fn topic_id(bytes: &[u8]) -> Option<TopicId> {
    Uuid::from_slice(bytes).ok().map(TopicId)
}

/// A partition and a number, whose meaning depends on the enclosing message.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PartitionValue {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(int64, tag = "3")]
    pub value: i64,
}

impl PartitionValue {
    pub fn new(id: PartitionId, value: i64) -> PartitionValue {
        PartitionValue { topic: id.topic.0.as_bytes().to_vec(), partition: id.index.0, value }
    }

    pub fn id(&self) -> Option<PartitionId> {
        Some(PartitionId::new(topic_id(&self.topic)?, PartitionIndex(self.partition)))
    }
}
