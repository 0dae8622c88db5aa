//! What the components of a broker tell each other about its health.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use norn_core::{
    health::{Partitions, Trouble},
    metadata::Image,
    replica::Handover,
};
use norn_env::sync::{Mutex, MutexGuard};
use norn_log::LogId;
use norn_protocol::types::{NodeId, TopicId};
use tokio::sync::watch;

use super::{MirrorHealth, Rejections, TierFailures, TierWork};

/// The watcher's latest findings.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub troubles: Vec<Trouble>,
    /// Why clients should use another node.
    pub unready: Option<&'static str>,
    /// The image for clients, while some of them are sent to other brokers.
    pub redirected: Option<Arc<Image>>,
}

/// The status that components publish. Each part has one writer: the watcher, the partition or share-partition that an entry
/// names, the check of removals, and the shutdown.
#[derive(Debug, Default)]
pub(crate) struct Board {
    report: watch::Sender<Arc<Report>>,
    stuck: Mutex<BTreeMap<LogId, Vec<NodeId>>>,
    blocked_removals: watch::Sender<BTreeMap<NodeId, String>>,
    stalled_shares: watch::Sender<BTreeSet<String>>,
    awaiting_repair: watch::Sender<BTreeSet<LogId>>,
    /// The mirrors that this broker supervises, by name.
    pub mirrors: watch::Sender<BTreeMap<String, MirrorHealth>>,
    /// Whoever rejects a client writes here.
    pub rejections: Rejections,
    /// Each task of tiered storage writes its own entry.
    pub tier: TierFailures,
    /// Set when the shutdown begins, for partitions that lead only later.
    pub shutdown: OnceLock<Handover>,
}

impl Board {
    pub fn report(&self) -> Arc<Report> {
        self.report.borrow().clone()
    }

    pub fn publish(&self, report: Report) {
        self.report.send_replace(Arc::new(report));
    }

    /// The image from which clients learn the leaders, given the `latest` one.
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

    /// Whether the partition's leader rejects idempotent producers until a corrupt batch is repaired.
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

    /// The removals of these nodes cannot go on, for these reasons.
    pub fn set_blocked_removals(&self, blocked: BTreeMap<NodeId, String>) {
        self.blocked_removals.send_replace(blocked);
    }

    pub fn blocked_removals(&self) -> BTreeMap<NodeId, String> {
        self.blocked_removals.borrow().clone()
    }

    /// Whether the share-partition with this name waits for its coordinator.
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

    /// Changes with [`Self::stalled_shares`].
    pub fn watch_stalled_shares(&self) -> watch::Receiver<BTreeSet<String>> {
        self.stalled_shares.subscribe()
    }

    /// Why a partition that is led here is not copied to the store at present, or keeps its copied records.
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
