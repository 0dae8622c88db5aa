//! Invariants of the partition manager before each wait. Production builds do not check them.
//!
//! The manager applies only the changes between images. These checks compare the result with the whole image.

use std::sync::Arc;

use super::{PartitionManager, assigned_to, open::OpenPartition, tier_of};
use crate::partition::PartitionTable;

/// The partitions are compared with the image while the node has at most this number of them.
const PARTITIONS_MAX: usize = 64;
/// The number of partitions that are checked per image. A wrong state persists, so the checks of later images find the others.
const PARTITIONS_PER_IMAGE: usize = 4;

impl PartitionManager {
    pub(super) fn check_invariants(&self) {
        self.opener.queue.assert_counts(self.opener.opening_count());

        let node = self.setup.node;
        let replicas = self.image.replicas_on(node).all;
        let changes =
            self.opener.opening_count() + self.starting.count() + self.logs.deletions.renaming_count();
        if replicas > PARTITIONS_MAX || changes > 0 || self.open.all().any(|open| open.is_deleted) {
            return;
        }

        let table = self.table.published();
        assert_eq!(
            table.open_count(),
            self.open.count(),
            "the partition table must contain exactly the open partitions"
        );
        assert!(table.open_count() + table.offline_count() >= replicas, "each replica is open or offline");
        assert!(
            self.configs.keys().all(|id| self.image.topic(*id).is_some()),
            "a deleted topic's settings must be dropped"
        );
        for (dir, reserved) in self.logs.names.counts().iter().enumerate() {
            let logs = self.open.all().filter(|open| open.dir == dir).count();
            assert_eq!(*reserved, logs, "exactly the open logs have their names reserved");
        }
        self.offline.assert_attended(|id| {
            let partition = assigned_to(&self.image, id, node)?;
            (partition.leader == Some(node)).then_some(partition.leader_epoch)
        });

        let first = self.image.applied() as usize % self.open.count().max(1);
        for open in self.open.all().cycle().skip(first).take(PARTITIONS_PER_IMAGE) {
            self.check_open(open, &table);
        }
        if let Some(open) = self.open.all().nth(first) {
            self.check_config(open);
        }
    }

    fn check_open(&self, open: &OpenPartition, table: &PartitionTable) {
        let log = &open.log;
        let id = log.partition_id();
        let assignment = assigned_to(&self.image, id, self.setup.node);
        assert_eq!(Some(&open.assignment), assignment, "{log} must have been sent its latest assignment");
        assert_eq!(
            open.tier.as_deref().copied(),
            tier_of(&self.image, id),
            "{log} must have been sent its latest tier state"
        );

        let found = table.resolve(Some(&*log.topic), log.topic_id, log.partition);
        assert!(
            found.is_ok_and(|found| Arc::ptr_eq(&found, &open.partition)),
            "the partition table must find {log} by name"
        );
        assert_eq!(self.logs.dir_of(log), Some(open.dir), "the data directory of {log} is known");
        assert!(!self.logs.is_missing(log), "{log} is open, and not missing");
        assert!(self.offline.get(id).is_none(), "{log} is open, so it must not be listed as offline");
    }

    fn check_config(&self, open: &OpenPartition) {
        let Some(topic) = self.image.topic(open.log.topic_id) else { return };
        let config = self.setup.effective_config.topic_config(&self.image, topic);
        assert_eq!(*open.config, config, "{} must have been sent its latest settings", open.log);
    }
}
