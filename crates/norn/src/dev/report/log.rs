//! The fingerprints of records, and a partition's log as a list of them. Pure.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroU64;
use std::ops::Range;

use bytes::Bytes;
use norn_protocol::ProducerId;
use norn_protocol::batch::{Batch, BatchIter, DECOMPRESSED_MAX, EndMarker, Record, RecordError, Records};
use uuid::Uuid;

use super::coverage::Omission;
use super::moment::Moment;
use crate::client::offsets::Offsets;

/// A topic as the cluster lists it.
#[derive(Clone)]
pub struct Topic {
    pub name: String,
    pub id: Uuid,
    pub partitions: Vec<i32>,
    /// Whether a partition has only one replica.
    pub is_unreplicated: bool,
}

/// The state of a topic in the cluster.
#[derive(Default)]
pub struct Reading {
    /// The reading began after this moment, so it reflects all exchanges that had ended by then.
    pub until: Moment,
    pub logs: Logs,
    /// The committed offsets of each group that could be read.
    pub committed: BTreeMap<String, Offsets>,
    /// Whether a quota may still delay records that were sent with `acks=0`.
    pub has_delayed_writes: bool,
    /// Whether leaders may have changed meanwhile. A replaced leader can serve a log that lacks the latest records.
    pub is_unstable: bool,
    pub omissions: Vec<Omission>,
}

/// Identifies a record in whichever batch it is sent or stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Fingerprint {
    /// The hash of the key, the value and the headers.
    pub content: u64,
    /// The hash of the key, if the record has one.
    pub key: Option<NonZeroU64>,
    /// The timestamp that the producer has set.
    pub timestamp: i64,
}

impl Fingerprint {
    pub fn of(record: &Record) -> Fingerprint {
        let mut hasher = DefaultHasher::new();
        record.key.hash(&mut hasher);
        let key = record.key.as_ref().map(|_| NonZeroU64::MIN | hasher.finish());
        record.value.hash(&mut hasher);
        for header in &record.headers {
            header.key.as_str().hash(&mut hasher);
            header.value.hash(&mut hasher);
        }
        Fingerprint { content: hasher.finish(), key, timestamp: record.timestamp }
    }
}

/// The records of a batch with their producer's timestamps. LogAppendTime only hides these, with a flag in the header.
pub fn records_of(batch: Batch) -> Result<Records, RecordError> {
    let latest = batch.header.max_timestamp;
    Records::of(batch.with_create_time(latest).bytes, DECOMPRESSED_MAX)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// Consumers of both isolation levels get the record.
    Visible,
    /// The record's transaction has no marker yet.
    Undecided,
    /// The record is aborted, or is a marker.
    Hidden,
}

/// A record or a transaction marker in a log.
pub struct Stored {
    pub offset: i64,
    pub fingerprint: Fingerprint,
    pub visibility: Visibility,
}

/// The records that a partition has gained in this run, as far as they have been read.
#[derive(Default)]
pub struct Log {
    /// The first offset of this run.
    first: i64,
    /// The next offset to read.
    pub next: i64,
    /// Whether `next` is the leader's log end offset.
    pub is_at_end: bool,
    pub records: Vec<Stored>,
    /// The indexes of the records of each transaction without a marker so far.
    undecided: BTreeMap<ProducerId, Vec<Range<usize>>>,
}

/// The logs of a topic, by partition.
pub type Logs = BTreeMap<i32, Log>;

pub fn record_count(logs: &Logs) -> usize {
    logs.values().map(|log| log.records.len()).sum()
}

/// Whether the logs were read to their ends, and still have all records of this run.
pub fn is_whole(logs: &Logs) -> bool {
    logs.values().all(|log| log.is_at_end && !log.has_removals())
}

impl Log {
    pub fn starting_at(first: i64) -> Log {
        Log { first, next: first, ..Log::default() }
    }

    /// Adds fetched batches while the log stays within `records_max`. Returns whether all of them were valid and fitted.
    pub fn append(&mut self, fetched: &Bytes, records_max: usize) -> bool {
        // A response may end in the middle of a batch.
        for (header, bytes) in BatchIter::new(fetched).map_while(Result::ok) {
            let count = usize::try_from(header.record_count).unwrap_or(0);
            let batch = Batch { header, bytes: fetched.slice_ref(bytes) };
            if self.records.len() + count > records_max || self.append_batch(batch).is_err() {
                return false;
            }
        }
        true
    }

    fn append_batch(&mut self, batch: Batch) -> Result<(), RecordError> {
        let header = batch.header;
        let marker = EndMarker::of_batch(&header, &batch.bytes);
        let visibility = if header.is_control() {
            Visibility::Hidden
        } else if header.is_transactional() {
            Visibility::Undecided
        } else {
            Visibility::Visible
        };
        let first_index = self.records.len();
        if !header.is_empty() {
            for record in records_of(batch)? {
                let record = record?;
                let offset = record.offset.0;
                if offset >= self.next {
                    self.records.push(Stored { offset, fingerprint: Fingerprint::of(&record), visibility });
                    self.next = offset + 1;
                }
            }
        }
        self.next = self.next.max(header.next_offset().0);

        if let Some(marker) = marker {
            let decided = self.undecided.remove(&marker.producer_id).unwrap_or_default();
            let outcome = if marker.is_commit { Visibility::Visible } else { Visibility::Hidden };
            for index in decided.into_iter().flatten() {
                self.records[index].visibility = outcome;
            }
        } else if header.is_transactional() {
            self.undecided.entry(header.producer_id).or_default().push(first_index..self.records.len());
        }
        Ok(())
    }

    /// Whether retention, compaction or DeleteRecords has removed records of this run.
    pub fn has_removals(&self) -> bool {
        self.next - self.first != self.records.len() as i64
    }

    pub fn at(&self, offset: i64) -> Option<&Stored> {
        let index = self.records.binary_search_by_key(&offset, |stored| stored.offset).ok()?;
        Some(&self.records[index])
    }

    /// Whether the log ends before the offset, or has another record there. A removed record proves nothing.
    pub fn contradicts(&self, offset: i64, sent: Fingerprint) -> bool {
        match self.at(offset) {
            Some(stored) => stored.fingerprint.content != sent.content,
            None => self.is_at_end && offset >= self.next,
        }
    }

    /// The offsets in a range whose records consumers of both isolation levels get.
    pub fn visible_in(&self, offsets: Range<i64>) -> impl Iterator<Item = i64> {
        let first = self.records.partition_point(|stored| stored.offset < offsets.start);
        let within = self.records[first..].iter().take_while(move |stored| stored.offset < offsets.end);
        within.filter(|stored| stored.visibility == Visibility::Visible).map(|stored| stored.offset)
    }
}
