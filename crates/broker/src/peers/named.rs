//! Tracks the registered brokers that are known to send their incarnation id.
//!
//! A node before version 0.4 sends none, and must be trusted while it is part of the cluster. Once a node's registered process
//! has sent its incarnation, a process that does not is a clone of that node with an older build.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::metadata::Image;
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::types::{BrokerEpoch, NodeId};

/// The last broker epoch of each node whose process has sent its incarnation. Clones share the map.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamedBrokers(Arc<Mutex<BTreeMap<NodeId, BrokerEpoch>>>);

impl NamedBrokers {
    // Never locked across an await.
    fn epochs(&self) -> MutexGuard<'_, BTreeMap<NodeId, BrokerEpoch>> {
        self.0.lock()
    }

    pub fn insert(&self, node: NodeId, epoch: BrokerEpoch) {
        self.epochs().insert(node, epoch);
    }

    pub fn contains(&self, node: NodeId, epoch: BrokerEpoch) -> bool {
        self.epochs().get(&node) == Some(&epoch)
    }

    /// Returns whether every broker except `own` is known to send its incarnation, so that none of them makes anonymous calls.
    pub fn are_all(&self, image: &Image, own: NodeId) -> bool {
        image.brokers().all(|broker| broker.node == own || self.contains(broker.node, broker.epoch))
    }
}
