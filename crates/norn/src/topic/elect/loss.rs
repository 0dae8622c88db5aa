//! Decides which replica an unclean election should elect, and how many records each choice loses. This module does no I/O.
//!
//! Nobody knows the end of a log on a broker that is down. So a loss is a lower bound, from the logs of the running replicas and from
//! the offsets that consumer groups have committed.

use std::collections::BTreeMap;

use crate::replicas::Replicas;

/// The bounds of one replica's log.
#[derive(Clone, Copy, Debug)]
pub struct Log {
    pub start: i64,
    pub end: i64,
    /// The leader epoch of the last record.
    pub epoch: i32,
}

/// What is known about a partition without a leader.
pub struct Evidence {
    pub replicas: Replicas,
    /// The logs of the replicas that have responded, by broker.
    pub logs: BTreeMap<i32, Log>,
    /// The highest offset that a group has committed.
    pub committed: Option<i64>,
}

/// The controller's order of preference. It elects the first running replica of the best rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    InSync,
    /// An eligible leader replica has every committed record.
    Eligible,
    Behind,
    /// A reassignment is adding the replica.
    New,
}

impl Evidence {
    pub fn rank(&self, node: i32) -> Rank {
        if self.replicas.isr.contains(&node) {
            Rank::InSync
        } else if self.replicas.elr.contains(&node) {
            Rank::Eligible
        } else if self.replicas.original().contains(&node) {
            Rank::Behind
        } else {
            Rank::New
        }
    }

    /// Returns the replicas among which the controller chooses, in its order.
    pub fn candidates(&self) -> Vec<i32> {
        let mut running = self.replicas.nodes.clone();
        running.retain(|node| !self.replicas.offline.contains(node));
        let best = running.iter().map(|node| self.rank(*node)).min();
        running.retain(|node| Some(self.rank(*node)) == best);
        running
    }

    /// Returns whether the order of the replicas decides the election. During a move, the controller uses the order from before the
    /// move, which a client can neither see nor change.
    pub fn is_choosable(&self) -> bool {
        self.replicas.moving.is_none() || self.candidates().len() == 1
    }

    /// Returns the candidate that loses the fewest records, or `None` if the controller has to choose.
    pub fn best(&self) -> Option<i32> {
        if !self.is_choosable() {
            return None;
        }
        // Of equal replicas the first wins, so that the order need not change.
        self.candidates().into_iter().rev().max_by_key(|node| self.logs.get(node).map(Log::recency))
    }

    /// Returns the least number of offsets that the election of `node` loses, if its log is known.
    pub fn loss(&self, node: i32) -> Option<i64> {
        let log = self.logs.get(&node)?;
        let latest = self.logs.values().max_by_key(|log| log.recency())?;
        let known_end = latest.end.max(self.committed.unwrap_or(0));
        // Retention has already deleted the records below the highest start.
        let start = self.logs.values().map(|log| log.start).max()?;
        Some((known_end - log.end.max(start)).max(0))
    }

    /// Returns the replicas whose logs are unknown, and may have more records than all others.
    pub fn unknown(&self) -> Vec<i32> {
        self.replicas.nodes.iter().copied().filter(|node| !self.logs.contains_key(node)).collect()
    }
}

impl Log {
    /// Orders logs as Raft does. A longer log with an older epoch ends with records that a later leader has replaced.
    fn recency(&self) -> (i32, i64) {
        (self.epoch, self.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicas::Move;

    /// A partition whose last leader, broker 1, is down. Brokers 2 and 3 have logs with these epochs and ends.
    fn evidence(logs: [(i32, i64); 2]) -> Evidence {
        let replicas =
            Replicas { nodes: vec![1, 2, 3], isr: vec![1], offline: vec![1], ..Replicas::default() };
        let logs = (2..).zip(logs.map(|(epoch, end)| Log { start: 0, end, epoch }));
        Evidence { replicas, logs: logs.collect(), committed: None }
    }

    #[test]
    fn the_longest_log_of_the_latest_epoch_is_the_best() {
        assert_eq!(evidence([(1, 10), (1, 30)]).best(), Some(3));
        assert_eq!(evidence([(2, 10), (1, 30)]).best(), Some(2));
        assert_eq!(evidence([(1, 10), (1, 10)]).best(), Some(2));
    }

    #[test]
    fn a_loss_counts_what_another_replica_has_or_a_group_has_read() {
        let mut evidence = evidence([(1, 10), (1, 30)]);
        assert_eq!([1, 2, 3].map(|node| evidence.loss(node)), [None, Some(20), Some(0)]);
        assert_eq!(evidence.unknown(), [1]);

        evidence.committed = Some(50);
        assert_eq!([2, 3].map(|node| evidence.loss(node)), [Some(40), Some(20)]);

        evidence.logs.insert(3, Log { start: 25, end: 30, epoch: 1 });
        assert_eq!(evidence.loss(2), Some(25));
    }

    #[test]
    fn an_eligible_replica_excludes_the_others() {
        let mut evidence = evidence([(1, 10), (1, 30)]);
        evidence.replicas.elr = vec![2];
        assert_eq!(evidence.candidates(), [2]);
        assert_eq!(evidence.best(), Some(2));
    }

    #[test]
    fn the_controller_chooses_among_several_replicas_of_a_moving_partition() {
        let mut evidence = evidence([(1, 10), (1, 30)]);
        evidence.replicas.moving = Some(Move { adding: vec![], removing: vec![1] });
        assert_eq!(evidence.best(), None);

        evidence.replicas.moving = Some(Move { adding: vec![3], removing: vec![1] });
        assert_eq!(evidence.best(), Some(2));
    }
}
