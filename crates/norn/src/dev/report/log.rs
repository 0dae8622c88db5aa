//! The fingerprints of records, and a partition's log as a list of them. Pure.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use bytes::Bytes;
use norn_protocol::batch::{Batch, BatchIter, EndMarker, Record, RecordError, Records, DECOMPRESSED_MAX};
use norn_protocol::ProducerId;
use uuid::Uuid;

/// A topic that the cluster has now.
pub struct Topic {
    pub name: String,
    pub id: Uuid,
    pub partitions: Vec<i32>,
}

/// Identifies a record in whichever batch it is sent or stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Fingerprint {
    /// The hash of the key, the value and the headers.
    pub content: u64,
    /// The timestamp that the producer has set.
    pub timestamp: i64,
}

impl Fingerprint {
    pub fn of(record: &Record) -> Fingerprint {
        let mut hasher = DefaultHasher::new();
        record.key.hash(&mut hasher);
        record.value.hash(&mut hasher);
        for header in &record.headers {
            header.key.as_str().hash(&mut hasher);
            header.value.hash(&mut hasher);
        }
        Fingerprint { content: hasher.finish(), timestamp: record.timestamp }
    }
}

/// The records of a batch with their producer's timestamps. LogAppendTime only hides these, with a flag in the header.
pub fn records_of(batch: Batch) -> Result<Records, RecordError> {
    let latest = batch.header.max_timestamp;
    Records::of(batch.with_create_time(latest).bytes, DECOMPRESSED_MAX)
}

/// A record or a transaction marker in a log.
pub struct Stored {
    pub offset: i64,
    pub fingerprint: Fingerprint,
    /// Whether consumers of both isolation levels get the record.
    pub is_visible: bool,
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
        let is_visible = !header.is_transactional() && !header.is_control();
        let first_index = self.records.len();
        if !header.is_empty() {
            for record in records_of(batch)? {
                let record = record?;
                let offset = record.offset.0;
                if offset >= self.next {
                    self.records.push(Stored { offset, fingerprint: Fingerprint::of(&record), is_visible });
                    self.next = offset + 1;
                }
            }
        }
        self.next = self.next.max(header.next_offset().0);

        if let Some(marker) = marker {
            let decided = self.undecided.remove(&marker.producer_id).unwrap_or_default();
            for index in decided.into_iter().flatten() {
                self.records[index].is_visible = marker.is_commit;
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

    /// Whether the log ends before the offset, or has another record there. A removed record proves nothing.
    pub fn contradicts(&self, offset: i64, sent: Fingerprint) -> bool {
        match self.records.binary_search_by_key(&offset, |stored| stored.offset) {
            Ok(index) => self.records[index].fingerprint.content != sent.content,
            Err(_) => self.is_at_end && offset >= self.next,
        }
    }

    pub fn visible(&self) -> impl Iterator<Item = &Stored> {
        self.records.iter().filter(|stored| stored.is_visible)
    }
}
