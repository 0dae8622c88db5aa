//! Flips bits in record batches on disk, and removes segments, below their recorded flushed offset. Above it, a broker cannot
//! distinguish corruption from a torn write that was never acknowledged.
//!
//! A single broker has no other copy: it must return CORRUPT_MESSAGE at these offsets, and nothing else may go wrong. In a
//! cluster, each record stays valid on one replica, from which the others repair it. There, the records of consumer groups are
//! corrupted too.
//!
//! # Not covered
//!
//! - No bit flips in the leader epoch of an epoch's last batch. None flips in the base offset, length or
//!   magic of a segment's first batch, or of a batch in a partition that was corrupt before.
//! - No record contains bytes that look like a batch, so a scan easily finds the end of corrupt bytes.
//! - Searches by timestamp hardly ever meet corrupt bytes at a segment's end, or a segment without records.
//!   No index has valid blocks out of order.
//! - Corruption never coincides with an operator's reassignment or another repair, and another replica nearly always has
//!   a valid copy.
//! - Transactions that follow corrupt records are not checked.
//! - Few repairs restore one of a producer's last five batches, and a missing one can go unnoticed.
//! - No check forbids a producer snapshot while a repair blocks producers. After a crash, such a snapshot
//!   could admit a retried batch twice.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use norn_clients::check::Flip;
use norn_clients::workload::COMPACTED_TOPIC;
use norn_env::clock;
use norn_env::sim::disk::DiskFile;
use norn_env::sim::{DiskCtl, world};
use norn_log::LogId;
use norn_log::dir::{RecoveryPoint, data_directory_of, recorded_recovery_points};
use norn_log::frames::{self, Tail};
use norn_log::segment::SegmentName;
use norn_protocol::batch::{BatchHeader, HEADER_LEN};
use norn_protocol::types::PartitionIndex;

use super::Fault;
use super::FaultKind::*;
use super::injector::FaultInjector;
use crate::world::{BrokerHost, FRAME_AT, segment_name, stored_batches, topic_id};

/// Position of the CRC within a batch. It covers everything after it.
const CRC_AT: usize = 17;
/// Byte positions within the leader epoch. Flipping the low bytes gives wrong values that look plausible.
const EPOCH_AT: [u64; 4] = [12, 14, 15, 15];

/// The interval between searches for a batch in which the replicas differ. Each search reads the journals of all brokers.
const UNEVEN_POLL: Duration = Duration::from_millis(400);
/// The first read of a journal file has this length. Each further read is four times as long.
const FIRST_READ_BYTES: usize = 16 << 10;
/// How long a requested reassignment may take to appear in the metadata.
const MOVE_KNOWN_WITHIN: Duration = Duration::from_secs(1);

/// A batch with a flipped bit, or the batches of a lost segment.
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
    /// The file; `position` is the first wrong byte.
    pub path: String,
    pub position: u64,
    /// The batch's CRC, which identifies it in all replicas.
    pub crc: u32,
}

impl Corrupted {
    /// Converts the flip for the history checkers, for a history that `began` at this virtual time.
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

/// A segment with durable batches.
#[derive(Clone)]
struct Candidate {
    path: String,
    topic: String,
    partition: i32,
    durable_len: u64,
    /// Whether the file has no other bytes.
    is_all_durable: bool,
}

impl Candidate {
    /// The durable batches on the disk of this node, with their positions.
    fn batches(&self, key: u64) -> Vec<(usize, BatchHeader)> {
        let bytes = DiskCtl::current().read_raw(key, &self.path, 0, self.durable_len as usize);
        let mut batches = stored_batches(&bytes);
        batches.retain(|(at, header)| at + header.total_len() <= bytes.len());
        batches
    }

    /// Whether the base offset, length or magic of a batch has a flipped bit.
    fn has_flipped_frame(&self, key: u64) -> bool {
        let bytes = DiskCtl::current().read_raw(key, &self.path, 0, self.durable_len as usize);
        stored_batches(&bytes)
            .into_iter()
            .any(|(at, header)| BatchHeader::parse(&bytes[at..]).ok() != Some(header))
    }
}

impl FaultInjector {
    /// Delays a bit flip until a broker has a batch that differs between the replicas, and then targets that batch.
    pub(super) async fn aim_at_uneven(&self, mut fault: Fault) -> Fault {
        let Fault::BitFlip { broker, batch, within_ms, .. } = &mut fault else { return fault };
        let deadline = self.after_ms(*within_ms);
        while clock::now() + UNEVEN_POLL < deadline {
            let has_one =
                |candidate: &usize| !self.needs_all_records() && self.uneven(*candidate, *batch).is_some();
            if let Some(found) = (0..self.brokers.len()).find(has_one) {
                *broker = found;
                break;
            }
            clock::sleep(UNEVEN_POLL).await;
        }
        fault
    }

    /// Picks a batch of this broker that differs between the replicas. Corruption can spread only from a leader whose follower
    /// has not copied the batch yet. A repair can fetch different records than were lost only if the replica copied what another
    /// replica had compacted.
    fn uneven(&self, broker: usize, choice: u64) -> Option<(Candidate, (usize, BatchHeader))> {
        let host = &self.brokers[broker];
        let image = self.log(|log| log.newest.image());
        let mut files = candidates(host.key);
        let mut found = vec![];
        files.retain(|file| segment_name(&file.path).is_some_and(|name| name.rewritten.is_none()));
        self.log(|log| files.retain(|file| !log.has_flipped(&file.topic, file.partition)));
        for log in files.chunk_by(|one, next| (&one.topic, one.partition) == (&next.topic, next.partition)) {
            let topic = image.topic_by_name(&log[0].topic);
            let newest = &log[log.len() - 1];
            let Some(partition) = topic.and_then(|topic| topic.partition(PartitionIndex(newest.partition)))
            else {
                continue;
            };
            if topic.is_some_and(|topic| topic.configs.contains_key("cleanup.policy")) {
                for file in log {
                    let empty = file.batches(host.key).into_iter().filter(|(_, header)| header.is_empty());
                    found.extend(empty.map(|batch| (file, batch)));
                }
            }
            if partition.leader == Some(host.node())
                && (2..partition.replicas.len()).contains(&partition.isr.len())
            {
                let is_awaited = |(_, last): &(_, _)| {
                    self.valid_copies(broker, newest, &[*last]) + 1 == partition.isr.len()
                };
                if let Some(last) = newest.batches(host.key).pop().filter(is_awaited) {
                    found.push((newest, last));
                }
            }
        }
        pick(&found, choice).map(|(file, batch)| ((*file).clone(), *batch))
    }

    pub(super) fn bit_flip(&self, fault: &Fault) {
        let Fault::BitFlip { broker, file, batch, bit, ref log, in_epoch, in_frame, within_ms } = *fault
        else {
            return;
        };
        if self.needs_all_records() {
            return;
        }

        let key = self.brokers[broker].key;
        let is_cluster = self.brokers.len() > 1;
        let mut candidates = candidates(key);
        candidates.retain(|file| !file.topic.starts_with("__") || is_cluster);
        let any = || {
            let file = choose(&candidates, log, file).or(pick(&candidates, file))?;
            Some((file.clone(), *pick(&file.batches(key), batch)?))
        };
        let uneven = (within_ms > 0).then(|| self.uneven(broker, batch)).flatten();
        let Some((file, drawn)) = &uneven.or_else(any) else { return };

        // The checks can infer a batch's correct offset only from an intact preceding batch.
        if file.has_flipped_frame(key) {
            return;
        }
        let is_intact = self.log(|log| !log.has_flipped(&file.topic, file.partition));
        let in_frame = in_frame && is_cluster && is_intact && drawn.0 > 0;
        let in_epoch = in_epoch && !in_frame;

        // Recovery mistakes a wrong epoch in the last batch of a segment or epoch for an outdated copy of the file.
        let is_inner = |pair: &&[(usize, BatchHeader)]| {
            pair[0].1.leader_epoch == pair[1].1.leader_epoch && pair.iter().any(|(at, _)| *at == drawn.0)
        };
        let batches = file.batches(key);
        let inner =
            if in_epoch && is_cluster { batches.windows(2).find(is_inner).map(|pair| pair[0]) } else { None };
        let (at, header) = &inner.unwrap_or(*drawn);
        if is_cluster && self.valid_copies(broker, file, &[*header]) == 0 {
            return;
        }

        let covered = (header.total_len() - CRC_AT) as u64;
        let within = if in_frame {
            FRAME_AT[bit as usize / 8 % FRAME_AT.len()] as u64
        } else if inner.is_some() {
            EPOCH_AT[bit as usize / 8 % EPOCH_AT.len()]
        } else {
            CRC_AT as u64 + bit / 8 % covered
        };
        let position = *at as u64 + within;
        if DiskCtl::current().flip_bit(key, &file.path, position, (bit % 8) as u8) {
            self.note(fault);
            let offsets = header.base_offset.0..=header.last_offset().0;
            self.note_corrupted(broker, file, offsets, position, header.crc);
        }
    }

    pub(super) async fn segment_loss(&self, fault: &Fault) {
        let Fault::SegmentLoss { broker, of_offsets, file, down_ms, ref log } = *fault else { return };
        let host = &self.brokers[broker];
        let disks = DiskCtl::current();
        if !host.is_running() || !host.served() || host.met_failing_disk() || self.needs_all_records() {
            return;
        }
        self.announce(fault);
        host.take_down();
        disks.sync_all(host.key);

        let topics = if of_offsets { &["__consumer_offsets"][..] } else { &["t0", COMPACTED_TOPIC] };
        let mut candidates = candidates(host.key);
        candidates.retain(|file| file.is_all_durable);
        let others: Vec<_> = candidates.iter().filter(|file| topics.contains(&file.topic.as_str())).collect();
        if let Some(file) = choose(&candidates, log, file).or(pick(&others, file).copied()) {
            let lost: Vec<BatchHeader> =
                file.batches(host.key).into_iter().map(|(_, header)| header).collect();
            if let (Some(first), Some(last)) = (lost.first(), lost.last())
                && self.valid_copies(broker, file, &lost) > 0
                && !self.may_discard_last_copy(broker, file)
            {
                let offsets = first.base_offset.0..=last.last_offset().0;
                self.count(fault);
                self.note_corrupted(broker, file, offsets, 0, 0);
                disks.remove(host.key, &file.path);
                disks.sync_all(host.key);
            }
        }
        self.wait_ms(down_ms).await;
        host.allow_start();
    }

    /// Returns whether this broker may lead without records that are corrupt on another replica. Its followers then truncate
    /// their valid copies. If it lost a segment too, the corrupt replica would lead again, and no replica would have them.
    fn may_discard_last_copy(&self, broker: usize, file: &Candidate) -> bool {
        let host = &self.brokers[broker];
        let mut segments = candidates(host.key);
        segments.retain(|segment| segment.topic == file.topic && segment.partition == file.partition);
        let batches = segments.iter().flat_map(|segment| segment.batches(host.key));
        let end = batches.map(|(_, header)| header.next_offset().0).max().unwrap_or(0);

        let fault_log = self.fault_log();
        let image = fault_log.newest.image();
        let is_electable = image
            .topic_by_name(&file.topic)
            .and_then(|topic| topic.partition(PartitionIndex(file.partition)))
            .is_some_and(|partition| partition.is_electable(host.node()));
        let is_lacking = |earlier: &Corrupted| {
            earlier.topic == file.topic && earlier.partition == file.partition && earlier.last_offset >= end
        };
        is_electable && fault_log.corrupted.iter().any(is_lacking)
    }

    /// Returns whether all records must stay readable now. Rebuilding or moving a replica needs the records of the other
    /// replicas, and rebuilding a file needs the records of its log.
    fn needs_all_records(&self) -> bool {
        let rebuilds =
            [DiskReplace, DiskRestore, FileCorruption, LogCorruption, BadStart, LostMajority, PartialCopy];
        let log = self.fault_log.lock();
        let now = world().elapsed();
        log.unrecovered(&rebuilds).next().is_some()
            || log.newest.image().reassignments().next().is_some()
            || log.was_active(&[Reassign], now.saturating_sub(MOVE_KNOWN_WITHIN), now)
            || log.any(&[Balance, Remove])
    }

    fn note_corrupted(
        &self,
        broker: usize,
        file: &Candidate,
        offsets: RangeInclusive<i64>,
        position: u64,
        crc: u32,
    ) {
        let dir = file.path.rsplit_once('/').map_or("", |(dir, _)| dir);
        let corrupted = Corrupted {
            broker,
            at: world().elapsed(),
            topic: file.topic.clone(),
            topic_id: topic_id(self.brokers[broker].key, dir),
            partition: file.partition,
            first_offset: *offsets.start(),
            last_offset: *offsets.end(),
            path: file.path.clone(),
            position,
            crc,
        };
        tracing::info!(target: "norn_sim::fault", "{corrupted:?}");
        self.log(|log| log.corrupted.push(corrupted));
    }

    /// Counts the other replicas that have a valid, durable copy of each of these batches of `file`. Replicas compact
    /// independently, so for a compacted segment an uncorrupted replica must cover the same offsets.
    fn valid_copies(&self, broker: usize, file: &Candidate, wanted: &[BatchHeader]) -> usize {
        let fault_log = self.fault_log();
        let image = fault_log.newest.image();
        let partition = image
            .topic_by_name(&file.topic)
            .and_then(|topic| topic.partition(PartitionIndex(file.partition)));
        let is_replica =
            |host: &&BrokerHost| partition.is_some_and(|partition| partition.replicas.contains(&host.node()));
        let has_copy = |host: &&BrokerHost| {
            let other = host.index;
            let mut missing: BTreeSet<_> =
                wanted.iter().map(|header| (header.base_offset, header.crc)).collect();
            let is_corrupt = |offset| {
                fault_log.corrupted_at(&file.topic, file.partition, offset).any(|flip| flip.broker == other)
            };
            let mut segments = candidates(host.key);
            segments.retain(|segment| segment.topic == file.topic && segment.partition == file.partition);

            let batches: Vec<_> = segments.iter().flat_map(|segment| segment.batches(host.key)).collect();
            let valid = batches.iter().filter(|(_, header)| !is_corrupt(header.base_offset.0));
            for (_, header) in valid {
                missing.remove(&(header.base_offset, header.crc));
            }

            let is_intact = !fault_log.corrupted.iter().any(|flip| {
                flip.broker == other && flip.topic == file.topic && flip.partition == file.partition
            });
            let reaches = |name: SegmentName| {
                let has_end = |end| batches.last().is_some_and(|(_, last)| last.next_offset() >= end);
                batches.first().is_some_and(|(_, first)| first.base_offset <= name.base)
                    && name.rewritten.is_some_and(|rewritten| has_end(rewritten.end))
            };
            missing.is_empty() || (is_intact && segment_name(&file.path).is_some_and(reaches))
        };
        self.brokers.iter().filter(|host| host.index != broker).filter(is_replica).filter(has_copy).count()
    }
}

/// The segments of a node that may be corrupted.
fn candidates(key: u64) -> Vec<Candidate> {
    let files = DiskCtl::current().files(key);
    let recovery_points = recovery_points(key, &files);
    files.iter().filter_map(|file| candidate(file, &recovery_points)).collect()
}

/// One of the segments of this log.
fn choose<'a>(candidates: &'a [Candidate], log: &Option<String>, choice: u64) -> Option<&'a Candidate> {
    let own = candidates.iter().filter(|file| *log == Some(format!("{}-{}", file.topic, file.partition)));
    pick(&own.collect::<Vec<_>>(), choice).copied()
}

pub(super) fn pick<T>(items: &[T], choice: u64) -> Option<&T> {
    items.get((choice.checked_rem(items.len() as u64)?) as usize)
}

/// The recovery points that the node's data directories have recorded, by the full path of each log's directory.
fn recovery_points(key: u64, files: &[DiskFile]) -> BTreeMap<String, RecoveryPoint> {
    let mut records: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for file in files {
        if let Some((root, name)) = data_directory_of(&file.path) {
            records.entry(root).or_default().push((name, read_frames(key, file)));
        }
    }
    let recorded = records.into_iter().flat_map(|(root, files)| {
        recorded_recovery_points(&files).into_iter().map(move |(log, point)| (format!("{root}/{log}"), point))
    });
    recorded.collect()
}

/// The durable bytes of a file, as far as it has frames. The rest of a journal file may be megabytes of zeros.
fn read_frames(key: u64, file: &DiskFile) -> Bytes {
    let disks = DiskCtl::current();
    let durable_len = file.durable_len as usize;
    let mut len = FIRST_READ_BYTES;
    while len * 4 <= durable_len {
        let bytes = disks.read_raw(key, &file.path, 0, len);
        let scan = frames::scan(&bytes, 0, None);
        if scan.tail == Tail::Clean && scan.end + frames::HEADER_LEN <= len {
            return bytes;
        }
        len *= 4;
    }
    disks.read_raw(key, &file.path, 0, durable_len)
}

fn candidate(file: &DiskFile, recovery_points: &BTreeMap<String, RecoveryPoint>) -> Option<Candidate> {
    let ((dir, _), name) = file.path.rsplit_once('/').zip(segment_name(&file.path))?;
    let point = recovery_points.get(dir)?;
    let durable_len = match name.base.cmp(&point.segment) {
        _ if name.rewritten.is_some() => file.durable_len,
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
        is_all_durable: durable_len == file.len,
    })
}
