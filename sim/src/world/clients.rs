//! Access to the clients' hosts, for faults.

use madsim::runtime::Handle;
use madsim::task::NodeId;
use norn_clients::workload::names;
use norn_env::sim::node;

/// Finds the clients' nodes by name (`client-0`, `client-1` …), as the workload registers them. A fault may refer to
/// a client that has been removed from the plan; it is not found.
#[derive(Clone, Copy, Debug)]
pub struct Clients {
    pub count: usize,
}

impl Clients {
    /// The client's node number in `norn_env::sim`.
    pub fn key(&self, client: usize) -> Option<u64> {
        let name = names::node(client as u32);
        // Nodes are numbered from 1, in the order of creation.
        let nodes = Handle::current().metrics().num_nodes() as u64;
        (1..=nodes).find(|key| node::name(*key) == name)
    }

    /// The client's node.
    pub fn node(&self, client: usize) -> Option<NodeId> {
        self.key(client)?;
        Some(Handle::current().get_node(names::node(client as u32))?.id())
    }

    /// The node numbers of all clients.
    pub fn keys(&self) -> Vec<u64> {
        (0..self.count).filter_map(|client| self.key(client)).collect()
    }

    /// Restarts all stopped clients.
    pub fn heal(&self) {
        for id in (0..self.count).filter_map(|client| self.node(client)) {
            Handle::current().resume(id);
        }
    }
}
