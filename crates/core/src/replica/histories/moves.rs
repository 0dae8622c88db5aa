//! Reassignments in a history: new targets and cancellations at any moment, and the deletion of replicas that have left.

use norn_protocol::types::{NodeId, PartitionId};

use super::cluster::Cluster;
use super::conditions::Conditions;
use super::disk::Disk;
use super::node::Node;
use super::world::World;
use crate::controller::{PartitionMove, Request};
use crate::replica::{Event, Replica};

impl World {
    /// Now and then gives the partition any target, or cancels its move.
    pub fn maybe_move(&mut self) {
        if !self.has_moves || !self.dice.one_in(30) {
            return;
        }
        let mut nodes: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let count = 1 + self.dice.index(nodes.len());
        let target: Vec<NodeId> =
            (0..count).map(|_| nodes.swap_remove(self.dice.index(nodes.len()))).collect();
        let target = (!self.dice.one_in(4)).then_some(target);
        self.note(|_| format!("the partition is to move to {target:?}"));
        let PartitionId { topic, index: partition } = Cluster::topic();
        let moves = vec![PartitionMove { topic, partition, target }];
        self.cluster.ask(Request::Reassign { moves, may_change_factor: true });
        self.totals.moves += 1;
    }

    /// The node's image lacks its replica. It deletes its log, and the next one begins empty. Messages of the former one are still
    /// on their way.
    pub fn delete_replica(&mut self, at: usize) -> Result<(), String> {
        let node = &mut self.nodes[at];
        node.first_image = node.next_image;
        if node.has_failed {
            return Ok(());
        }
        let Some(replica) = &node.replica else { return Ok(()) };
        if replica.partition().is_none() && node.disk.end() == 0 {
            return Ok(());
        }
        node.disk = Disk::default();
        node.producing = None;
        node.high_watermark = 0;
        node.slots.clear();
        node.conditions = Conditions::default();
        let replica = Replica::new(node.id, self.settings, node.disk.open());
        node.replica = Some(replica.with_high_watermark_delay(self.high_watermark_delay));
        self.totals.deleted_replicas += 1;
        self.note(|_| format!("node {} deletes its replica", at + 1));
        self.forget_requests_of(at);
        for other in 0..self.nodes.len() {
            let Node { id: node, broker_epoch, .. } = self.nodes[other];
            if self.link(at, other).is_open {
                self.event(at, Event::Connected { node, broker_epoch })?;
            }
        }
        Ok(())
    }
}
