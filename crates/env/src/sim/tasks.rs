//! Numbers the tasks of a simulation, and makes each poll an event of the trace.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::node;
use super::trace::Event;
use super::world::{World, world};

/// The number of spawns after which madsim is made to forget finished tasks. Its nodes keep a weak pointer to each task, which
/// holds the task's memory until the tasks are counted.
const SPAWNS_PER_COUNT: u64 = 4096;

/// A task as the trace knows it. madsim's own numbers continue from one simulation of a process to the next.
pub(crate) struct TracedTask {
    world: Arc<World>,
    node: u64,
    task: u64,
}

impl TracedTask {
    /// Numbers a new task of the current node.
    pub(crate) fn new() -> Self {
        let world = world();
        let task = world.spawned.fetch_add(1, Relaxed) + 1;
        if task.is_multiple_of(SPAWNS_PER_COUNT) {
            madsim::runtime::Handle::current().metrics().num_tasks();
        }
        Self { world, node: node::current(), task }
    }

    pub(crate) fn node_name(&self) -> String {
        self.world.node_name(self.node)
    }

    /// Adds a poll to the trace, and returns its time.
    pub(crate) fn fold_poll(&self) -> Instant {
        self.world.trace().fold(Event::Poll { node: self.node, task: self.task });
        self.world.time().now_instant()
    }
}
