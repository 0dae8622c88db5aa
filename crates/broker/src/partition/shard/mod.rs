//! The tasks that own the partitions. A node has one *shard* for each worker thread.
//!
//! A shard never waits for a disk or a peer, so partitions of all disks can share it. It visits those that have something to do,
//! and a partition without work costs no task and no timer.

mod deadlines;
mod gathering;
mod ready;
mod spread;
mod task;

use norn_env::{clock::Duration, task::Tasks};
use norn_protocol::types::PartitionId;
use tokio::sync::{mpsc, watch};

use self::spread::Spread;
pub(super) use self::task::Shard;
use super::{actor::ActorSetup, stop::PartitionExit};

/// The capacity of the channels between the manager and the shards. They have at most one message for each partition, and
/// their unused places take no memory.
const PARTITIONS_MAX: usize = 1 << 28;

/// A partition that has stopped.
type Exit = (PartitionId, PartitionExit);

/// The shards of a node. Dropping this aborts them, with their partitions.
pub(super) struct Shards {
    shards: Vec<mpsc::Sender<Box<ActorSetup>>>,
    exits: mpsc::Receiver<Exit>,
    spread: Spread,
    running: usize,
    _tasks: Tasks<()>,
}

impl Shards {
    pub fn spawn(count: usize, retention: &watch::Sender<Duration>) -> Self {
        let (exit_sender, exits) = mpsc::channel(PARTITIONS_MAX);
        let mut tasks = Tasks::new();
        let mut shards = vec![];
        // A simulated node has one worker, and would never have a second shard.
        let count = norn_env::limit!("shards of a node", count.max(1), 2..4);
        for index in 0..count {
            let (starts, receiver) = mpsc::channel(PARTITIONS_MAX);
            let shard = Shard::new(receiver, exit_sender.clone(), retention.subscribe());
            tasks.spawn(format!("shard {index}"), shard.run());
            shards.push(starts);
        }
        Shards { shards, exits, spread: Spread::new(count), running: 0, _tasks: tasks }
    }

    /// Gives a partition to a shard, so that the leaders and the followers of its topic spread over all shards.
    pub fn start(&mut self, setup: Box<ActorSetup>) {
        let context = &setup.state.context;
        let is_preferred = setup.assignment.replicas.first() == Some(&context.node);
        let shard = self.spread.place(context.id.partition_id(), is_preferred);
        // A shard ends only with its runtime.
        let _ = self.shards[shard].try_send(setup);
        self.running += 1;
    }

    /// The number of partitions whose exit [`Self::next_exit`] has not returned.
    pub fn running(&self) -> usize {
        self.running
    }

    /// Waits until a partition has stopped. Cancel-safe.
    pub async fn next_exit(&mut self) -> Option<Exit> {
        let exit = self.exits.recv().await?;
        let (id, _) = &exit;
        self.spread.remove(*id);
        self.running -= 1;
        Some(exit)
    }
}
