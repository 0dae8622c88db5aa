//! The batches that the leaders of one partition wrote. A leader epoch and an offset identify one batch permanently, so objects
//! are compared with these batches, which the disks may already have deleted.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use norn_core::replica::EpochEnd;
use norn_protocol::batch::{Batch, BatchHeader, HEADER_LEN};
use norn_protocol::types::{LeaderEpoch, Offset, ProducerId};

#[derive(Default)]
pub(super) struct Written {
    /// The end of the log that the leader of each epoch has continued.
    inherited: BTreeMap<LeaderEpoch, EpochEnd>,
    batches: BTreeMap<(Offset, LeaderEpoch), Bytes>,
    /// The highest batch of each producer, in any epoch.
    last_batches: BTreeMap<ProducerId, Offset>,
}

impl Written {
    /// Returns whether these are the first batches of their epoch.
    pub fn add(&mut self, epoch: LeaderEpoch, after: EpochEnd, batches: &[(Batch, Offset)]) -> bool {
        for (batch, base) in batches {
            // Copy the bytes: a slice would keep the request alive, and so hold part of the broker's memory budget.
            self.batches.insert((*base, epoch), Bytes::copy_from_slice(&batch.bytes));
            let last = self.last_batches.entry(batch.header.producer_id).or_default();
            *last = (*last).max(*base);
        }
        let is_first = !self.inherited.contains_key(&epoch);
        self.inherited.entry(epoch).or_insert(after);
        is_first
    }

    /// Returns whether a leader wrote these records at this offset. The leader has set the header's fields since then.
    pub fn has(&self, header: &BatchHeader, bytes: &[u8]) -> bool {
        let own = self.batches.get(&(header.base_offset, header.leader_epoch));
        own.is_some_and(|own| own[HEADER_LEN..] == bytes[HEADER_LEN..])
    }

    /// Whether a log that ends with `last` may have the record that `earlier` ends with. An empty log knows no epoch.
    pub fn continues(&self, mut last: EpochEnd, earlier: EpochEnd) -> bool {
        while let Some(before) = self
            .inherited
            .get(&last.epoch)
            .filter(|before| before.end >= earlier.end && before.epoch < last.epoch)
        {
            last = *before;
        }
        last.end >= earlier.end && [earlier.epoch, LeaderEpoch::NONE].contains(&last.epoch)
    }

    /// An upper bound, for any replica, on the bytes of the batches that begin at these offsets.
    pub fn bytes_max(&self, offsets: Range<Offset>) -> u64 {
        let within = self.batches.iter().filter(|((base, _), _)| offsets.contains(base));
        within.map(|(_, bytes)| bytes.len() as u64).sum()
    }

    pub fn is_last_of(&self, producer: ProducerId, base: Offset) -> bool {
        self.last_batches.get(&producer) == Some(&base)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_continues_only_the_records_that_its_leaders_have_inherited() {
        let end = |epoch, end| EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) };
        let mut written = Written::default();
        for (epoch, after) in [(0, end(-1, 0)), (1, end(0, 10)), (2, end(0, 6)), (3, end(-1, 12))] {
            assert!(written.add(LeaderEpoch(epoch), after, &[]));
        }
        assert!(written.continues(end(1, 15), end(0, 10)) && written.continues(end(2, 15), end(0, 6)));
        assert!(!written.continues(end(2, 15), end(0, 10)) && !written.continues(end(0, 9), end(0, 10)));
        assert!(written.continues(end(3, 20), end(1, 12)) && !written.continues(end(3, 20), end(1, 13)));
    }
}
