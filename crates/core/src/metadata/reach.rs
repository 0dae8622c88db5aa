//! Tracks which brokers can access the cluster's object store. A broker without access cannot serve
//! tiered records.

use imbl::OrdMap;
use norn_protocol::types::{BrokerEpoch, NodeId, TopicId};
use serde::Serialize;
use uuid::Uuid;

use super::image::Image;
use super::record::Record;
use super::size::Resize;

/// The last report about one broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct ReachReport {
    /// The id of the store that the broker has looked for.
    pub store: Uuid,
    pub broker_epoch: BrokerEpoch,
    pub is_found: bool,
}

/// A broker's known access to the object store, ordered from worst to best. An outage that affects all brokers does not change
/// it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StoreReach {
    /// The broker has failed to read the store's marker while another one could.
    Lacking,
    Unknown,
    /// An earlier incarnation of the broker could access the store. The current one may be configured with another URL.
    Earlier,
    Found,
}

/// The reports, at most one for each registered broker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ReachImage {
    reports: OrdMap<NodeId, ReachReport>,
}

impl ReachImage {
    pub fn set(&mut self, node: NodeId, report: Option<ReachReport>) -> Resize {
        match report {
            Some(report) => self.reports.insert(node, report),
            None => self.reports.remove(&node),
        };
        Resize::default()
    }

    /// The records of a snapshot.
    pub fn records(self) -> impl Iterator<Item = Record> + Send {
        self.reports.into_iter().map(|(node, report)| Record::TierReach { node, report: Some(report) })
    }
}

impl Image {
    /// Returns the broker's known access to the object store. Without a store, every broker counts as having access.
    pub fn store_reach(&self, node: NodeId) -> StoreReach {
        let Some(store) = self.tier_store() else { return StoreReach::Found };
        let epoch = self.broker(node).map(|broker| broker.epoch);
        match self.reach_report(node).filter(|report| report.store == store.id) {
            None => StoreReach::Unknown,
            Some(report) if !report.is_found => StoreReach::Lacking,
            Some(report) if Some(report.broker_epoch) == epoch => StoreReach::Found,
            Some(_) => StoreReach::Earlier,
        }
    }

    /// Whether the broker reaches the store: true unless it is known to lack it.
    pub fn reaches_store(&self, node: NodeId) -> bool {
        self.store_reach(node) != StoreReach::Lacking
    }

    /// Whether `node` is less suitable than `other` to lead the topic: it would serve tiered records worse, or else it is drained.
    pub fn is_worse_leader(&self, topic: TopicId, node: NodeId, other: NodeId) -> bool {
        if self.serves_tier_worse(topic, node, other) {
            return true;
        }
        self.is_drained(node) && !self.is_drained(other) && !self.serves_tier_worse(topic, other, node)
    }

    /// A mere restart makes no difference.
    fn serves_tier_worse(&self, topic: TopicId, node: NodeId, other: NodeId) -> bool {
        self.store_reach(node) < self.store_reach(other).min(StoreReach::Earlier)
            && self.is_tiered_topic(topic)
    }

    /// Whether the topic exists, and is tiered.
    pub fn is_tiered_topic(&self, topic: TopicId) -> bool {
        self.topic(topic).is_some_and(|topic| topic.is_tiered())
    }

    pub(crate) fn reach_report(&self, node: NodeId) -> Option<ReachReport> {
        self.reach.reports.get(&node).copied()
    }

    /// Returns the brokers that are not being removed, and whose known access to the object store is below `needed`.
    pub(crate) fn brokers_below(&self, needed: StoreReach) -> impl Iterator<Item = NodeId> {
        let nodes = self.brokers().map(|broker| broker.node);
        nodes.filter(move |node| !self.is_leaving(*node) && self.store_reach(*node) < needed)
    }
}
