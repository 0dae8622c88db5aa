//! Checks that the state on disk matches the state in memory, and is fsynced in a safe order.
//!
//! A missing fsync or a wrong file causes harm only if a crash follows at the right moment. These checks inspect the disks
//! instead of waiting for a crash: [`order`] checks all files, [`raft`] the metadata log, [`metadata`] the snapshots, and
//! [`logs`] the partitions.

mod files;
mod logs;
mod metadata;
mod order;
mod raft;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use norn_core::controller::Controller;
use norn_core::metadata::State;
use norn_env::clock;
use norn_env::sim::disk::{DiskStep, DiskView};
use norn_env::sim::{DiskCtl, world};
use norn_env::sync::Mutex;
use norn_log::{FileChange, Located, LogObservation, Observation, PartitionLog, UnusedJournalFiles};
use norn_protocol::types::{PartitionId, PartitionIndex};
use norn_quorum::promise::Promise;

use self::logs::LogCheck;
use self::metadata::MetadataCheck;
use self::order::OrderCheck;
use self::raft::RaftCheck;
use crate::faults::FaultKind;
use crate::report::Finding;
use crate::world::{BrokerHost, FaultLog, Scope};

/// How long a change may stay unsynced on an undisrupted node.
const SYNCED_WITHIN: Duration = Duration::from_secs(3);
/// The least time between two searches of a node's disks for such changes.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// A violation of an invariant. Only the first of each kind is reported.
#[derive(Debug)]
struct Breach {
    checker: &'static str,
    kind: String,
    detail: String,
}

/// The checks of one cluster.
#[derive(Default)]
pub(super) struct StoredCheck {
    hosts: BTreeMap<u64, HostCheck>,
    metadata: MetadataCheck,
    reported: BTreeSet<String>,
}

/// The checks of one host's disks.
#[derive(Default)]
struct HostCheck {
    /// The data directories by their roots.
    dirs: BTreeMap<String, DirCheck>,
    raft: RaftCheck,
    next_search: Duration,
}

#[derive(Default)]
struct DirCheck {
    order: OrderCheck,
    logs: LogCheck,
}

impl StoredCheck {
    /// Checks one step of a host.
    pub fn observe(
        &mut self,
        host: &BrokerHost,
        value: &dyn Any,
        fault_log: &Mutex<FaultLog>,
    ) -> Vec<Finding> {
        let mut breaches = vec![];
        if let Some(state) = value.downcast_ref::<State>() {
            breaches.extend(self.metadata.applied(host.node(), state));
        } else if let Some(state) = value.downcast_ref().and_then(Controller::committed_state) {
            breaches.extend(self.metadata.decides_on(host.node(), state));
        } else if let Some(promise) = value.downcast_ref::<Promise>() {
            let check = self.hosts.entry(host.key).or_default();
            breaches.extend(check.raft.promise(host, promise));
            breaches.extend(check.search(host, fault_log));
        } else if let Some(read) = value.downcast_ref::<Located>() {
            let is_corrupt = || {
                let fault_log = fault_log.lock();
                fault_log.any(FaultKind::CORRUPTIONS) || !fault_log.corrupted.is_empty()
            };
            breaches.extend(logs::check_read(read, || is_corrupt() || host.met_failing_disk()));
        } else if value.is::<DiskStep>()
            || value.is::<UnusedJournalFiles>()
            || value.is::<PartitionLog>()
            || value.is::<Observation>()
        {
            let check = self.hosts.entry(host.key).or_default();
            let is_corrupt = |topic: &str, index| fault_log.lock().is_corrupt(topic, Some(index));
            breaches = check.observe(host.key, value, is_corrupt).unwrap_or_default();
            if let Some(step) = value.downcast_ref() {
                breaches.extend(check.raft.step(host, step));
                breaches.extend(check.search(host, fault_log));
            }
        }

        let mut findings = vec![];
        for Breach { checker, kind, detail } in breaches {
            if self.reported.insert(kind.clone()) {
                let disruption =
                    fault_log.lock().disruptions.nearest(&Scope::Node(host.index), world().elapsed());
                findings.push(Finding::new(
                    checker,
                    format!("{kind}\n  on {}: {detail}\n  last disruption: {disruption}", host.name()),
                ));
            }
        }
        findings
    }

    /// Notes a recovery from a lost majority, after which an index may stand for two states.
    pub fn note_rebootstrap(&mut self) {
        self.metadata.has_two_histories = true;
    }
}

impl HostCheck {
    /// Checks a step of a disk or a log. `is_corrupt` tells whether a fault has changed the records of a partition.
    fn observe(
        &mut self,
        host: u64,
        value: &dyn Any,
        is_corrupt: impl Fn(&str, i32) -> bool,
    ) -> Option<Vec<Breach>> {
        if let Some(step) = value.downcast_ref::<DiskStep>() {
            return self.inspect(host, &step.root, |check, disk| check.order.step(disk, step));
        }
        if let Some(log) = value.downcast_ref::<PartitionLog>() {
            let (root, dir) = log.directory();
            let is_intact = !is_corrupt(&log.id().topic, log.id().partition);
            return self.inspect(host, root.to_str()?, |check, disk| {
                let mut breaches = check.order.log_rests(disk, dir);
                if is_intact {
                    breaches.extend(check.logs.compare(disk, log));
                }
                breaches
            });
        }
        if let Some(unused) = value.downcast_ref::<UnusedJournalFiles>() {
            return self.inspect(host, unused.root.to_str()?, |_, disk| {
                logs::check_unused(disk, unused).into_iter().collect()
            });
        }
        match value.downcast_ref::<Observation>()? {
            Observation::Recovered { root } => self.inspect(host, root.to_str()?, |check, disk| {
                check.logs = LogCheck::default();
                check.order.recovered(disk)
            }),
            Observation::Opens { root, id } => {
                for check in self.dirs.values_mut() {
                    check.logs.opened.remove(&id.partition_id());
                }
                let check = self.dirs.entry(root.to_str()?.to_owned()).or_default();
                check.order.touch(&id.dir_name());
                check.logs.opens(id);
                None
            }
            Observation::WritesJournal { root, bytes, .. } => {
                self.dirs.get_mut(root.to_str()?)?.logs.journal.add(&Bytes::copy_from_slice(bytes));
                None
            }
            Observation::Log(topic, index, LogObservation::Changes(FileChange::Truncated { end, .. })) => {
                let (root, id) = self.dirs.iter().find_map(|(root, check)| {
                    let id = check.logs.opened.get(&PartitionId::new(*topic, PartitionIndex(*index)))?;
                    Some((root.clone(), id.clone()))
                })?;
                if is_corrupt(&id.topic, id.partition) {
                    return None;
                }
                self.inspect(host, &root, |check, disk| {
                    check.logs.truncated(disk, &id, *end).into_iter().collect()
                })
            }
            Observation::Log(..) | Observation::SegmentSynced { .. } => None,
        }
    }

    fn inspect(
        &mut self,
        host: u64,
        root: &str,
        run: impl FnOnce(&mut DirCheck, DiskView<'_>) -> Vec<Breach>,
    ) -> Option<Vec<Breach>> {
        let check = self.dirs.entry(root.to_owned()).or_default();
        let mut breaches = DiskCtl::current().inspect(host, root, |disk| run(check, disk))?;
        for breach in &mut breaches {
            breach.detail = format!("in {root}, {}", breach.detail);
        }
        Some(breaches)
    }

    /// Searches the disks for changes that stayed unsynced throughout a quiet period, if a search is due.
    fn search(&mut self, host: &BrokerHost, fault_log: &Mutex<FaultLog>) -> Vec<Breach> {
        let now = world().elapsed();
        if now < self.next_search {
            return vec![];
        }
        self.next_search = now + SEARCH_INTERVAL;

        let disruptions = fault_log.lock().disruptions.clone();
        let until = disruptions.known_until().min(now);
        let Some(from) = until.checked_sub(SYNCED_WITHIN) else { return vec![] };
        if !disruptions.delay(&Scope::Node(host.index), from..=until).is_zero() {
            return vec![];
        }

        let limit = clock::now() - (now - from);
        let mut breaches = vec![];
        for root in host.data_dirs() {
            let found = self.inspect(host.key, &root, |check, disk| check.order.made_before(disk, limit));
            breaches.extend(found.unwrap_or_default());
        }
        breaches
    }
}
