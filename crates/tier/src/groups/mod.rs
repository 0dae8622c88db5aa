//! Saves and restores the offsets of groups in tiered topics. The `reader` gets them from this broker's coordinators, the
//! `writer` uploads them to the store, and a restore applies them through the `setter`. [`norn_core::tier::groups`] has the
//! rules.

mod reader;
mod setter;
mod writer;

use std::sync::Arc;

use futures::future::BoxFuture;
use norn_coordinators::coordinator::Coordinators;
use norn_env::clock::Instant;
use norn_node::rpc::RestoreOffsetsRequest;
use norn_protocol::ErrorCode;

use super::TierContext;

/// Creates an internal topic by a deadline, unless it exists.
type CreateTopic = Box<dyn Fn(Instant) -> BoxFuture<'static, Result<(), ErrorCode>> + Send + Sync>;

/// The interface between tiered storage and the group coordinators.
pub struct TierGroups {
    pub context: Arc<TierContext>,
    pub coordinators: Arc<Coordinators>,
    pub create_offsets_topic: CreateTopic,
    pub create_share_topic: CreateTopic,
}

impl TierGroups {
    /// Stores offsets and answers the calls of restores, until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        let _service = self.context.controller.calls().serve::<RestoreOffsetsRequest>(self.clone());
        writer::run(&self).await;
    }
}
