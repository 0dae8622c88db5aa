//! The replicated state of a partition: replicas, ISR, ELR, leader and epochs.

use std::collections::BTreeSet;
use std::fmt;

use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::reassignment::Reassignment;

/// Rises with every change of a partition; a change that was decided on an older one is stale.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct PartitionEpoch(pub i32);

impl fmt::Display for PartitionEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The broker epoch that a leader states for a current member of the ISR, whose real epoch it need not know. A broker that was
/// fenced since has left the ISR, which changed the partition epoch, so the controller rejects the request.
pub(crate) const KNOWN_MEMBER: BrokerEpoch = BrokerEpoch(-1);

/// The state of a partition. The ISR is a subset of the replicas, and the leader is in it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Partition {
    /// The replicas in order of preference: the first leads if it can.
    pub replicas: Vec<NodeId>,
    /// The data directory of each replica, in the order of `replicas` (KIP-858). Nil: whichever its broker chooses.
    pub directories: Vec<Uuid>,
    pub isr: BTreeSet<NodeId>,
    /// `None` while the partition is offline.
    pub leader: Option<NodeId>,
    /// Rises whenever the leader changes, a new incarnation of it takes over, or a replica is removed.
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// Eligible leader replicas (KIP-966), which are not in the ISR but have every committed record.
    pub elr: BTreeSet<NodeId>,
    /// The newest epoch at whose start committed records may have been lost; [`LeaderEpoch::NONE`] if there is none.
    pub last_unclean_epoch: LeaderEpoch,
    /// The move in progress. `replicas` then has both the original replicas and the target.
    pub reassignment: Option<Box<Reassignment>>,
}

/// The new values of all fields of a partition that can change, except replicas and directories.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionChange {
    pub isr: BTreeSet<NodeId>,
    pub leader: Option<NodeId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub elr: BTreeSet<NodeId>,
    pub last_unclean_epoch: LeaderEpoch,
}

impl Partition {
    /// A new partition, whose log is empty: all `alive` replicas are in sync. If none is alive, all count as in sync, and the
    /// first to return leads.
    pub(crate) fn create(replicas: Vec<NodeId>, alive: impl Fn(NodeId) -> bool) -> Partition {
        let mut isr: BTreeSet<_> = replicas.iter().copied().filter(|node| alive(*node)).collect();
        if isr.is_empty() {
            isr = replicas.iter().copied().collect();
        }
        let mut partition = Partition {
            directories: vec![Uuid::nil(); replicas.len()],
            replicas,
            isr,
            leader: None,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            elr: BTreeSet::new(),
            last_unclean_epoch: LeaderEpoch::NONE,
            reassignment: None,
        };
        partition.leader = partition.candidate(alive);
        partition
    }

    /// The partition with its replicas in these data directories.
    pub(crate) fn in_directories(self, directories: Vec<Uuid>) -> Partition {
        assert_eq!(directories.len(), self.replicas.len(), "each replica must have a directory");
        Partition { directories, ..self }
    }

    /// The data directory of the replica on `node`; `None` if there is no replica.
    pub fn directory_on(&self, node: NodeId) -> Option<Uuid> {
        let at = self.replicas.iter().position(|replica| *replica == node)?;
        self.directories.get(at).copied()
    }

    /// Whether the replica on `node` counts as having every committed record, so that a clean election may choose it.
    pub fn is_electable(&self, node: NodeId) -> bool {
        self.isr.contains(&node) || self.elr.contains(&node)
    }

    /// The leader to elect: the first `alive` replica of the ISR, else the first `alive` one of the ELR (KIP-966).
    fn candidate(&self, alive: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let first_of = |nodes: &BTreeSet<NodeId>| {
            self.replicas.iter().copied().find(|node| nodes.contains(node) && alive(*node))
        };
        first_of(&self.isr).or_else(|| first_of(&self.elr))
    }

    /// The partition after an election. It always begins a new leader epoch, even if the same node is elected again.
    pub(crate) fn elect(&self, alive: impl Fn(NodeId) -> bool) -> Partition {
        let mut next = self.clone();
        next.leader = next.candidate(alive);
        next.leader_epoch = LeaderEpoch(self.leader_epoch.0 + 1);
        if let Some(leader) = next.leader.filter(|leader| !next.isr.contains(leader)) {
            // No member of the ISR is alive. Those members stay eligible, since they have every committed record too.
            next.elr.append(&mut next.isr);
            next.elr.remove(&leader);
            next.isr.insert(leader);
        }
        next
    }

    /// Returns the partition with a leader that may lack committed records. The leader becomes the only ISR member.
    pub(crate) fn elect_uncleanly(&self, leader: NodeId) -> Partition {
        let epoch = LeaderEpoch(self.leader_epoch.0 + 1);
        Partition {
            leader: Some(leader),
            leader_epoch: epoch,
            isr: BTreeSet::from([leader]),
            elr: BTreeSet::new(),
            last_unclean_epoch: epoch,
            ..self.clone()
        }
    }

    /// The leaderless partition after its last complete replica may have lost committed records. That counts as an unclean
    /// election, so that every later leader and follower knows of the loss.
    pub(crate) fn with_lost_records(&self) -> Partition {
        assert!(
            self.leader.is_none() && self.elr.is_empty(),
            "no other replica may have the records: {self:?}"
        );
        // Only the recovery from a lost majority leaves a partition without a leader in its last unclean epoch.
        let unclean = LeaderEpoch(self.leader_epoch.0 + 1);
        Partition { last_unclean_epoch: unclean, leader_epoch: LeaderEpoch(unclean.0 + 1), ..self.clone() }
    }

    /// The partition with another ISR and the same leader. Replicas that leave the ISR become eligible, subject to
    /// [`Partition::limit_eligible`].
    pub(crate) fn with_isr(&self, isr: BTreeSet<NodeId>) -> Partition {
        let elr = self.elr.union(&self.isr).copied().collect();
        Partition { isr, elr, ..self.clone() }
    }

    /// The partition without `node` in the ISR, unless it is the last member. The node becomes eligible, subject to
    /// [`Partition::limit_eligible`].
    pub(crate) fn without(&self, node: NodeId) -> Partition {
        let mut next = self.clone();
        if next.isr.len() > 1 && next.isr.remove(&node) {
            next.elr.insert(node);
        }
        next
    }

    /// The partition after the log of the replica on `node` was lost. That replica leaves the ELR. It stays in the ISR only if no
    /// other replica has every committed record, since the log may return with its directory.
    pub(crate) fn without_log(&self, node: NodeId) -> Partition {
        let mut next = self.without(node);
        next.elr.remove(&node);
        if next.isr.contains(&node)
            && let Some(other) = next.replicas.iter().find(|replica| next.elr.contains(replica))
        {
            next.isr = BTreeSet::from([*other]);
            next.elr.remove(other);
        }
        next
    }

    /// Clears the ELR unless the ISR is too small for the high watermark to advance. Otherwise replicas outside the ISR may
    /// lack records that were committed since they left (KIP-966).
    pub(crate) fn limit_eligible(mut self, min_insync_replicas: usize) -> Partition {
        if self.isr.len() >= min_insync_replicas.min(self.replication_factor()) {
            self.elr.clear();
        }
        self.elr.retain(|node| !self.isr.contains(node));
        self
    }

    /// The change from this partition to `next`, which has the same replicas.
    pub(crate) fn change_to(&self, next: Partition) -> PartitionChange {
        PartitionChange {
            isr: next.isr,
            leader: next.leader,
            leader_epoch: next.leader_epoch,
            partition_epoch: PartitionEpoch(self.partition_epoch.0 + 1),
            elr: next.elr,
            last_unclean_epoch: next.last_unclean_epoch,
        }
    }

    /// The partition with the replica on `node` in another data directory; `None` if there is no replica.
    pub(crate) fn moved_to(&self, node: NodeId, directory: Uuid) -> Option<Partition> {
        let at = self.replicas.iter().position(|replica| *replica == node)?;
        let mut next = self.clone();
        *next.directories.get_mut(at)? = directory;
        Some(next)
    }

    /// The partition after a change.
    pub(crate) fn changed(&self, change: &PartitionChange) -> Partition {
        Partition {
            replicas: self.replicas.clone(),
            directories: self.directories.clone(),
            isr: change.isr.clone(),
            leader: change.leader,
            leader_epoch: change.leader_epoch,
            partition_epoch: change.partition_epoch,
            elr: change.elr.clone(),
            last_unclean_epoch: change.last_unclean_epoch,
            reassignment: self.reassignment.clone(),
        }
    }
}
