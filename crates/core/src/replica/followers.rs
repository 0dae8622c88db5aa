//! A leader's followers, by their nodes.

use norn_protocol::types::NodeId;

use super::progress::Progress;

/// The followers, sorted by node id. Most partitions have two, and a B-tree would allocate space for eleven.
#[derive(Clone, Debug, Default)]
pub(super) struct Followers(Vec<Progress>);

impl Followers {
    pub fn get(&self, node: &NodeId) -> Option<&Progress> {
        self.0.iter().find(|follower| follower.node == *node)
    }

    pub fn get_mut(&mut self, node: &NodeId) -> Option<&mut Progress> {
        self.0.iter_mut().find(|follower| follower.node == *node)
    }

    pub fn get_or_insert_with(&mut self, node: NodeId, new: impl FnOnce() -> Progress) -> &mut Progress {
        let at = self.0.partition_point(|follower| follower.node < node);
        if self.get(&node).is_none() {
            self.0.reserve_exact(1);
            self.0.insert(at, new());
        }
        &mut self.0[at]
    }

    pub fn retain(&mut self, keeps: impl Fn(&NodeId) -> bool) {
        self.0.retain(|follower| keeps(&follower.node));
    }

    pub fn values(&self) -> std::slice::Iter<'_, Progress> {
        self.0.iter()
    }

    pub fn values_mut(&mut self) -> std::slice::IterMut<'_, Progress> {
        self.0.iter_mut()
    }
}
