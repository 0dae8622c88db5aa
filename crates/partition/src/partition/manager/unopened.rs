//! Finds the in-sync replicas whose logs this node cannot open because a disk hangs. A leader resigns, and a follower leaves the ISR.
//! Health checks report the partition in any case, and its producers get an error.
//!
//! Such a partition has no task yet that could notice the stall. A long queue alone is not a stall: when a large topic is created,
//! the other replicas have the same queue. So a queued partition counts as stalled only if its directory makes no progress.

use std::collections::BTreeMap;

use norn_core::{health::LogCondition, replica::LogStatus};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::PartitionId;
use tracing::warn;

use super::{PartitionManager, assigned_to, opener::Opener, reconcile::log_id};
use crate::data_dirs::ReportedIssue;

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
    /// When the creation of each new log began.
    creations: BTreeMap<PartitionId, Instant>,
    stalled: BTreeMap<PartitionId, ReportedIssue>,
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
    pub fn creation_began(&mut self, id: PartitionId, now: Instant) {
        self.creations.insert(id, now);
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

    /// When to call [`PartitionManager::report_unopened`] next.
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
}

impl PartitionManager {
    /// Marks each partition whose log has not opened in time as stalled, which the replication receiver reports to its leader.
    /// If this node is the leader, it resigns, provided that another replica is in sync.
    pub(super) fn report_unopened(&mut self) {
        let node = self.setup.node;
        let Opener { queue, unopened, .. } = &mut self.opener;
        let stalled_before = unopened.stalled.len();
        for id in unopened.take_stalled(clock::now(), |id| queue.awaited_dir(id)) {
            let Some(topic) = self.image.topic(id.topic) else { continue };
            let Some(partition) = assigned_to(&self.image, id, node) else { continue };
            if self.offline.get(id).is_some() {
                continue;
            }

            self.table.edit().insert_stalled(id);
            if partition.leader == Some(node) && partition.isr.len() > 1 {
                norn_env::sometimes!("leader resigns because its log does not open");
                self.background.resign(id, partition.leader_epoch, LogStatus::Online);
            }

            // Only a new log counts against its directory. The recovery of an existing log may take long on a healthy disk.
            let condition = match unopened.creations.get(&id) {
                Some(began) => LogCondition::Stalled { since: Some(*began) },
                None => LogCondition::Waiting,
            };
            let log = log_id(topic, id.index);
            if let Some(dir) = queue.awaited_dir(id).or_else(|| self.logs.names.dir_of(&log)) {
                let cause = "the log has not opened within log.dir.stall.timeout.ms";
                unopened.stalled.insert(id, self.setup.health[dir].report(&log, condition, &cause));
            }
        }

        let count = unopened.stalled.len() - stalled_before;
        if count > 0 {
            warn!(
                "the logs of {count} partition(s) have not opened within log.dir.stall.timeout.ms, so their replicas on this \
                 node are unavailable until they open. Other replicas in sync take over as leaders; check the disks"
            );
        }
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
