//! Publishes the [`PartitionTable`] after each round of changes.

use std::sync::Arc;

use tokio::sync::watch;

use crate::partition::{CleanerInbox, Partition, PartitionTable};

pub(super) struct TablePublisher {
    table: PartitionTable,
    has_changed: bool,
    /// The partitions that no published table has yet, each with the inbox of its cleaner.
    added: Vec<(Arc<Partition>, CleanerInbox)>,
    published: watch::Sender<Arc<PartitionTable>>,
}

impl TablePublisher {
    pub fn new() -> (Self, watch::Receiver<Arc<PartitionTable>>) {
        let (published, receiver) = watch::channel(Arc::default());
        (
            TablePublisher { table: PartitionTable::default(), has_changed: false, added: vec![], published },
            receiver,
        )
    }

    /// The table to change. The next call of `publish` publishes it.
    pub fn edit(&mut self) -> &mut PartitionTable {
        self.has_changed = true;
        &mut self.table
    }

    /// Adds a partition that has started.
    pub fn add(&mut self, partition: Arc<Partition>, cleaner: CleanerInbox) {
        self.edit().insert(partition.clone());
        self.added.push((partition, cleaner));
    }

    /// Publishes the table if it changed.
    pub fn publish(&mut self) {
        if std::mem::take(&mut self.has_changed) {
            self.published.send_replace(Arc::new(self.table.clone()));
        }
        // A cleaner ignores wake-ups from a partition that is not in the table yet, so they are repeated now.
        for (partition, cleaner) in std::mem::take(&mut self.added) {
            if partition.view().compaction.rules.is_some() {
                cleaner.add(partition.id());
            }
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

#[cfg(test)]
mod tests {
    use norn_core::{cleaner::Rules, metadata::TopicConfig, record_rules::RecordRules};
    use norn_env::disk::Disk;
    use norn_log::{
        LogConfig, LogId,
        dir::{DirConfig, JournalConfig, LogDir},
    };
    use norn_protocol::types::TopicId;
    use uuid::Uuid;

    use super::*;
    use crate::partition::read::view::{PublishedView, View};

    async fn partition(dir: &LogDir, index: i32, rules: Option<Rules>) -> Arc<Partition> {
        let id = LogId { topic: "t".into(), partition: index, topic_id: TopicId(Uuid::from_u128(1)) };
        let (log, _) = dir.open_log(id.clone(), LogConfig::default(), false, &mut |_| {}).await.unwrap();
        let mut view = View::before_start(&log, RecordRules::of(&TopicConfig::default()));
        view.compaction.rules = rules;
        Arc::new(Partition::new(&id, 0, Arc::default(), Arc::default(), Arc::new(PublishedView::new(view))))
    }

    #[test]
    fn a_cleaner_is_woken_for_a_compacted_partition_once_it_can_find_it() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().to_owned();
        norn_env::testing::run(move || async move {
            let config = DirConfig { node_id: 1, cluster_id: None, journal: JournalConfig::default() };
            let (dir, _task) = LogDir::open(Disk::open(&path).unwrap(), config).await.unwrap();
            let rules =
                Rules { min_dirty_ratio: 0.5, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 };
            let compacted = partition(&dir, 0, Some(rules)).await;
            let plain = partition(&dir, 1, None).await;
            let inbox = CleanerInbox::default();
            let (mut publisher, tables) = TablePublisher::new();

            publisher.add(compacted.clone(), inbox.clone());
            publisher.add(plain, inbox.clone());
            assert!(inbox.take().is_empty());

            publisher.publish();
            assert_eq!(inbox.take().into_iter().collect::<Vec<_>>(), [compacted.id()]);
            assert_eq!(tables.borrow().open_count(), 2);

            publisher.publish();
            assert!(inbox.take().is_empty());
        });
    }
}
