//! Lets the simulator read the progress of a replica and its background jobs, without involving them.

use std::sync::Arc;

use norn_env::watched_task::WatchedTask;
use norn_log::{LogId, LogView};
use norn_protocol::types::{LeaderEpoch, Offset, PartitionId};

use super::{cleanup::compaction::internal_active_bytes, read::view::PublishedView};

/// The data that each partition's watched task exposes.
#[derive(Debug)]
pub struct ObservedReplica {
    pub id: PartitionId,
    published: Arc<PublishedView>,
}

/// A replica as its readers see it at one moment.
#[derive(Debug)]
pub struct ReplicaProgress {
    /// `NONE` unless the replica leads.
    pub epoch: LeaderEpoch,
    /// Whether the log is offline, or lacks records that it once had.
    pub is_impaired: bool,
    pub cleaned: Offset,
    pub last_stable: Offset,
    pub high_watermark: Offset,
    pub log: LogView,
    /// The size at which the cleaner closes the active segment of an internal topic. `None` if the log is not cleaned now.
    pub internal_active_bytes: Option<u64>,
}

impl ObservedReplica {
    pub(super) fn watched_task(log: &LogId, published: &Arc<PublishedView>) -> WatchedTask {
        WatchedTask::about("partition timers", || Self {
            id: log.partition_id(),
            published: published.clone(),
        })
    }

    /// Returns the replica's progress. The result keeps the files of deleted segments open, so the caller must drop it before
    /// it waits.
    pub fn progress(&self) -> ReplicaProgress {
        let view = self.published.view();
        let is_cleaned = view.compaction.rules.is_some() && !view.compaction.is_paused;
        ReplicaProgress {
            epoch: view.epoch,
            is_impaired: view.is_offline() || view.is_restoring,
            cleaned: view.compaction.cleaned.offset,
            last_stable: view.last_stable,
            high_watermark: view.high_watermark,
            log: view.log.clone(),
            internal_active_bytes: is_cleaned.then(internal_active_bytes),
        }
    }
}
