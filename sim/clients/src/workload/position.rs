//! A reader's position in a partition, and how long it stays at corrupt records.

use norn_env::clock::{Duration, Instant};

use crate::check::TopicPartition;

/// How long a reader retries corrupt records. The broker may at first find no replica to repair them from, and retries after a
/// few seconds.
const CORRUPT_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct PartitionPosition {
    pub tp: TopicPartition,
    pub position: i64,
    pub pass: u32,
    /// When the first corrupt offset after the last valid record was found.
    corrupt_since: Option<Instant>,
}

impl PartitionPosition {
    pub fn new(tp: TopicPartition, position: i64, pass: u32) -> Self {
        Self { tp, position, pass, corrupt_since: None }
    }

    /// Moves past a valid record.
    pub fn advance_past(&mut self, offset: i64) {
        self.position = offset + 1;
        self.corrupt_since = None;
    }

    /// Notes that the position is corrupt. Returns whether to ask for it again.
    pub fn awaits_repair(&mut self, now: Instant) -> bool {
        now < *self.corrupt_since.get_or_insert(now) + CORRUPT_FOR
    }

    /// Skips a corrupt offset. Adjacent corrupt offsets get no new wait, since a broker repairs the whole range at once.
    pub fn skip(&mut self, offset: i64, pass: u32) {
        self.position = offset + 1;
        self.pass = pass;
    }
}

#[cfg(test)]
mod tests {
    use norn_env::clock;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_reader_waits_once_for_each_corrupt_range() {
        let tp = TopicPartition { topic: "t".into(), id: Uuid::nil(), partition: 0 };
        let mut partition = PartitionPosition::new(tp, 41, 0);
        let began = clock::now();
        let later = began + CORRUPT_FOR;
        assert!(partition.awaits_repair(began));
        assert!(!partition.awaits_repair(later));

        partition.skip(41, 1);
        assert_eq!((partition.position, partition.pass), (42, 1));
        assert!(!partition.awaits_repair(later));

        partition.advance_past(55);
        assert!(partition.awaits_repair(later));
    }
}
