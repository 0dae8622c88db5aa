//! The open partitions that are neither leader nor follower yet. They stay out of the partition table, because they would reject
//! each request.

use std::{collections::BTreeMap, sync::Arc};

use norn_protocol::types::PartitionId;

use super::{ManagerSetup, open::OpenPartitions, table_publisher::TablePublisher};
use crate::partition::read::{ready_set::ReadySet, view::PublishedView};

#[derive(Default)]
pub(super) struct StartingPartitions {
    /// The partitions, by their slots in `changed`.
    slots: BTreeMap<u32, PartitionId>,
    next_slot: u32,
    changed: Arc<ReadySet>,
}

impl StartingPartitions {
    /// Adds a partition, before its task starts.
    pub fn watch(&mut self, id: PartitionId, published: &PublishedView) {
        let slot = self.next_slot;
        self.next_slot = slot.wrapping_add(1);
        published.watch(&self.changed, slot);
        self.slots.insert(slot, id);
    }

    pub fn count(&self) -> usize {
        self.slots.len()
    }

    /// Waits until one of the partitions has published a view. Cancel-safe.
    pub async fn changed(&self) {
        self.changed.changed().await;
    }

    /// Moves the partitions that have become leader or follower to the table.
    pub fn publish_started(
        &mut self,
        setup: &ManagerSetup,
        partitions: &OpenPartitions,
        table: &mut TablePublisher,
    ) {
        for slot in self.changed.take() {
            let Some(id) = self.slots.get(&slot).copied() else { continue };
            let Some(open) = partitions.get(id) else {
                // The task has ended.
                self.slots.remove(&slot);
                continue;
            };
            if !open.published.has_started() {
                continue;
            }
            open.published.unwatch(&self.changed, slot);
            self.slots.remove(&slot);
            if !open.is_deleted {
                let cleaner = &setup.cleaners[open.dir][usize::from(open.partition.is_internal())];
                table.add(open.partition.clone(), cleaner.clone());
            }
        }
    }
}
