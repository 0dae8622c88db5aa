//! Reads one partition below its local log start offset, from the cache of tiered records. The read never waits for the object
//! store: after a cache miss the partition has no records in this round, and the completed load wakes the Fetch.
//!
//! A topic may have been compacted before it was tiered. Consumers get gaps in place of its empty batches, for the reasons in `gaps`.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use norn_env::disk::File;
use norn_log::Decoding;
use norn_partition::{
    partition::ReadySet,
    remote::{OnMiss, OpenRequest, Records, RemoteLog, WAITING_MAX, is_remote},
};
use norn_protocol::{
    ErrorCode,
    batch::{Batch, BatchHeader, BatchIter, empty_batch},
    fetch::Part,
    types::{Offset, ProducerId},
};

use super::{gaps::end_marker, read::Space, subscription::PartitionRequest};

/// The limits on the chunks, and approximately on the bytes, that one partition adds to a response.
const CHUNKS_MAX: usize = 64;
const BYTES_MAX: u64 = 4 << 20;

/// The loads that one Fetch waits for.
#[derive(Default)]
pub(super) struct Loads {
    pub ready: Option<Arc<ReadySet>>,
    /// The slot of the partition that is being read.
    pub slot: u32,
    /// The number of partitions that missed the cache in this round, or whose chunks did not fit into the response.
    pub waiting: usize,
    /// The slots that have missed the cache in this round, and were allowed to load.
    loading: Vec<u32>,
    /// Whether the response references cached chunks.
    pub holds_chunks: bool,
    /// Tells the cache that the Fetch is still waiting. `None` for a Fetch of only local records.
    request: Option<OpenRequest>,
}

impl Loads {
    /// Begins a round, and returns the order in which it reads the `pending` slots.
    ///
    /// The session's order changes when a partition has records or an error. The loads of the last round may still be queued then, so
    /// their slots go first, and count towards the limit before any other slot can start a load.
    pub fn begin_round(&mut self, pending: Vec<u32>) -> Vec<u32> {
        self.waiting = 0;
        let loading = std::mem::take(&mut self.loading);
        if loading.is_empty() || pending.len() <= WAITING_MAX {
            return pending;
        }
        let (mut order, others): (Vec<u32>, Vec<u32>) =
            pending.into_iter().partition(|slot| loading.contains(slot));
        order.extend(others);
        order
    }

    fn count_miss(&mut self) {
        if self.waiting < WAITING_MAX {
            self.loading.push(self.slot);
        }
        self.waiting += 1;
    }

    fn on_miss(&mut self) -> OnMiss<'_> {
        match &self.ready {
            Some(ready) if self.waiting < WAITING_MAX => {
                OnMiss::WakeDuring(ready, self.slot, self.request.get_or_insert_default())
            }
            _ => OnMiss::Nothing,
        }
    }
}

pub(super) enum Tiered {
    /// The batches that were read. There are none while they are loading, or if the first is too long.
    Batches { parts: Vec<Part<File>>, aborted: Vec<(ProducerId, Offset)> },
    /// There is no record for the client before this offset, which is in the local log.
    GapUpTo(Offset),
}

/// Collects the batches of one partition for one response.
pub(super) struct TierReader<'a> {
    log: RemoteLog<'a>,
    decoding: &'a Decoding,
    /// The offset below which the consumer may read.
    end: Offset,
    space: Space,
    reads_batches: bool,
    reads_committed: bool,
    hides_markers: bool,
    next: Offset,
    parts: Vec<Part<File>>,
    bytes: u64,
    /// The aborted transactions, sorted by their first offsets, since not all clients sort them.
    aborted: BTreeSet<(Offset, ProducerId)>,
    /// The last batch that had no record for the consumer.
    skipped: Option<BatchHeader>,
}

impl<'a> TierReader<'a> {
    pub fn new(
        log: RemoteLog<'a>,
        decoding: &'a Decoding,
        request: PartitionRequest,
        end: Offset,
        space: Space,
    ) -> Self {
        TierReader {
            log,
            decoding,
            end,
            space: Space { bytes: space.bytes.min(BYTES_MAX), ..space },
            reads_batches: request.reads_batches,
            reads_committed: request.reads_committed,
            hides_markers: request.hides_markers,
            next: request.offset,
            parts: vec![],
            bytes: 0,
            aborted: BTreeSet::new(),
            skipped: None,
        }
    }

    pub async fn read(mut self, loads: &mut Loads) -> Result<Tiered, ErrorCode> {
        for _ in 0..CHUNKS_MAX {
            let on_miss = if self.parts.is_empty() { loads.on_miss() } else { OnMiss::Nothing };
            let records = match self.log.records(self.next, on_miss) {
                Ok(Some(records)) => records,
                // Return the records collected so far, so that the consumer gets the error at the failing offset and not at an
                // earlier one.
                _ if !self.parts.is_empty() => break,
                Err(ErrorCode::CorruptMessage) if self.skipped.is_some() => break,
                Err(error) => return Err(error),
                Ok(None) => {
                    loads.count_miss();
                    self.skipped = None;
                    break;
                }
            };
            self.take(&records).await;
            loads.holds_chunks |= !self.parts.is_empty();
            if self.next < records.chunk.next {
                loads.waiting += usize::from(self.parts.is_empty() && !self.space.at_least_one_batch);
                break;
            }
            self.log.passed(&records.chunk);
            if self.next >= self.end || !(self.parts.is_empty() || self.admits_chunk_after(&records)) {
                break;
            }
            if !is_remote(self.log.view, self.next) {
                if self.parts.is_empty() {
                    return Ok(Tiered::GapUpTo(self.next));
                }
                break;
            }
        }
        let only_skipped = if self.parts.is_empty() { self.skipped } else { None };
        if let Some(last) = only_skipped {
            let empty = if self.hides_markers && self.next == self.log.view.log.end {
                end_marker(&self.log.view.log)
            } else {
                empty_batch(last.last_offset(), last.next_offset(), last.leader_epoch).bytes
            };
            if self.space.admits(0, empty.len() as u64) {
                self.parts.push(Part::Bytes(empty));
            }
        }
        let aborted = self.aborted.into_iter().map(|(first, producer)| (producer, first)).collect();
        Ok(Tiered::Batches { parts: self.parts, aborted })
    }

    fn admits_chunk_after(&self, last: &Records) -> bool {
        // Do not merge the aborted-transaction lists of two objects, or clients could skip committed records. A restore or an
        // unclean election may have lost an abort marker between the objects. Also, a replica whose log began within a
        // transaction lists it again, with a later first offset.
        let names_aborted = self.reads_committed && !self.aborted.is_empty();
        // Ending the response at a chunk boundary lets the cache free that chunk. For old clients, messages are converted from a
        // single part.
        !names_aborted && self.reads_batches && self.bytes + u64::from(last.chunk.len) <= self.space.bytes
    }

    /// Adds as many batches of a chunk as fit.
    async fn take(&mut self, records: &Records) {
        let mut runs = Vec::<Range<usize>>::new();
        let mut first = None;
        let mut position = 0;
        let mut batches = BatchIter::new(&records.batches);
        while let Some(Ok((header, batch))) = batches.next() {
            let range = position..position + batch.len();
            position = range.end;
            if header.next_offset() <= self.next {
                continue;
            }
            if header.next_offset() > self.end {
                break;
            }
            if self.reads_batches && self.has_no_record(header, records, range.clone()).await {
                self.skipped = Some(header);
            } else if self.space.admits(self.bytes, batch.len() as u64) {
                self.bytes += batch.len() as u64;
                first.get_or_insert(self.next);
                match runs.last_mut().filter(|run| run.end == range.start) {
                    Some(run) => run.end = range.end,
                    None => runs.push(range),
                }
            } else {
                self.skipped = None;
                break;
            }
            self.next = header.next_offset();
        }

        // After an unclean election, an aborted transaction may start at records that an earlier object treats as committed.
        let lowest = if self.parts.is_empty() { Offset::ZERO } else { records.chunk.first };
        self.parts.extend(runs.into_iter().map(|run| Part::Bytes(records.part(run))));
        if let Some(first) = first {
            let aborted = records.aborted.overlapping(first, self.next);
            self.aborted.extend(aborted.map(|txn| (txn.first.max(lowest), txn.producer_id)));
        }
    }

    /// Whether compaction has removed all records of the batch in `range` from the next offset on.
    async fn has_no_record(&self, header: BatchHeader, records: &Records, range: Range<usize>) -> bool {
        // If the batch has more records than offsets before `next`, at least one record remains for the consumer.
        if header.is_empty() || i64::from(header.record_count) > self.next.0 - header.base_offset.0 {
            return header.is_empty();
        }
        let batch = Batch { header, bytes: records.batches.slice(range) };
        self.decoding.last_record_offset(&batch).await.is_some_and(|last| last < self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a round in which each slot misses the cache. Returns the slots that may load.
    fn round(loads: &mut Loads, pending: impl Iterator<Item = u32>) -> BTreeSet<u32> {
        let mut loading = BTreeSet::new();
        for slot in loads.begin_round(pending.collect()) {
            loads.slot = slot;
            if !matches!(loads.on_miss(), OnMiss::Nothing) {
                loading.insert(slot);
            }
            loads.count_miss();
        }
        loading
    }

    #[test]
    fn queued_loads_still_count_towards_the_limit_when_the_order_of_a_fetch_changes() {
        let mut loads = Loads { ready: Some(Arc::default()), ..Loads::default() };
        assert_eq!(round(&mut loads, 0..24), (0..16).collect());
        assert_eq!(round(&mut loads, (20..24).chain(0..20)), (0..16).collect());

        // Slot 0 has its records now.
        assert_eq!(round(&mut loads, (20..24).chain(1..20)), (1..16).chain([20]).collect());
    }
}
