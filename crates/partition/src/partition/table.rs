//! The table in which requests find this broker's partitions, by topic id or by name.
//!
//! A published table never changes. The manager publishes a changed copy, which shares all unchanged nodes with the former
//! one.

use std::{ops::Range, sync::Arc};

use imbl::{OrdMap, OrdSet, ordmap::DiffItem};
use norn_env::task;
use norn_log::LogId;
use norn_protocol::{
    ErrorCode,
    types::{Offset, PartitionId, PartitionIndex, TopicId},
};

use super::Partition;

/// The number of views that are read in well below a millisecond.
const VIEWS_AT_ONCE: usize = 1000;

/// The partitions of this broker. Contains a partition once its task has become leader or follower, so that no request gets an
/// error only because the partition is starting.
#[derive(Clone, Debug, Default)]
pub struct PartitionTable {
    by_id: OrdMap<PartitionId, Arc<Partition>>,
    /// The ids of all topics with an open or offline partition here. After a topic was deleted and created again, its name
    /// belongs to the new id.
    ids: OrdMap<Arc<str>, TopicId>,
    /// Partitions whose logs could not be opened, or failed.
    offline: OrdSet<PartitionId>,
    /// Partitions whose logs have not opened within the stall timeout, and may still open.
    stalled: OrdSet<PartitionId>,
}

impl PartitionTable {
    /// Adds an open partition.
    pub(super) fn insert(&mut self, partition: Arc<Partition>) {
        self.ids.insert(partition.topic().clone(), partition.topic_id());
        self.offline.remove(&partition.id());
        self.stalled.remove(&partition.id());
        self.by_id.insert(partition.id(), partition);
    }

    /// Adds an offline partition.
    pub(super) fn insert_offline(&mut self, log: &LogId) {
        self.ids.insert(log.topic.clone(), log.topic_id);
        self.offline.insert(log.partition_id());
        self.stalled.remove(&log.partition_id());
    }

    /// Marks a partition as stalled until it is open, offline or removed.
    pub(super) fn insert_stalled(&mut self, id: PartitionId) {
        self.stalled.insert(id);
    }

    /// Removes an open, offline or stalled partition.
    pub(super) fn remove(&mut self, log: &LogId) {
        let id = log.partition_id();
        self.by_id.remove(&id);
        self.offline.remove(&id);
        self.stalled.remove(&id);
        if !self.has_topic(log.topic_id) && self.ids.get(&log.topic) == Some(&log.topic_id) {
            self.ids.remove(&log.topic);
        }
    }

    /// Whether the table contains an open or offline partition of the topic.
    fn has_topic(&self, id: TopicId) -> bool {
        self.for_topic(id).next().is_some() || self.offline.range(PartitionId::all_of(id)).next().is_some()
    }

    /// The open partitions of a topic, by index.
    fn for_topic(&self, id: TopicId) -> impl Iterator<Item = &Arc<Partition>> {
        self.by_id.range(PartitionId::all_of(id)).map(|(_, partition)| partition)
    }

    /// The open partitions of the topic that has this name now, by index.
    pub fn for_topic_named(&self, name: &str) -> impl Iterator<Item = &Arc<Partition>> + use<'_> {
        self.ids.get(name).into_iter().flat_map(|id| self.for_topic(*id))
    }

    /// Finds a partition by the topic name of a request, or by the topic id if the request has no name.
    pub fn resolve(&self, name: Option<&str>, id: TopicId, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        let id = match name {
            Some(name) => *self.ids.get(name).ok_or(ErrorCode::UnknownTopicOrPartition)?,
            None => id,
        };
        self.get(PartitionId::new(id, PartitionIndex(index)))
    }

    /// Finds an open partition by its id.
    pub fn get(&self, id: PartitionId) -> Result<Arc<Partition>, ErrorCode> {
        self.by_id.get(&id).cloned().ok_or_else(|| {
            if self.offline.contains(&id) {
                ErrorCode::KafkaStorageError
            } else if self.has_topic(id.topic) {
                ErrorCode::UnknownTopicOrPartition
            } else {
                ErrorCode::UnknownTopicId
            }
        })
    }

    /// Like [`Self::get`], but for a caller that does not keep the partition.
    pub fn find(&self, id: PartitionId) -> Option<&Partition> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    /// Whether the partition's log could not be opened, or has failed and is closed.
    pub fn is_offline(&self, id: PartitionId) -> bool {
        self.offline.contains(&id)
    }

    /// Whether the partition's log has not opened within the stall timeout, and may still open.
    pub fn is_stalled(&self, id: PartitionId) -> bool {
        self.stalled.contains(&id)
    }

    /// The name of a topic that has open partitions here.
    pub fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        self.for_topic(id).next().map(|partition| partition.topic().clone())
    }

    /// The error for a partition whose topic was deleted: INCONSISTENT_TOPIC_ID if another topic has its name now (KIP-516,
    /// Kafka's `ReplicaManager.readFromLog`).
    pub fn deleted_topic_error(&self, name: &str, index: i32) -> ErrorCode {
        match self.resolve(Some(name), TopicId::NONE, index) {
            Ok(_) => ErrorCode::InconsistentTopicId,
            Err(_) => ErrorCode::UnknownTopicOrPartition,
        }
    }

    /// Returns whether the partition has finished starting, successfully or not.
    pub fn is_open_or_offline(&self, id: TopicId, index: i32) -> bool {
        let id = PartitionId::new(id, PartitionIndex(index));
        self.by_id.contains_key(&id) || self.offline.contains(&id)
    }

    /// The offsets from the log start to the high watermark, of those partitions that this broker leads.
    pub fn readable_offsets(&self, partitions: &[PartitionId]) -> Vec<(PartitionId, Range<Offset>)> {
        let of_leader = |id: &PartitionId| {
            let view = self.by_id.get(id)?.view();
            view.unavailable.is_none().then_some((*id, view.log_start..view.high_watermark))
        };
        task::compute(partitions.len() > VIEWS_AT_ONCE, || partitions.iter().filter_map(of_leader).collect())
    }

    pub fn open_count(&self) -> usize {
        self.by_id.len()
    }

    pub fn offline_count(&self) -> usize {
        self.offline.len()
    }

    /// The partitions that were opened, closed, or opened again since the table `before`.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a Arc<Partition>> {
        before.by_id.diff(&self.by_id).map(|item| match item {
            DiffItem::Add(_, partition)
            | DiffItem::Remove(_, partition)
            | DiffItem::Update { new: (_, partition), .. } => partition,
        })
    }

    /// All open partitions, by topic id and index.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Partition>> {
        self.by_id.values()
    }
}

#[cfg(test)]
mod tests {
    use norn_env::disk::Disk;
    use norn_log::{
        LogConfig,
        dir::{DirConfig, JournalConfig, LogDir},
    };
    use uuid::Uuid;

    use super::*;
    use crate::partition::read::view::{PublishedView, View};

    async fn partition(dir: &LogDir, topic_id: TopicId, index: i32) -> Arc<Partition> {
        let id = LogId { topic: "t".into(), partition: index, topic_id };
        let (log, _) = dir.open_log(id.clone(), LogConfig::default(), false, &mut |_| {}).await.unwrap();
        let config = norn_core::metadata::TopicConfig::default();
        let rules = norn_core::record_rules::RecordRules::of(&config);
        let published = Arc::new(PublishedView::new(View::before_start(&log, rules)));
        Arc::new(Partition::new(&id, 0, Arc::default(), Arc::default(), published))
    }

    #[test]
    fn a_stalled_partition_is_not_offline_and_its_mark_ends_with_the_wait() {
        let log = LogId { topic: "t".into(), partition: 0, topic_id: TopicId(Uuid::from_u128(1)) };
        let id = log.partition_id();
        let mut table = PartitionTable::default();

        table.insert_stalled(id);
        assert!(table.is_stalled(id));
        assert!(!table.is_offline(id));

        table.remove(&log);
        assert!(!table.is_stalled(id));

        table.insert_stalled(id);
        table.insert_offline(&log);
        assert!(!table.is_stalled(id));
    }

    #[test]
    fn the_name_of_a_deleted_topic_finds_only_partitions_of_its_successor() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().to_owned();
        norn_env::testing::run(move || async move {
            let config = DirConfig { node_id: 1, cluster_id: None, journal: JournalConfig::default() };
            let (dir, _task) = LogDir::open(Disk::open(&path).unwrap(), config).await.unwrap();
            let ids = [1, 2].map(|id| TopicId(Uuid::from_u128(id)));
            let partitions = [partition(&dir, ids[0], 0).await, partition(&dir, ids[1], 1).await];
            for (new, old) in [(0, 1), (1, 0)] {
                let mut table = PartitionTable::default();
                table.insert(partitions[old].clone());
                let before = table.clone();
                let log = |at: usize| LogId { topic: "t".into(), partition: at as i32, topic_id: ids[at] };
                table.remove(&log(old));
                assert!(table.resolve(Some("t"), TopicId::NONE, old as i32).is_err());
                table.insert(partitions[new].clone());

                // The manager removes a partition again when its task ends.
                table.remove(&log(old));
                let changed: Vec<_> =
                    table.changed_since(&before).map(|partition| partition.index()).collect();
                assert_eq!(changed, [0, 1]);
                assert!(before.resolve(Some("t"), TopicId::NONE, old as i32).is_ok());
                let found = table.resolve(Some("t"), TopicId::NONE, new as i32).unwrap();
                assert_eq!(found.topic_id(), ids[new]);
                assert_eq!(table.resolve(None, ids[old], old as i32).unwrap_err(), ErrorCode::UnknownTopicId);
                assert_eq!(
                    table.resolve(Some("t"), TopicId::NONE, old as i32).unwrap_err(),
                    ErrorCode::UnknownTopicOrPartition
                );
            }
        });
    }
}
