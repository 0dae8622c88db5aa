//! The simulated disk, which models the worst-case behaviour of Linux and of a disk with a volatile cache.
//!
//! Writes go to a page cache, which survives the death of a process but not a power loss. Synced data survives both
//! ([`content`], [`tree`]). A power loss destroys a part of the rest ([`crash`]). Disks belong to nodes, not to
//! processes, and survive kills and restarts. [`DiskCtl`] controls them.

mod content;
mod crash;
mod ctl;
mod directory;
mod faults;
mod handle;
mod image;
mod inspection;
mod job;
mod node;
mod outside_changes;
mod submit;
mod throttle;
mod trap;
mod tree;
mod unsynced;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

pub use ctl::{DiskCopy, DiskCtl, DiskFile};
pub use faults::{DiskOp, Failure, Latency};
pub(crate) use handle::{DirLock, Disk, File};
pub use inspection::{ChangeKind, DiskStep, DiskView, Interruptions, Unsynced};
pub use node::DiskStats;
pub use throttle::Throughput;
use tokio::sync::Notify;
pub use trap::{DiskCall, next_call};
pub use unsynced::NameChange;

use self::node::Node;
use super::{World, world};
use crate::sync::{Mutex, MutexGuard};

/// The disks of all nodes of a world.
pub struct DiskSim {
    world: OnceLock<Arc<World>>,
    nodes: Mutex<BTreeMap<u64, Node>>,
    /// Notified when stalls end early.
    stalls_changed: Notify,
}

impl DiskSim {
    pub(super) fn new() -> Self {
        DiskSim { world: OnceLock::new(), nodes: Mutex::default(), stalls_changed: Notify::new() }
    }

    /// Called when a node is killed.
    pub(super) fn process_killed(&self, node: u64) {
        if let Some(node) = self.lock().get_mut(&node) {
            node.process_died();
        }
    }

    /// The disks of the current world. Must not be called from callbacks of madsim (see [`super`]).
    fn current() -> Arc<DiskSim> {
        let sim = world::disks();
        sim.world.get_or_init(world);
        sim
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Node>> {
        // A panic ends the simulation. Values that are dropped during it must not panic again.
        self.nodes.lock()
    }

    fn with<T>(&self, node: u64, f: impl FnOnce(&mut Node) -> T) -> T {
        let world = self.world.get().expect("disk handles are created through DiskSim::current");
        f(self.lock().entry(node).or_insert_with(|| Node::new(node, world.clone())))
    }
}
