//! Converts the batches of a source into those of a mirror: the same committed records at the same offsets, without gaps, producers
//! or transactions. So no producer id can collide with a local one, and a promotion finds no transaction open.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use norn_protocol::batch::{
    Batch, BatchError, BatchHeader, BatchIter, EndMarker, RecordError, empty_batch, message_set, verify_crc,
};
use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

/// The producer of all markers in a mirror. No cluster allocates this id.
pub const MARKER_PRODUCER: ProducerId = ProducerId(i64::MAX);

/// The maximum number of offsets in one batch, and in one segment.
const BATCH_OFFSETS_MAX: i64 = 1 << 31;
/// The maximum number of offsets that one conversion covers, so that a write creates few segments.
const STEP_OFFSETS_MAX: i64 = 8 * BATCH_OFFSETS_MAX;
/// The highest offset that is copied: a million records each second for two years. The gap below a higher one would take too many
/// segments.
const OFFSET_MAX: Offset = Offset(1 << 46);
/// A longer batch would not fit into a message to a follower.
const BATCH_BYTES_MAX: usize = 100 << 20;
/// The bounds of a [`Run`] with more than one batch.
const RUN_BYTES: usize = 1 << 20;
const RUN_BATCHES: usize = 1024;

/// The end of a mirror's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    pub end: Offset,
    /// The source's leader epoch of the last offset; `NONE` if it is unknown.
    pub epoch: LeaderEpoch,
}

/// The data that the source has returned for one partition to a `read_committed` fetch.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// The last batch may be incomplete.
    pub records: Bytes,
    /// The aborted transactions, each with its first offset.
    pub aborted: Vec<(ProducerId, Offset)>,
    pub last_stable: Offset,
    /// The epoch of the leader that has answered.
    pub leader_epoch: LeaderEpoch,
}

/// Adjacent batches for one write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    pub first: Offset,
    pub records: u64,
    pub bytes: Bytes,
}

impl Run {
    /// The batches, which share the run's memory.
    pub fn batches(&self) -> impl Iterator<Item = Batch> {
        let batches = BatchIter::new(&self.bytes).map_while(Result::ok);
        batches.map(|(header, bytes)| Batch { header, bytes: self.bytes.slice_ref(bytes) })
    }
}

/// The batches to append to a mirror's log, and the position after them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Converted {
    pub runs: Vec<Run>,
    pub next: Position,
}

/// The reason why nothing can be copied at a position.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error("the source stores these records in a format from before Kafka 0.11")]
    OldFormat,
    #[error("the source has sent a corrupt batch: {0}")]
    Corrupt(#[from] BatchError),
    #[error("the source has sent unreadable records: {0}")]
    Unreadable(#[from] RecordError),
    #[error("the source has sent a batch at offset {0}, which overlaps earlier ones or is not committed")]
    Misplaced(Offset),
    #[error("the source's offset {0} is above 2^46, the highest offset that a mirror copies")]
    OffsetTooHigh(Offset),
    #[error("a batch of {0} bytes is longer than 100 MiB, the largest size that a mirror copies")]
    TooLong(usize),
}

/// Converts the leading batches that were fetched `at` a position. If a batch that cannot be copied follows valid ones, the
/// conversion ends there without an error. The next fetch starts with that batch.
pub fn convert(at: Position, fetched: &Fetched) -> Result<Converted, ConvertError> {
    let mut out = Output::new(at, fetched.records.len());
    let mut aborted = AbortedProducers::new(fetched);
    for item in BatchIter::new(&fetched.records) {
        let added = match item {
            _ if out.is_full() => break,
            Err(BatchError::Truncated { .. }) => break,
            Err(_) if message_set::starts_with_message(&fetched.records) => Err(ConvertError::OldFormat),
            Err(error) => Err(error.into()),
            // Kafka takes the last stable offset before it reads, so newer batches may follow.
            Ok((header, _)) if out.next.end >= fetched.last_stable && header.base_offset >= out.next.end => {
                break;
            }
            Ok((header, bytes)) => add(
                &mut out,
                Batch { header, bytes: fetched.records.slice_ref(bytes) },
                fetched,
                &mut aborted,
            ),
        };
        match added {
            Ok(()) => {}
            // No CRC covers a base offset, so the corrupt offset may be in an earlier batch. Discard the whole conversion.
            Err(error @ ConvertError::Misplaced(_)) => return Err(error),
            Err(error) if out.next == at => return Err(error),
            Err(_) => break,
        }
    }
    Ok(out.finish())
}

/// Returns empty batches that fill the gap from a position up to `start`, the source's log start offset. A large gap takes
/// several calls.
pub fn skip_to(at: Position, start: Offset) -> Result<Converted, ConvertError> {
    if start > OFFSET_MAX {
        return Err(ConvertError::OffsetTooHigh(start));
    }
    let mut out = Output::new(at, 0);
    out.fill(start, LeaderEpoch::NONE);
    Ok(out.finish())
}

/// The source's leader epoch in a batch of a mirror; `NONE` for a gap, and for what the cleaner has removed.
pub fn source_epoch(batch: &Batch) -> LeaderEpoch {
    match EndMarker::of_batch(&batch.header, &batch.bytes) {
        Some(marker) => marker.coordinator_epoch,
        None => LeaderEpoch(batch.header.base_sequence.0),
    }
}

fn add(
    out: &mut Output,
    batch: Batch,
    fetched: &Fetched,
    aborted: &mut AbortedProducers,
) -> Result<(), ConvertError> {
    let header = batch.header;
    let at = out.next;
    let base = header.base_offset;
    let next = header.next_offset();
    validate(&batch)?;

    // Norn may repeat the last offset of a compacted log as a marker of no producer.
    if next == at.end && header.is_control() && !header.producer_id.is_some() {
        return Ok(());
    }

    // Cleaners merge empty batches, and a log may start within a batch. Nothing else moves a batch's bounds.
    let may_overlap = at.end == out.first && (header.is_empty() || at.epoch == LeaderEpoch::NONE);
    if next <= at.end || next > fetched.last_stable || (base < at.end && !may_overlap) {
        return Err(ConvertError::Misplaced(base));
    }
    out.fill(base, LeaderEpoch::NONE);
    if out.is_full() {
        return Ok(());
    }

    // No CRC covers the epoch either, and a wrong one would look like a divergence.
    let is_plausible = (at.epoch..=fetched.leader_epoch).contains(&header.leader_epoch);
    let epoch = if is_plausible { header.leader_epoch } else { LeaderEpoch::NONE };
    let kept = if aborted.visit(&batch) || header.is_empty() {
        None
    } else if header.is_control() {
        // Use a marker where possible. librdkafka advances only on records and markers, and a segment with empty batches cannot
        // be sent with sendfile.
        (header.last_offset_delta == 0).then(|| marker(&header, epoch))
    } else if base < at.end {
        batch.starting_at(at.end)?
    } else {
        Some(batch)
    };
    match kept {
        Some(batch) => out.push(&batch, epoch),
        None => out.fill(next, epoch),
    }
    Ok(())
}

fn validate(batch: &Batch) -> Result<(), ConvertError> {
    let Batch { header, bytes } = batch;
    verify_crc(bytes)?;
    header.compression()?;
    if header.record_count - 1 > header.last_offset_delta {
        Err(BatchError::BadCount(header.record_count).into())
    } else if header.next_offset() > OFFSET_MAX {
        Err(ConvertError::OffsetTooHigh(header.next_offset()))
    } else if bytes.len() > BATCH_BYTES_MAX {
        Err(ConvertError::TooLong(bytes.len()))
    } else {
        Ok(())
    }
}

/// Builds a marker that ends no transaction. It stores the source's leader epoch in the coordinator epoch field, since a marker
/// must not have a sequence.
fn marker(original: &BatchHeader, coordinator_epoch: LeaderEpoch) -> Batch {
    let producer_id = MARKER_PRODUCER;
    let producer_epoch = ProducerEpoch(0);
    let batch = EndMarker { producer_id, producer_epoch, is_commit: true, coordinator_epoch }
        .batch(original.max_timestamp);
    let bytes = batch.patched(original.base_offset, LeaderEpoch::NONE, None).concat().into();
    Batch { header: BatchHeader { base_offset: original.base_offset, ..batch.header }, bytes }
}

/// The producers whose current transaction is aborted, as Java's consumer tracks them (`CompletedFetch`).
struct AbortedProducers {
    /// The aborted transactions that have not begun yet. The next one is at the end.
    ahead: Vec<(ProducerId, Offset)>,
    current: BTreeSet<ProducerId>,
}

impl AbortedProducers {
    fn new(fetched: &Fetched) -> AbortedProducers {
        let mut ahead = fetched.aborted.clone();
        ahead.sort_unstable_by_key(|(_, first)| Reverse(*first));
        AbortedProducers { ahead, current: BTreeSet::new() }
    }

    /// Records the next batch. Returns whether it has aborted records.
    fn visit(&mut self, batch: &Batch) -> bool {
        let Batch { header, bytes } = batch;
        while let Some((producer, _)) = self.ahead.pop_if(|(_, first)| *first <= header.last_offset()) {
            self.current.insert(producer);
        }
        if EndMarker::of_batch(header, bytes).is_some_and(|marker| !marker.is_commit) {
            self.current.remove(&header.producer_id);
        }
        header.is_transactional() && !header.is_control() && self.current.contains(&header.producer_id)
    }
}

/// Collects batches into runs.
struct Output {
    first: Offset,
    next: Position,
    runs: Vec<Run>,
    open: OpenRun,
    /// The expected bytes of a run.
    capacity: usize,
}

#[derive(Default)]
struct OpenRun {
    first: Offset,
    batches: usize,
    records: u64,
    bytes: Vec<u8>,
}

impl Output {
    fn new(at: Position, bytes: usize) -> Output {
        Output {
            first: at.end,
            next: at,
            runs: vec![],
            open: OpenRun::default(),
            capacity: bytes.min(RUN_BYTES),
        }
    }

    fn is_full(&self) -> bool {
        self.next.end.0 - self.first.0 >= STEP_OFFSETS_MAX
    }

    /// Adds empty batches up to `end`, unless the output gets full before.
    fn fill(&mut self, end: Offset, epoch: LeaderEpoch) {
        while self.next.end < end && !self.is_full() {
            let next = end.min(self.next.end.plus(BATCH_OFFSETS_MAX));
            self.push(&empty_batch(self.next.end, next, LeaderEpoch::NONE), epoch);
        }
    }

    fn push(&mut self, batch: &Batch, epoch: LeaderEpoch) {
        assert_eq!(batch.header.base_offset, self.next.end, "a mirror's offsets have no gaps");
        if self.open.batches == RUN_BATCHES || self.open.bytes.len() + batch.bytes.len() > RUN_BYTES {
            self.close_run();
        }

        let open = &mut self.open;
        if open.batches == 0 {
            open.first = self.next.end;
            let expected_bytes = self.capacity.min(batch.bytes.len() * RUN_BATCHES);
            open.bytes.reserve(expected_bytes.max(batch.bytes.len()));
        }
        open.batches += 1;
        if batch.header.is_control() {
            open.bytes.extend_from_slice(&batch.bytes);
        } else {
            open.records += batch.header.record_count as u64;
            batch.write_detached(epoch.0, &mut open.bytes);
        }
        self.next = Position { end: batch.header.next_offset(), epoch };
    }

    fn close_run(&mut self) {
        let OpenRun { first, batches, records, bytes } = std::mem::take(&mut self.open);
        if batches > 0 {
            // Only its length counts towards the budget, so a run keeps no spare capacity.
            self.runs.push(Run { first, records, bytes: bytes.into_boxed_slice().into() });
        }
    }

    fn finish(mut self) -> Converted {
        self.close_run();
        if cfg!(debug_assertions) {
            super::invariants::check_runs(self.first, &self.runs, self.next);
        }
        Converted { runs: self.runs, next: self.next }
    }
}
