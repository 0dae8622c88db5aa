//! `log-matching`: after the faults, the replicas of each partition have the same records, byte for byte. Compares the
//! files on the brokers' disks, not what clients see.
//!
//! Each replica cleans its own log. Below the highest cleaned offset, only the leader epochs and the records that two have must agree.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::{Duration, Instant};

use norn_env::clock;
use norn_log::LogId;
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::Offset;

use super::BrokerHost;
use super::stored::{self, BatchContent, BatchKey, StoredLog};
use crate::report::Finding;
use crate::world::FaultLog;

/// How long replicas may take to agree once nobody writes any more.
pub(super) const AGREED_WITHIN: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Partitions that one finding names.
const NAMED_MAX: usize = 3;

/// The topic that keeps all its records. If it is tiered, `tier-tidy` compares where its replicas begin.
const KEPT_TOPIC: &str = "t0";

/// The batches of one log, and the offset after the last one that it ever had.
struct Batches {
    batches: Vec<BatchKey>,
    end: i64,
}

impl Batches {
    /// Returns the batches as a replica that starts at `start` receives them: its leader shortens an empty batch that spans that
    /// offset.
    fn shortened_at(&self, start: i64) -> Batches {
        let mut batches = self.batches.clone();
        for batch in &mut batches {
            if matches!(batch.content, BatchContent::Empty(_))
                && (batch.base_offset..batch.next_offset).contains(&start)
            {
                batch.base_offset = start;
            }
        }
        Batches { batches, end: self.end }
    }
}

/// Waits until all replicas agree, and reports those that do not.
pub async fn differences(brokers: &[BrokerHost], fault_log: &FaultLog) -> Option<Finding> {
    let look = || {
        let different = compare(brokers, fault_log);
        ready(if different.is_empty() { None } else { Some(different) })
    };
    let different = lasting(clock::now() + AGREED_WITHIN, look).await?;
    let named = different[..different.len().min(NAMED_MAX)].join("; ");
    Some(Finding::new("log-matching", format!("{} partitions differ: {named}", different.len())))
}

/// Polls until nothing is wrong. Returns what is still wrong at the deadline.
pub(super) async fn lasting<T, F: Future<Output = Option<T>>>(
    deadline: Instant,
    look: impl Fn() -> F,
) -> Option<T> {
    loop {
        let wrong = look().await?;
        if clock::now() >= deadline {
            return Some(wrong);
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

fn compare(brokers: &[BrokerHost], fault_log: &FaultLog) -> Vec<String> {
    let mut different = vec![];
    for ((name, _), replicas) in &mut stored::partitions(brokers) {
        let is_flipped = |crc| {
            fault_log.corrupted.iter().any(|flip| flip.crc == crc && flip.path.contains(&format!("/{name}/")))
        };
        for (_, log) in replicas.iter_mut() {
            log.batches.retain(|(header, _)| !is_flipped(header.crc));
        }

        let Some((topic, partition)) = LogId::parse_dir_name(name) else { continue };
        let was_corrupted = |offset| fault_log.corrupted_at(topic, partition, offset).next().is_some();
        // A replica may have copied cleaned batches from another replica, which has moved away since.
        let cleaned = fault_log.cleaned.get(&(topic.to_owned(), partition)).copied().unwrap_or_default();
        let cleaned_end = replicas.iter().map(|(_, log)| log.cleaned_end).fold(cleaned, i64::max);
        let logs: Vec<_> = replicas
            .iter()
            .map(|(broker, log)| (broker, log, Batches { batches: log.keys_from(cleaned_end), end: log.end }))
            .collect();
        for ((first, whole, one), (second, other_whole, other)) in stored::pairs(&logs) {
            let one = &one.shortened_at(other_whole.start());
            let other = &other.shortened_at(whole.start());
            let how = if fault_log.has_flipped(topic, partition) {
                difference_beside(one, other, was_corrupted)
            } else if topic == KEPT_TOPIC && !fault_log.tiers.has_offloaded(topic) {
                difference(one, other).or_else(|| other_start(one, other))
            } else {
                difference(one, other)
            };
            let how =
                if how.is_none() && cleaned_end > 0 { cleaned_difference(whole, other_whole) } else { how };
            if let Some(how) = how {
                different.push(format!("{name} on {first} and {second}: {how}"));
            }
        }
        if !fault_log.has_flipped(topic, partition) {
            let holes = replicas.iter().filter_map(|(broker, log)| Some((broker, hole(log)?)));
            different.extend(holes.map(|(broker, how)| format!("{name} on {broker}: {how}")));
        }
    }
    different
}

/// Describes a gap between the batches of a log. The cleaner leaves empty batches for the offsets that it removes.
fn hole(log: &StoredLog) -> Option<String> {
    // The headers would hide a gap that looks like a flipped bit.
    let altered = log.batches.iter().find(|(header, bytes)| BatchHeader::parse(bytes).ok() != Some(*header));
    if let Some((header, _)) = altered {
        return Some(format!("the batch at {} has a wrong base offset, length or magic", header.base_offset));
    }

    let bases = log.batches.iter().skip(1).map(|(header, _)| header.base_offset.0).chain([log.end]);
    let mut steps = log.batches.iter().map(|(header, _)| header.next_offset().0).zip(bases);
    let (next, base) = steps.find(|(next, base)| next != base)?;
    Some(format!("the log continues at offset {base} after a batch that ends at {next}"))
}

/// How two cleaned logs differ in the leader epoch of an offset, or in a record that both have.
///
/// A replica keeps no leader epochs below its log start offset, and serves no batch from there. So its cleaner cannot notice a
/// flipped epoch in a deleted batch, and gives the empty batch that replaces a corrupt or lost one the epoch of the next batch.
fn cleaned_difference(one: &StoredLog, other: &StoredLog) -> Option<String> {
    let epoch_at = |log: &StoredLog, offset| {
        let position = log.batches.partition_point(|(header, _)| header.next_offset() <= offset);
        let (header, _) = log.batches.get(position)?;
        (header.base_offset <= offset).then_some(header.leader_epoch)
    };
    let start = Offset(one.deleted_below.max(other.deleted_below));
    for (header, _) in one.batches.iter().chain(&other.batches) {
        let offset = header.base_offset.max(start);
        let Some(ours) = epoch_at(one, offset) else { continue };
        if epoch_at(other, offset).is_some_and(|theirs| theirs != ours) {
            return Some(format!("the replicas have different leader epochs at offset {offset}"));
        }
    }

    let theirs = other.records();
    let mut ours = one.records().into_iter();
    let (offset, record) =
        ours.find(|(offset, record)| theirs.get(offset).is_some_and(|their| their != record))?;
    Some(format!("at offset {offset} the first has {record:?}, and the second {:?}", theirs[&offset]))
}

/// How two logs differ where both have records. One may have deleted more of its oldest, or all of them.
fn difference(one: &Batches, other: &Batches) -> Option<String> {
    if one.end != other.end {
        return Some(format!("the first ends at offset {}, and the second at {}", one.end, other.end));
    }
    let mut pairs = one.batches.iter().rev().zip(other.batches.iter().rev());
    pairs
        .find(|(one, other)| one != other)
        .map(|(one, other)| format!("the first has {one}, and the second {other}"))
}

/// How two logs differ in where they begin.
fn other_start(one: &Batches, other: &Batches) -> Option<String> {
    let [one, other] = [one, other].map(|log| log.batches.first().map_or(log.end, |batch| batch.base_offset));
    (one != other)
        .then(|| format!("the logs start at {one} and {other}, although nothing deletes their records"))
}

/// How two logs differ in the offsets that both cover, except for corrupted batches. Those are repaired only when they are read, and may
/// keep a replica from catching up.
fn difference_beside(one: &Batches, other: &Batches, was_corrupted: impl Fn(i64) -> bool) -> Option<String> {
    let valid = |log: &Batches| {
        log.batches.iter().copied().filter(|batch| !was_corrupted(batch.base_offset)).collect::<BTreeSet<_>>()
    };
    let one = valid(one);
    let other = valid(other);
    let start = one.first()?.base_offset.max(other.first()?.base_offset);
    let end = one.last()?.base_offset.min(other.last()?.base_offset);
    let covered = start..=end;
    let mut different = one.symmetric_difference(&other).filter(|batch| covered.contains(&batch.base_offset));
    different.next().map(|batch| {
        let owner = if one.contains(batch) { "first" } else { "second" };
        format!("only the {owner} has {batch}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use norn_protocol::batch::empty_batch;
    use norn_protocol::types::LeaderEpoch;

    fn key(base_offset: i64, leader_epoch: i32, hash: u64) -> BatchKey {
        BatchKey {
            base_offset,
            next_offset: base_offset + 1,
            leader_epoch,
            content: BatchContent::Hash(hash),
        }
    }

    #[test]
    fn a_log_may_begin_only_within_an_empty_batch_of_the_same_epoch() {
        let log = |base_offset, leader_epoch, content| Batches {
            batches: vec![BatchKey { base_offset, next_offset: 5, leader_epoch, content }],
            end: 5,
        };
        let empty = log(2, 0, BatchContent::Empty(5)).shortened_at(4);
        assert_eq!(difference(&empty, &log(4, 0, BatchContent::Empty(5))), None);
        assert!(difference(&empty, &log(4, 0, BatchContent::Empty(-1))).is_some());
        assert!(difference(&empty, &log(4, 1, BatchContent::Empty(5))).is_some());
        assert!(difference(&empty, &log(4, 0, BatchContent::Hash(7))).is_some());

        let full = log(2, 0, BatchContent::Hash(7)).shortened_at(4);
        assert!(difference(&full, &log(4, 0, BatchContent::Hash(7))).is_some());
    }

    #[test]
    fn logs_may_begin_but_not_end_or_go_on_differently() {
        let batch = |first, epoch| key(first, epoch, 7);
        let log = |batches: &[BatchKey], end| Batches { batches: batches.to_vec(), end };
        let all = [batch(0, 0), batch(1, 0), batch(2, 1)];
        assert_eq!(difference(&log(&all, 3), &log(&all[1..], 3)), None);
        assert_eq!(difference(&log(&all, 3), &log(&[], 3)), None);
        assert!(difference(&log(&all, 3), &log(&all[..2], 2)).is_some());
        assert!(difference(&log(&all, 3), &log(&[batch(1, 0), batch(2, 2)], 3)).is_some());
    }

    #[test]
    fn cleaned_logs_agree_on_leader_epochs_from_the_log_start_offset() {
        let log = |first_epoch, deleted_below| {
            let first = empty_batch(Offset(0), Offset(4), LeaderEpoch(first_epoch));
            let second = empty_batch(Offset(4), Offset(8), LeaderEpoch(2));
            let batches = vec![(first.header, first.bytes), (second.header, second.bytes)];
            StoredLog { batches, deleted_below, ..StoredLog::default() }
        };
        assert!(cleaned_difference(&log(0, 0), &log(1, 0)).is_some());
        assert!(cleaned_difference(&log(0, 3), &log(1, 3)).is_some());
        assert_eq!(cleaned_difference(&log(0, 0), &log(1, 4)), None);
    }

    #[test]
    fn a_corrupted_batch_explains_only_itself() {
        let log = |batches: &[(i64, u64)]| Batches {
            batches: batches.iter().map(|(first, hash)| key(*first, 0, *hash)).collect(),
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
