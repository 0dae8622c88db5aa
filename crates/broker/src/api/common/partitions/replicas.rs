//! Gives the handlers of record and offset requests access to this broker's partitions.

use std::sync::Arc;

use norn_core::producer::Arrivals;
use norn_env::{
    clock::{self, Instant},
    select,
    sync::Mutex,
    task::{self, Shutdown},
};
use norn_node::{budgets::Budgets, controller::Controller, metrics::Metrics, status::SharedStatus};
use norn_partition::{partition::PartitionTable, remote::RemoteCache};
use norn_protocol::types::{PartitionId, PartitionIndex, TopicId};
use tokio::sync::watch;

/// Everything that a pending Produce or Fetch response needs, so that the response clones one `Arc`.
pub(crate) struct Replicas {
    /// Publishes the partitions that are open on this broker.
    pub tables: watch::Receiver<Arc<PartitionTable>>,
    /// The controller's image says where the other partitions are, and which broker leads them.
    pub controller: Controller,
    pub shared_status: Arc<SharedStatus>,
    pub metrics: Arc<Metrics>,
    pub budgets: Budgets,
    /// The cache for records of tiered partitions below their local log start offsets.
    pub remote: Arc<RemoteCache>,
    pub arrivals: Mutex<Arrivals>,
    /// Signaled when the broker stops serving clients. Long polls end then.
    pub stopping: Shutdown,
}

impl Replicas {
    /// The partitions that are open now.
    pub fn table(&self) -> Arc<PartitionTable> {
        self.tables.borrow().clone()
    }

    /// If this broker leads the partition according to the image, waits until the partition is open, offline or stalled, or
    /// until the deadline. Returns the partition's id, or `None` without waiting if another broker leads it or it does not exist.
    pub async fn wait_for_led_partition(
        &self,
        name: Option<&str>,
        id: TopicId,
        index: i32,
        deadline: Instant,
    ) -> Option<PartitionId> {
        let image = self.controller.image();
        let topic = match name {
            Some(name) => image.topic_by_name(name)?,
            None => image.topic(id)?,
        };
        let assigned = topic.partition(PartitionIndex(index))?;
        if assigned.leader != Some(self.controller.node()) {
            return None;
        }

        let led = PartitionId::new(topic.id, PartitionIndex(index));
        let mut tables = self.tables.clone();
        let mut stopping = self.stopping.clone();
        let mut images = self.controller.images();
        let opened = async {
            select! {
                _ = stopping.signaled() => {}
                // These waits also end, with an error, when no further table or image will be published.
                _ = tables.wait_for(|table| table.is_open_or_offline(topic.id, index) || table.is_stalled(led)) => {}
                _ = images.wait_for(|image| image.topic(topic.id).is_none()) => {}
            }
        };
        let what = || format!("partition {}-{index} to open", topic.name);
        let _ = task::wait(what, clock::timeout_at(deadline, opened)).await;
        Some(led)
    }
}
