//! Finds the in-sync replicas whose logs this node cannot open because a disk hangs. A leader resigns, and a follower leaves the ISR.
//! Health checks report the partition in any case, and its producers get an error.
//!
//! Such a partition has no task yet that could notice the stall. A long queue alone is not a stall: when a large topic is created,
//! the other replicas have the same queue. So a queued partition counts as stalled only if its directory makes no progress.

use std::collections::BTreeMap;

use norn_core::{metadata::Image, replica::LogStatus};
use norn_env::clock::{self, Duration, Instant};
use norn_node::metrics::GaugeShare;
use norn_protocol::types::PartitionId;
use tracing::warn;

use super::{
    ManagerSetup, assigned_to, background::Background, offline::OfflinePartitions, open_queue::OpenQueue,
    table_publisher::TablePublisher,
};
use crate::data_dirs::DirStall;

/// The minimum timeout, whatever the stall timeout is. Opening a log takes several consecutive fsyncs.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The maximum number of checks per stall timeout. Each check scans all waiting partitions.
const CHECKS_MAX: u32 = 10;

/// The partitions that wait for their logs while this node is in their ISR.
pub(super) struct UnopenedReplicas {
    timeout: Duration,
    /// When each partition began to wait, or to open its log.
    since: BTreeMap<PartitionId, Instant>,
    /// When each data directory last began to open a log.
    progress: BTreeMap<usize, Instant>,
    check_at: Option<Instant>,
    /// The new logs that are being created.
    creations: BTreeMap<PartitionId, Creation>,
    stalled: BTreeMap<PartitionId, Stalled>,
}

/// Where and since when a new log is being created.
#[derive(Clone, Copy)]
struct Creation {
    dir: usize,
    began: Instant,
}

/// Counts a partition as stalled until it is dropped.
struct Stalled {
    _in_metrics: GaugeShare,
    /// Only a new log counts against its directory. The recovery of an existing log may take long on a healthy disk.
    _in_dir: Option<DirStall>,
}

impl UnopenedReplicas {
    pub fn new(stall_timeout: Duration) -> Self {
        let timeout = stall_timeout.max(TIMEOUT_MIN);
        UnopenedReplicas {
            timeout,
            since: BTreeMap::new(),
            progress: BTreeMap::new(),
            check_at: None,
            creations: BTreeMap::new(),
            stalled: BTreeMap::new(),
        }
    }

    pub fn insert(&mut self, id: PartitionId, now: Instant) {
        self.since.entry(id).or_insert(now);
        self.check_at.get_or_insert(now + self.timeout);
    }

    pub fn opening_began(&mut self, id: PartitionId, dir: usize, now: Instant) {
        self.progress.insert(dir, now);
        if let Some(since) = self.since.get_mut(&id) {
            *since = now;
        }
    }

    /// Records that the log that has begun to open is a new one.
    pub fn creation_began(&mut self, id: PartitionId, dir: usize, now: Instant) {
        self.creations.insert(id, Creation { dir, began: now });
    }

    /// Stops counting a partition as stalled, since it no longer waits for its log.
    pub fn end_stall(&mut self, id: PartitionId) {
        self.stalled.remove(&id);
    }

    /// Forgets a partition whose log has opened, or has failed to open.
    pub fn remove(&mut self, id: PartitionId) {
        self.end_stall(id);
        self.creations.remove(&id);
        self.since.remove(&id);
        if self.since.is_empty() {
            self.check_at = None;
        }
    }

    /// When to call [`Self::report_stalled`] next.
    pub fn check_at(&self) -> Option<Instant> {
        self.check_at
    }

    /// Removes the partitions that have made no progress for the timeout. `awaited_dir` gives the directory of a queued one.
    fn take_stalled(
        &mut self,
        now: Instant,
        awaited_dir: impl Fn(PartitionId) -> Option<usize>,
    ) -> Vec<PartitionId> {
        let mut stalled = vec![];
        for (id, since) in &mut self.since {
            if let Some(progress) = awaited_dir(*id).and_then(|dir| self.progress.get(&dir)) {
                *since = Instant::max(*since, *progress);
            }
            if *since + self.timeout <= now {
                stalled.push(*id);
            }
        }
        for id in &stalled {
            self.since.remove(id);
        }

        let earliest = now + self.timeout / CHECKS_MAX;
        let oldest = self.since.values().min().copied();
        self.check_at = oldest.map(|since| earliest.max(since + self.timeout));
        stalled
    }

    /// Marks each partition whose log has not opened in time as stalled, which the replication receiver reports to its leader.
    /// If this node is the leader, it resigns, provided that another replica is in sync.
    pub fn report_stalled(
        &mut self,
        setup: &ManagerSetup,
        image: &Image,
        queue: &OpenQueue,
        offline: &OfflinePartitions,
        table: &mut TablePublisher,
        background: &mut Background,
    ) {
        let stalled = self.take_stalled(clock::now(), |id| queue.awaited_dir(id));
        let stalled_before = self.stalled.len();
        let mut count = 0_usize;
        for id in stalled {
            let Some(partition) = assigned_to(image, id, setup.node) else { continue };
            if offline.get(id).is_some() {
                continue;
            }

            table.edit().insert_stalled(id);
            self.mark_stalled(setup, id);
            if partition.leader != Some(setup.node) || partition.isr.len() < 2 {
                continue;
            }

            background.resign(id, partition.leader_epoch, LogStatus::Online);
            count += 1;
        }
        if count > 0 {
            norn_env::sometimes!("leader resigns because its log does not open");
            warn!(
                "the logs of {count} partition(s) have not opened within log.dir.stall.timeout.ms, so other replicas take over as \
                 leaders; check the disks"
            );
        }
        let added = self.stalled.len() - stalled_before;
        if added > count {
            let others = added - count;
            warn!(
                "the logs of {others} partition(s) have not opened within log.dir.stall.timeout.ms, so their replicas on this \
                 node are unavailable until they open; check the disks"
            );
        }
    }

    /// Shows the partition as stalled in the metrics and in its data directory.
    fn mark_stalled(&mut self, setup: &ManagerSetup, id: PartitionId) {
        let mut in_dir = None;
        if let Some(Creation { dir, began }) = self.creations.get(&id).copied() {
            setup.stalls[dir].timed_out(began);
            in_dir = Some(setup.stalls[dir].begin());
        }
        let in_metrics = GaugeShare::new(&setup.metrics.stalled, 1);
        self.stalled.insert(id, Stalled { _in_metrics: in_metrics, _in_dir: in_dir });
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_queued_partition_is_stalled_only_if_its_directory_makes_no_progress() {
        norn_env::testing::run(|| async {
            let id = |index| PartitionId::new(TopicId::NONE, PartitionIndex(index));
            let began = clock::now();
            let at = |seconds| began + Duration::from_secs(seconds);
            let mut unopened = UnopenedReplicas::new(Duration::from_secs(10));
            for index in 0..3 {
                unopened.insert(id(index), at(0));
            }
            let awaited_dir = |queued: PartitionId| (queued == id(2)).then_some(0);
            unopened.opening_began(id(0), 0, at(0));
            unopened.opening_began(id(1), 0, at(7));
            unopened.remove(id(1));

            assert_eq!(unopened.check_at(), Some(at(10)));
            assert_eq!(unopened.take_stalled(at(10), awaited_dir), [id(0)]);
            assert_eq!(unopened.check_at(), Some(at(17)));
            assert_eq!(unopened.take_stalled(at(17), awaited_dir), [id(2)]);
            assert_eq!(unopened.check_at(), None);
        });
    }
}
