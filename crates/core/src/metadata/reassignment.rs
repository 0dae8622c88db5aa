//! Partition reassignments (KIP-455), also called moves: how one changes the partition's state, and when it is complete.
//!
//! During a move the partition has the replicas of both lists. Replicas are removed in one step at the end, so no move and no
//! cancellation ever removes one that is needed. Each removal begins a new leader epoch: a leader that skips images would
//! otherwise count the acknowledgements of a deleted log for a replica that was added again.
//!
//! A move completes once all new replicas are in sync. If it removes replicas, the target must also have as
//! many replicas in sync as the original list has in sync, and at least `min.insync.replicas`. A target with fewer replicas
//! than that only needs all of them in sync. A leader that is not in the target hands over first. A cancellation
//! makes the original replicas the target, so it never needs an unclean election.

use std::collections::BTreeSet;

use norn_protocol::types::{LeaderEpoch, NodeId};
use uuid::Uuid;

use super::Partition;

/// A move in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reassignment {
    /// The replicas before the move. A change of target keeps them, and a cancellation makes them the target.
    pub original: Vec<NodeId>,
    pub target: Vec<NodeId>,
}

/// The condition that a reassignment is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::Display)]
pub enum MoveWait {
    #[strum(to_string = "the partition has no leader")]
    Leader,
    /// The broker of an added replica is fenced or shuts down, or the replica's data directory has failed.
    #[strum(to_string = "broker {0} is down, or its data directory has failed")]
    Broker(NodeId),
    /// An added replica is not in sync yet.
    #[strum(to_string = "broker {0} is still copying the records")]
    Copy(NodeId),
    /// Too few target replicas are in sync for the old replicas to be removed.
    #[strum(
        to_string = "{present} replicas of the target are in sync, and {needed} must be: start the brokers of the others, or \
        remove them with `norn node remove`"
    )]
    InSync { present: usize, needed: usize },
    /// The leader is not in the target, and waits until the other replicas have all records that it has acknowledged.
    #[strum(to_string = "the leader is handing over its leadership")]
    Handover,
}

impl Partition {
    /// The replicas that the partition will have once its move is complete, or has if it does not move.
    pub fn target(&self) -> &[NodeId] {
        self.reassignment.as_ref().map_or(&self.replicas, |moving| &moving.target)
    }

    /// The replicas that the partition had before its move, or has if it does not move.
    pub fn original(&self) -> &[NodeId] {
        self.reassignment.as_ref().map_or(&self.replicas, |moving| &moving.original)
    }

    /// The number of replicas that bounds `min.insync.replicas`. A move changes it only at its end: added replicas are empty
    /// at first, and must not stop the writes.
    pub fn replication_factor(&self) -> usize {
        self.original().len()
    }

    /// Whether `node` has a replica only because of the move in progress.
    pub fn is_new_replica(&self, node: NodeId) -> bool {
        self.reassignment.is_some() && !self.original().contains(&node) && self.replicas.contains(&node)
    }

    /// The replicas that the move adds.
    pub fn adding(&self) -> impl Iterator<Item = NodeId> {
        self.target().iter().copied().filter(|node| !self.original().contains(node))
    }

    /// The replicas that the end of the move removes.
    pub fn removing(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().copied().filter(|node| !self.target().contains(node))
    }

    /// Returns the condition that the move waits for according to the partition's own state, or `None` if there is none.
    pub(crate) fn move_wait(&self, min_insync_replicas: usize) -> Option<MoveWait> {
        let target = &self.reassignment.as_ref()?.target;
        if let Some(node) = self.adding().find(|node| !self.isr.contains(node)) {
            return Some(if self.leader.is_some() { MoveWait::Copy(node) } else { MoveWait::Leader });
        }
        // A move that removes no replica has nothing more to wait for.
        self.removing().next()?;
        let Some(leader) = self.leader else { return Some(MoveWait::Leader) };

        // The move must not leave fewer copies than the partition has without it (KAFKA-15665). It does not wait for a dead
        // replica that stays, if there are enough without that one (KAFKA-19975).
        let in_sync = |nodes: &[NodeId]| nodes.iter().filter(|node| self.isr.contains(node)).count();
        let needed = min_insync_replicas.max(in_sync(self.original())).clamp(1, target.len());
        match in_sync(target) {
            present if present < needed => Some(MoveWait::InSync { present, needed }),
            _ if target.contains(&leader) => None,
            _ => Some(MoveWait::Handover),
        }
    }

    /// Returns the partition with a reassignment to `target`. `place` chooses the data directory of each new replica. A replica
    /// that was added for an earlier target is removed at once, unless it may be the only one with all committed records.
    pub(crate) fn moving_to(&self, target: &[NodeId], place: impl FnMut(NodeId) -> Uuid) -> Partition {
        let original = self.original().to_vec();
        let stays = |node: &NodeId| original.contains(node) || self.is_electable(*node);
        let others = self.replicas.iter().copied().filter(|node| !target.contains(node)).filter(stays);
        // The target comes first, so that each election prefers it.
        let replicas = target.iter().copied().chain(others).collect();
        let reassignment = Some(Box::new(Reassignment { original, target: target.to_vec() }));
        Partition { reassignment, ..self.with_replicas(replicas, place) }
    }

    /// Returns the partition with its reassignment completed, if that is ready. Otherwise returns the partition unchanged.
    pub(crate) fn complete_move(self, min_insync_replicas: usize) -> Partition {
        if self.reassignment.is_none() || self.move_wait(min_insync_replicas).is_some() {
            return self;
        }
        Partition { reassignment: None, ..self.with_replicas(self.target().to_vec(), |_| Uuid::nil()) }
    }

    fn with_replicas(&self, replicas: Vec<NodeId>, mut place: impl FnMut(NodeId) -> Uuid) -> Partition {
        let directory = |node: &NodeId| self.directory_on(*node).unwrap_or_else(|| place(*node));
        let kept = |nodes: &BTreeSet<NodeId>| -> BTreeSet<NodeId> {
            nodes.iter().copied().filter(|node| replicas.contains(node)).collect()
        };
        let isr = kept(&self.isr);
        let elr = kept(&self.elr);
        Partition {
            directories: replicas.iter().map(directory).collect(),
            isr,
            elr,
            replicas,
            ..self.clone()
        }
    }

    /// Returns `next` as the successor of this state. It gets the next partition epoch, and a new leader epoch if a replica was
    /// removed.
    pub(crate) fn succeeded_by(&self, mut next: Partition) -> Partition {
        next.partition_epoch.0 = self.partition_epoch.0 + 1;
        if self.replicas.iter().any(|node| !next.replicas.contains(node)) {
            next.leader_epoch = next.leader_epoch.max(LeaderEpoch(self.leader_epoch.0 + 1));
        }
        next
    }
}
