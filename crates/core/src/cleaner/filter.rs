//! The second phase of a compaction pass, which decides which records of each batch to keep.

use norn_protocol::batch::{Batch, BatchHeader, KeyedRecord, RecordError, empty_batch};
use norn_protocol::types::{LeaderEpoch, Offset};

use super::mapper::{Mapper, UnreadableBatch};

/// The statistics of a filter's work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filtered {
    pub records_read: u64,
    pub records_removed: u64,
    /// Tombstones and markers that were removed because they lie below the delete horizon.
    pub records_expired: u64,
    /// The first tombstone or marker that stays only because of the delete horizon.
    pub first_removable: Option<Offset>,
}

/// Cleans a log's batches, from its first one on.
pub struct Filter {
    mapped: Mapper,
    horizon: Offset,
    /// The removed batches since the last one that was returned.
    gap: Option<Gap>,
    filtered: Filtered,
}

/// Adjacent removed batches of one leader epoch.
struct Gap {
    first: Offset,
    next: Offset,
    epoch: LeaderEpoch,
}

impl Filter {
    /// Creates a filter from a mapper that has visited all batches that it needs. Tombstones and markers below
    /// `horizon` are removed.
    ///
    /// # Panics
    ///
    /// If the horizon lies in the dirty range: an interrupted pass could remove a tombstone before the values that it deletes.
    pub fn new(mapped: Mapper, horizon: Offset) -> Filter {
        assert!(
            horizon <= mapped.dirty.start,
            "only tombstones that an earlier cleaning pass has covered may be removed"
        );
        Filter { mapped, horizon, gap: None, filtered: Filtered::default() }
    }

    pub fn filtered(&self) -> Filtered {
        self.filtered
    }

    /// Cleans the next batches. A run of removed batches at the end is buffered until a later call or [`Filter::end_segment`].
    pub fn clean(&mut self, batches: Vec<Batch>) -> Result<Vec<Batch>, UnreadableBatch> {
        let mut cleaned = Vec::new();
        for batch in batches {
            let header = batch.header;
            let kept = self
                .clean_batch(batch)
                .map_err(|source| UnreadableBatch { offset: header.base_offset, source })?;
            let records_kept = kept.as_ref().map_or(0, |kept| kept.header.record_count);
            self.filtered.records_read += header.record_count as u64;
            self.filtered.records_removed += (header.record_count - records_kept) as u64;

            let first = header.base_offset;
            let next = header.next_offset();
            let epoch = header.leader_epoch;
            match (kept, &mut self.gap) {
                (None, Some(gap)) if gap.epoch == epoch => gap.next = next,
                (None, _) => {
                    cleaned.extend(self.end_segment());
                    self.gap = Some(Gap { first, next, epoch });
                }
                (Some(kept), _) => cleaned.extend(self.end_segment().into_iter().chain([kept])),
            }
        }
        Ok(cleaned)
    }

    /// Returns the empty batch that replaces the buffered run of removed batches. The caller must end a segment at least every
    /// 2^31 offsets.
    pub fn end_segment(&mut self) -> Option<Batch> {
        self.gap.take().map(|Gap { first, next, epoch }| empty_batch(first, next, epoch))
    }

    fn clean_batch(&mut self, batch: Batch) -> Result<Option<Batch>, RecordError> {
        let header = batch.header;
        if header.is_control() {
            return Ok(self.keeps_control(&header).then_some(batch));
        }
        // Transactions are resolved above the mapped end too, so that a cleaned segment has none.
        let kept = if header.is_empty() || self.mapped.is_aborted(&header) {
            None
        } else {
            batch.retain(self.mapped.seed, |record| self.keeps_record(record))?
        };
        Ok(match kept {
            // Drop the sequence numbers of an expired producer. Its last batches may be removed, and earlier ones would then be
            // mistaken for its last.
            Some(kept) => Some(kept.detached(self.mapped.producers.contains(header.producer_id))),
            None => self.mapped.producers.needs(&header).then(|| batch.emptied()),
        })
    }

    fn keeps_control(&mut self, header: &BatchHeader) -> bool {
        let is_marker = header.producer_id.is_some();
        !is_marker || self.mapped.producers.needs(header) || self.is_retained(header.base_offset)
    }

    #[inline]
    fn keeps_record(&mut self, record: &KeyedRecord) -> bool {
        if record.offset >= self.mapped.end() {
            return true;
        }
        // Records without a key were written before the topic was compacted. Kafka removes them too.
        let Some(key) = record.key else { return false };
        let is_replaced = self.mapped.map.get(key).is_some_and(|last| last > record.offset);
        !is_replaced && (!record.is_tombstone || self.is_retained(record.offset))
    }

    /// Whether the delete horizon keeps the tombstone or marker at this offset.
    fn is_retained(&mut self, offset: Offset) -> bool {
        if offset < self.horizon {
            self.filtered.records_expired += 1;
            return false;
        }
        self.filtered.first_removable.get_or_insert(offset);
        true
    }
}
