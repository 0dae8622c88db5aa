//! Tells the connections which of a leader's followers may be throttled. Only followers that the partition does not depend on are:
//! never one that may be elected, or that the high watermark waits for (KAFKA-4313).

use std::{collections::BTreeMap, sync::Arc};

use norn_core::{replica::Event, throttle::Throttle};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex};

use super::state::PartitionState;
use crate::replication::Pace;

/// The delay of a link whose records are throttled. A low rate may hold them back for any time.
const THROTTLED_DELAY: Duration = Duration::from_secs(24 * 3600);

/// The followers outside the ISR that were sent records in one leader epoch. Their Appends become void with this value.
#[derive(Default)]
pub(super) struct Paces {
    epoch: Option<LeaderEpoch>,
    followers: BTreeMap<NodeId, Arc<Pace>>,
}

impl Paces {
    /// Whether a throttle explains that this follower acknowledges nothing.
    pub fn is_held(&self, node: NodeId, now: Instant) -> bool {
        self.followers.get(&node).is_some_and(|pace| pace.is_held(now))
    }
}

impl Drop for Paces {
    fn drop(&mut self) {
        self.followers.values().for_each(|pace| pace.set(None));
    }
}

impl PartitionState {
    /// The pace for the next Append to a follower; `None` if no limit can apply to it.
    pub(super) fn pace_for(&mut self, node: NodeId) -> Option<Arc<Pace>> {
        if self.is_electable(node) {
            return None;
        }
        self.update_paces();
        let throttle = self.throttle_of(node);
        self.paces.epoch = self.replica.leads_in();
        let pace = self.paces.followers.entry(node).or_default();
        pace.set(Some(throttle));
        Some(pace.clone())
    }

    /// Must be called after each event.
    pub(super) fn update_paces(&mut self) {
        if self.paces.followers.is_empty() {
            return;
        }
        if self.paces.epoch != self.replica.leads_in() {
            self.paces = Paces::default();
        }
        let mut followers = std::mem::take(&mut self.paces.followers);
        followers.retain(|node, pace| {
            pace.set(Some(self.throttle_of(*node)));
            !self.is_electable(*node)
        });
        self.paces.followers = followers;
    }

    fn is_electable(&self, node: NodeId) -> bool {
        self.replica.partition().is_some_and(|partition| partition.is_electable(node))
    }

    fn throttle_of(&self, node: NodeId) -> Throttle {
        if !self.replica.is_catching_up(node, clock::now()) {
            return Throttle::default();
        }
        let index = PartitionIndex(self.id.partition);
        Throttle {
            is_leader_listed: self.config.throttled_leaders.contains(index, self.node),
            is_follower_listed: self.config.throttled_followers.contains(index, node),
            is_move: self.replica.partition().is_some_and(|partition| partition.is_new_replica(node)),
        }
    }

    /// Producers have appended so many bytes.
    pub(super) fn credit_moves(&self, bytes: u64) {
        for (node, _) in self.paces.followers.iter().filter(|(_, pace)| pace.is_move()) {
            self.links.buckets().credit_move(*node, bytes);
        }
    }

    /// Must be called before a tick, so that the leader does not repeat messages that are only late.
    pub(super) fn report_delays(&mut self, now: Instant) {
        let mut delays = self.links.delays(&self.watched);
        let held = self.paces.followers.iter().filter(|(_, pace)| pace.is_held(now));
        delays.extend(held.map(|(node, _)| (*node, THROTTLED_DELAY)));
        for (node, delay) in delays {
            self.step(Event::LinkDelayed { node, delay });
        }
    }
}
