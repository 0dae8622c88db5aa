//! Reads from the compacted part of a log, where batches may be empty or have lost their last records.
//!
//! Consumers get offset gaps instead of batches that have no record for them. kafka-go panics on two empty batches in a row, and
//! repeats its request after a batch without a new record. librdkafka interprets a response with only empty batches as a message
//! that is too large. An empty batch is sent only if no record follows, so that the consumer's position reaches the end.
//!
//! A run of adjacent batches is sent as a file range. Several runs are copied into one buffer, within the memory budget for
//! copies.

use std::ops::Range;

use bytes::Bytes;
use norn_env::{
    budget::{Budget, Permit},
    disk::File,
};
use norn_log::{FilePosition, FileRange, LogView, ReadError};
use norn_node::budgets::Budgets;
use norn_protocol::{
    batch::{Batch, BatchHeader, BatchIter, EndMarker, HEADER_LEN, empty_batch, verify_crc},
    fetch::Part,
    types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId},
};

use super::read::Space;

/// The size limits of one read. While the memory budget for copies is exhausted, reads use the minimum.
pub(super) const READ_BYTES_MIN: u64 = 64 << 10;
const READ_BYTES_MAX: u64 = 1 << 20;
/// The limit on reads for one response that find only empty batches. The last empty batch then advances the consumer.
const READS_MAX: usize = 1024;

/// Makes a read return its first batch even if that exceeds the requested length.
const AT_LEAST_ONE_BATCH: bool = true;

/// Batches for a consumer, and the offset at which they were read.
pub(super) type Batches = (Vec<Part<File>>, Offset);

/// Returns the batches of a file range without copying them.
pub(super) fn in_file(range: FileRange) -> Batches {
    (vec![Part::File { file: range.file, pos: range.pos, len: range.len }], range.offset)
}

/// Reads one partition for one response.
pub(super) struct GapReader<'a> {
    pub log: &'a LogView,
    pub budgets: &'a Budgets,
    /// The index of the log's data directory.
    pub dir: usize,
    /// The offset below which the consumer may read, and its position in the log's files.
    pub end: Offset,
    pub limit: FilePosition,
    pub space: Space,
    /// Whether the consumer is known to hide transaction markers from its application.
    pub hides_markers: bool,
}

/// The outcome of one read.
enum Read {
    Batches(Option<Batches>),
    /// Only empty batches were found. Holds the last one, and the offset after it.
    Gap {
        last: Bytes,
        next: Offset,
    },
}

impl GapReader<'_> {
    /// The next batches with records from `offset` on.
    pub async fn read(&self, mut offset: Offset) -> Result<Option<Batches>, ReadError> {
        let mut last_empty = None;
        if let Some(spent) = self.spent_batch(offset).await? {
            last_empty = Some(empty_batch(offset, spent.next_offset(), spent.leader_epoch).bytes);
            offset = spent.next_offset();
        }
        for _ in 0..READS_MAX {
            if offset >= self.end {
                break;
            }
            match self.read_once(offset).await {
                Ok(Read::Batches(None)) => return Ok(None),
                Ok(Read::Batches(Some(batches))) => return Ok(Some(self.with_end_marker(batches).await)),
                Ok(Read::Gap { last, next }) => {
                    last_empty = Some(last);
                    offset = next;
                }
                // Return the empty batch first, so that the consumer gets the error at the corrupt offset and not at an earlier
                // one.
                Err(ReadError::Corrupt { .. }) if last_empty.is_some() => break,
                Err(error) => return Err(error),
            }
        }

        let is_at_end = offset == self.log.end && self.hides_markers;
        let last = last_empty.map(|empty| if is_at_end { end_marker(self.log) } else { empty });
        let last = last.filter(|batch| self.space.admits(0, batch.len() as u64));
        Ok(last.map(|batch| (vec![Part::Bytes(batch)], offset)))
    }

    async fn locate(
        &self,
        offset: Offset,
        bytes: u64,
        min_one: bool,
    ) -> Result<Option<FileRange>, ReadError> {
        // Do not reuse the range from an earlier round, because it may have started after a gap.
        let located_bytes = 0;
        self.log.locate_to_send(offset, bytes, self.limit, min_one, located_bytes).await
    }

    /// The header of the batch that contains `offset`, if all records of the batch lie before `offset`.
    async fn spent_batch(&self, offset: Offset) -> Result<Option<BatchHeader>, ReadError> {
        let Some(range) = self.locate(offset, 0, AT_LEAST_ONE_BATCH).await? else {
            return Ok(None);
        };
        let Ok(header) = BatchHeader::parse(&read_start(&range, HEADER_LEN as u64).await?) else {
            return Ok(None);
        };
        // A batch with more records than it has offsets below `offset` still has a record for the consumer.
        let may_be_spent = !header.is_empty()
            && header.base_offset.plus(i64::from(header.record_count)) <= offset
            && offset < header.next_offset();
        if !may_be_spent {
            return Ok(None);
        }

        let Some(budget) = self.budgets.fetch_conversion(self.dir) else { return Ok(None) };
        let _memory = budget.acquire(range.len as usize).await;
        let batch = Batch { header, bytes: read_start(&range, range.len).await? };

        // Verify the CRC here, because the consumer cannot verify a batch that is skipped.
        if verify_crc(&batch.bytes).is_err() {
            return Ok(None);
        }
        let last = self.budgets.decoding().last_record_offset(&batch).await;
        Ok(last.is_some_and(|last| last < offset).then_some(header))
    }

    async fn read_once(&self, offset: Offset) -> Result<Read, ReadError> {
        let log = self.log;
        let space = self.space;
        if !log.has_empty_batches(offset) {
            let range = self.locate(offset, space.bytes, space.at_least_one_batch).await?;
            return Ok(Read::Batches(range.map(in_file)));
        }

        let copies = self.budgets.copies();
        let longest = space.bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        // Do not wait for this memory, because slow consumers may hold all of it.
        let memory = copies.try_acquire(longest as usize);
        let wanted = if memory.is_some() { longest } else { READ_BYTES_MIN };
        let Some(range) = self.locate(offset, wanted, AT_LEAST_ONE_BATCH).await? else {
            return Ok(Read::Batches(None));
        };
        if range.len > wanted {
            // The range is a single batch, and that batch is not empty.
            return Ok(Read::Batches(space.admits(0, range.len).then(|| in_file(range))));
        }

        let bytes = read_start(&range, range.len).await?;
        match without_empty(&bytes, offset, space) {
            FilteredBatches::Runs(runs)
                if runs.len() > 1 && (memory.is_some() || space.may_exceed_memory) =>
            {
                let copied = copy(&bytes, runs, memory, copies);
                Ok(Read::Batches(Some((vec![Part::Bytes(copied)], offset))))
            }
            FilteredBatches::Runs(runs) => Ok(Read::Batches(runs.first().map(|run| {
                in_file(FileRange { pos: range.pos + run.start as u64, len: run.len() as u64, ..range })
            }))),
            FilteredBatches::Empty { last, next } => Ok(Read::Gap { last, next }),
            FilteredBatches::Corrupt if log.is_truncated() => Err(ReadError::Truncated),
            FilteredBatches::Corrupt => {
                let file = range.file.path().to_owned();
                let position = range.pos;
                Err(ReadError::Corrupt { file, position, first: offset, next: offset.plus(1) })
            }
        }
    }

    /// Appends the [marker](end_marker) to batches that reach the log's end, if compaction has removed the last record of the
    /// last batch.
    async fn with_end_marker(&self, batches: Batches) -> Batches {
        let (mut parts, from) = batches;
        let ends_log = self.hides_markers && parts.last().is_some_and(|last| self.ends_log(last, from));
        if ends_log && matches!(self.spent_batch(self.log.end.plus(-1)).await, Ok(Some(_))) {
            parts.push(Part::Bytes(end_marker(self.log)));
        }
        (parts, from)
    }

    /// Whether batches that were read at `from` reach the log end offset.
    fn ends_log(&self, part: &Part<File>, from: Offset) -> bool {
        let LogView { segments, end, .. } = self.log;
        match part {
            Part::Bytes(batches) => {
                BatchIter::new(batches).map_while(Result::ok).any(|(header, _)| header.next_offset() == *end)
            }
            Part::File { pos, len, .. } => {
                let home = segments.get(segments.partition_point(|segment| segment.next_offset() <= from));
                home.is_some_and(|segment| segment.next_offset() == *end && segment.size() == pos + len)
            }
        }
    }
}

/// Builds a synthetic transaction marker, without a producer, for the log's last offset when that offset has no record.
/// librdkafka advances its position and its commits only on records and markers. The cleaner leaves such a log end only by
/// removing a record without a key; version 0.3 also did so by removing a tombstone.
pub(super) fn end_marker(log: &LogView) -> Bytes {
    let marker = EndMarker {
        producer_id: ProducerId::NONE,
        producer_epoch: ProducerEpoch::NONE,
        is_commit: true,
        coordinator_epoch: LeaderEpoch::NONE,
    };
    let offset = log.end.plus(-1);
    let epoch = log.epoch_at(offset).unwrap_or(LeaderEpoch::NONE);
    marker.batch(-1).patched(offset, epoch, None).concat().into()
}

/// The first `len` bytes of a range.
async fn read_start(range: &FileRange, len: u64) -> Result<Bytes, ReadError> {
    let read = range.file.read_at(range.pos, len as usize).await;
    read.map_err(ReadError::io(range.file.path()))
}

/// Concatenates `runs` of `bytes`. The result counts towards `budget` until it is written to the socket.
fn copy(bytes: &[u8], runs: Vec<Range<usize>>, reserved: Option<Permit>, budget: &Budget) -> Bytes {
    let joined = runs.into_iter().map(|run| &bytes[run]).collect::<Vec<_>>().concat();
    let permit = match reserved {
        // If the reservation were released first, another thread could take it for a second copy.
        Some(mut reserved) => reserved.split(joined.len()),
        None => budget.acquire_beyond(joined.len()),
    };
    permit.attach(joined)
}

/// The result of filtering stored batches for a consumer.
#[derive(Debug, PartialEq)]
enum FilteredBatches {
    /// The positions of adjacent batches with records. There is none if the first such batch is too long.
    Runs(Vec<Range<usize>>),
    /// Only empty batches: the last one, and the offset after it.
    Empty {
        last: Bytes,
        next: Offset,
    },
    Corrupt,
}

/// Finds the runs of non-empty batches. The first of `batches` contains `offset`.
fn without_empty(batches: &[u8], offset: Offset, space: Space) -> FilteredBatches {
    let mut runs = Vec::<Range<usize>>::new();
    let mut last_empty = None;
    let mut next = offset;
    let mut position = 0;
    let mut kept = 0;
    for (header, batch) in BatchIter::new(batches).map_while(Result::ok) {
        let is_in_place = header.base_offset == next
            || (next == offset && (header.base_offset..header.next_offset()).contains(&next));
        // Verify the CRC here, because the consumer cannot verify a batch that is skipped.
        if !is_in_place || (header.is_empty() && verify_crc(batch).is_err()) {
            break;
        }

        let end = position + batch.len();
        if header.is_empty() {
            last_empty = Some(batch);
        } else if space.admits(kept, batch.len() as u64) {
            kept += batch.len() as u64;
            match runs.last_mut().filter(|run| run.end == position) {
                Some(run) => run.end = end,
                None => runs.push(position..end),
            }
        } else {
            return FilteredBatches::Runs(runs);
        }
        next = header.next_offset();
        position = end;
    }
    match last_empty {
        _ if !runs.is_empty() => FilteredBatches::Runs(runs),
        Some(last) => FilteredBatches::Empty { last: Bytes::copy_from_slice(last), next },
        None => FilteredBatches::Corrupt,
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchOptions, Record, build_batch};

    use super::*;

    fn empty(first: i64, next: i64) -> Vec<u8> {
        empty_batch(Offset(first), Offset(next), LeaderEpoch(1)).bytes.to_vec()
    }

    fn record(offset: i64) -> Vec<u8> {
        let bytes = build_batch(&[Record::default()], BatchOptions::default()).unwrap();
        Batch::split_all(bytes).unwrap()[0].patched(Offset(offset), LeaderEpoch(1), None).concat()
    }

    fn found(batches: &[Vec<u8>], offset: i64, bytes: u64, at_least_one_batch: bool) -> FilteredBatches {
        let space = Space { bytes, at_least_one_batch, may_exceed_memory: false, located_bytes: 0 };
        without_empty(&batches.concat(), Offset(offset), space)
    }

    #[test]
    fn empty_batches_are_dropped_and_do_not_count_towards_the_limit() {
        let stored =
            [empty(0, 5), empty(5, 7), record(7), empty(8, 20), record(20), record(21), empty(22, 30)];
        let runs = |bytes, at_least_one_batch| match found(&stored, 3, bytes, at_least_one_batch) {
            FilteredBatches::Runs(runs) => {
                runs.into_iter().map(|run| stored.concat()[run].to_vec()).collect::<Vec<_>>()
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(runs(3 * record(7).len() as u64, false), [record(7), [record(20), record(21)].concat()]);
        assert_eq!(runs(1, true), [record(7)]);
        assert!(runs(1, false).is_empty());
        assert_eq!(
            found(&stored[..2], 3, 1, true),
            FilteredBatches::Empty { last: empty(5, 7).into(), next: Offset(7) }
        );
    }

    #[test]
    fn no_corrupt_batch_is_skipped() {
        let mut flipped = empty(0, 5);
        flipped[26] ^= 8;
        assert_eq!(found(&[flipped, record(5)], 0, 1000, true), FilteredBatches::Corrupt);
        let before_hole = FilteredBatches::Empty { last: empty(0, 5).into(), next: Offset(5) };
        assert_eq!(found(&[empty(0, 5), record(6)], 0, 1000, true), before_hole);
    }
}
