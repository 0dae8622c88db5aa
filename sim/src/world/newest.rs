//! The newest metadata and members of the quorum that any node has applied, for faults and checks that must know the cluster as it is.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;

use norn_core::metadata::{Departure, Image};
use norn_env::sync::Mutex;
use norn_node::observation::Observation;
use norn_protocol::types::NodeId;
use norn_quorum::Members;

/// Clones share the state, and stay current.
#[derive(Clone, Debug, Default)]
pub struct Newest(Arc<Mutex<(Arc<Image>, Arc<Members>)>>);

impl Newest {
    pub(super) fn observe(&self, value: &dyn Any) {
        let newest = || self.0.lock();
        if let Some(Observation::Image(image)) = value.downcast_ref() {
            if image.applied() > self.image().applied() {
                newest().0 = image.clone();
            }
        } else if let Some(norn_quorum::Observation::Members(members)) = value.downcast_ref()
            && members.last_raft_id() > self.members().last_raft_id()
        {
            newest().1 = Arc::new(members.clone());
        }
    }

    /// Forgets the members, because the quorum is bootstrapped again.
    pub fn forget_members(&self) {
        self.0.lock().1 = Arc::default();
    }

    pub fn image(&self) -> Arc<Image> {
        self.0.lock().0.clone()
    }

    pub fn members(&self) -> Arc<Members> {
        self.0.lock().1.clone()
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.members().voting_nodes().into_iter().map(|node| NodeId(node as i32)).collect()
    }

    /// Whether both the node's registration and its membership have ended.
    pub fn has_removed(&self, node: NodeId) -> bool {
        let is_removed = self.image().node_changes().departures.get(&node) == Some(&Departure::Removed);
        is_removed && self.members().of_node(node.0 as u64).next().is_none()
    }
}
