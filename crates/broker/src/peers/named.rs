//! The registered brokers that are known to name their incarnation.
//!
//! A node before version 0.4 names none, and has to be believed while it is part of the cluster. Once a node's registered
//! process has named itself, one that does not is a copy of that node with an older build.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::metadata::Image;
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::types::{BrokerEpoch, NodeId};

/// The last registration of each node whose process has named itself. Clones share them.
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

    /// Whether each broker but the `own` one names itself, so that none of them makes a call without a name.
    pub fn are_all(&self, image: &Image, own: NodeId) -> bool {
        image.brokers().all(|broker| broker.node == own || self.contains(broker.node, broker.epoch))
    }
}
