//! When a transactional id last committed, and when it last aborted in each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::state::TopicPartition;
use super::testimony::Outcomes;
use crate::record_format::{Reader, RecordError, Writer};
use crate::Millis;

/// Each record of the id has the list, so it stays short. Older aborts count for all partitions.
const ABORTS_MAX: usize = 64;

/// An id's decisions, by its coordinator's clock. An abort may be taken for a later one, but never for an earlier one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decisions {
    /// Of the partitions that `aborts` lacks.
    elsewhere: Outcomes,
    /// The time of the last abort, by a hash of the partition.
    aborts: Arc<BTreeMap<i32, Millis>>,
}

impl Decisions {
    /// Of an id that may have aborted a transaction in any partition until then.
    pub fn unknown_until(aborted_at: Millis) -> Decisions {
        Decisions {
            elsewhere: Outcomes { committed_at: Outcomes::NEVER, aborted_at },
            aborts: Arc::default(),
        }
    }

    pub(super) fn note_commit(&mut self, wall: Millis) {
        self.elsewhere.committed_at = wall;
    }

    pub(super) fn note_abort(&mut self, partitions: &BTreeSet<TopicPartition>, wall: Millis) {
        let aborts = Arc::make_mut(&mut self.aborts);
        for partition in partitions {
            let at = aborts.entry(hash(partition)).or_insert(wall);
            *at = wall.max(*at);
        }
        let mut times = Vec::from_iter(aborts.values().copied());
        if let Some(surplus) = times.len().checked_sub(ABORTS_MAX + 1) {
            let (_, newest_dropped, _) = times.select_nth_unstable(surplus);
            self.elsewhere.aborted_at = self.elsewhere.aborted_at.max(*newest_dropped);
            aborts.retain(|_, at| *at > self.elsewhere.aborted_at);
        }
    }

    pub(super) fn outcomes_in(&self, partition: &TopicPartition) -> Outcomes {
        let own = self.aborts.get(&hash(partition)).copied().unwrap_or(Outcomes::NEVER);
        Outcomes { aborted_at: own.max(self.elsewhere.aborted_at), ..self.elsewhere }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        Writer::field(|writer| {
            writer.i64(self.elsewhere.committed_at.0);
            writer.i64(self.elsewhere.aborted_at.0);
            writer.compact_array_len(Some(self.aborts.len()));
            for (hash, at) in self.aborts.iter() {
                writer.i32(*hash);
                writer.i64(at.0);
            }
        })
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Decisions, RecordError> {
        let elsewhere = Outcomes { committed_at: Millis(reader.i64()?), aborted_at: Millis(reader.i64()?) };
        let aborts = (0..reader.array_len(true)?).map(|_| Ok((reader.i32()?, Millis(reader.i64()?))));
        Ok(Decisions { elsewhere, aborts: Arc::new(aborts.collect::<Result<_, RecordError>>()?) })
    }
}

/// Records store it, so it must never change.
fn hash((topic, index): &TopicPartition) -> i32 {
    crc32c::crc32c_append(crc32c::crc32c(topic.as_bytes()), &index.0.to_be_bytes()) as i32
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::PartitionIndex;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_abort_is_forgotten_and_few_partitions_are_told_apart(
            aborts in vec((btree_set(0..100, 0..40), 0..1000_i64), 0..6),
        ) {
            let partition = |index| (Arc::from("t"), PartitionIndex(index));
            let (mut decisions, mut exact) = (Decisions::unknown_until(Outcomes::NEVER), BTreeMap::new());
            for (indexes, wall) in aborts {
                decisions.note_abort(&indexes.iter().copied().map(partition).collect(), Millis(wall));
                for index in indexes {
                    exact.entry(index).and_modify(|at| *at = wall.max(*at)).or_insert(wall);
                }
            }
            prop_assert!(decisions.aborts.len() <= ABORTS_MAX);
            for index in 0..100 {
                let told = decisions.outcomes_in(&partition(index)).aborted_at.0;
                let last = exact.get(&index).copied().unwrap_or(-1);
                prop_assert!(told == last || told > last && exact.len() > ABORTS_MAX);
            }
            prop_assert_eq!(Decisions::decode(&mut Reader::new(&decisions.encode())).unwrap(), decisions);
        }
    }
}
