//! Identifies nodes by a number, their key. Node 0 is madsim's main node, which runs the simulator.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::net::IpAddr;

use madsim::task::NodeId;

use super::world::{World, world};
use crate::seeded::Stream;
use crate::sync::Mutex;

/// The number in a `NodeId`, which madsim reveals only to hashers.
pub fn key(id: NodeId) -> u64 {
    struct Catch(u64);
    impl Hasher for Catch {
        fn finish(&self) -> u64 {
            self.0
        }
        fn write(&mut self, _: &[u8]) {
            unreachable!("a NodeId is one u64");
        }
        fn write_u64(&mut self, number: u64) {
            self.0 = number;
        }
    }
    let mut catch = Catch(0);
    id.hash(&mut catch);
    catch.finish()
}

/// The node of the running task.
pub fn current() -> u64 {
    key(madsim::plugin::node())
}

/// Sets the name and the address of a node. Call it right after building the node, before its tasks run.
pub fn register(id: NodeId, name: &str, ip: IpAddr) {
    let world = world();
    world.names.with_node(key(id), |node| node.name = Some(name.to_owned()));
    world.net.set_ip(key(id), ip);
}

/// Lets the name of the node `named` resolve to the address of the node `to`, for the node `asking`.
pub fn resolve_to(asking: u64, named: u64, to: u64) {
    world().names.with_node(asking, |node| node.misresolved.insert(named, to));
}

/// The name of a node, or its number if it has none.
pub fn name(node: u64) -> String {
    world().names.name(node)
}

#[derive(Default)]
pub(crate) struct Node {
    name: Option<String>,
    random: Option<Stream>,
    /// The names that this node resolves wrongly: from the named node to the node that it reaches instead.
    misresolved: BTreeMap<u64, u64>,
}

/// The names of the nodes, which survive their processes.
#[derive(Default)]
pub(crate) struct Names(Mutex<BTreeMap<u64, Node>>);

impl Names {
    fn with_node<T>(&self, node: u64, f: impl FnOnce(&mut Node) -> T) -> T {
        f(self.0.lock().entry(node).or_default())
    }

    /// The node to which this name leads the node `asking`.
    pub(crate) fn resolve(&self, asking: u64, name: &str) -> Option<u64> {
        let nodes = self.0.lock();
        let (named, _) = nodes.iter().find(|(_, node)| node.name.as_deref() == Some(name))?;
        Some(*nodes.get(&asking).and_then(|node| node.misresolved.get(named)).unwrap_or(named))
    }

    pub(crate) fn name(&self, node: u64) -> String {
        self.with_node(node, |n| n.name.clone()).unwrap_or_else(|| format!("node-{node}"))
    }
}

impl World {
    /// The stream of random numbers for the processes of a node.
    pub(crate) fn random_of(&self, node: u64) -> Stream {
        let get = || self.streams().stream(&format!("node/{node}"));
        self.names.with_node(node, |n| n.random.get_or_insert_with(get).clone())
    }
}
