//! Tracks the last epoch in which a producer aborted a transaction, and in which partitions.
//!
//! Partitions are hashed to 64 bits, so an abort in one partition may also count for another. A leader that
//! has lost a marker then aborts a transaction that it could have committed, but never the reverse.

use std::collections::BTreeSet;

use norn_protocol::types::ProducerEpoch;

use super::state::TopicPartition;
use crate::record_format::{Reader, RecordError, Writer};

/// An upper bound of a producer's aborts: it may name one that never happened, but misses none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborts {
    /// The latest epoch with aborted batches. Earlier epochs count as aborted in all partitions.
    epoch: ProducerEpoch,
    /// The [`bit`] of each partition with an abort in that epoch.
    partitions: u64,
}

impl Aborts {
    /// The value for a producer that has aborted nothing.
    pub const NONE: Aborts = Aborts::unknown_until(ProducerEpoch::NONE);

    /// The value for a producer that may have aborted a transaction in any partition, up to and including `epoch`.
    pub const fn unknown_until(epoch: ProducerEpoch) -> Aborts {
        Aborts { epoch, partitions: u64::MAX }
    }

    /// Records the abort of a transaction whose batches have `epoch`.
    pub(super) fn note(&mut self, epoch: ProducerEpoch, partitions: &BTreeSet<TopicPartition>) {
        if epoch > self.epoch {
            *self = Aborts { epoch, partitions: 0 };
        }
        self.partitions = partitions.iter().fold(self.partitions, |bits, partition| bits | bit(partition));
    }

    /// The last epoch of which a batch may have been aborted in the partition.
    pub(super) fn last_in(&self, partition: &TopicPartition) -> ProducerEpoch {
        let is_spared = self.partitions & bit(partition) == 0;
        ProducerEpoch(self.epoch.0.saturating_sub(is_spared.into()))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        Writer::field(|writer| {
            writer.i16(self.epoch.0);
            writer.i64(self.partitions as i64);
        })
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Aborts, RecordError> {
        Ok(Aborts { epoch: ProducerEpoch(reader.i16()?), partitions: reader.i64()? as u64 })
    }
}

/// The bit that stands for a partition. Records store it, so it must never change. Up to 64 partitions of one topic have
/// different bits.
fn bit(partition: &TopicPartition) -> u64 {
    let (topic, index) = partition;
    let hash = crc32c::crc32c(topic.as_bytes()).wrapping_add(index.0 as u32);
    1 << (hash % u64::BITS)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use norn_protocol::types::PartitionIndex;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn partition(index: i32) -> TopicPartition {
        (Arc::from("t"), PartitionIndex(index))
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn no_abort_is_forgotten(steps in vec((btree_set(0..100_i32, 0..40), 0..2_i16), 0..6)) {
            let mut aborts = Aborts::NONE;
            let mut epoch = ProducerEpoch(0);
            let mut exact = BTreeMap::new();
            for (indexes, rise) in steps {
                epoch.0 += rise;
                aborts.note(epoch, &indexes.iter().copied().map(partition).collect());
                exact.extend(indexes.into_iter().map(|index| (index, epoch)));
            }
            for (index, last) in exact {
                prop_assert!((last..=epoch).contains(&aborts.last_in(&partition(index))));
            }
            prop_assert_eq!(Aborts::decode(&mut Reader::new(&aborts.encode())).unwrap(), aborts);
        }
    }
}
