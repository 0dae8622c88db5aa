//! `log-matching`: after the faults, the replicas of each partition have the same records, byte for byte. Compares the
//! files on the brokers' disks, not what clients see.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use norn_env::clock;
use norn_env::sim::DiskCtl;
use norn_log::LogId;

use super::{disks, BrokerHost};
use crate::faults::injector::FaultLog;
use crate::report::Finding;

/// How long replicas may take to agree once nobody writes any more.
pub(super) const AGREED_WITHIN: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Partitions that one finding names.
const NAMED_MAX: usize = 3;

/// The topic that keeps all its records.
const KEPT_TOPIC: &str = "t0";

/// A batch: offset, next offset, leader epoch, and the hash of all its bytes.
type BatchKey = (i64, i64, i32, u64);

/// The batches of one log, and the offset after the last one that it ever had.
#[derive(Default)]
struct Batches {
    batches: Vec<BatchKey>,
    end: i64,
}

/// The logs of a broker by the name of the directory and the id of the topic.
type Logs = BTreeMap<(String, String), Batches>;

/// Waits until all replicas agree, and reports those that do not.
pub async fn differences(brokers: &[BrokerHost], fault_log: &FaultLog) -> Vec<Finding> {
    if brokers.len() < 2 {
        return vec![];
    }
    let deadline = clock::now() + AGREED_WITHIN;
    loop {
        let different = compare(brokers, fault_log);
        if different.is_empty() {
            return vec![];
        }
        if clock::now() >= deadline {
            let count = different.len();
            let named = different.into_iter().take(NAMED_MAX).collect::<Vec<_>>().join("; ");
            return vec![Finding::new("log-matching", format!("{count} partitions differ: {named}"))];
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

fn compare(brokers: &[BrokerHost], fault_log: &FaultLog) -> Vec<String> {
    let logs: Vec<Logs> = brokers.iter().map(logs).collect();
    let mut different = vec![];
    for (first, of_first) in logs.iter().enumerate() {
        for (key, one) in of_first {
            let Some((topic, partition)) = LogId::parse_dir_name(&key.0) else { continue };
            let others = logs.iter().enumerate().skip(first + 1);
            for (second, other) in others.filter_map(|(at, logs)| Some((at, logs.get(key)?))) {
                let how = match fault_log.has_flipped(topic, partition) {
                    false => difference(one, other)
                        .or_else(|| other_start(one, other).filter(|_| topic == KEPT_TOPIC)),
                    true => difference_beside(one, other, |offset| {
                        fault_log.corrupted_at(topic, partition, offset).next().is_some()
                    }),
                };
                if let Some(how) = how {
                    let [first, second] = [first, second].map(|at| brokers[at].name());
                    different.push(format!("{} on {first} and {second}: {how}", key.0));
                }
            }
        }
    }
    different
}

/// How two logs differ where both have records. One may have deleted more of its oldest, or all of them.
fn difference(one: &Batches, other: &Batches) -> Option<String> {
    if one.end != other.end {
        return Some(format!("they end at {} and {}", one.end, other.end));
    }
    let mut pairs = one.batches.iter().rev().zip(other.batches.iter().rev());
    pairs.find(|(one, other)| one != other).map(|(one, other)| format!("{one:?} is {other:?} there"))
}

/// How two logs differ in where they begin.
fn other_start(one: &Batches, other: &Batches) -> Option<String> {
    let [one, other] = [one, other].map(|log| log.batches.first().map_or(log.end, |batch| batch.0));
    (one != other).then(|| format!("they begin at {one} and {other}, and nothing deletes their records"))
}

/// How two logs differ in the offsets that both cover, except for corrupted batches. Those are repaired only when they are read, and may
/// keep a replica from catching up.
fn difference_beside(one: &Batches, other: &Batches, was_corrupted: impl Fn(i64) -> bool) -> Option<String> {
    let valid = |log: &Batches| {
        BTreeSet::from_iter(log.batches.iter().copied().filter(|batch| !was_corrupted(batch.0)))
    };
    let (one, other) = (valid(one), valid(other));
    let covered = one.first()?.0.max(other.first()?.0)..=one.last()?.0.min(other.last()?.0);
    let mut different = one.symmetric_difference(&other).filter(|batch| covered.contains(&batch.0));
    different.next().map(|batch| format!("only one of them has {batch:?}"))
}

fn logs(broker: &BrokerHost) -> Logs {
    let disk = DiskCtl::current();
    let files = disk.files(broker.key);
    let mut logs = Logs::new();
    for (dir, id) in disks::logs(broker) {
        let name = dir.rsplit_once('/').map_or(&*dir, |(_, name)| name);
        if LogId::parse_dir_name(name).is_none() {
            continue;
        }
        let prefix = format!("{dir}/");
        let of_log = |path: &str| path.starts_with(&prefix) && path.ends_with(".log");
        let mut log = Batches::default();
        for segment in files.iter().filter(|file| of_log(&file.path)) {
            let bytes = disk.read_cached(broker.key, &segment.path, 0, segment.len as usize);
            let base =
                segment.path.rsplit_once('/').and_then(|(_, name)| name.strip_suffix(".log")?.parse().ok());
            log.end = log.end.max(base.unwrap_or_default());
            for (at, header) in disks::stored_batches(&bytes) {
                let (first, next) = (header.base_offset.0, header.next_offset().0);
                let end = (at + header.total_len()).min(bytes.len());
                let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&bytes[at..end]);
                log.batches.push((first, next, header.leader_epoch.0, hash));
                log.end = log.end.max(next);
            }
        }
        logs.insert((name.to_owned(), id), log);
    }
    logs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_may_begin_but_not_end_or_go_on_differently() {
        let batch = |first, epoch| (first, first + 1, epoch, 7);
        let log = |batches: &[BatchKey], end| Batches { batches: batches.to_vec(), end };
        let all = [batch(0, 0), batch(1, 0), batch(2, 1)];
        assert_eq!(difference(&log(&all, 3), &log(&all[1..], 3)), None);
        assert_eq!(difference(&log(&all, 3), &log(&[], 3)), None);
        assert!(difference(&log(&all, 3), &log(&all[..2], 2)).is_some());
        assert!(difference(&log(&all, 3), &log(&[batch(1, 0), batch(2, 2)], 3)).is_some());
    }

    #[test]
    fn a_corrupted_batch_excuses_only_itself() {
        let log = |batches: &[(i64, u64)]| Batches {
            batches: batches.iter().map(|(first, hash)| (*first, first + 1, 0, *hash)).collect(),
            end: 4,
        };
        let differs = |batches| {
            difference_beside(&log(&[(0, 7), (1, 7), (2, 7), (3, 7)]), &log(batches), |at| at == 1).is_some()
        };
        assert!(!differs(&[(0, 7), (1, 8), (2, 7), (3, 7)]));
        assert!(!differs(&[(0, 7), (2, 7)]));
        assert!(differs(&[(0, 7), (1, 8), (2, 8), (3, 7)]));
        assert!(differs(&[(0, 7), (3, 7)]));
    }
}
