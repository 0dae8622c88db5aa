//! Publishes the [`PartitionTable`] after each round of changes.

use std::sync::Arc;

use tokio::sync::watch;

use crate::partition::PartitionTable;

pub(super) struct TablePublisher {
    table: PartitionTable,
    has_changed: bool,
    published: watch::Sender<Arc<PartitionTable>>,
}

impl TablePublisher {
    pub fn new() -> (Self, watch::Receiver<Arc<PartitionTable>>) {
        let (published, receiver) = watch::channel(Arc::default());
        (TablePublisher { table: PartitionTable::default(), has_changed: false, published }, receiver)
    }

    /// The table to change. The next call of `publish` publishes it.
    pub fn edit(&mut self) -> &mut PartitionTable {
        self.has_changed = true;
        &mut self.table
    }

    /// Publishes the table if it changed.
    pub fn publish(&mut self) {
        if std::mem::take(&mut self.has_changed) {
            self.published.send_replace(Arc::new(self.table.clone()));
        }
    }

    /// The table that requests see.
    pub fn published(&self) -> Arc<PartitionTable> {
        self.published.borrow().clone()
    }

    /// Publishes an empty table: from now on no request finds a partition.
    pub fn publish_empty(&self) {
        self.published.send_replace(Arc::default());
    }
}
