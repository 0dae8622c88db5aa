//! The logs on the brokers' disks as batches and records, for the checks that compare replicas.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use norn_env::sim::DiskCtl;
use norn_log::LogId;
use norn_log::segment::SegmentName;
use norn_protocol::batch::{BatchHeader, Record, decode_records, empty_batch, verify_crc};

use super::{BrokerHost, disks};

/// The key of a marker that commits.
const COMMIT: [u8; 4] = [0, 0, 0, 1];
/// The checkpoint file of the log start offset.
const START_FILE: &str = "log-start-offset-checkpoint";

/// Parses the name of a segment file. Returns `None` for any other file.
pub fn segment_name(path: &str) -> Option<SegmentName> {
    SegmentName::parse(path.rsplit('/').next()?)
}

/// Parses the checkpoint of a log start offset. Returns `None` if the file is corrupt.
fn parse_log_start(file: &[u8]) -> Option<i64> {
    let (digits, crc) = file.split_last_chunk::<4>()?;
    if crc32c::crc32c(digits) != u32::from_be_bytes(*crc) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The properties of a batch that must be equal on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BatchKey {
    pub base_offset: i64,
    pub next_offset: i64,
    pub leader_epoch: i32,
    pub content: BatchContent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BatchContent {
    /// Exactly the bytes of [`empty_batch`] with this base sequence, in which a mirror keeps its source's epoch.
    Empty(i32),
    /// The hash of all bytes of any other batch.
    Hash(u64),
}

impl fmt::Display for BatchKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a batch of offsets {}..{} in leader epoch {} ",
            self.base_offset, self.next_offset, self.leader_epoch
        )?;
        match self.content {
            BatchContent::Empty(sequence) => write!(f, "(empty, base sequence {sequence})"),
            BatchContent::Hash(hash) => write!(f, "(hash {hash:016x})"),
        }
    }
}

impl BatchContent {
    fn new(header: &BatchHeader, bytes: &[u8]) -> BatchContent {
        if header.is_empty() && header.base_offset < header.next_offset() {
            let mut expected: Vec<u8> = vec![];
            let empty = empty_batch(header.base_offset, header.next_offset(), header.leader_epoch);
            empty.write_detached(header.base_sequence.0, &mut expected);
            if expected == bytes {
                return BatchContent::Empty(header.base_sequence.0);
            }
        }
        BatchContent::Hash(BuildHasherDefault::<DefaultHasher>::default().hash_one(bytes))
    }
}

/// One replica's log.
#[derive(Default)]
pub(super) struct StoredLog {
    pub batches: Vec<(BatchHeader, Bytes)>,
    /// The offset after the last batch that the log ever had.
    pub end: i64,
    /// The base of its last segment.
    pub active_base: i64,
    /// The offset from which no cleaner has changed the log.
    pub cleaned_end: i64,
    /// The checkpointed log start offset, or 0. The first segment may still have deleted batches below it.
    pub deleted_below: i64,
}

/// The replicas of each partition with the names of their brokers, by the name of the directory and the id of the topic.
pub(super) type Partitions = BTreeMap<(String, String), Vec<(String, StoredLog)>>;

impl StoredLog {
    pub fn start(&self) -> i64 {
        self.batches.first().map_or(self.end, |(header, _)| header.base_offset.0)
    }

    /// The batches that begin at this offset or later.
    pub fn keys_from(&self, offset: i64) -> Vec<BatchKey> {
        let key = |(header, bytes): &(BatchHeader, Bytes)| BatchKey {
            base_offset: header.base_offset.0,
            next_offset: header.next_offset().0,
            leader_epoch: header.leader_epoch.0,
            content: BatchContent::new(header, bytes),
        };
        self.batches.iter().filter(|(header, _)| header.base_offset.0 >= offset).map(key).collect()
    }

    /// The records of its valid batches by offset, without markers, and without those of aborted and open transactions.
    pub fn records(&self) -> BTreeMap<i64, Record> {
        let mut found = BTreeMap::new();
        let mut commits = BTreeMap::new();
        for (header, bytes) in self.batches.iter().rev().filter(|(_, bytes)| verify_crc(bytes).is_ok()) {
            if BatchHeader::parse(bytes).ok() != Some(*header) {
                continue;
            }
            let records = decode_records(bytes).unwrap_or_default();
            if header.is_control() {
                let key = records.first().and_then(|marker| marker.key.as_deref());
                if let Some(key) = key {
                    commits.insert(header.producer_id.0, key == COMMIT);
                }
            } else if !header.is_transactional() || commits.get(&header.producer_id.0) == Some(&true) {
                found.extend(records.into_iter().map(|record| (record.offset.0, record)));
            }
        }
        found
    }

    fn add_segment(&mut self, name: SegmentName, bytes: &Bytes) {
        self.end = self.end.max(name.base.0);
        self.active_base = name.base.0;
        self.cleaned_end = self.cleaned_end.max(name.rewritten.map_or(0, |rewritten| rewritten.end.0));
        for (at, header) in disks::stored_batches(bytes) {
            self.batches.push((header, bytes.slice(at..bytes.len().min(at + header.total_len()))));
            self.end = self.end.max(header.next_offset().0);
        }
    }
}

/// Reads the logs of all partitions.
pub(super) fn partitions(brokers: &[BrokerHost]) -> Partitions {
    let disk = DiskCtl::current();
    let mut partitions = Partitions::new();
    for broker in brokers {
        let files = disk.files(broker.key);
        let mut segments: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for file in &files {
            if let Some(((dir, _), name)) = file.path.rsplit_once('/').zip(segment_name(&file.path)) {
                segments.entry(dir).or_default().push((name, file));
            }
        }
        for (dir, id) in disks::logs(broker) {
            let dir_name = dir.rsplit_once('/').map_or(&*dir, |(_, name)| name);
            if LogId::parse_dir_name(dir_name).is_none() {
                continue;
            }
            let of_log = segments.remove(&*dir).unwrap_or_default();
            let mut log = StoredLog::default();
            for (name, file) in &of_log {
                if !of_log.iter().any(|(other, _)| name.is_replaced_by(other)) {
                    log.add_segment(*name, &disk.read_cached(broker.key, &file.path, 0, file.len as usize));
                }
            }

            let start_path = format!("{dir}/{START_FILE}");
            if let Some(file) = files.iter().find(|file| file.path == start_path) {
                let checkpoint = disk.read_cached(broker.key, &file.path, 0, file.len as usize);
                log.deleted_below = parse_log_start(&checkpoint).unwrap_or(0);
            }
            partitions.entry((dir_name.to_owned(), id)).or_default().push((broker.name(), log));
        }
    }
    partitions
}

/// Each two of the replicas.
pub(super) fn pairs<T>(replicas: &[T]) -> impl Iterator<Item = (&T, &T)> {
    replicas
        .iter()
        .enumerate()
        .flat_map(move |(at, one)| replicas[at + 1..].iter().map(move |other| (one, other)))
}
