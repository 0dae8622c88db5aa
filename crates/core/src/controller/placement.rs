//! Places new replicas: the preferred leader on the broker with the fewest preferred leaders, and followers on other racks first.
//! The first follower, who leads after a failure, is each other broker in turn. The others go to the brokers with the fewest replicas.
//!
//! Without randomness, unlike Kafka's `StripedReplicaPlacer`: equal images give equal assignments.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::NodeId;
use uuid::Uuid;

use super::error::ControllerError;
use crate::metadata::{Broker, Image, ReplicaCount};

/// The load of each broker, including replicas placed for earlier items of the same request.
#[derive(Clone, Debug)]
pub struct Placement {
    brokers: BTreeMap<NodeId, Load>,
    /// How many partitions were placed.
    placed: usize,
}

#[derive(Clone, Debug)]
struct Load {
    /// Whether it may be given replicas, except by hand.
    active: bool,
    rack: Option<String>,
    replicas: ReplicaCount,
    /// How many replicas each of its working data directories has.
    directories: Vec<(Uuid, usize)>,
}

impl Placement {
    /// The load as of an image.
    pub fn of(image: &Image) -> Placement {
        let load = |broker: &Broker| Load {
            active: broker.is_active(),
            rack: broker.rack.clone(),
            replicas: image.replicas_on(broker.node),
            directories: broker.directories.iter().map(|id| (*id, image.replicas_in(*id))).collect(),
        };
        let brokers = image.brokers().map(|broker| (broker.node, load(broker))).collect();
        Placement { brokers, placed: 0 }
    }

    /// How many partitions were placed through it.
    pub fn placed(&self) -> usize {
        self.placed
    }

    /// Assigns replicas to new partitions, `factor` to each.
    pub fn assign(&mut self, partitions: usize, factor: usize) -> Result<Vec<Vec<NodeId>>, ControllerError> {
        let alive = self.brokers.values().filter(|load| load.active).count();
        if factor > alive {
            return Err(ControllerError::TooFewBrokers { factor, alive });
        }
        Ok((0..partitions).map(|_| self.next(factor)).collect())
    }

    /// Adds a partition with these replicas to the load. Returns for each replica the data directory of its broker with the
    /// fewest replicas, or a nil id if the broker has none online.
    pub fn place(&mut self, replicas: &[NodeId]) -> Vec<Uuid> {
        self.placed += 1;
        let mut directories = vec![Uuid::nil(); replicas.len()];
        for (index, (node, directory)) in replicas.iter().zip(&mut directories).enumerate() {
            let Some(load) = self.brokers.get_mut(node) else { continue };
            load.replicas.all += 1;
            load.replicas.preferred += usize::from(index == 0);
            if let Some((id, count)) = load.directories.iter_mut().min_by_key(|(_, count)| *count) {
                *count += 1;
                *directory = *id;
            }
        }
        directories
    }

    fn next(&mut self, factor: usize) -> Vec<NodeId> {
        let mut replicas: Vec<NodeId> = Vec::with_capacity(factor);
        let mut racks = BTreeSet::new();
        while replicas.len() < factor {
            let free = self.brokers.iter().filter(|(node, load)| load.active && !replicas.contains(node));
            // The leader goes where the fewest lead, since it does the most work. A broker without a
            // rack is a rack of its own.
            let rank = |(node, load): &(&NodeId, &Load)| match replicas.is_empty() {
                true => (false, load.replicas.preferred, load.replicas.all, **node),
                false => {
                    let shares_rack = load.rack.as_ref().is_some_and(|rack| racks.contains(rack));
                    (shares_rack, load.replicas.all, load.replicas.preferred, **node)
                }
            };
            let chosen = match replicas[..] {
                [leader] => self.successor_of(leader),
                _ => free.min_by_key(rank),
            };
            let Some((node, load)) = chosen else { break };
            racks.extend(load.rack.clone());
            replicas.push(*node);
        }
        self.place(&replicas);
        replicas
    }

    /// The first follower of a broker's next partition. If it were always the same, one broker would get all leaderships of another
    /// that fails.
    fn successor_of(&self, leader: NodeId) -> Option<(&NodeId, &Load)> {
        let own = self.brokers.get(&leader)?;
        let others = self.brokers.range(leader..).skip(1).chain(self.brokers.range(..leader));
        let (same_rack, other_racks): (Vec<_>, Vec<_>) = others
            .filter(|(_, load)| load.active)
            .partition(|(_, load)| own.rack.is_some() && load.rack == own.rack);
        let candidates = if other_racks.is_empty() { same_rack } else { other_racks };
        candidates.get(own.replicas.preferred.checked_rem(candidates.len())?).copied()
    }
}
