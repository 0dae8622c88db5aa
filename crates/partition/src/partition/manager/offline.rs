//! Partitions whose logs failed. They stay offline until the broker is restarted, unless the cause was a full disk or a name
//! conflict, in which case their logs are reopened.
//!
//! Opening a log on a full disk lets its retention free space. The controller then elects the replica in a new leader epoch,
//! since the log never assigns offsets again in the old one.

use std::collections::BTreeMap;

use norn_env::clock::{self, Duration, Instant};
use norn_log::LogId;
use norn_node::metrics::{PartitionCount, PartitionRole};
use norn_protocol::types::{LeaderEpoch, PartitionId};

use super::open_queue::OpenQueue;
use crate::data_dirs::ReportedIssue;

/// Pause before logs are opened again after a temporary cause.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);

/// Why a partition is offline, which decides when its log is opened again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OfflineCause {
    /// The partition's log has failed, or its data directory is missing.
    Failed,
    /// A full disk is the only cause.
    DiskFull,
    /// The partition's log has lost records, and waits for another replica to be elected.
    LostRecords,
    /// The file system treats the log's name as that of another log, which may later be deleted or moved away.
    NameTaken,
}

impl OfflineCause {
    fn is_temporary(self) -> bool {
        matches!(self, OfflineCause::DiskFull | OfflineCause::NameTaken)
    }
}

/// A partition whose log could not be opened, or whose task ended early.
pub(super) struct OfflinePartition {
    pub log: LogId,
    /// The data directory of the log. `None` if that directory is missing.
    pub dir: Option<usize>,
    pub cause: OfflineCause,
    /// The last epoch in which this replica was elected and has resigned.
    resigned: Option<LeaderEpoch>,
    _count: PartitionCount,
    _issue: Option<ReportedIssue>,
}

impl OfflinePartition {
    /// The epoch of a resignation that the controller may not have decided yet. `led_in` is the epoch in which the image makes
    /// this node the leader.
    pub fn pending_resignation(&self, led_in: Option<LeaderEpoch>) -> Option<LeaderEpoch> {
        self.resigned.filter(|resigned| Some(*resigned) == led_in)
    }
}

#[derive(Default)]
pub(super) struct OfflinePartitions {
    offline: BTreeMap<PartitionId, OfflinePartition>,
    /// The partitions whose logs wait to be opened again, or are being opened. They count as offline in the metrics only.
    reopening: BTreeMap<PartitionId, OfflinePartition>,
    reopen_at: Option<Instant>,
}

impl OfflinePartitions {
    pub fn insert(
        &mut self,
        log: LogId,
        dir: Option<usize>,
        cause: OfflineCause,
        issue: Option<ReportedIssue>,
        mut count: PartitionCount,
    ) {
        count.set(PartitionRole::Offline);
        if cause.is_temporary() {
            self.reopen_at.get_or_insert_with(|| clock::now() + REOPEN_PAUSE);
        }
        let id = log.partition_id();
        self.offline
            .insert(id, OfflinePartition { log, dir, cause, resigned: None, _count: count, _issue: issue });
    }

    pub fn get(&self, id: PartitionId) -> Option<&OfflinePartition> {
        self.offline.get(&id)
    }

    /// Whether the partition is offline, or its log is being opened again.
    pub fn is_offline_or_reopening(&self, id: PartitionId) -> bool {
        self.offline.contains_key(&id) || self.reopening.contains_key(&id)
    }

    /// Removes a partition whose replica here is gone. Cancels the scheduled reopen if no other partition waits for it.
    pub fn remove(&mut self, id: PartitionId) -> Option<OfflinePartition> {
        let removed = self.offline.remove(&id)?;
        if removed.cause.is_temporary() && !self.has_temporary() {
            norn_env::sometimes!("rare: last log that waits to be reopened is deleted");
            self.reopen_at = None;
        }
        Some(removed)
    }

    fn has_temporary(&self) -> bool {
        self.offline.values().any(|offline| offline.cause.is_temporary())
    }

    /// Records that an offline replica resigns as the leader of `epoch`. Returns false if it has already done so, or is not
    /// offline.
    pub fn resign(&mut self, id: PartitionId, epoch: LeaderEpoch) -> bool {
        let Some(offline) = self.offline.get_mut(&id) else { return false };
        if offline.resigned.is_some_and(|resigned| resigned >= epoch) {
            return false;
        }
        offline.resigned = Some(epoch);
        true
    }

    pub fn reopen_at(&self) -> Option<Instant> {
        self.reopen_at
    }

    /// Schedules the logs with a temporary cause to be opened again.
    pub fn reopen_temporary(&mut self, to_open: &mut OpenQueue) {
        self.reopen_at = None;
        for (id, offline) in self.offline.extract_if(.., |_, offline| offline.cause.is_temporary()) {
            to_open.insert(id);
            self.reopening.insert(id, offline);
        }
    }

    /// Notes that the caller opens the partition's log again.
    pub fn begin_reopening(&mut self, id: PartitionId) {
        self.reopening.extend(self.offline.remove_entry(&id));
    }

    pub fn end_reopening(&mut self, id: PartitionId) -> Option<OfflinePartition> {
        self.reopening.remove(&id)
    }

    pub fn reopening_count(&self) -> usize {
        self.reopening.len()
    }

    /// Asserts that no offline partition is forgotten. `led_in` gives the epoch in which the image makes this node the leader.
    pub fn assert_attended(&self, led_in: impl Fn(PartitionId) -> Option<LeaderEpoch>) {
        for (id, OfflinePartition { log, cause, resigned, .. }) in &self.offline {
            assert!(
                *resigned >= led_in(*id),
                "{log} is offline, so it must have resigned from its latest leader epoch"
            );
            assert!(
                !cause.is_temporary() || self.reopen_at.is_some(),
                "{log} is temporarily offline, so a reopen must be scheduled"
            );
        }
    }

    /// All logs, including those that are being opened again.
    pub fn logs(&self) -> impl Iterator<Item = &LogId> {
        self.offline.values().chain(self.reopening.values()).map(|offline| &offline.log)
    }
}

#[cfg(test)]
mod tests {
    use norn_env::testing::run;
    use norn_node::metrics::Metrics;
    use norn_protocol::types::TopicId;
    use uuid::Uuid;

    use super::*;

    fn take_offline(offline: &mut OfflinePartitions, partition: i32, cause: OfflineCause) -> PartitionId {
        let log = LogId { topic: "t".into(), partition, topic_id: TopicId(Uuid::from_u128(1)) };
        let id = log.partition_id();
        offline.insert(log, Some(0), cause, None, PartitionCount::new(Metrics::new(&[])));
        id
    }

    #[test]
    fn a_reopen_is_scheduled_only_while_a_partition_waits_for_it() {
        run(|| async {
            let mut offline = OfflinePartitions::default();
            take_offline(&mut offline, 0, OfflineCause::Failed);
            let disk_full = take_offline(&mut offline, 1, OfflineCause::DiskFull);
            let name_taken = take_offline(&mut offline, 2, OfflineCause::NameTaken);

            offline.remove(disk_full);
            assert!(offline.reopen_at().is_some());

            offline.remove(name_taken);
            assert!(offline.reopen_at().is_none());
        });
    }

    #[test]
    fn an_offline_replica_resigns_once_in_each_epoch_in_which_it_is_elected() {
        run(|| async {
            let mut offline = OfflinePartitions::default();
            let id = take_offline(&mut offline, 0, OfflineCause::Failed);
            let resigns = [1, 1, 3].map(|epoch| offline.resign(id, LeaderEpoch(epoch)));
            assert_eq!(resigns, [true, false, true]);
        });
    }

    #[test]
    fn a_resignation_is_pending_after_a_reopen_until_its_epoch_has_ended() {
        run(|| async {
            let mut offline = OfflinePartitions::default();
            let id = take_offline(&mut offline, 0, OfflineCause::DiskFull);
            let epoch = LeaderEpoch(1);
            assert!(offline.resign(id, epoch));

            offline.begin_reopening(id);
            assert!(offline.is_offline_or_reopening(id));

            let reopened = offline.end_reopening(id).unwrap();
            assert_eq!(reopened.pending_resignation(Some(epoch)), Some(epoch));
            assert_eq!(reopened.pending_resignation(Some(LeaderEpoch(3))), None);
            assert_eq!(reopened.pending_resignation(None), None);
        });
    }
}
