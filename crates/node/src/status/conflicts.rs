//! Remembers the nodes whose handshakes have recently shown metadata that conflicts with this node's.

use std::{collections::BTreeMap, sync::Arc};

use norn_env::{
    clock::{self, Duration, Instant},
    sync::Mutex,
};
use norn_protocol::types::NodeId;

/// How long a conflict is reported after its last handshake. A running node repeats its handshake far more often.
const REPORTED_FOR: Duration = Duration::from_secs(10);
/// The maximum number of nodes that are reported.
const NODES_MAX: usize = 16;

/// The time and the description of each node's last conflict. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Conflicts(Arc<Mutex<BTreeMap<NodeId, (Instant, String)>>>);

impl Conflicts {
    pub fn note(&self, node: NodeId, text: String) {
        let now = clock::now();
        let mut conflicts = self.0.lock();
        conflicts.retain(|other, (at, _)| *other != node && now < *at + REPORTED_FOR);
        if conflicts.len() < NODES_MAX {
            conflicts.insert(node, (now, text));
        }
    }

    pub fn resolved(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    pub fn recent(&self) -> BTreeMap<NodeId, String> {
        let now = clock::now();
        let conflicts = self.0.lock();
        let recent = conflicts.iter().filter(|(_, (at, _))| now < *at + REPORTED_FOR);
        recent.map(|(node, (_, text))| (*node, text.clone())).collect()
    }
}
