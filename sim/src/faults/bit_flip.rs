//! Flips bits on disk, in record batches of user topics below their recorded flushed offset. Above it, a broker cannot
//! distinguish corruption from a torn write that was never acknowledged.
//!
//! A broker that is alone has no other copy: it must answer CORRUPT_MESSAGE at these offsets, and nothing else may go wrong. In a
//! cluster each record stays valid in one replica, from which the others get it. Those of groups are flipped there too.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_clients::check::Flip;
use norn_env::sim::disk::DiskFile;
use norn_env::sim::{world, DiskCtl};
use norn_log::dir::{data_directory_of, recorded_recovery_points, RecoveryPoint};
use norn_log::LogId;
use norn_protocol::batch::{BatchHeader, HEADER_LEN};

use super::injector::FaultInjector;
use super::Fault;
use crate::world::topic_id;

/// Position of the CRC within a batch. It covers everything after it.
const CRC_AT: usize = 17;

/// A batch with a flipped bit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corrupted {
    /// The index of the broker.
    pub broker: usize,
    /// The virtual time of the flip.
    pub at: Duration,
    pub topic: String,
    /// The topic's id as Kafka prints it.
    pub topic_id: String,
    pub partition: i32,
    pub first_offset: i64,
    pub last_offset: i64,
    /// The file; `position` is the byte with the flipped bit.
    pub path: String,
    pub position: u64,
}

impl Corrupted {
    /// The flip as the checkers know it, for a history that `began` at this virtual time.
    pub fn in_history(&self, began: Duration) -> Flip {
        let Self { broker, topic, topic_id, partition, first_offset, last_offset, at, .. } = self.clone();
        Flip {
            broker,
            topic,
            topic_id,
            partition,
            offsets: first_offset..=last_offset,
            at: at.saturating_sub(began),
        }
    }
}

/// A segment of a user topic with durable batches.
struct Candidate {
    path: String,
    topic: String,
    partition: i32,
    durable_len: u64,
}

impl FaultInjector {
    pub(super) fn bit_flip(&self, fault: &Fault, broker: usize, [file, batch, bit]: [u64; 3]) {
        // A replica that is rebuilt needs the others, and a file that is rebuilt needs the records.
        if self.fault_log().any(&["disk-replace", "disk-restore", "file-damage", "bad-start"]) {
            return;
        }
        let key = self.brokers[broker].key;
        let disks = DiskCtl::current();
        let is_cluster = self.brokers.len() > 1;
        let is_eligible = |file: &Candidate| !file.topic.starts_with("__") || is_cluster;
        let mut candidates = candidates(key);
        candidates.retain(is_eligible);
        let Some(file) = pick(&candidates, file) else { return };
        let bytes = disks.read_raw(key, &file.path, 0, file.durable_len as usize);
        let batches = batches(&bytes);
        let Some((at, header)) =
            pick(&batches, batch).filter(|(_, it)| !is_cluster || !self.is_last_valid(broker, file, it))
        else {
            return;
        };
        let covered = (header.total_len() - CRC_AT) as u64;
        let position = *at as u64 + CRC_AT as u64 + bit / 8 % covered;
        if !disks.flip_bit(key, &file.path, position, (bit % 8) as u8) {
            return;
        }
        self.note(fault);
        let corrupted = Corrupted {
            broker,
            at: world().elapsed(),
            topic: file.topic.clone(),
            topic_id: topic_id(key, file.path.rsplit_once('/').map_or("", |(dir, _)| dir)),
            partition: file.partition,
            first_offset: header.base_offset.0,
            last_offset: header.last_offset().0,
            path: file.path.clone(),
            position,
        };
        tracing::info!(target: "norn_sim::fault", "{corrupted:?}");
        self.fault_log.lock().expect("no holder panics").corrupted.push(corrupted);
    }

    /// Whether no other broker has the batch, durably and valid.
    fn is_last_valid(&self, broker: usize, file: &Candidate, batch: &BatchHeader) -> bool {
        let corrupted = self.fault_log().corrupted;
        let mut others = self.brokers.iter().enumerate().filter(|(other, _)| *other != broker);
        !others.any(|(other, host)| {
            let is_flipped = corrupted.iter().any(|flip| {
                let is_of_partition = flip.topic == file.topic && flip.partition == file.partition;
                flip.broker == other && is_of_partition && flip.first_offset == batch.base_offset.0
            });
            let of_partition =
                |it: &Candidate| it.topic == file.topic && it.partition == file.partition && !is_flipped;
            candidates(host.key).iter().filter(|it| of_partition(it)).any(|it| {
                let bytes = DiskCtl::current().read_raw(host.key, &it.path, 0, it.durable_len as usize);
                let is_same = |it: &BatchHeader| it.base_offset == batch.base_offset && it.crc == batch.crc;
                batches(&bytes).iter().any(|(_, header)| is_same(header))
            })
        })
    }
}

/// The segments of a node that may be corrupted.
fn candidates(key: u64) -> Vec<Candidate> {
    let files = DiskCtl::current().files(key);
    let recovery_points = recovery_points(key, &files);
    files.iter().filter_map(|file| candidate(file, &recovery_points)).collect()
}

pub(super) fn pick<T>(items: &[T], choice: u64) -> Option<&T> {
    items.get((choice.checked_rem(items.len() as u64)?) as usize)
}

/// The recovery points that the node's data directories have recorded, by the full path of each log's directory.
fn recovery_points(key: u64, files: &[DiskFile]) -> BTreeMap<String, RecoveryPoint> {
    let mut records: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for file in files {
        if let Some((root, name)) = data_directory_of(&file.path) {
            let bytes = DiskCtl::current().read_raw(key, &file.path, 0, file.durable_len as usize);
            records.entry(root).or_default().push((name, bytes));
        }
    }
    let recorded = records.into_iter().flat_map(|(root, files)| {
        recorded_recovery_points(&files).into_iter().map(move |(log, point)| (format!("{root}/{log}"), point))
    });
    recorded.collect()
}

fn candidate(file: &DiskFile, recovery_points: &BTreeMap<String, RecoveryPoint>) -> Option<Candidate> {
    let (dir, name) = file.path.rsplit_once('/')?;
    let base: i64 = name.strip_suffix(".log")?.parse().ok()?;
    let point = recovery_points.get(dir)?;
    let durable_len = match base.cmp(&point.segment.0) {
        std::cmp::Ordering::Less => file.durable_len,
        std::cmp::Ordering::Equal => file.durable_len.min(point.position),
        std::cmp::Ordering::Greater => 0,
    };
    let (topic, partition) = LogId::parse_dir_name(dir.rsplit_once('/')?.1)?;
    (durable_len > HEADER_LEN as u64).then(|| Candidate {
        path: file.path.clone(),
        topic: topic.to_owned(),
        partition,
        durable_len,
    })
}

/// The complete batches at the beginning of `bytes`, with their positions.
fn batches(bytes: &[u8]) -> Vec<(usize, BatchHeader)> {
    let mut found = vec![];
    let mut at = 0;
    while let Ok(header) = BatchHeader::parse(&bytes[at..]) {
        let next = at + header.total_len();
        if next > bytes.len() || next < at + HEADER_LEN {
            break;
        }
        found.push((at, header));
        at = next;
    }
    found
}
