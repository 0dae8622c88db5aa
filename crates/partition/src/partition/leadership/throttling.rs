//! Tells the connections which of a leader's followers may be throttled. Only followers that the partition does not depend on
//! are throttled: never one that may be elected, or that the high watermark waits for (KAFKA-4313).

use std::{collections::BTreeMap, sync::Arc};

use norn_core::{replica::Replica, throttle::Throttle};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex};

use crate::{partition::context::PartitionContext, replication::Pace};

/// The delay that is reported for a link whose records are throttled. A low rate can hold them back for arbitrarily long.
const THROTTLED_DELAY: Duration = Duration::from_secs(24 * 3600);

/// The followers outside the ISR that were sent records in one leader epoch. Their pending Appends are cancelled when this
/// value is dropped.
#[derive(Default)]
pub(in crate::partition) struct Paces {
    epoch: Option<LeaderEpoch>,
    followers: BTreeMap<NodeId, Arc<Pace>>,
}

impl Paces {
    /// Returns whether throttling explains why this follower acknowledges nothing.
    pub fn is_held(&self, node: NodeId, now: Instant) -> bool {
        self.followers.get(&node).is_some_and(|pace| pace.is_held(now))
    }

    /// The delays that throttles add to links.
    pub fn delays(&self, now: Instant) -> impl Iterator<Item = (NodeId, Duration)> {
        let held = self.followers.iter().filter(move |(_, pace)| pace.is_held(now));
        held.map(|(node, _)| (*node, THROTTLED_DELAY))
    }

    /// Returns the throttle state for the next Append to a follower, or `None` if no limit can apply to it.
    pub fn pace_for(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        node: NodeId,
    ) -> Option<Arc<Pace>> {
        if is_electable(replica, node) {
            return None;
        }
        self.update(context, replica);
        let throttle = throttle_of(context, replica, node);
        self.epoch = replica.leads_in();
        let pace = self.followers.entry(node).or_default();
        pace.set(Some(throttle));
        Some(pace.clone())
    }

    /// Updates the followers' throttles. Must be called after each event.
    pub fn update(&mut self, context: &PartitionContext, replica: &Replica) {
        if self.followers.is_empty() {
            return;
        }
        if self.epoch != replica.leads_in() {
            *self = Paces::default();
        }
        self.followers.retain(|node, pace| {
            pace.set(Some(throttle_of(context, replica, *node)));
            !is_electable(replica, *node)
        });
    }

    /// Asserts that only the present followers outside ISR and ELR have a pace.
    pub fn assert_current(&self, context: &PartitionContext, replica: &Replica) {
        for (node, pace) in &self.followers {
            assert_eq!(self.epoch, replica.leads_in(), "throttled Appends must end with their leader epoch");
            assert!(
                !is_electable(replica, *node),
                "a replica that is eligible for election must not be throttled"
            );

            // Time alone can make a follower fall behind, and then its throttle begins with the next event.
            let permitted = [Some(Throttle::default()), Some(throttle_of(context, replica, *node))];
            assert!(permitted.contains(&pace.throttle()), "a throttle ends with its reason");
        }
    }

    /// Credits the bytes that producers have appended to each follower that the partition moves to.
    pub fn credit_moves(&self, context: &PartitionContext, bytes: u64) {
        for (node, _) in self.followers.iter().filter(|(_, pace)| pace.is_move()) {
            context.links.buckets().credit_move(*node, bytes);
        }
    }
}

impl Drop for Paces {
    fn drop(&mut self) {
        for pace in self.followers.values() {
            pace.set(None);
        }
    }
}

fn is_electable(replica: &Replica, node: NodeId) -> bool {
    replica.partition().is_some_and(|partition| partition.is_electable(node))
}

fn throttle_of(context: &PartitionContext, replica: &Replica, node: NodeId) -> Throttle {
    if !replica.is_catching_up(node, clock::now()) {
        return Throttle::default();
    }
    let index = PartitionIndex(context.id.partition);
    Throttle {
        is_leader_listed: context.config.throttled_leaders.contains(index, context.node),
        is_follower_listed: context.config.throttled_followers.contains(index, node),
        is_move: replica.partition().is_some_and(|partition| partition.is_new_replica(node)),
    }
}
