//! Places new replicas so that each topic is spread evenly over the brokers. The preferred leader goes to the broker that leads
//! the fewest partitions of the topic, with ties broken by the total number of leaders. Followers go to other racks first. The
//! first follower, which takes over after a failure, rotates among the other brokers. Further followers go to the brokers with
//! the fewest replicas. If the topic's replicas can be divided equally, followers are then moved until all brokers have the same
//! number.
//!
//! A broker that is down gets no preferred leader. It gets followers where the others do not suffice, or where its rack would have
//! no replica otherwise, which saves a repair after the outage. Racks claim at most half of a partition's replicas in this way. From
//! feature level 9 on, they also leave `min.insync.replicas` on running brokers, so that the partition accepts writes at once. A broker
//! that is being removed gets nothing.
//!
//! Unlike Kafka's `StripedReplicaPlacer`, the placement uses no randomness, so equal images give equal assignments.

mod directories;
mod invariants;
pub(super) mod wanted;

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{NodeId, TopicId};
use uuid::Uuid;

pub(super) use self::directories::TopicSpread;
use super::error::ControllerError;
use crate::metadata::{Broker, FeatureLevel, Image, ReplicaCount, Topic};

/// The maximum number of new partitions whose followers may be moved to equalize the brokers. A few are enough, and the limit
/// bounds the search.
const LEVELLED_MAX: usize = 256;

/// The load of each broker, including replicas placed for earlier items of the same request.
#[derive(Clone, Debug)]
pub struct Placement {
    brokers: BTreeMap<NodeId, Load>,
    /// The number of partitions that were placed.
    placed: usize,
    /// The number of partitions that were assigned, including those that were rejected afterwards.
    attempted: usize,
    /// The spread of each topic whose replicas the request has moved. It is read from the metadata image only once.
    moved: BTreeMap<TopicId, TopicSpread>,
    /// The number of replicas that go to running brokers before a rack that is down gets one.
    running_min: usize,
}

#[derive(Clone, Debug)]
struct Load {
    /// Whether the broker can lead and join an ISR now.
    active: bool,
    rack: Option<String>,
    replicas: ReplicaCount,
    /// The broker's replicas of the topic that is being assigned.
    of_topic: ReplicaCount,
    /// How many replicas each of its working data directories has.
    directories: Vec<(Uuid, ReplicaCount)>,
}

impl Load {
    fn count_for_topic(&mut self, is_preferred: bool) {
        self.of_topic.all += 1;
        self.of_topic.preferred += usize::from(is_preferred);
    }
}

impl Placement {
    /// The load as of an image.
    pub fn new(image: &Image) -> Placement {
        let load = |broker: &Broker| Load {
            active: broker.is_active(),
            rack: broker.rack.clone(),
            replicas: image.replicas_on(broker.node),
            of_topic: ReplicaCount::default(),
            directories: broker.directories.iter().map(|id| (*id, image.load_of_directory(*id))).collect(),
        };
        let staying = image.brokers().filter(|broker| !image.is_leaving(broker.node));
        let brokers = staying.map(|broker| (broker.node, load(broker))).collect();
        Placement { brokers, placed: 0, attempted: 0, moved: BTreeMap::new(), running_min: 1 }
    }

    /// How many partitions were placed since the load was read from the image.
    pub fn placed(&self) -> usize {
        self.placed
    }

    /// Counts partitions that are about to be assigned, and returns their total.
    pub(super) fn count_attempt(&mut self, partitions: usize) -> usize {
        self.attempted += partitions;
        self.attempted
    }

    /// Treats these brokers like those that are down, unless no other broker is active.
    pub(super) fn avoiding(mut self, nodes: &[NodeId]) -> Placement {
        if self.active().any(|(node, _)| !nodes.contains(&node)) {
            for (node, load) in &mut self.brokers {
                load.active &= !nodes.contains(node);
            }
        }
        self
    }

    /// Sets the `min.insync.replicas` of the partitions that are assigned next. It yields to the racks if no repair can follow.
    pub(super) fn set_min_insync_replicas(&mut self, image: &Image, replicas: usize) {
        if image.has_level(FeatureLevel::SAFE_DEFAULTS) {
            self.running_min = replicas;
        }
    }

    /// Returns the placement without these brokers.
    pub(super) fn without(&self, nodes: &[NodeId]) -> Placement {
        let mut others = self.clone();
        others.brokers.retain(|node, _| !nodes.contains(node));
        others
    }

    /// Checks that the brokers suffice for a partition with `factor` replicas.
    pub(super) fn check_factor(&self, factor: usize) -> Result<(), ControllerError> {
        let registered = self.brokers.len();
        if factor > registered {
            return Err(ControllerError::TooFewBrokers { factor, registered });
        }
        if !self.brokers.values().any(|load| load.active) {
            return Err(ControllerError::NoActiveBroker { factor });
        }
        Ok(())
    }

    /// The replicas for new partitions, `factor` for each. `grown` is their topic, if it exists already.
    pub fn assign(
        &self,
        grown: Option<&Topic>,
        partitions: usize,
        factor: usize,
    ) -> Result<Vec<Vec<NodeId>>, ControllerError> {
        self.check_factor(factor)?;

        let mut scratch = self.clone();
        for (_, partition) in grown.into_iter().flat_map(Topic::partitions) {
            scratch.count_for_topic(&partition.replicas);
        }

        let mut assigned: Vec<_> = (0..partitions).map(|_| scratch.next(factor)).collect();
        // Without racks, slightly unequal shares serve to even out the totals of the brokers.
        let most = self.active().map(|(_, load)| load.replicas.all).max().unwrap_or(0);
        let fewest = self.active().map(|(_, load)| load.replicas.all).min().unwrap_or(0);
        let has_racks = self.active().any(|(_, load)| load.rack.is_some());
        if has_racks || most <= fewest + 1 {
            scratch.level(&mut assigned[partitions.saturating_sub(LEVELLED_MAX)..]);
        }
        if cfg!(debug_assertions) {
            self.check_invariants(&scratch, grown, &assigned);
        }
        Ok(assigned)
    }

    fn active(&self) -> impl Iterator<Item = (NodeId, &Load)> {
        self.brokers.iter().filter(|(_, load)| load.active).map(|(node, load)| (*node, load))
    }

    /// Gives the active brokers equal shares of the topic, as far as the racks allow. Placing one partition at a time leaves
    /// imbalances, since it cannot foresee where later leaders go.
    fn level(&mut self, assigned: &mut [Vec<NodeId>]) {
        let total: usize = self.active().map(|(_, load)| load.of_topic.all).sum();
        let brokers = self.active().count();
        if !total.is_multiple_of(brokers) {
            return;
        }
        let share = total / brokers;
        // Move first followers last, since their rotation spreads the leaderships of a failed broker.
        for fixed in [2, 1] {
            let mut visited = BTreeSet::new();
            for node in self.active().map(|(node, _)| node).collect::<Vec<_>>() {
                while self.brokers[&node].of_topic.all > share && !visited.contains(&node) {
                    if self.pass_on(node, assigned, share, fixed, &mut visited) {
                        visited.clear();
                    }
                }
            }
        }
    }

    /// Moves one follower from this broker to a broker with less than its share, through a chain of moves between other brokers
    /// if necessary. The first `fixed` replicas of each partition stay. Returns false, without a change, if there is no such
    /// chain.
    fn pass_on(
        &mut self,
        from: NodeId,
        assigned: &mut [Vec<NodeId>],
        share: usize,
        fixed: usize,
        visited: &mut BTreeSet<NodeId>,
    ) -> bool {
        visited.insert(from);
        for index in 0..assigned.len() {
            let place = assigned[index].iter().position(|node| *node == from);
            let Some(place) = place.filter(|place| *place >= fixed) else { continue };
            while let Some(to) = self.substitute(from, &assigned[index], visited) {
                self.move_follower(&mut assigned[index][place], to);
                if self.brokers[&to].of_topic.all <= share {
                    return true;
                }
                let has_passed_on = self.pass_on(to, assigned, share, fixed, visited);
                if has_passed_on {
                    return true;
                }
                self.move_follower(&mut assigned[index][place], from);
            }
        }
        false
    }

    /// Returns the least loaded broker that can replace `from` without sharing a rack with more of the other replicas.
    fn substitute(&self, from: NodeId, replicas: &[NodeId], visited: &BTreeSet<NodeId>) -> Option<NodeId> {
        let in_rack_of = |load: &Load| {
            let others = replicas.iter().filter(|node| **node != from);
            others.filter(|node| load.rack.is_some() && self.brokers[*node].rack == load.rack).count()
        };
        let most = in_rack_of(&self.brokers[&from]);
        let free = self.active().filter(|(node, _)| !replicas.contains(node) && !visited.contains(node));
        let allowed = free.filter(|(_, load)| in_rack_of(load) <= most);
        allowed.min_by_key(|(_, load)| load.of_topic.all).map(|(node, _)| node)
    }

    fn move_follower(&mut self, replica: &mut NodeId, to: NodeId) {
        let from = std::mem::replace(replica, to);
        self.brokers.entry(from).and_modify(|load| load.of_topic.all -= 1);
        self.brokers.entry(to).and_modify(|load| load.of_topic.all += 1);
    }

    /// Adds a partition with these replicas to the load and to its topic's `spread`. Returns for each replica a data directory of its
    /// broker, or a nil id if the broker has none online.
    pub fn place(&mut self, replicas: &[NodeId], spread: &mut TopicSpread) -> Vec<Uuid> {
        self.count_partition(replicas);
        let mut directories = vec![];
        for (index, node) in replicas.iter().enumerate() {
            let directory = match self.brokers.get_mut(node) {
                Some(load) => spread.place(*node, &mut load.directories, index == 0),
                None => Uuid::nil(),
            };
            directories.push(directory);
        }
        directories
    }

    /// Adds a replica that moves to `node` to the load, and returns its data directory.
    pub fn place_moved(&mut self, image: &Image, topic: TopicId, node: NodeId, is_preferred: bool) -> Uuid {
        let Some(load) = self.brokers.get_mut(&node) else { return Uuid::nil() };
        load.replicas.add_replica(is_preferred);
        let spread = self.moved.entry(topic).or_insert_with(|| TopicSpread::new(image, topic));
        spread.place(node, &mut load.directories, is_preferred)
    }

    fn count_partition(&mut self, replicas: &[NodeId]) {
        self.placed += 1;
        for (index, node) in replicas.iter().enumerate() {
            if let Some(load) = self.brokers.get_mut(node) {
                load.replicas.add_replica(index == 0);
            }
        }
    }

    fn count_for_topic(&mut self, replicas: &[NodeId]) {
        for (index, node) in replicas.iter().enumerate() {
            if let Some(load) = self.brokers.get_mut(node) {
                load.count_for_topic(index == 0);
            }
        }
    }

    fn next(&mut self, factor: usize) -> Vec<NodeId> {
        let mut replicas: Vec<NodeId> = Vec::with_capacity(factor);
        let mut racks = BTreeSet::new();
        let running_min = self.running_min.max(factor.div_ceil(2));
        while replicas.len() < factor {
            let follower = || self.follower(&replicas, &racks, replicas.len() >= running_min);
            let chosen = match replicas[..] {
                [] => self.leader(),
                [leader] => follower().filter(|(_, load)| !load.active).or_else(|| self.successor_of(leader)),
                _ => follower(),
            };
            let Some((node, load)) = chosen else { break };
            racks.extend(load.rack.clone());
            replicas.push(*node);
        }
        replicas.sort_by_key(|node| !self.brokers[node].active);
        self.count_partition(&replicas);
        self.count_for_topic(&replicas);
        replicas
    }

    /// Returns the preferred leader of the next partition. The topic's leader counts matter first, or a new broker would lead all
    /// partitions of a busy topic.
    fn leader(&self) -> Option<(&NodeId, &Load)> {
        let active = self.brokers.iter().filter(|(_, load)| load.active);
        active.min_by_key(|(_, load)| (load.of_topic.preferred, load.replicas.preferred, load.replicas.all))
    }

    /// A further follower for a partition that has `replicas` in `racks`. A broker without a rack is a rack of its own. With
    /// `may_be_down`, a further rack matters more than a running broker.
    fn follower(
        &self,
        replicas: &[NodeId],
        racks: &BTreeSet<String>,
        may_be_down: bool,
    ) -> Option<(&NodeId, &Load)> {
        let active = self.brokers.values().filter(|load| load.active);
        // Tolerate one replica more than the minimum, so that the brokers' totals can even out.
        let share = active.map(|load| load.of_topic.all + 1).min()?;
        let free = self.brokers.iter().filter(|(node, _)| !replicas.contains(node));
        free.min_by_key(|(_, load)| {
            let shares_rack = load.rack.as_ref().is_some_and(|rack| racks.contains(rack));
            let excess = load.of_topic.all.saturating_sub(share);
            let adds_rack = load.rack.is_some() && !shares_rack;
            let is_suitable = load.active || (may_be_down && adds_rack);
            (!is_suitable, shares_rack, !load.active, excess, load.replicas.all, load.replicas.preferred)
        })
    }

    /// Returns the first follower for the next partition that `leader` leads. The choice rotates, or one broker would inherit all
    /// leaderships of a failed broker.
    fn successor_of(&self, leader: NodeId) -> Option<(&NodeId, &Load)> {
        let own = self.brokers.get(&leader)?;
        let others = self.brokers.range(leader..).skip(1).chain(self.brokers.range(..leader));
        let (same_rack, other_racks): (Vec<_>, Vec<_>) = others
            .filter(|(_, load)| load.active)
            .partition(|(_, load)| own.rack.is_some() && load.rack == own.rack);
        let candidates = if other_racks.is_empty() { same_rack } else { other_racks };
        let next = own.replicas.preferred.checked_rem(candidates.len())?;
        candidates.get(next).copied()
    }
}
