//! The tasks that own the partitions. A node has one *shard* for each worker thread.
//!
//! A shard never waits for a disk or a peer, so partitions of all disks can share it. It visits those that have something to do,
//! and a partition without work costs no task and no timer.
//!
//! # Design
//!
//! With one task per partition, small batches spend most of their CPU time on waking tasks, and on their
//! channels and timers. A shard instead gives each partition a waker that puts the partition into a queue
//! (`ready`), and keeps all deadlines in one table (`deadlines`).
//!
//! The shard works in rounds. A round visits the queued partitions in order, so their writes share one disk
//! job and one group commit, and their messages share one socket write per peer. Visits and rounds are
//! bounded, so a busy partition cannot starve the other partitions, nor a shard the other tasks.
//!
//! Invariant: a partition is polled either by its shard or by one temporary task (`offload`), never by both. A
//! visit must not block or compute for long, not even within `task::compute`, because that delays every
//! partition of the shard.
//!
//! An event can arrive on another thread during a visit. The shard clears the partition's queued flag before
//! the visit, so such an event queues the partition again and is not lost.
//!
//! # Rejected alternatives
//!
//! - Separate shards for each disk. A shard never waits for a disk, so a hanging disk cannot delay the
//!   partitions of another.
//! - One replication message for a whole round. The Appends and Acks of a round already share a socket write.
//!   `replication` and `peers` take about 4 % of the CPU time in a profile of `tests/bench/spread.py`, which does
//!   not justify a second protocol.

mod deadlines;
mod gathering;
pub(super) mod offload;
mod ready;
mod spread;
pub(super) mod stop;
mod task;

use norn_env::{clock::Duration, task::Tasks};
use norn_protocol::types::PartitionId;
use tokio::sync::{mpsc, watch};

pub(super) use self::task::Shard;
use self::{spread::Spread, stop::PartitionExit};
use super::actor::ActorSetup;

/// The capacity of the channels between the manager and the shards. They have at most one message for each partition, and their
/// unused capacity takes no memory.
const PARTITIONS_MAX: usize = 1 << 28;

/// The id and exit status of a partition that has stopped.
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
