//! Which of this node's connections to other nodes are open.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use norn_core::health::Link;
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::types::NodeId;

use super::conflicts::Conflicts;

/// Identifies a connection by the peer node, the purpose, and the peer's Raft id. A node has several Raft ids after its disk was
/// replaced.
type Key = (NodeId, Link, u64);

/// The state of each connection that a task keeps open: `None` while it is open. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Reachability {
    connections: Arc<Mutex<BTreeMap<Key, Option<Failure>>>>,
    pub conflicts: Conflicts,
}

#[derive(Debug)]
struct Failure {
    error: String,
    is_refused: bool,
    /// Whether the last open connection went silent. When a process ends, its connections close instead.
    was_silent: bool,
}

/// A handle to one connection's entry. Dropping the handle removes the entry.
pub struct Reach {
    all: Reachability,
    key: Key,
}

impl Reachability {
    // Never locked across an await.
    fn connections(&self) -> MutexGuard<'_, BTreeMap<Key, Option<Failure>>> {
        self.connections.lock()
    }

    /// Adds a connection that is not open yet. `raft_id` is 0 for replication.
    pub fn track(&self, node: NodeId, link: Link, raft_id: u64) -> Reach {
        let reach = Reach { all: self.clone(), key: (node, link, raft_id) };
        reach.failed(&io::ErrorKind::NotConnected.into());
        reach
    }

    /// Returns the nodes without any open connection of a kind, with the last error.
    pub fn unreachable(&self) -> BTreeMap<(NodeId, Link), String> {
        let connections = self.connections();
        let failed = connections
            .iter()
            .filter_map(|((node, link, _), failure)| Some(((*node, *link), failure.as_ref()?.error.clone())));
        let mut unreachable: BTreeMap<_, _> = failed.collect();
        for ((node, link, _), _) in connections.iter().filter(|(_, failure)| failure.is_none()) {
            unreachable.remove(&(*node, *link));
        }
        unreachable
    }

    /// Returns the nodes that refuse connections, as happens after a process exits. Nodes whose last connection timed out are
    /// excluded, because that suggests a firewall.
    pub fn refusing(&self) -> BTreeSet<NodeId> {
        let connections = self.connections();
        let nodes_with = |has: fn(&Failure) -> bool| -> BTreeSet<NodeId> {
            let failed = connections.iter().filter(|(_, failure)| failure.as_ref().is_some_and(has));
            failed.map(|((node, ..), _)| *node).collect()
        };
        &nodes_with(|failure| failure.is_refused) - &nodes_with(|failure| failure.was_silent)
    }

    /// Returns whether this node reaches any other broker.
    pub fn has_replication(&self) -> bool {
        self.connections()
            .iter()
            .any(|((_, link, _), failure)| *link == Link::Replication && failure.is_none())
    }
}

impl Reach {
    pub fn opened(&self) {
        self.all.connections().insert(self.key, None);
    }

    /// Records that the connection has closed, or could not be opened.
    pub fn failed(&self, error: &io::Error) {
        let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
        let mut connections = self.all.connections();
        let was_silent = match connections.get(&self.key) {
            Some(Some(earlier)) => earlier.was_silent,
            Some(None) | None => error.kind() == io::ErrorKind::TimedOut,
        };
        connections.insert(self.key, Some(Failure { error: error.to_string(), is_refused, was_silent }));
    }
}

impl Drop for Reach {
    fn drop(&mut self) {
        self.all.connections().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_reachable_if_one_of_its_members_is() {
        let all = Reachability::default();
        let node = NodeId(2);
        let former = all.track(node, Link::Raft, 2);
        let present = all.track(node, Link::Raft, 4);
        former.failed(&io::Error::other("another data directory answers"));
        present.opened();
        assert!(all.unreachable().is_empty());
        present.failed(&io::ErrorKind::ConnectionRefused.into());
        assert_eq!(all.unreachable().into_keys().collect::<Vec<_>>(), [(node, Link::Raft)]);
        assert_eq!(all.refusing(), BTreeSet::from([node]));
        drop((former, present));
        assert!(all.unreachable().is_empty());
    }

    #[test]
    fn a_node_that_went_silent_before_it_refuses_has_not_ended() {
        let all = Reachability::default();
        let reach = all.track(NodeId(2), Link::Raft, 2);
        reach.opened();
        reach.failed(&io::ErrorKind::TimedOut.into());
        reach.failed(&io::ErrorKind::ConnectionRefused.into());
        assert_eq!(all.refusing(), BTreeSet::new());
    }
}
