//! Reserves the names of partition directories, such as `orders-0`. When a topic was deleted and created again, its new logs
//! wait until the old ones are renamed.

use std::collections::BTreeMap;

use norn_log::LogId;
use norn_protocol::types::PartitionId;

#[derive(Debug)]
pub(super) struct NameReservations {
    /// The data directory of each reserved name.
    reserved: BTreeMap<String, usize>,
    /// The number of reserved names in each data directory.
    counts: Vec<usize>,
    /// The partition that waits for a reserved name.
    waiting: BTreeMap<String, PartitionId>,
}

impl NameReservations {
    pub fn new(data_dirs: usize) -> Self {
        NameReservations { reserved: BTreeMap::new(), counts: vec![0; data_dirs], waiting: BTreeMap::new() }
    }

    /// Reserves the name of a log in the data directory `dir`. An existing reservation moves to that directory.
    pub fn reserve(&mut self, log: &LogId, dir: usize) {
        // A partition that changed while its log was being opened is registered as waiting for its own name.
        if self.waiting.get(&log.dir_name()) == Some(&log.partition_id()) {
            self.waiting.remove(&log.dir_name());
        }
        self.counts[dir] += 1;
        if let Some(before) = self.reserved.insert(log.dir_name(), dir) {
            self.counts[before] -= 1;
        }
    }

    pub fn is_reserved(&self, log: &LogId) -> bool {
        self.reserved.contains_key(&log.dir_name())
    }

    /// The data directory in which the name of a log is reserved.
    pub fn dir_of(&self, log: &LogId) -> Option<usize> {
        self.reserved.get(&log.dir_name()).copied()
    }

    /// Registers a partition that [`Self::release`] will return. It replaces an earlier one: only the newest topic of a name
    /// exists.
    pub fn wait_for(&mut self, log: &LogId) {
        self.waiting.insert(log.dir_name(), log.partition_id());
    }

    /// Releases the name of a log, and returns the partition that waits for it.
    pub fn release(&mut self, log: &LogId) -> Option<PartitionId> {
        let name = log.dir_name();
        if let Some(dir) = self.reserved.remove(&name) {
            self.counts[dir] -= 1;
        }
        self.waiting.remove(&name)
    }

    /// The number of partitions that wait for their names.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The number of logs in each data directory.
    pub fn counts(&self) -> &[usize] {
        &self.counts
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::TopicId;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_release_returns_the_newest_waiting_partition() {
        let log = |n: u128| LogId { topic: "t".into(), partition: 0, topic_id: TopicId(Uuid::from_u128(n)) };
        let mut names = NameReservations::new(2);
        names.reserve(&log(1), 0);
        names.reserve(&log(1), 1);
        assert_eq!(names.counts(), [0, 1]);
        assert!(names.is_reserved(&log(2)));
        names.wait_for(&log(2));
        names.wait_for(&log(3));
        assert_eq!(names.release(&log(1)), Some(log(3).partition_id()));
        assert_eq!(names.counts(), [0, 0]);
        assert!(!names.is_reserved(&log(3)));
        assert_eq!(names.release(&log(1)), None);
    }

    #[test]
    fn a_partition_stops_waiting_once_it_has_the_name() {
        let log = |n: u128| LogId { topic: "t".into(), partition: 0, topic_id: TopicId(Uuid::from_u128(n)) };
        let mut names = NameReservations::new(1);
        names.wait_for(&log(2));
        names.reserve(&log(1), 0);
        assert_eq!(names.waiting(), 1);
        names.reserve(&log(2), 0);
        assert_eq!(names.waiting(), 0);
    }
}
