//! The shared status, in which a broker's components publish their health.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use norn_core::{
    health::{HealthIssue, Partitions},
    metadata::Image,
    replica::Handover,
};
use norn_env::sync::{Mutex, MutexGuard};
use norn_log::LogId;
use norn_protocol::types::{NodeId, TopicId};
use tokio::sync::watch;

use super::{EarlyExpiry, MirrorHealth, Rejections, RequestedDirs, StateMemory, TierFailures, TierWork};
use crate::budgets::MemoryPlan;

/// The watcher's latest findings.
#[derive(Debug, Default)]
pub struct Report {
    pub issues: Vec<HealthIssue>,
    /// Why clients should use another node.
    pub unready: Option<&'static str>,
    /// The metadata image to show to clients while some partitions redirect them to other brokers.
    pub redirected: Option<Arc<Image>>,
}

/// The status that components publish. Each part has one writer: the watcher, the partition or share-partition that an entry
/// names, the check of removals, and the shutdown.
#[derive(Debug, Default)]
pub struct SharedStatus {
    report: watch::Sender<Arc<Report>>,
    stuck: Mutex<BTreeMap<LogId, Vec<NodeId>>>,
    blocked_removals: watch::Sender<BTreeMap<NodeId, String>>,
    stalled_shares: watch::Sender<BTreeSet<String>>,
    awaiting_repair: watch::Sender<BTreeSet<LogId>>,
    /// The mirrors that this broker supervises, by name.
    pub mirrors: watch::Sender<BTreeMap<String, MirrorHealth>>,
    /// Recent client rejections. Any component that rejects a client records it here.
    pub rejections: Rejections,
    /// Each coordinator and each partition counts its own state.
    pub coordinator_state: StateMemory,
    pub producer_state: StateMemory,
    pub early_expiry: EarlyExpiry,
    /// Each task of tiered storage writes its own entry.
    pub tier: TierFailures,
    pub requested_dirs: RequestedDirs,
    /// Set when shutdown begins, so that partitions that become leader later also hand over.
    pub shutdown: OnceLock<Handover>,
}

impl SharedStatus {
    pub fn new(plan: &MemoryPlan) -> SharedStatus {
        SharedStatus {
            coordinator_state: StateMemory::new(plan.coordinator_state()),
            producer_state: StateMemory::new(plan.producer_state()),
            ..SharedStatus::default()
        }
    }

    pub fn report(&self) -> Arc<Report> {
        self.report.borrow().clone()
    }

    pub fn publish(&self, report: Report) {
        self.report.send_replace(Arc::new(report));
    }

    /// Returns the image from which clients learn the leaders, given the `latest` one.
    pub fn for_clients(&self, latest: Arc<Image>) -> Arc<Image> {
        let redirected = self.report.borrow().redirected.clone();
        redirected.filter(|image| image.applied() == latest.applied()).unwrap_or(latest)
    }

    // Never locked across an await.
    fn stuck(&self) -> MutexGuard<'_, BTreeMap<LogId, Vec<NodeId>>> {
        self.stuck.lock()
    }

    /// Replaces the list of the partition's followers that make no progress.
    pub fn set_stuck(&self, log: &LogId, followers: Vec<NodeId>) {
        if followers.is_empty() {
            self.stuck().remove(log)
        } else {
            self.stuck().insert(log.clone(), followers)
        };
    }

    /// Records whether the partition's leader rejects idempotent producers until a corrupt batch is repaired.
    pub fn set_awaiting_repair(&self, log: &LogId, awaits: bool) {
        self.awaiting_repair
            .send_if_modified(|all| if awaits { all.insert(log.clone()) } else { all.remove(log) });
    }

    pub fn awaiting_repair(&self) -> Partitions {
        let mut partitions = Partitions::default();
        for log in self.awaiting_repair.borrow().iter() {
            partitions.add(log);
        }
        partitions
    }

    /// Records the nodes whose removal is blocked, each with the reason.
    pub fn set_blocked_removals(&self, blocked: BTreeMap<NodeId, String>) {
        self.blocked_removals.send_replace(blocked);
    }

    pub fn blocked_removals(&self) -> BTreeMap<NodeId, String> {
        self.blocked_removals.borrow().clone()
    }

    /// Records whether the named share-partition is waiting for its coordinator.
    pub fn set_stalled_share(&self, name: String, is_stalled: bool) {
        self.stalled_shares
            .send_if_modified(|all| if is_stalled { all.insert(name) } else { all.remove(&name) });
    }

    pub fn stalled_shares(&self) -> Partitions {
        let mut stalled = Partitions::default();
        for name in self.stalled_shares.borrow().iter() {
            stalled.add(name);
        }
        stalled
    }

    /// Returns a receiver that is notified when [`Self::stalled_shares`] changes.
    pub fn watch_stalled_shares(&self) -> watch::Receiver<BTreeSet<String>> {
        self.stalled_shares.subscribe()
    }

    /// Returns the error that currently prevents a partition led here from uploading records, or from deleting their local
    /// copies.
    pub fn tier_error(&self, topic: TopicId, index: i32) -> Option<String> {
        let works = [
            TierWork::Copy(topic, index),
            TierWork::Check,
            TierWork::Producers(topic, index),
            TierWork::Discard(topic, index),
        ];
        works.into_iter().find_map(|work| self.tier.cause(work))
    }

    pub fn stuck_by_node(&self) -> BTreeMap<NodeId, Partitions> {
        let mut by_node: BTreeMap<NodeId, Partitions> = BTreeMap::new();
        for (log, followers) in self.stuck().iter() {
            for node in followers {
                by_node.entry(*node).or_default().add(log);
            }
        }
        by_node
    }
}
