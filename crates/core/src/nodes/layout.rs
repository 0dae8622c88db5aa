//! The planner's view of a cluster: where the replicas will be once the moves in progress are complete.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{NodeId, PartitionId, PartitionIndex, TopicId};

use super::Goal;
use super::disk::Disk;
use super::planner::PlannedMove;
use super::usage::{Space, Usage};
use crate::metadata::{Broker, Image, StoreReach};

/// A broker's role in a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Available,
    /// The broker keeps its replicas, and gets no others.
    Down,
    /// All replicas are moved off the broker, whether it is running or not.
    Leaving,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Host {
    pub role: Role,
    pub rack: Option<String>,
    /// The broker's disk space. `None` sets no limit.
    pub space: Option<Space>,
    /// How many more replicas it can hold; `None` if it has no such limit.
    pub spare_logs: Option<usize>,
    /// Whether the broker's current incarnation can access the object store.
    pub has_store: bool,
}

/// Whether a plan may move a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mobility {
    Free,
    /// The balance that runs has moved the partition already. Only its leader may change again, to even out its topic.
    Moved,
    /// The partition is already being reassigned, or has too few in-sync replicas to finish a reassignment. It is moved only off
    /// a leaving broker.
    Pinned,
    Leaderless,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Placed {
    pub topic: TopicId,
    pub index: PartitionIndex,
    pub replicas: Vec<NodeId>,
    pub bytes: u64,
    pub mobility: Mobility,
    pub is_tiered: bool,
}

impl Placed {
    pub fn id(&self) -> PartitionId {
        PartitionId::new(self.topic, self.index)
    }
}

/// The brokers and partitions of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Layout {
    pub(super) hosts: BTreeMap<NodeId, Host>,
    pub(super) partitions: Vec<Placed>,
    /// The goals of the topics whose wanted replication factor is known.
    pub(super) goals: BTreeMap<TopicId, Goal>,
}

impl Layout {
    /// The layout of an image. Takes time in proportion to all partitions. A partition without a reported size counts as empty.
    pub fn of(image: &Image, usage: &Usage) -> Layout {
        let host = |broker: &Broker| Host {
            role: match (image.is_leaving(broker.node), broker.is_active()) {
                (true, _) => Role::Leaving,
                (false, true) => Role::Available,
                (false, false) => Role::Down,
            },
            rack: broker.rack.clone(),
            space: usage.0.get(&broker.node).and_then(|report| report.space),
            spare_logs: broker
                .logs_max
                .map(|max| (max as usize).saturating_sub(image.replicas_on(broker.node).all)),
            has_store: image.store_reach(broker.node) == StoreReach::Found,
        };
        let mut hosts: BTreeMap<_, _> = image.brokers().map(|broker| (broker.node, host(broker))).collect();
        for (topic, index, partition) in image.reassignments() {
            for node in partition.adding() {
                if let Some(space) = hosts.get_mut(&node).and_then(|host| host.space.as_mut()) {
                    let lacking = usage.lacking(PartitionId::new(topic.id, index), partition, node);
                    space.free = space.free.saturating_sub(lacking.unwrap_or(0));
                }
            }
        }

        let internal = usage.internal_factors(image);
        let mut goals = BTreeMap::new();
        let mut partitions = vec![];
        for topic in image.topics() {
            if let Some(goal) = Goal::of(topic, &internal) {
                goals.insert(topic.id, goal);
            }
            let min_isr = image.min_insync_replicas_of(topic.id);
            let is_tiered = topic.is_tiered();
            for (index, partition) in topic.partitions() {
                let has_min_isr = partition.isr.len() >= min_isr.min(partition.replication_factor());
                let mobility = match partition.leader {
                    None => Mobility::Leaderless,
                    Some(_) if has_min_isr && partition.reassignment.is_none() => Mobility::Free,
                    Some(_) => Mobility::Pinned,
                };
                let bytes = usage.size(PartitionId::new(topic.id, index), partition).unwrap_or(0);
                let replicas = partition.target().to_vec();
                partitions.push(Placed { topic: topic.id, index, replicas, bytes, mobility, is_tiered });
            }
        }
        Layout { hosts, partitions, goals }
    }

    /// Whether each broker that stays has a rack. Until then, a move to another rack may be in vain.
    pub(super) fn has_racks(&self) -> bool {
        self.hosts.values().all(|host| host.role == Role::Leaving || host.rack.is_some())
    }

    pub(super) fn role(&self, node: NodeId) -> Role {
        self.hosts.get(&node).map_or(Role::Down, |host| host.role)
    }

    /// The brokers that are down, and are not leaving.
    pub(super) fn down(&self) -> impl Iterator<Item = NodeId> {
        self.hosts.iter().filter(|(_, host)| host.role == Role::Down).map(|(node, _)| *node)
    }

    /// Whether the brokers still have the space for these moves, without a disk that gets a replica ending up nearly full.
    pub(super) fn has_space_for<'a>(&self, moves: impl IntoIterator<Item = &'a PlannedMove>) -> bool {
        let sizes: BTreeMap<PartitionId, u64> =
            self.partitions.iter().map(|placed| (placed.id(), placed.bytes)).collect();
        let mut disks: BTreeMap<NodeId, Disk> =
            self.hosts.iter().map(|(node, host)| (*node, Disk::new(host.space, host.spare_logs))).collect();
        let mut receivers = BTreeSet::new();
        for planned in moves {
            let bytes = sizes.get(&planned.id()).copied().unwrap_or(0);
            for node in planned.added() {
                let Some(disk) = disks.get_mut(&node).filter(|disk| disk.can_copy(bytes)) else {
                    return false;
                };
                disk.add(bytes, true);
                receivers.insert(node);
            }
            for node in planned.from.iter().filter(|node| !planned.to.contains(node)) {
                disks.entry(*node).and_modify(|disk| disk.remove(bytes, false));
            }
        }
        receivers.iter().all(|node| !disks[node].is_nearly_full())
    }

    /// Keeps the partitions in place that have reached these targets.
    pub(super) fn keep_moved(&mut self, targets: &BTreeMap<PartitionId, Vec<NodeId>>) {
        for placed in &mut self.partitions {
            if placed.mobility == Mobility::Free && targets.get(&placed.id()) == Some(&placed.replicas) {
                placed.mobility = Mobility::Moved;
            }
        }
    }

    /// Keeps the partitions in place that an operator has taken from these targets.
    pub(super) fn keep_overruled(&mut self, targets: &BTreeMap<PartitionId, Vec<NodeId>>) {
        for placed in &mut self.partitions {
            if placed.mobility == Mobility::Free
                && targets.get(&placed.id()).is_some_and(|target| *target != placed.replicas)
            {
                placed.mobility = Mobility::Pinned;
            }
        }
    }

    /// The layout if this node were leaving too.
    pub fn without(mut self, node: NodeId) -> Layout {
        if let Some(host) = self.hosts.get_mut(&node) {
            host.role = Role::Leaving;
        }
        self
    }
}
