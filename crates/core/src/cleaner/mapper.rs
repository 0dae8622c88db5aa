//! The first phase of a compaction pass, which reads the log and records the last offset of each key and the last batches of each
//! producer.

use std::ops::Range;

use norn_protocol::batch::{Batch, BatchHeader, RecordError, scan_keys};
use norn_protocol::types::{Offset, ProducerId};

use super::key_map::KeyMap;
use super::producers::LiveProducers;
use crate::producer::{Aborted, AbortedByProducer};

/// A batch with a valid CRC whose records cannot be decoded or compressed again.
#[derive(Debug, thiserror::Error)]
#[error("the batch at offset {offset} cannot be cleaned: {source}")]
pub struct UnreadableBatch {
    pub offset: Offset,
    pub source: RecordError,
}

/// Collects a log's keys, producers and transactions for one pass.
pub struct Mapper {
    pub(super) map: KeyMap,
    /// The offsets whose keys are mapped. The range ends earlier if the key map fills up.
    pub(super) dirty: Range<Offset>,
    pub(super) seed: u64,
    pub(super) producers: LiveProducers,
    aborted: AbortedByProducer,
}

impl Mapper {
    /// Creates a mapper. `map` is an empty map for the `dirty` offsets, and `seed` a random number. `producers` has
    /// the producers that have not expired.
    pub fn new(
        dirty: Range<Offset>,
        map: KeyMap,
        seed: u64,
        producers: impl IntoIterator<Item = ProducerId>,
        aborted: Aborted,
    ) -> Mapper {
        Mapper { map, dirty, seed, producers: LiveProducers::new(producers), aborted: aborted.by_producer() }
    }

    /// Whether the mapper needs batches from this range of offsets.
    pub fn needs(&self, offsets: Range<Offset>) -> bool {
        offsets.start < self.dirty.end && (self.dirty.start < offsets.end || !self.producers.is_empty())
    }

    /// The offset up to which keys are mapped: the cleaned offset after the pass.
    pub fn end(&self) -> Offset {
        self.dirty.end
    }

    /// The share of the map's capacity that is in use.
    pub fn utilization(&self) -> f64 {
        self.map.utilization()
    }

    /// Records the log's next batches.
    pub fn visit(&mut self, batches: &[Batch]) -> Result<(), UnreadableBatch> {
        for batch in batches {
            let header = &batch.header;
            if header.base_offset >= self.dirty.end {
                break;
            }
            self.producers.visit(header);
            let is_dirty = header.next_offset() > self.dirty.start;
            if is_dirty && !header.is_control() && !header.is_empty() && !self.is_aborted(header) {
                self.map_keys(batch)
                    .map_err(|source| UnreadableBatch { offset: header.base_offset, source })?;
            }
        }
        Ok(())
    }

    fn map_keys(&mut self, batch: &Batch) -> Result<(), RecordError> {
        let Mapper { map, dirty, seed, .. } = self;
        scan_keys(batch, *seed, |record| {
            let Some(key) = record.key else { return };
            if !dirty.contains(&record.offset) {
                return;
            }
            let fits = map.insert(key, record.offset);
            if !fits {
                dirty.end = record.offset;
            }
        })
    }

    pub(super) fn is_aborted(&self, header: &BatchHeader) -> bool {
        header.is_transactional() && self.aborted.contains(header.producer_id, header.base_offset)
    }
}
