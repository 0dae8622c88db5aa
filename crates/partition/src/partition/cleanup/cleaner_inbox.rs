//! The partitions that have asked a cleaner to check their logs.

use std::{collections::BTreeSet, sync::Arc};

use norn_env::sync::Mutex;
use norn_protocol::types::PartitionId;
use tokio::sync::Notify;

/// The partitions that a cleaner has to check. Has each partition at most once, so a sender never waits. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct CleanerInbox(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    // Locked only to add one or to take all, never across an await.
    partitions: Mutex<BTreeSet<PartitionId>>,
    added: Notify,
}

impl CleanerInbox {
    pub fn add(&self, partition: PartitionId) {
        self.0.partitions.lock().insert(partition);
        self.0.added.notify_one();
    }

    pub fn take(&self) -> BTreeSet<PartitionId> {
        std::mem::take(&mut *self.0.partitions.lock())
    }

    /// Waits until a partition has been added since the previous call returned.
    pub async fn changed(&self) {
        self.0.added.notified().await;
    }
}
