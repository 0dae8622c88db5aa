//! Partitions whose logs failed. They stay offline until the broker is restarted, or, if only the disk was full, until their
//! logs are opened again.
//!
//! Opening a log on a full disk lets its retention free space. The controller then elects the replica in a new leader epoch,
//! since the log never assigns offsets again in the old one.

use futures::FutureExt;
use norn_env::clock::{self, Duration};
use norn_log::LogId;
use norn_protocol::types::LeaderEpoch;

use super::{assigned, Id, PartitionManager};
use crate::metrics::PartitionCount;

/// Pause before the logs of full disks are opened again.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);

/// A partition whose log could not be opened, or whose task ended early.
pub(super) struct OfflinePartition {
    pub log: LogId,
    /// The data directory of the log. `None` if that directory is missing.
    pub dir: Option<usize>,
    /// Whether a full disk is the only cause.
    pub disk_was_full: bool,
    /// Whether the log has lost records, and waits for another replica to be elected.
    pub has_lost_records: bool,
    /// The last epoch in which this replica was elected and has resigned.
    resigned: Option<LeaderEpoch>,
    _count: PartitionCount,
}

impl PartitionManager {
    /// Registers a partition as offline, and resigns its leadership.
    pub(super) fn take_offline(&mut self, log: LogId, dir: Option<usize>, disk_was_full: bool) {
        let image = self.image.clone();
        let id = (log.topic_id, log.partition);
        // If the topic was deleted, its name may belong to a new one.
        if image.topic(log.topic_id).is_some() {
            self.table.edit().insert_offline(&log);
        }
        let mut count = PartitionCount::new(self.setup.metrics.clone());
        count.set(false, true);
        if disk_was_full {
            self.reopen_at.get_or_insert_with(|| clock::now() + REOPEN_PAUSE);
        }
        let offline = OfflinePartition {
            log,
            dir,
            disk_was_full,
            has_lost_records: false,
            resigned: None,
            _count: count,
        };
        self.offline.insert(id, offline);
        self.resign_offline(id);
    }

    /// Resigns if an offline replica is the leader, so that the controller informs clients and elects another one. The
    /// controller may also elect it later: it knows which brokers are alive, but not which logs are open.
    pub(super) fn resign_offline(&mut self, id: Id) {
        let led = assigned(&self.image, id).filter(|assigned| assigned.leader == Some(self.setup.node));
        let (Some(epoch), Some(offline)) =
            (led.map(|assigned| assigned.leader_epoch), self.offline.get_mut(&id))
        else {
            return;
        };
        if offline.resigned < Some(epoch) {
            offline.resigned = Some(epoch);
            let controller = self.setup.controller.clone();
            let resigned = async move { controller.resign_leadership(id.0, id.1, epoch, true).await };
            self.background.push(resigned.map(|_| ()).boxed());
        }
    }

    /// Schedules the logs of full disks to be opened again.
    pub(super) fn reopen(&mut self) {
        self.reopen_at = None;
        for (id, offline) in self.offline.extract_if(.., |_, offline| offline.disk_was_full) {
            self.to_open.insert(id);
            self.reopening.insert(id, offline);
        }
    }

    /// Requests that the controller elects a leader for a partition that was offline.
    pub(super) fn report_online(&mut self, (topic, partition): Id) {
        let controller = self.setup.controller.clone();
        self.background.push(async move { controller.replica_online(topic, partition).await }.boxed());
    }
}
