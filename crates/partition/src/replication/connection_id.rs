//! The connections from one broker to another are numbered, and each partition is assigned to one of them.
//!
//! Each connection has a task at both ends, so encryption and CRC checks use several cores. The messages of one partition stay in order.

use norn_protocol::types::PartitionId;

/// One of `count` connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionId {
    pub index: usize,
    pub count: usize,
}

impl ConnectionId {
    /// The id of the only connection of a broker that opens just one.
    pub const ONLY: ConnectionId = ConnectionId { index: 0, count: 1 };

    pub fn carries(self, partition: PartitionId) -> bool {
        connection_of(partition, self.count) == self.index
    }
}

/// The connection of a partition among `count`. Both brokers compute it, so it is part of their protocol.
///
/// A broker leads every n-th partition of a topic. Fibonacci hashing spreads those evenly, which a plain modulo would not.
pub(super) fn connection_of(id: PartitionId, count: usize) -> usize {
    let (high, low) = id.topic.0.as_u64_pair();
    let hash = (high ^ low).wrapping_add(id.index.0 as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (((hash >> 32) * count as u64) >> 32) as usize
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{PartitionIndex, TopicId};
    use uuid::Uuid;

    use super::*;

    const TOPIC: TopicId = TopicId(Uuid::from_u64_pair(6, 5));

    #[test]
    fn all_builds_choose_the_same_connections() {
        assert_eq!(
            [0, 1, 2, 3, 4]
                .map(|partition| connection_of(PartitionId::new(TOPIC, PartitionIndex(partition)), 4)),
            [3, 1, 0, 2, 1]
        );
        assert!(ConnectionId::ONLY.carries(PartitionId::new(TOPIC, PartitionIndex(7))));
    }

    #[test]
    fn the_partitions_of_one_leader_use_all_connections() {
        for (brokers, count) in [(2, 2), (3, 3), (4, 2), (4, 8), (16, 16)] {
            let mut loads = vec![0; count];
            for led in 0..100 * count as i32 {
                loads[connection_of(PartitionId::new(TOPIC, PartitionIndex(led * brokers)), count)] += 1;
            }
            assert!(loads.iter().all(|load| (80..120).contains(load)), "{loads:?}");
        }
    }
}
